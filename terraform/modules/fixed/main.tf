# Refuses a plan that changes a setting which would replace all machines at once, or which running machines cannot follow.

terraform {
  required_version = ">= 1.4"
}

variable "values" {
  description = "The settings by their names"
  type        = any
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
