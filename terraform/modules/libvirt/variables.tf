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

  validation {
    condition     = var.disk_gib >= 2 && floor(var.disk_gib) == var.disk_gib
    error_message = "The node image needs a whole number of GiB, 2 or more."
  }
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

variable "release" {
  description = "The directory of a release"
  type        = string
  default     = null
}

variable "image" {
  description = "In place of `release`, the path or URL of a kontiki.qcow2"
  type        = string
  default     = null
}

variable "first_address" {
  description = "The number of the first address in `network` that belongs to the cluster, a multiple of 16. It takes 24, and one for each worker; keep them out of the range of DHCP"
  type        = number
  default     = 16
}

variable "gateway" {
  description = "The router; by default the first address of `network`"
  type        = string
  default     = null
}

variable "nameservers" {
  description = "Name servers; by default the router"
  type        = list(string)
  default     = []
}

variable "encrypt_disks" {
  description = "Gives each machine a TPM, and encrypts its data with a key in it"
  type        = bool
  default     = false
}

variable "pause_image" {
  description = "An image whose program does nothing, for the pods behind the address of Ingresses"
  type        = string
  default     = "registry.k8s.io/pause:3.10"
}

variable "architecture" {
  description = "The architecture of all machines: amd64 or arm64"
  type        = string
  default     = "amd64"

  validation {
    condition     = contains(["amd64", "arm64"], var.architecture)
    error_message = "The architecture is amd64 or arm64."
  }
}

variable "existing_network" {
  description = "In place of a new network with NAT, the `name` of a network of libvirt or a `bridge` of the host, with the range `network`"
  type        = object({ name = optional(string), bridge = optional(string) })
  default     = null

  validation {
    condition     = var.existing_network == null ? true : (var.existing_network.name == null) != (var.existing_network.bridge == null)
    error_message = "Set either `name` or `bridge`."
  }
}

variable "emulate" {
  description = "Runs the machines without KVM, many times slower: for another architecture, or on a host without it"
  type        = bool
  default     = false
}

variable "firmware" {
  description = "The files of the UEFI firmware on the host; by default those of Debian and Ubuntu"
  type        = object({ code = string, variables = string })
  default     = null
}
