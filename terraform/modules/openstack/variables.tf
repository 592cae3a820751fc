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
  description = "In place of `release`, a node image that exists: the id of an image"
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

variable "config" {
  description = "Further fields of all machine configs, as in docs/reference/machine-config.md"
  type        = any
  default     = {}
}

variable "network" {
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/24"
}

variable "zones" {
  description = "Availability zones; masters and workers are spread over them"
  type        = list(string)
  default     = ["nova"]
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

variable "architecture" {
  description = "The architecture of all machines: amd64 or arm64"
  type        = string
  default     = "amd64"

  validation {
    condition     = contains(["amd64", "arm64"], var.architecture)
    error_message = "The architecture is amd64 or arm64."
  }
}

variable "ingress_clients" {
  description = "Address ranges with access to the load balancer for ports 80 and 443; without any, there is none"
  type        = list(string)
  default     = ["0.0.0.0/0"]
}

variable "node_port_clients" {
  description = "Address ranges with access to the node ports of Services, at the addresses of the machines"
  type        = list(string)
  default     = []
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
}

variable "block_volumes" {
  description = "Installs the driver of Cinder, for the default StorageClass `block`. It needs the Secret `cloud-config` in kube-system, with a `cloud.conf`"
  type        = bool
  default     = false
}

variable "nfs" {
  description = "An export of NFS 4.1 for the StorageClass `nfs`, whose volumes outlive the workers"
  type        = object({ server = string, path = string })
  default     = null
}
