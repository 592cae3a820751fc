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

variable "release" {
  description = "The directory of a release, whose node image the module uploads"
  type        = string
  default     = null
}

variable "image" {
  description = "In place of `release`, a node image that exists: the id of an AMI"
  type        = string
  default     = null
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

variable "workers_max" {
  description = "The number of workers up to which an autoscaler may grow the group; `workers` is then the minimum"
  type        = number
  default     = 0
}

variable "config" {
  description = "Further fields of all machine configs, as in docs/reference/machine-config.md"
  type        = any
  default     = {}
}

variable "backup_bucket" {
  description = "An S3 bucket of the cluster's region for its snapshots. It has to exist, so that it outlives the cluster"
  type        = string
  default     = ""
}

variable "network" {
  description = "The address range of the machines"
  type        = string
  default     = "10.0.0.0/16"
}

variable "zones" {
  description = "Availability zones; masters and workers are spread over them"
  type        = list(string)
}

variable "master_type" {
  description = "The type of masters"
  type        = string
  default     = "t3.medium"
}

variable "worker_type" {
  description = "The type of workers"
  type        = string
  default     = "t3.medium"
}

variable "disk_gib" {
  description = "The size of each machine's disk"
  type        = number
  default     = 20
}

variable "api_clients" {
  description = "Address ranges with access to the API; they have to include the machine that bootstraps the cluster"
  type        = list(string)

  validation {
    condition     = length(var.api_clients) > 0 && alltrue([for range in var.api_clients : can(cidrhost(range, 0))])
    error_message = "Name at least one address range, such as 198.51.100.7/32, or 0.0.0.0/0 for everywhere."
  }
}

variable "admin_clients" {
  description = "Address ranges with access to the machine API; by default those of `api_clients`"
  type        = list(string)
  default     = null
}

variable "service_clients" {
  description = "Address ranges with access to Ingresses and to the node ports of Services"
  type        = list(string)
  default     = []
}
