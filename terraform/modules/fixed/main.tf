# Refuses a plan that changes a setting which running machines cannot follow, that destroys the quorum, or that deletes volumes.

terraform {
  required_version = ">= 1.9"
}

variable "values" {
  description = "The settings by their names"
  type        = any
}

variable "masters" {
  description = "The number of masters"
  type        = number
}

variable "workers" {
  description = "The number of workers; without any, the masters have the local volumes"
  type        = number
}

variable "ids" {
  description = "The ids of the resources that hold the data of each master, worker and file server; for a worker that may be its instance group"
  type        = object({ masters = list(string), workers = list(string), file_servers = optional(list(string), []) })
}

variable "now" {
  description = "For tests, the time of the plan"
  type        = string
  default     = null
}

locals {
  now    = coalesce(var.now, plantimestamp())
  values = { for name, value in var.values : name => jsonencode(value) }
  first  = merge({ for name, setting in terraform_data.setting : name => setting.input }, terraform_data.created_with.input)
  groups = {
    masters      = { size = var.masters, ids = var.ids.masters, risk = "quorum" }
    nodes        = { size = var.workers == 0 ? var.masters : var.workers, ids = var.workers == 0 ? var.ids.masters : var.ids.workers, risk = "volumes" }
    file_servers = { size = length(var.ids.file_servers), ids = var.ids.file_servers, risk = "volumes" }
  }
  confirmations = { quorum = terraform_data.quorum, volumes = terraform_data.volumes }
  masters       = module.census["masters"]
  lost          = { for name, group in module.census : name => group.before - group.kept }
  losses = compact([
    local.lost.nodes > 0 ? "${local.lost.nodes} of the nodes with their local volumes" : "",
    local.lost.file_servers > 0 ? "the file server with all its volumes" : "",
  ])
  confirm = { for risk in ["quorum", "volumes"] : risk => "add `-replace=module.cluster.module.fixed.terraform_data.${risk}`, where `cluster` is your name for this module" }
}

resource "terraform_data" "created_with" {
  input = local.values

  lifecycle {
    ignore_changes = [input]
  }
}

# A later version of a module may name further settings.
resource "terraform_data" "setting" {
  for_each = local.values
  input    = each.value

  lifecycle {
    ignore_changes = [input]
  }
}

# Replacing one of these two confirms a loss. Unlike a variable, that counts for one plan only.
resource "terraform_data" "quorum" {
  input = local.now

  lifecycle {
    ignore_changes = [input]
  }
}

resource "terraform_data" "volumes" {
  input = local.now

  lifecycle {
    ignore_changes = [input]
  }
}

module "census" {
  source       = "../census"
  for_each     = local.groups
  size         = each.value.size
  ids          = each.value.ids
  now          = local.now
  confirmation = local.confirmations[each.value.risk].id
}

output "names" {
  description = "The names of the settings that the module had when the cluster was created"
  value       = keys(terraform_data.created_with.input)
}

output "is_new" {
  description = "Whether the plan creates the first masters"
  value       = local.masters.before == 0
}

locals {
  changes       = [for name, first in local.first : "${name} (was ${first})" if first != lookup(local.values, name, first)]
  keeps_quorum  = local.masters.before == 0 || 2 * local.masters.kept > local.masters.before || terraform_data.quorum.input == local.now
  keeps_volumes = length(local.losses) == 0 || terraform_data.volumes.input == local.now
}

output "refusals" {
  description = "Why the plan must not be applied, and what to do instead"
  value = compact([
    length(local.changes) == 0 ? "" : "An existing cluster cannot change ${join(", ", local.changes)}. Undo that, or create another cluster.",
    local.keeps_quorum ? "" : "The plan keeps ${local.masters.kept} of ${local.masters.before} masters, so the cluster would lose its quorum. Replace one master at a time, and remove masters from the cluster before you lower `masters`. If `kontiki members` no longer lists the others, or you will restore a snapshot, ${local.confirm.quorum}.",
    local.keeps_volumes ? "" : "The plan deletes ${join(", and ", local.losses)}. Look for data that you need with `kubectl get pv`. To go on, ${local.confirm.volumes}.",
  ])
}
