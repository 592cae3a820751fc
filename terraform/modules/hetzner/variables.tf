variable "image" {
  description = "The node image: the id of a snapshot"
  type        = string
}

variable "network" {
  description = "The address range of the machines"
  type        = string
  default     = "10.0.0.0/24"

  validation {
    condition     = can(regex("^(10|172\\.(1[6-9]|2[0-9]|3[01])|192\\.168)\\.", var.network)) && try(cidrsubnet(var.network, 0, 0), "") == var.network
    error_message = "The network is a private IPv4 range, written with its first address, such as 10.0.0.0/24."
  }

  validation {
    condition     = can(cidrhost(var.network, var.workers == 0 ? 10 + var.masters : 20 + var.workers))
    error_message = "The network is too small: masters start at its 10th address, and workers at the 20th."
  }
}

variable "locations" {
  description = "Locations of one network zone; masters and workers are spread over them"
  type        = list(string)
  default     = ["fsn1", "nbg1", "hel1"]

  validation {
    condition     = length(var.locations) > 0
    error_message = "Name at least one location."
  }
}

variable "network_zone" {
  description = "The network zone of the locations"
  type        = string
  default     = "eu-central"
}

variable "master_type" {
  description = "The type of masters; by default cx23, and cax11 for arm64"
  type        = string
  default     = null
}

variable "worker_type" {
  description = "The type of workers; by default cx23, and cax11 for arm64"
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

variable "api_clients" {
  description = "Address ranges with access to the API at the router; by default `admin_clients`. Include the machine that runs terraform"
  type        = list(string)
  default     = null

  validation {
    condition     = alltrue([for range in coalesce(var.api_clients, []) : can(cidrhost(range, 0))])
    error_message = "The firewall takes address ranges, such as 198.51.100.7/32."
  }
}

variable "public_api" {
  description = "Opens the API to the internet: Hetzner's load balancers have no firewall. By default the API is at the router, for `api_clients`; without a router, only in the private network"
  type        = bool
  default     = null
}

variable "admin_clients" {
  description = "Address ranges with access to the router's SSH, or with `public_addresses` to the machine API"
  type        = list(string)

  validation {
    condition     = alltrue([for range in var.admin_clients : can(cidrhost(range, 0))])
    error_message = "The firewall takes address ranges, such as 198.51.100.7/32."
  }
}

variable "ingress" {
  description = "Creates a load balancer for ports 80 and 443"
  type        = bool
  default     = true
}

variable "node_port_clients" {
  description = "Address ranges with access to the node ports of Services, with `public_addresses`"
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for range in var.node_port_clients : can(cidrhost(range, 0))])
    error_message = "The firewall takes address ranges, such as 198.51.100.7/32."
  }
}

variable "existing_network" {
  description = "The id of a network, to which `network` is added as a subnet. It needs a default route, unless the machines have `public_addresses`"
  type        = number
  default     = null
}

variable "public_addresses" {
  description = "Gives each machine a public address. Without it a new network gets a router: a small server with Debian, through which the machines reach the internet"
  type        = bool
  default     = false
}

variable "router_ssh_keys" {
  description = "The names of SSH keys for the router, through which administrators reach the machine API"
  type        = list(string)
  default     = []
}

variable "block_volumes" {
  description = "Installs the driver of Hetzner's volumes, for the default StorageClass `block`. It needs the Secret `hcloud` in kube-system, with an API token as `token`"
  type        = bool
  default     = false
}

variable "volume_encryption_secret" {
  description = "A Secret in kube-system with the `encryption-passphrase` of these volumes"
  type        = string
  default     = null
}
