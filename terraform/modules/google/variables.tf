variable "image" {
  description = "In place of `release`, a node image that exists: the name or self link of an image"
  type        = string
  default     = null
}

variable "network" {
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/20"

  validation {
    condition     = var.existing_subnetwork != null || can(cidrnetmask(var.network)) && try(cidrsubnet(var.network, 0, 0), "") == var.network && can(cidrhost(var.network, 3 + var.masters + var.workers))
    error_message = "The network is an IPv4 range, written with its first address. It needs an address for each machine, and four for Google."
  }
}

variable "region" {
  description = "The region"
  type        = string
}

variable "zones" {
  description = "Zones of the region; masters and workers are spread over them"
  type        = list(string)

  validation {
    condition     = length(var.zones) > 0 && length(distinct(var.zones)) == length(var.zones) && alltrue([for zone in var.zones : startswith(zone, "${var.region}-")])
    error_message = "Name at least one zone of ${var.region}, and each once."
  }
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

variable "master_type" {
  description = "The type of masters; by default e2-medium, and c4a-standard-2 for arm64"
  type        = string
  default     = null
}

variable "worker_type" {
  description = "The type of workers; by default e2-medium, and c4a-standard-2 for arm64"
  type        = string
  default     = null
}

variable "existing_subnetwork" {
  description = "The self link of a subnetwork of the region, in place of a new network. It needs Cloud NAT, unless the machines have `public_addresses`"
  type        = string
  default     = null
}

variable "public_addresses" {
  description = "Gives each machine a public address, in place of Cloud NAT"
  type        = bool
  default     = false
}

variable "kms_key" {
  description = "The key of Cloud KMS that encrypts the disks, in place of Google's own. Compute Engine's service agent needs access to it"
  type        = string
  default     = null
}

variable "disk_type" {
  description = "The type of the disks; by default pd-balanced, and hyperdisk-balanced for arm64"
  type        = string
  default     = null
}

variable "filestore_gib" {
  description = "Creates a Filestore instance of this size, 1024 or more, in place of `nfs`"
  type        = number
  default     = 0

  validation {
    condition     = var.filestore_gib == 0 || var.filestore_gib >= 1024 && var.filestore_gib <= 102400 && var.filestore_gib % (var.filestore_gib < 10240 ? 256 : 2560) == 0
    error_message = "A zonal Filestore instance has 1024 to 9984 GiB in steps of 256, or 10240 to 102400 in steps of 2560."
  }
}

variable "cloud_armor" {
  description = "Limits the load balancers to `api_clients` and `ingress_clients`. Turn it off in a project without a quota for security policies"
  type        = bool
  default     = true

  validation {
    condition     = var.cloud_armor || alltrue([for ranges in local.clients : contains(ranges, "0.0.0.0/0")])
    error_message = "Without Cloud Armor the load balancers are open to everyone. To accept that, put 0.0.0.0/0 into `api_clients` and `ingress_clients`, and set `admin_clients`."
  }
}

variable "autoscaled" {
  description = "Leaves the number of workers to an autoscaler. Without it, each apply deletes the workers that one has added"
  type        = bool
  default     = false
}
