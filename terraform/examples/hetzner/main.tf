# Three masters in three locations and workers on Hetzner Cloud. The token is read from HCLOUD_TOKEN.

terraform {
  required_providers {
    hcloud = {
      source = "hetznercloud/hcloud"
    }
  }
}

variable "secrets" {
  description = "The secrets of the cluster; terraform reads them from the file that `kontiki machine init --terraform` writes here"
  type        = any
  sensitive   = true
}

variable "image" {
  description = "The id of the snapshot"
  type        = string
}

variable "admins" {
  description = "The address ranges from which the cluster is administered"
  type        = list(string)
}

module "cluster" {
  source        = "../../modules/hetzner"
  secrets       = var.secrets
  image         = var.image
  admin_clients = var.admins
  masters       = 3
  workers       = 3
  config = {
    registries = {
      "docker.io" = { mirrors = ["https://mirror.gcr.io"] }
    }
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

output "router_address" {
  value = module.cluster.router_address
}
