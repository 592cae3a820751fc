# Three masters and two workers as virtual machines on this host.

terraform {
  required_providers {
    libvirt = {
      source = "dmacvicar/libvirt"
    }
  }
}

provider "libvirt" {
  uri = "qemu:///system"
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

module "cluster" {
  source  = "../../modules/libvirt"
  secrets = var.secrets
  release = var.release
  masters = 3
  workers = 2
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
