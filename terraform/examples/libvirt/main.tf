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

variable "image" {
  description = "The qcow2 file of the node image"
  type        = string
}

module "cluster" {
  source  = "../../modules/libvirt"
  secrets = var.secrets
  image   = var.image
  masters = 3
  workers = 2
}

output "kubeconfig" {
  value = module.cluster.kubeconfig
}

output "master_addresses" {
  value = module.cluster.master_addresses
}
