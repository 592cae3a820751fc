variable "image" {
  description = "In place of `release`, a node image that exists: the name or self link of an image"
  type        = string
  default     = null
}

variable "network" {
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/20"
}

variable "region" {
  description = "The region"
  type        = string
}

variable "zones" {
  description = "Zones of the region; masters and workers are spread over them"
  type        = list(string)
}

variable "disk_gib" {
  description = "The size of each machine's disk"
  type        = number
  default     = 20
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
}
