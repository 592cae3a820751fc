# A cluster on Hetzner Cloud: masters and workers across locations.

terraform {
  required_version = ">= 1.9"
  required_providers {
    hcloud = {
      source  = "hetznercloud/hcloud"
      version = "~> 1.63"
    }
  }
}

locals {
  # It is the value of a label, and the start of host names, which have up to 63 characters.
  name_rule = {
    pattern = "^[a-zA-Z0-9]([a-zA-Z0-9.-]{0,51}[a-zA-Z0-9])?$"
    text    = "up to 53 letters, digits, dots and hyphens, with a letter or digit first and last"
  }
  masters      = [for i in range(var.masters) : cidrhost(var.network, 10 + i)]
  workers      = [for i in range(var.workers) : cidrhost(var.network, 20 + i)]
  is_public    = var.public_api == true
  api_names    = concat([hcloud_load_balancer.cluster["api"].ipv4, local.balancers.api], hcloud_primary_ip.router[*].ip_address)
  api          = local.is_public ? local.api_names[0] : reverse(local.api_names)[0]
  endpoints    = concat([for address in local.masters : "${address}:6443"], ["${local.is_public ? local.api : local.balancers.api}:6443"])
  master       = var.workers == 0 ? "master-worker" : "master"
  default_type = { amd64 = "cx23", arm64 = "cax11" }[var.architecture]
  types        = { master = coalesce(var.master_type, local.default_type), worker = coalesce(var.worker_type, local.default_type) }
  network_settings = merge(
    { gatewayTrustedProxies = ["${cidrhost(var.network, 4)}/32"], gatewayProxyProtocol = true },
    { for name, value in local.private_link : name => value if !var.public_addresses },
  )
  encryption = {
    "csi.storage.k8s.io/node-publish-secret-name"      = var.volume_encryption_secret
    "csi.storage.k8s.io/node-publish-secret-namespace" = "kube-system"
  }
}

data "hcloud_server_type" "machines" {
  for_each = local.types
  name     = each.value

  lifecycle {
    postcondition {
      condition     = self.architecture == { amd64 = "x86", arm64 = "arm" }[var.architecture]
      error_message = "${each.value} is not for ${var.architecture}. Change `architecture` or `${each.key}_type`."
    }
  }
}

data "hcloud_location" "machines" {
  for_each = toset(var.locations)
  name     = each.key

  lifecycle {
    postcondition {
      condition     = self.network_zone == var.network_zone
      error_message = "${each.key} is in the network zone ${self.network_zone}, and `network_zone` is ${var.network_zone}."
    }
  }
}

module "volumes" {
  source     = "../volumes"
  driver     = var.block_volumes ? "hetzner" : null
  parameters = var.volume_encryption_secret == null ? {} : local.encryption
  nfs        = var.nfs
}

module "master" {
  source          = "../machine"
  count           = var.masters
  role            = local.master
  endpoints       = local.endpoints
  secrets         = var.secrets
  settings        = { cloud = { name = "hetzner" }, node = { ip = local.masters[count.index] }, network = local.network_settings }
  master_settings = { addons = module.volumes.addons, api = { names = concat(local.api_names, try(var.config.api.names, [])) } }
  config          = merge(var.config, { api = { for name, value in try(var.config.api, {}) : name => value if name != "names" } })
}

module "worker" {
  source    = "../machine"
  count     = var.workers
  role      = "worker"
  endpoints = local.endpoints
  secrets   = var.secrets
  settings  = { cloud = { name = "hetzner" }, node = { ip = local.workers[count.index] }, network = local.network_settings }
  config    = var.config
}

# No two masters on the same host.
resource "hcloud_placement_group" "masters" {
  name = "${var.name}-masters"
  type = "spread"
}

resource "hcloud_server" "master" {
  count                    = var.masters
  name                     = "${var.name}-master-${count.index + 1}"
  image                    = var.image
  server_type              = data.hcloud_server_type.machines["master"].name
  location                 = data.hcloud_location.machines[element(var.locations, count.index)].name
  placement_group_id       = hcloud_placement_group.masters.id
  firewall_ids             = hcloud_firewall.cluster[*].id
  user_data                = module.master[count.index].user_data
  labels                   = { "kontiki.dev/cluster" = var.name, "kontiki.dev/role" = "master" }
  shutdown_before_deletion = true
  depends_on               = [hcloud_network_route.internet]

  public_net {
    ipv4_enabled = var.public_addresses
    ipv6_enabled = false
  }

  network {
    subnet_id = hcloud_network_subnet.cluster.id
    ip        = local.masters[count.index]
    alias_ips = []
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [image, user_data, server_type, location, public_net]

    precondition {
      condition     = module.master[count.index].bytes <= 32768
      error_message = "The machine config has ${module.master[count.index].bytes} bytes, and Hetzner takes 32768. Shorten `config`, and apply large Addons with kubectl."
    }
  }
}

resource "hcloud_server" "worker" {
  count                    = var.workers
  name                     = "${var.name}-worker-${count.index + 1}"
  image                    = var.image
  server_type              = data.hcloud_server_type.machines["worker"].name
  location                 = data.hcloud_location.machines[element(var.locations, count.index)].name
  firewall_ids             = hcloud_firewall.cluster[*].id
  user_data                = module.worker[count.index].user_data
  labels                   = { "kontiki.dev/cluster" = var.name, "kontiki.dev/role" = "worker" }
  shutdown_before_deletion = true
  depends_on               = [hcloud_network_route.internet]

  public_net {
    ipv4_enabled = var.public_addresses
    ipv6_enabled = false
  }

  network {
    subnet_id = hcloud_network_subnet.cluster.id
    ip        = local.workers[count.index]
    alias_ips = []
  }

  # Each of these would replace or stop all workers at once.
  lifecycle {
    ignore_changes = [image, user_data, server_type, location, public_net]
  }
}

module "fixed" {
  source  = "../fixed"
  masters = var.masters
  workers = var.workers
  ids     = { masters = hcloud_server.master[*].id, workers = hcloud_server.worker[*].id }
  values = {
    name             = var.name
    network          = var.network
    architecture     = var.architecture
    network_zone     = var.network_zone
    existing_network = var.existing_network
    public_addresses = var.public_addresses
    "workers == 0"   = var.workers == 0
    # Only its presence counts: clusters that were created without it have a public API.
    private_by_default = true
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
    hcloud_load_balancer_service.cluster, hcloud_load_balancer_target.cluster, hcloud_server.master, hcloud_server.worker, hcloud_firewall.router,
  ]
}

output "endpoint" {
  description = "The address of the API"
  value       = "${local.api}:6443"

  precondition {
    condition     = length(module.fixed.refusals) == 0
    error_message = join("\n\n", module.fixed.refusals)
  }

  precondition {
    condition     = var.public_api != null || contains(module.fixed.names, "private_by_default")
    error_message = "The API of this cluster is open to the internet, and its clients know that address. Set `public_api = true` to keep it, or `false` to close it."
  }

  precondition {
    condition     = var.public_api != null || local.has_router || !local.is_new
    error_message = "With `public_addresses` there is no router through which terraform could reach the API. Set `public_api = true` to open it to the internet, or `false` if you reach the private network."
  }
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = var.public_addresses ? hcloud_server.master[*].ipv4_address : local.masters
}

output "worker_addresses" {
  description = "The addresses of the workers, for `kontiki machine`"
  value       = var.public_addresses ? hcloud_server.worker[*].ipv4_address : local.workers
}

output "addons" {
  description = "The module's Addons, for `kubectl apply` after a change"
  value       = module.master[0].addons
}
