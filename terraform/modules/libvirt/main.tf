# A cluster of virtual machines on one host with libvirt and QEMU.

terraform {
  required_version = ">= 1.4"
  required_providers {
    libvirt = {
      source  = "dmacvicar/libvirt"
      version = "~> 0.8.3"
    }
  }
}

locals {
  # Lower addresses belong to the host and to DHCP.
  addresses = [for i in range(var.masters) : cidrhost(var.network, 10 + i)]
  workers   = [for i in range(var.workers) : cidrhost(var.network, 20 + i)]
  endpoints = [for address in local.addresses : "${address}:6443"]
  master    = var.workers == 0 ? "master-worker" : "master"
}

module "master" {
  source    = "../machine"
  count     = var.masters
  role      = local.master
  endpoints = local.endpoints
  secrets   = var.secrets
  config    = var.config
}

module "worker" {
  source    = "../machine"
  role      = "worker"
  endpoints = local.endpoints
  secrets   = var.secrets
  config    = var.config
}

resource "libvirt_network" "cluster" {
  name      = var.name
  mode      = "nat"
  addresses = [var.network]
  autostart = true

  dhcp {
    enabled = true
  }
}

# Each machine has its own base volume: replacing a shared one would destroy all disks.
resource "libvirt_volume" "master_image" {
  count  = var.masters
  name   = "${var.name}-master-${count.index + 1}-image.qcow2"
  pool   = var.pool
  source = var.image

  lifecycle {
    ignore_changes = [source]
  }
}

resource "libvirt_volume" "master" {
  count          = var.masters
  name           = "${var.name}-master-${count.index + 1}.qcow2"
  pool           = var.pool
  base_volume_id = libvirt_volume.master_image[count.index].id
  size           = var.disk_gib * 1024 * 1024 * 1024

  # Another size would replace the disk.
  lifecycle {
    ignore_changes = [size]
  }
}

resource "libvirt_cloudinit_disk" "master" {
  count     = var.masters
  name      = "${var.name}-master-${count.index + 1}.iso"
  pool      = var.pool
  user_data = module.master[count.index].user_data
  meta_data = yamlencode({ local-hostname = "${var.name}-master-${count.index + 1}" })

  # The token changes, and is only needed until the machine has joined.
  lifecycle {
    ignore_changes       = [user_data]
    replace_triggered_by = [libvirt_volume.master_image[count.index].id]
  }
}

resource "libvirt_domain" "master" {
  count     = var.masters
  name      = "${var.name}-master-${count.index + 1}"
  memory    = var.master_memory_mib
  vcpu      = var.vcpus
  firmware  = var.firmware
  cloudinit = libvirt_cloudinit_disk.master[count.index].id
  autostart = true

  cpu {
    mode = "host-passthrough"
  }

  disk {
    volume_id = libvirt_volume.master[count.index].id
  }

  network_interface {
    network_id = libvirt_network.cluster.id
    addresses  = [local.addresses[count.index]]
  }

  console {
    type        = "pty"
    target_port = "0"
    target_type = "serial"
  }

  # The provider would leave the machine running on its deleted disk.
  lifecycle {
    replace_triggered_by = [libvirt_volume.master[count.index].id]
  }
}

resource "libvirt_volume" "worker_image" {
  count  = var.workers
  name   = "${var.name}-worker-${count.index + 1}-image.qcow2"
  pool   = var.pool
  source = var.image

  lifecycle {
    ignore_changes = [source]
  }
}

resource "libvirt_volume" "worker" {
  count          = var.workers
  name           = "${var.name}-worker-${count.index + 1}.qcow2"
  pool           = var.pool
  base_volume_id = libvirt_volume.worker_image[count.index].id
  size           = var.disk_gib * 1024 * 1024 * 1024

  # Another size would replace the disk.
  lifecycle {
    ignore_changes = [size]
  }
}

resource "libvirt_cloudinit_disk" "worker" {
  count     = var.workers
  name      = "${var.name}-worker-${count.index + 1}.iso"
  pool      = var.pool
  user_data = module.worker.user_data
  meta_data = yamlencode({ local-hostname = "${var.name}-worker-${count.index + 1}" })

  # The token changes, and is only needed until the machine has joined.
  lifecycle {
    ignore_changes       = [user_data]
    replace_triggered_by = [libvirt_volume.worker_image[count.index].id]
  }
}

resource "libvirt_domain" "worker" {
  count     = var.workers
  name      = "${var.name}-worker-${count.index + 1}"
  memory    = var.worker_memory_mib
  vcpu      = var.vcpus
  firmware  = var.firmware
  cloudinit = libvirt_cloudinit_disk.worker[count.index].id
  autostart = true

  cpu {
    mode = "host-passthrough"
  }

  disk {
    volume_id = libvirt_volume.worker[count.index].id
  }

  network_interface {
    network_id = libvirt_network.cluster.id
    addresses  = [local.workers[count.index]]
  }

  console {
    type        = "pty"
    target_port = "0"
    target_type = "serial"
  }

  # The provider would leave the machine running on its deleted disk.
  lifecycle {
    replace_triggered_by = [libvirt_volume.worker[count.index].id]
  }
}

module "bootstrap" {
  source   = "../bootstrap"
  endpoint = local.endpoints[0]
  masters  = var.masters
  workers  = var.workers
  config   = var.config
  settings = var.bootstrap
  depends_on = [
    libvirt_domain.master, libvirt_domain.worker,
  ]
}

output "endpoint" {
  description = "The address of the API"
  value       = local.endpoints[0]
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig"
  value       = module.bootstrap.kubeconfig
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = local.addresses
}

output "worker_addresses" {
  description = "The addresses of the workers, for `kontiki machine`"
  value       = local.workers
}
