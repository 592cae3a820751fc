# Three masters in three zones and a group of workers on AWS.

provider "aws" {
  region = "eu-central-1"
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
  source      = "../../modules/aws"
  secrets     = var.secrets
  release     = var.release
  api_clients = var.admins
  zones       = ["eu-central-1a", "eu-central-1b", "eu-central-1c"]
  masters     = 3
  workers     = 3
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
