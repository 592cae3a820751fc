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
  description = "An S3 bucket of the cluster's region for its snapshots. It has to exist, so that it outlives the cluster"
  type        = string
  default     = ""
}

variable "network" {
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/16"
}

variable "disk_gib" {
  description = "The size of each machine's disk"
  type        = number
  default     = 20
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
}
