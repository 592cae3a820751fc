# Remembers a group of resources, and tells while terraform plans how many of them the plan deletes or replaces.
#
# A configuration cannot read its plan. But an ignored `input` keeps its value until its resource is replaced, and an unknown trigger replaces it.

terraform {
  required_version = ">= 1.9"
}

variable "size" {
  description = "The number of members"
  type        = number
}

variable "ids" {
  description = "The ids of the members"
  type        = list(string)
}

variable "now" {
  description = "The time of the plan"
  type        = string
}

variable "confirmation" {
  description = "A new value accepts that members were deleted"
  type        = string
}

# Is replaced with its member.
resource "terraform_data" "member" {
  count            = var.size
  input            = var.now
  triggers_replace = var.ids[count.index]

  lifecycle {
    ignore_changes = [input]
  }
}

# Outlives replacements. It is created last, so a member whose creation has failed is still new in the next plan.
resource "terraform_data" "place" {
  count      = var.size
  input      = var.now
  depends_on = [terraform_data.member]

  lifecycle {
    ignore_changes = [input]
  }
}

# The size when it was last raised or confirmed. The first trigger is always empty, but unknown in a plan that adds a place.
resource "terraform_data" "size" {
  input            = var.size
  triggers_replace = [substr(join("", terraform_data.place[*].id), 0, 0), var.confirmation]

  lifecycle {
    ignore_changes = [input]
  }
}

locals {
  # A plan that only refreshes has no instances beyond those of the state.
  existing = [for i, place in terraform_data.place : i if place.input != var.now]
}

output "before" {
  description = "The number of members before the plan, with those whose deletion was not confirmed"
  value       = length(local.existing) < var.size ? length(local.existing) : terraform_data.size.input
}

output "kept" {
  description = "The number of them that the plan neither deletes nor replaces"
  value       = length([for i, member in terraform_data.member : i if contains(local.existing, i) && member.input != var.now])
}
