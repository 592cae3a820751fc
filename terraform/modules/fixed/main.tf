# Refuses a plan that changes a setting which would replace all machines at once, or which running machines cannot follow, or that destroys the quorum.

terraform {
  required_version = ">= 1.4"
}

variable "values" {
  description = "The settings by their names"
  type        = any
}

variable "masters" {
  description = "The number of masters"
  type        = number
}

locals {
  values = { for name, value in var.values : name => jsonencode(value) }
}

resource "terraform_data" "created_with" {
  input = local.values

  lifecycle {
    ignore_changes = [input]
  }
}

output "changes" {
  description = "The settings that differ from those with which the cluster was created, with their first values"
  # A later version of a module may name further settings.
  value = [for name, first in terraform_data.created_with.input : "${name} (was ${first})" if first != lookup(local.values, name, first)]
}

output "names" {
  description = "The names of the settings that the module had when the cluster was created"
  value       = keys(terraform_data.created_with.input)
}

resource "terraform_data" "master" {
  count = var.masters
}

# The number of masters when it was last raised. The trigger is always empty, but unknown in a plan that adds a master, which therefore replaces this resource.
resource "terraform_data" "masters" {
  input            = var.masters
  triggers_replace = substr(join("", terraform_data.master[*].id), 0, 0)

  lifecycle {
    ignore_changes = [input]
  }
}

output "keeps_quorum" {
  description = "Whether most of the cluster's masters remain"
  value       = 2 * var.masters > terraform_data.masters.input
}

output "quorum_error" {
  description = "What to do otherwise"
  value       = "With ${var.masters} of its ${terraform_data.masters.input} masters the cluster would lose its quorum. Remove those with the highest numbers from the cluster first, until `kontiki members` lists ${var.masters}. Then confirm that with `terraform apply -replace=module.cluster.module.fixed.terraform_data.masters`, where `cluster` is your name for this module."
}
