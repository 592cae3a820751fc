# Three masters and two workers as virtual machines on Proxmox VE. The provider reads PROXMOX_VE_ENDPOINT and PROXMOX_VE_API_TOKEN.

terraform {
  required_providers {
    proxmox = {
      source = "bpg/proxmox"
    }
  }
}

provider "proxmox" {
  # Proxmox has no API to upload the machine configs.
  ssh {
    agent    = true
    username = "root"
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

variable "hosts" {
  description = "The names of the nodes of Proxmox, such as [\"pve\"]"
  type        = list(string)
}

variable "network" {
  description = "The address range of vmbr0, such as 192.168.1.0/24, with the router at its first address"
  type        = string
}

variable "first_address" {
  description = "Where 26 free addresses begin in it: a multiple of 16, such as 208"
  type        = number
}

module "cluster" {
  source        = "../../modules/proxmox"
  secrets       = var.secrets
  release       = var.release
  hosts         = var.hosts
  network       = var.network
  first_address = var.first_address
  masters       = 3
  workers       = 2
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
