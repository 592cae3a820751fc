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
  description = "The address range of a new network"
  type        = string
  default     = "10.0.0.0/16"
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

variable "nfs" {
  description = "An export of NFS 4.1 for the StorageClass `nfs`, whose volumes outlive the workers"
  type        = object({ server = string, path = string })
  default     = null
}

variable "tags" {
  description = "Tags of the machines and their disks; the provider's `default_tags` do not reach those of the group"
  type        = map(string)
  default     = {}
}
