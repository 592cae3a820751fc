# The variables and outputs that the modules for AWS, Google Cloud and OpenStack share, and link to.

variable "release" {
  description = "The directory of a release, whose node image the module uploads"
  type        = string
  default     = null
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

output "endpoint" {
  description = "The address of the API"
  value       = "${local.api}:6443"

  precondition {
    condition     = length(module.fixed.refusals) == 0
    error_message = join("\n\n", module.fixed.refusals)
  }

  precondition {
    condition     = alltrue([for range in local.firewall_ranges : can(cidrnetmask(range))])
    error_message = "The firewall takes IPv4 ranges, such as 198.51.100.7/32, and not ${join(", ", distinct([for range in local.firewall_ranges : range if !can(cidrnetmask(range))]))}."
  }
}

output "addons" {
  description = "The module's Addons, for `kubectl apply` after a change"
  value       = module.master[0].addons
}
