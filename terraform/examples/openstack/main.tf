# Three masters and workers on OpenStack. The cloud is the one that OS_CLOUD names.

terraform {
  required_providers {
    openstack = {
      source = "terraform-provider-openstack/openstack"
    }
  }
}

variable "secrets" {
  description = "The secrets of the cluster; terraform reads them from the file that `kontiki machine init --terraform` writes here"
  type        = any
  sensitive   = true
}

variable "release" {
  description = "The directory of a release"
  type        = string
}

variable "admins" {
  description = "The address ranges from which the cluster is administered"
  type        = list(string)
}

module "cluster" {
  source           = "../../modules/openstack"
  secrets          = var.secrets
  release          = var.release
  api_clients      = var.admins
  external_network = "public"
  masters          = 3
  workers          = 3
  config = {
    node = { labels = { "example.com/cloud" = "openstack" } }
  }
}

output "kubeconfig" {
  value = module.cluster.kubeconfig
}

output "ingress_address" {
  value = module.cluster.ingress_address
}

output "addons" {
  value = module.cluster.addons
}

output "master_addresses" {
  value = module.cluster.master_addresses
}
