terraform {
  required_providers {
    libvirt = {
      source = "dmacvicar/libvirt"
    }
  }
}

provider "libvirt" {
  uri = var.uri
}

variable "secrets" {
  sensitive = true
}

variable "uri" {}

variable "program" {}

variable "image" {}

variable "disk_gib" {}

variable "emulate" {}

variable "pause_image" {}

variable "workers" {
  default = 1
}

module "cluster" {
  source            = "../modules/libvirt"
  secrets           = var.secrets
  image             = var.image
  emulate           = var.emulate
  pause_image       = var.pause_image
  masters           = 1
  workers           = var.workers
  disk_gib          = var.disk_gib
  vcpus             = 1
  master_memory_mib = 1024
  worker_memory_mib = 1024
  encrypt_disks     = true
  bootstrap         = { program = var.program }
  config            = { time = { servers = [] } }
}

output "ingress_address" {
  value = module.cluster.ingress_address
}
