# A cluster on OpenStack: masters and workers across zones, with private addresses only.

terraform {
  required_version = ">= 1.9"
  required_providers {
    openstack = {
      source  = "terraform-provider-openstack/openstack"
      version = "~> 3.0"
    }
  }
}

locals {
  # Nova cuts host names at 63 characters, which would give all nodes one name.
  name_rule = {
    pattern = "^.{1,53}$"
    text    = "1 to 53 characters"
  }
  addresses = [for port in openstack_networking_port_v2.master : port.all_fixed_ips[0]]
  workers   = [for port in openstack_networking_port_v2.worker : port.all_fixed_ips[0]]
  api       = openstack_networking_floatingip_v2.cluster.address
  endpoints = concat([for address in local.addresses : "${address}:6443"], ["${local.api}:6443"])
  master    = var.workers == 0 ? "master-worker" : "master"
  admins    = var.admin_clients == null ? var.api_clients : var.admin_clients
  image     = var.release == null ? module.release.path : one(openstack_images_image_v2.release[*].id)
}

module "release" {
  source       = "../release"
  release      = var.release
  image        = var.image
  architecture = var.architecture
  file         = "kontiki.qcow2"
}

module "volumes" {
  source     = "../volumes"
  driver     = var.block_volumes ? "openstack" : null
  parameters = var.volume_type == null ? {} : { type = var.volume_type }
  nfs        = var.nfs
}

module "master" {
  source          = "../machine"
  count           = var.masters
  role            = local.master
  endpoints       = local.endpoints
  secrets         = var.secrets
  settings        = { cloud = { name = "openstack" } }
  master_settings = { addons = module.volumes.addons }
  config          = var.config
}

module "worker" {
  source    = "../machine"
  role      = "worker"
  endpoints = local.endpoints
  secrets   = var.secrets
  settings  = { cloud = { name = "openstack" } }
  config    = var.config
}

resource "terraform_data" "release" {
  count = var.release == null ? 0 : 1
  input = module.release.id
}

resource "openstack_images_image_v2" "release" {
  count            = var.release == null ? 0 : 1
  name             = "${var.name}-${terraform_data.release[0].input}"
  local_file_path  = module.release.path
  container_format = "bare"
  disk_format      = "qcow2"
  properties       = var.architecture == "arm64" ? { hw_architecture = "aarch64", hw_firmware_type = "uefi" } : {}

  # The contents of a release count, and not its path.
  lifecycle {
    ignore_changes        = [local_file_path, properties]
    replace_triggered_by  = [terraform_data.release[count.index].input]
    create_before_destroy = true
  }
}

# No two masters on the same host, if there are enough.
resource "openstack_compute_servergroup_v2" "masters" {
  name     = "${var.name}-masters"
  policies = ["soft-anti-affinity"]
}

resource "openstack_networking_port_v2" "master" {
  count              = var.masters
  name               = "${var.name}-master-${count.index + 1}"
  network_id         = local.network
  security_group_ids = [openstack_networking_secgroup_v2.machines.id, openstack_networking_secgroup_v2.masters.id]

  fixed_ip {
    subnet_id = local.subnet
  }
}

resource "openstack_compute_instance_v2" "master" {
  count             = var.masters
  name              = "${var.name}-master-${count.index + 1}"
  image_id          = var.volume_type == null ? local.image : null
  flavor_name       = var.master_type
  availability_zone = var.zones[count.index % length(var.zones)]
  config_drive      = true
  user_data         = module.master[count.index].user_data

  dynamic "block_device" {
    for_each = var.volume_type == null ? [] : [1]

    content {
      uuid                  = local.image
      source_type           = "image"
      destination_type      = "volume"
      volume_type           = var.volume_type
      volume_size           = var.disk_gib
      delete_on_termination = true
    }
  }

  network {
    port = openstack_networking_port_v2.master[count.index].id
  }

  scheduler_hints {
    group = openstack_compute_servergroup_v2.masters.id
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [image_id, block_device, user_data, flavor_name, availability_zone]

    precondition {
      condition     = module.master[count.index].bytes <= 49149
      error_message = "The machine config has ${module.master[count.index].bytes} bytes, and Nova takes 49149. Shorten `config`, and apply large Addons with kubectl."
    }
  }
}

resource "openstack_networking_port_v2" "worker" {
  count              = var.workers
  name               = "${var.name}-worker-${count.index + 1}"
  network_id         = local.network
  security_group_ids = [openstack_networking_secgroup_v2.machines.id]

  fixed_ip {
    subnet_id = local.subnet
  }
}

resource "openstack_compute_instance_v2" "worker" {
  count             = var.workers
  name              = "${var.name}-worker-${count.index + 1}"
  image_id          = var.volume_type == null ? local.image : null
  flavor_name       = var.worker_type
  availability_zone = var.zones[count.index % length(var.zones)]
  config_drive      = true
  user_data         = module.worker.user_data

  dynamic "block_device" {
    for_each = var.volume_type == null ? [] : [1]

    content {
      uuid                  = local.image
      source_type           = "image"
      destination_type      = "volume"
      volume_type           = var.volume_type
      volume_size           = var.disk_gib
      delete_on_termination = true
    }
  }

  network {
    port = openstack_networking_port_v2.worker[count.index].id
  }

  # Each of these would replace or stop all workers at once.
  lifecycle {
    ignore_changes = [image_id, block_device, user_data, flavor_name, availability_zone, network]
  }
}

module "fixed" {
  source  = "../fixed"
  masters = var.masters
  workers = var.workers
  ids     = { masters = openstack_compute_instance_v2.master[*].id, workers = openstack_compute_instance_v2.worker[*].id }
  values = {
    name             = var.name
    network          = var.network
    architecture     = var.architecture
    external_network = var.external_network
    existing_subnet  = var.existing_subnet
    "workers == 0"   = var.workers == 0
  }
}

module "bootstrap" {
  source   = "../bootstrap"
  endpoint = "${local.api}:6443"
  masters  = var.masters
  workers  = var.workers
  config   = var.config
  settings = var.bootstrap
  depends_on = [
    openstack_networking_floatingip_associate_v2.cluster, openstack_lb_members_v2.cluster, openstack_compute_instance_v2.master, openstack_compute_instance_v2.worker,
    openstack_networking_secgroup_rule_v2.inside, openstack_networking_secgroup_rule_v2.clients, openstack_networking_secgroup_rule_v2.forwarded,
  ]
}

output "master_addresses" {
  description = "The ports of the load balancer that lead to each master, for `kontiki machine`"
  value       = [for port in local.machine_ports : "${local.api}:${port}"]
}

output "worker_addresses" {
  description = "The addresses of the workers, for `kontiki machine`"
  value       = local.workers
}
