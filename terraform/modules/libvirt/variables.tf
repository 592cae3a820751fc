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

variable "image" {
  description = "The node image: a path or URL of its qcow2 file"
  type        = string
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

variable "network" {
  description = "The address range of the machines"
  type        = string
  default     = "10.17.3.0/24"
}

variable "pool" {
  description = "The storage pool of the disks"
  type        = string
  default     = "default"
}

variable "disk_gib" {
  description = "The size of each machine's disk"
  type        = number
  default     = 20
}

variable "vcpus" {
  description = "The processors of each machine"
  type        = number
  default     = 2
}

variable "master_memory_mib" {
  description = "The memory of each master"
  type        = number
  default     = 2048
}

variable "worker_memory_mib" {
  description = "The memory of each worker"
  type        = number
  default     = 2048
}

variable "firmware" {
  description = "The UEFI firmware on the host"
  type        = string
  default     = "/usr/share/OVMF/OVMF_CODE_4M.fd"
}
