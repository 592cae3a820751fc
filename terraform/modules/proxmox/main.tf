# A cluster of virtual machines on the nodes of Proxmox VE 8.4 or newer.

terraform {
  required_version = ">= 1.9"
  required_providers {
    proxmox = {
      source  = "bpg/proxmox"
      version = "~> 0.111"
    }
  }
}

locals {
  # It is the start of the names of Nodes and hosts, which have up to 63 characters.
  name_rule = {
    pattern = "^[a-z0-9][a-z0-9.-]{0,52}$"
    text    = "up to 53 lowercase letters, digits, dots and hyphens, with a letter or digit first"
  }
  machines = module.lan.machines
  vms      = proxmox_virtual_environment_vm.machine
  inside = {
    masters  = "${module.lan.addresses.api}-${reverse(module.lan.addresses.masters)[0]}"
    machines = "${module.lan.addresses.api}-${reverse(concat(module.lan.addresses.masters, module.lan.addresses.workers))[0]}"
  }
}

module "release" {
  source       = "../release"
  release      = var.release
  image        = var.image
  architecture = "amd64"
  file         = "kontiki.qcow2"
}

module "lan" {
  source        = "../lan"
  name          = var.name
  network       = var.network
  first_address = var.first_address
  gateway       = var.gateway
  nameservers   = var.nameservers
  masters       = var.masters
  workers       = var.workers
  secrets       = var.secrets
  config        = var.config
  encrypt_disks = var.encrypt_disks
  nfs           = var.nfs
  pause_image   = var.pause_image
  zones         = var.hosts
}

module "ports" {
  source = "../ports"
  clients = {
    api        = var.api_clients == null ? [var.network] : var.api_clients
    admins     = var.admin_clients == null ? [var.network] : var.admin_clients
    ingress    = var.ingress_clients
    node_ports = var.node_port_clients
  }
}

# The name has the host, as the storage may be shared.
resource "proxmox_virtual_environment_file" "image" {
  for_each     = toset(var.hosts)
  node_name    = each.key
  datastore_id = var.file_storage
  content_type = "import"

  source_file {
    path      = module.release.path
    file_name = "${var.name}-${each.key}-${module.release.id}.qcow2"
  }
}

# Replacing this replaces a machine with its config. A config that was deleted on its host is only written again.
resource "terraform_data" "machine" {
  for_each = local.machines
}

resource "proxmox_virtual_environment_file" "config" {
  for_each     = local.machines
  node_name    = each.value.zone
  datastore_id = var.file_storage
  content_type = "snippets"
  # The file may be that of another cluster with this name.
  overwrite = false

  source_raw {
    data      = module.lan.user_data[each.key]
    file_name = "${each.value.name}.yaml"
  }

  # Proxmox reads it at each start of the machine.
  lifecycle {
    ignore_changes       = [source_raw, node_name, overwrite]
    replace_triggered_by = [terraform_data.machine[each.key]]
  }
}

resource "proxmox_virtual_environment_vm" "machine" {
  for_each      = local.machines
  name          = each.value.name
  node_name     = each.value.zone
  tags          = [var.name]
  machine       = "q35"
  bios          = "ovmf"
  scsi_hardware = "virtio-scsi-single"
  boot_order    = ["scsi0"]
  # The provider would restart all machines at once.
  reboot_after_update = false

  operating_system {
    type = "l26"
  }

  cpu {
    type  = var.cpu_type
    cores = var.vcpus
  }

  memory {
    dedicated = each.value.is_master ? var.master_memory_mib : var.worker_memory_mib
  }

  # Secure Boot would need the certificate of the image.
  efi_disk {
    datastore_id      = var.disk_storage
    type              = "4m"
    pre_enrolled_keys = false
  }

  dynamic "tpm_state" {
    for_each = var.encrypt_disks ? [1] : []

    content {
      datastore_id = var.disk_storage
      version      = "v2.0"
    }
  }

  disk {
    interface    = "scsi0"
    datastore_id = var.disk_storage
    import_from  = proxmox_virtual_environment_file.image[each.value.zone].id
    size         = var.disk_gib
    discard      = "on"
    iothread     = true
  }

  initialization {
    datastore_id      = var.disk_storage
    user_data_file_id = proxmox_virtual_environment_file.config[each.key].id
  }

  network_device {
    bridge   = var.bridge
    vlan_id  = var.vlan
    firewall = true
  }

  # The addresses are known, and a plan must not wait for a machine that is down.
  agent {
    enabled = true

    wait_for_ip {
      disabled = true
    }
  }

  serial_device {}

  # A machine may have migrated, and keeps its image and its TPM.
  lifecycle {
    ignore_changes       = [node_name, disk[0].import_from, initialization[0].user_data_file_id, tpm_state]
    replace_triggered_by = [terraform_data.machine[each.key]]
  }
}

resource "proxmox_virtual_environment_firewall_rules" "machine" {
  for_each  = local.machines
  node_name = local.vms[each.key].node_name
  vm_id     = local.vms[each.key].vm_id

  dynamic "rule" {
    for_each = { for name, rule in merge(module.ports.inside, module.ports.outside_by_range) : name => rule if each.value.is_master || rule.of == "machines" }

    content {
      comment = rule.key
      type    = "in"
      action  = "ACCEPT"
      source  = try(rule.value.range, local.inside[rule.value.from])
      proto   = rule.value.protocol
      dport   = replace(rule.value.ports, "-", ":")
    }
  }

  dynamic "rule" {
    for_each = var.service_clients == null ? [var.network] : var.service_clients

    content {
      comment = "load-balancers"
      type    = "in"
      action  = "ACCEPT"
      source  = rule.value
      dest    = module.lan.addresses.pool
    }
  }
}

# It takes effect if the firewall of the datacenter is on. Addresses move between the machines, so there is no `ipfilter`.
resource "proxmox_virtual_environment_firewall_options" "machine" {
  for_each      = local.machines
  node_name     = proxmox_virtual_environment_firewall_rules.machine[each.key].node_name
  vm_id         = proxmox_virtual_environment_firewall_rules.machine[each.key].vm_id
  enabled       = true
  input_policy  = "DROP"
  output_policy = "ACCEPT"
  ipfilter      = false
}

module "fixed" {
  source  = "../fixed"
  masters = var.masters
  workers = var.workers
  ids     = { for role, names in module.lan.keys : role => [for key in names : local.vms[key].id if contains(keys(local.vms), key)] }
  values = {
    name           = var.name
    network        = var.network
    first_address  = var.first_address
    disk_storage   = var.disk_storage
    file_storage   = var.file_storage
    "workers == 0" = var.workers == 0
  }
}

module "bootstrap" {
  source       = "../bootstrap"
  endpoint     = "${module.lan.addresses.api}:6443"
  first_master = module.lan.addresses.masters[0]
  masters      = var.masters
  workers      = var.workers
  config       = var.config
  settings     = var.bootstrap
  depends_on   = [proxmox_virtual_environment_firewall_options.machine]
}

output "endpoint" {
  description = "The address of the API, which moves to a healthy master"
  value       = "${module.lan.addresses.api}:6443"

  precondition {
    condition     = length(module.fixed.refusals) == 0
    error_message = join("\n\n", module.fixed.refusals)
  }
}

output "ingress_address" {
  description = "The address of Ingresses, which moves to a healthy node"
  value       = module.lan.addresses.ingress
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = module.lan.addresses.masters
}

output "worker_addresses" {
  description = "The addresses of the workers, for `kontiki machine`"
  value       = module.lan.addresses.workers
}

output "addons" {
  description = "The module's Addons, for `kubectl apply` after a change"
  value       = module.lan.addons
}
