# The variables and outputs of the modules of all platforms, which link to this file.

variable "name" {
  description = "The name of the cluster, and the prefix of its resources"
  type        = string
  default     = "kontiki"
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
