# A cluster of virtual machines on one host with libvirt and QEMU.

terraform {
  required_version = ">= 1.9"
  required_providers {
    libvirt = {
      source  = "dmacvicar/libvirt"
      version = "~> 0.9.7"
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
  is_arm   = var.architecture == "arm64"
  bridge   = try(var.existing_network.bridge, null)
  network  = var.existing_network == null ? libvirt_network.cluster[0].name : var.existing_network.name
  firmware = coalesce(var.firmware, {
    amd64 = { code = "/usr/share/OVMF/OVMF_CODE_4M.fd", variables = "/usr/share/OVMF/OVMF_VARS_4M.fd" }
    arm64 = { code = "/usr/share/AAVMF/AAVMF_CODE.fd", variables = "/usr/share/AAVMF/AAVMF_VARS.fd" }
  }[var.architecture])
  qcow2 = { type = "qcow2" }
  # The provider writes machine configs that all users can read into this directory, so that has to be private.
  protect_configs = <<-EOT
    dir="$${TMPDIR:-/tmp}/terraform-provider-libvirt-cloudinit"
    mkdir -p -m 700 "$dir" && [ ! -L "$dir" ] && [ -O "$dir" ] && chmod 700 "$dir" && exit
    echo "$dir belongs to another user, who could read the machine configs: set TMPDIR to a directory of your own" >&2
    exit 1
  EOT
}

module "release" {
  source       = "../release"
  release      = var.release
  image        = var.image
  architecture = var.architecture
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
}

resource "libvirt_network" "cluster" {
  count     = var.existing_network == null ? 1 : 0
  name      = var.name
  autostart = true
  forward   = { mode = "nat" }
  ips       = [{ address = module.lan.addresses.gateway, prefix = tonumber(split("/", var.network)[1]) }]
}

# Each machine has its own base volume: replacing a shared one would destroy all disks. Replacing this one replaces its machine.
resource "libvirt_volume" "image" {
  for_each = local.machines
  name     = "${each.value.name}-image.qcow2"
  pool     = var.pool
  target   = { format = local.qcow2 }
  create   = { content = { url = module.release.path } }

  lifecycle {
    ignore_changes = [create]
  }
}

resource "libvirt_volume" "disk" {
  for_each      = local.machines
  name          = "${each.value.name}.qcow2"
  pool          = var.pool
  capacity      = var.disk_gib * 1024 * 1024 * 1024
  target        = { format = local.qcow2 }
  backing_store = { path = libvirt_volume.image[each.key].path, format = local.qcow2 }

  # Another size would replace the disk.
  lifecycle {
    ignore_changes       = [capacity]
    replace_triggered_by = [libvirt_volume.image[each.key].id]
  }
}

resource "terraform_data" "private_directory" {
  triggers_replace = nonsensitive(sha256(jsonencode(module.lan.user_data)))

  provisioner "local-exec" {
    command = local.protect_configs
  }
}

# A temporary file on the machine that runs terraform. It always has the current token.
resource "libvirt_cloudinit_disk" "config" {
  for_each  = local.machines
  name      = each.value.name
  user_data = module.lan.user_data[each.key]
  meta_data = yamlencode({ local-hostname = each.value.name })

  depends_on = [terraform_data.private_directory]

  # The provider creates the directory again after a reboot has removed it.
  provisioner "local-exec" {
    command = local.protect_configs
  }
}

resource "libvirt_volume" "config" {
  for_each = local.machines
  name     = "${each.value.name}-config.iso"
  pool     = var.pool
  create   = { content = { url = libvirt_cloudinit_disk.config[each.key].path } }

  # The token changes, and is only needed until the machine has joined.
  lifecycle {
    ignore_changes       = [create]
    replace_triggered_by = [libvirt_volume.image[each.key].id]
  }
}

resource "libvirt_domain" "machine" {
  for_each  = local.machines
  name      = each.value.name
  type      = var.emulate ? "qemu" : "kvm"
  memory    = 1024 * (each.value.is_master ? var.master_memory_mib : var.worker_memory_mib)
  vcpu      = var.vcpus
  running   = true
  autostart = true
  features  = { acpi = true }

  cpu = {
    mode = var.emulate ? "maximum" : "host-passthrough"
    # With these, Linux copies memory with instructions that QEMU emulates byte by byte.
    features = var.emulate && !local.is_arm ? [for name in ["erms", "fsrm"] : { name = name, policy = "disable" }] : null
  }

  # The provider fails if libvirt before 9.2 selects the firmware.
  os = {
    type            = "hvm"
    type_arch       = local.is_arm ? "aarch64" : "x86_64"
    type_machine    = local.is_arm ? "virt" : "q35"
    loader          = local.firmware.code
    loader_type     = "pflash"
    loader_readonly = "yes"
    nv_ram          = { nv_ram = "/var/lib/libvirt/qemu/nvram/${each.value.name}_VARS.fd", template = local.firmware.variables }
  }

  # Disks are named by their paths, for which libvirt writes AppArmor's rules.
  devices = {
    disks = [
      {
        source = { file = { file = libvirt_volume.disk[each.key].path } }
        driver = { type = "qcow2", discard = "unmap" }
        target = { dev = "vda", bus = "virtio" }
      },
      {
        source    = { file = { file = libvirt_volume.config[each.key].path } }
        driver    = { type = "raw" }
        target    = { dev = "vdb", bus = "virtio" }
        read_only = true
      },
    ]
    interfaces = [{
      model = { type = "virtio" }
      source = {
        bridge  = local.bridge == null ? null : { bridge = local.bridge }
        network = local.bridge == null ? { network = local.network } : null
      }
    }]
    serials  = [{ log = { file = "/var/log/libvirt/qemu/${each.value.name}-console.log" } }]
    channels = [{ source = { unix = {} }, target = { virt_io = { name = "org.qemu.guest_agent.0" } } }]
    rngs     = [{ model = "virtio", backend = { random = "/dev/urandom" } }]
    tpms     = var.encrypt_disks ? [{ backend = { emulator = { version = "2.0" } } }] : null
  }

  lifecycle {
    # The provider would stop all machines at once.
    ignore_changes = [memory, vcpu, type, cpu, os, devices.tpms]
    # It would leave the machine running on its deleted disk.
    replace_triggered_by = [libvirt_volume.disk[each.key].id]
  }
}

module "fixed" {
  source  = "../fixed"
  masters = var.masters
  workers = var.workers
  ids     = { for role, names in module.lan.keys : role => [for key in names : libvirt_volume.disk[key].id if contains(keys(libvirt_volume.disk), key)] }
  values = {
    name             = var.name
    network          = var.network
    architecture     = var.architecture
    first_address    = var.first_address
    pool             = var.pool
    existing_network = var.existing_network
    "workers == 0"   = var.workers == 0
    # The provider would replace the network, which disconnects all machines.
    gateway = var.existing_network == null ? module.lan.addresses.gateway : null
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
  depends_on   = [libvirt_domain.machine]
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
