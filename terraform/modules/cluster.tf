# The variables and outputs of the modules of all platforms, which link to this file.

variable "name" {
  description = "The name of the cluster, and the prefix of its resources"
  type        = string
  default     = "kontiki"

  validation {
    condition     = can(regex(local.name_rule.pattern, var.name))
    error_message = "The name needs ${local.name_rule.text}."
  }
}

variable "secrets" {
  description = "The secrets of the cluster, as written by `kontiki machine init --terraform`"
  type        = any
  sensitive   = true
}

variable "bootstrap" {
  description = "The `directory` in which `kontiki machine init --terraform` has run, and the path of the `program` kontiki"
  type        = any
  default     = {}
}

variable "masters" {
  description = "The number of masters: 1, 3 or 5"
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 3, 5], var.masters)
    error_message = "A cluster has 1, 3 or 5 masters: an even number survives no more losses than one less."
  }
}

variable "workers" {
  description = "The number of workers; without any, the masters run pods"
  type        = number
  default     = 2

  validation {
    condition     = var.workers >= 0 && floor(var.workers) == var.workers
    error_message = "The number of workers is a whole number, 0 or more."
  }
}

variable "config" {
  description = "Further fields of all machine configs, as in docs/reference/machine-config.md"
  type        = any
  default     = {}
}

variable "nfs" {
  description = "An export of NFS 4.1 for the StorageClass `nfs`, whose volumes outlive the workers"
  type        = object({ server = string, path = string })
  default     = null
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig"
  value       = module.bootstrap.kubeconfig
}
