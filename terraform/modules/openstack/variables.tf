variable "image" {
  description = "In place of `release`, a node image that exists: the id of an image"
  type        = string
  default     = null
}

variable "network" {
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/24"

  validation {
    condition     = var.existing_subnet != null || can(cidrnetmask(var.network)) && try(cidrsubnet(var.network, 0, 0), "") == var.network
    error_message = "The network is an IPv4 range, written with its first address: Neutron would store that, and each plan would replace the subnet."
  }
}

variable "zones" {
  description = "Availability zones; masters and workers are spread over them"
  type        = list(string)
  default     = ["nova"]

  validation {
    condition     = length(var.zones) > 0
    error_message = "Name at least one zone."
  }
}

variable "external_network" {
  description = "The name of the network of floating IPs"
  type        = string
}

variable "nameservers" {
  description = "Name servers of the machines"
  type        = list(string)
  default     = []
}

variable "master_type" {
  description = "The type of masters"
  type        = string
  default     = "m1.medium"
}

variable "worker_type" {
  description = "The type of workers"
  type        = string
  default     = "m1.medium"
}

variable "existing_subnet" {
  description = "The id of a subnet with DHCP and a router to `external_network`, in place of a new network"
  type        = string
  default     = null
}

variable "volume_type" {
  description = "The machines boot from volumes of this type, such as an encrypted one, in place of the disks of their flavors. It is also that of `block_volumes`"
  type        = string
  default     = null
}

variable "disk_gib" {
  description = "The size of these boot volumes"
  type        = number
  default     = 20

  validation {
    condition     = var.disk_gib >= 2 && floor(var.disk_gib) == var.disk_gib
    error_message = "The node image needs a whole number of GiB, 2 or more."
  }
}

variable "block_volumes" {
  description = "Installs the driver of Cinder, for the default StorageClass `block`. It needs the Secret `cloud-config` in kube-system, with a `cloud.conf`"
  type        = bool
  default     = false
}

variable "load_balancer_provider" {
  description = "The provider of Octavia, such as amphora or ovn; by default that of the cloud. If that is ovn, it has to be named"
  type        = string
  default     = null
}
