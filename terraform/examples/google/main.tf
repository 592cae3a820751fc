# Three masters in three zones and a group of workers on Google Cloud.

provider "google" {
  project = var.project
}

variable "project" {
  description = "The id of the project"
  type        = string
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
  source      = "../../modules/google"
  secrets     = var.secrets
  release     = var.release
  api_clients = var.admins
  region      = "europe-west3"
  zones       = ["europe-west3-a", "europe-west3-b", "europe-west3-c"]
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
