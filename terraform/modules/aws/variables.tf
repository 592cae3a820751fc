variable "image" {
  description = "In place of `release`, a node image that exists: the id of an AMI"
  type        = string
  default     = null
}

variable "workers_max" {
  description = "The number of workers up to which an autoscaler may grow the group; `workers` is then the minimum"
  type        = number
  default     = 0
}

variable "backup_bucket" {
  description = "An S3 bucket for the cluster's snapshots. It has to exist, so that it outlives the cluster"
  type        = string
  default     = ""

  validation {
    condition     = !can(regex("[:/]", var.backup_bucket))
    error_message = "Give the name of the bucket, and not a URL or an ARN."
  }
}

variable "backup_region" {
  description = "The region of `backup_bucket`; by default that of the cluster"
  type        = string
  default     = null
}

variable "network" {
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/16"

  validation {
    condition     = var.existing_network != null || can(cidrnetmask(var.network)) && can(regex("/(1[6-9]|20)$", var.network))
    error_message = "The network is an IPv4 range from /16 to /20: a VPC has at most a /16, and its subnets, which are 8 bits longer, at least a /28."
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
  description = "The type of masters; by default t3.medium, and t4g.medium for arm64"
  type        = string
  default     = null
}

variable "worker_type" {
  description = "The type of workers; by default t3.medium, and t4g.medium for arm64"
  type        = string
  default     = null
}

variable "zones" {
  description = "Availability zones of a new network; masters and workers are spread over them"
  type        = list(string)
  default     = []

  validation {
    condition     = length(distinct(var.zones)) == length(var.zones)
    error_message = "A load balancer takes one subnet of each zone, so name each zone once."
  }
}

variable "existing_network" {
  description = "In place of `zones`, subnets of one VPC, each list with one for each zone. Those of the `machines` need a route to the internet. Load balancers without `public` subnets are internal"
  type        = object({ machines = list(string), public = optional(list(string), []) })
  default     = null
}

variable "master_addresses" {
  description = "The private addresses of the masters, in the order of the subnets; by default the 10th of the first subnet, the 11th of the next, and so on"
  type        = list(string)
  default     = null

  validation {
    condition     = var.master_addresses == null ? true : length(distinct(var.master_addresses)) >= var.masters
    error_message = "Each master needs an address of its own."
  }
}

variable "public_addresses" {
  description = "Gives each machine of a new network a public address, which saves the NAT gateway of each zone"
  type        = bool
  default     = false
}

variable "kms_key" {
  description = "The ARN of the key that encrypts all disks; by default that of the account. Its policy has to admit the role of Auto Scaling and the role of the nodes"
  type        = string
  default     = null
}

variable "block_volumes" {
  description = "Installs the driver of EBS, for the default StorageClass `block`"
  type        = bool
  default     = true
}

variable "tags" {
  description = "Tags of the machines and their disks; the provider's `default_tags` do not reach those of the group"
  type        = map(string)
  default     = {}

  validation {
    condition     = length(setunion(keys(var.tags), ["Name"])) <= 50 && alltrue([for key, value in var.tags : length(key) <= 128 && length(value) <= 256 && !startswith(key, "aws:")])
    error_message = "EC2 takes 49 tags beside `Name`, with keys of up to 128 characters that do not start with `aws:`, and values of up to 256."
  }
}
