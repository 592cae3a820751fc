# A cluster on Hetzner Cloud: a private network, a load balancer for the API, masters and workers across locations.

terraform {
  required_version = ">= 1.4"
  required_providers {
    hcloud = {
      source  = "hetznercloud/hcloud"
      version = ">= 1.63"
    }
  }
}

locals {
  masters   = [for i in range(var.masters) : cidrhost(var.network, 10 + i)]
  workers   = [for i in range(var.workers) : cidrhost(var.network, 20 + i)]
  endpoints = concat([for address in local.masters : "${address}:6443"], ["${hcloud_load_balancer.api.ipv4}:6443"])
  master    = var.workers == 0 ? "master-worker" : "master"
}

module "ports" {
  source = "../ports"
  clients = {
    # The firewall is for public addresses. The load balancer uses the private network, which has none.
    api      = []
    admins   = var.admin_clients
    services = var.service_clients
  }
}

module "master" {
  source    = "../machine"
  count     = var.masters
  role      = local.master
  endpoints = local.endpoints
  secrets   = var.secrets
  settings  = { cloud = { name = "hetzner" } }
  node      = { ip = local.masters[count.index] }
  config    = var.config
}

module "worker" {
  source    = "../machine"
  count     = var.workers
  role      = "worker"
  endpoints = local.endpoints
  secrets   = var.secrets
  settings  = { cloud = { name = "hetzner" } }
  node      = { ip = local.workers[count.index] }
  config    = var.config
}

resource "hcloud_network" "cluster" {
  name     = var.name
  ip_range = var.network
}

resource "hcloud_network_subnet" "cluster" {
  network_id   = hcloud_network.cluster.id
  type         = "cloud"
  network_zone = var.network_zone
  ip_range     = var.network
}

resource "hcloud_firewall" "cluster" {
  name = var.name

  dynamic "rule" {
    for_each = module.ports.outside

    content {
      description = rule.key
      direction   = "in"
      protocol    = rule.value.protocol
      port        = rule.value.ports
      source_ips  = rule.value.ranges
    }
  }
}

# No two masters on the same host.
resource "hcloud_placement_group" "masters" {
  name = "${var.name}-masters"
  type = "spread"
}

resource "hcloud_load_balancer" "api" {
  name               = "${var.name}-api"
  load_balancer_type = "lb11"
  network_zone       = var.network_zone
}

resource "hcloud_load_balancer_network" "api" {
  load_balancer_id = hcloud_load_balancer.api.id
  subnet_id        = hcloud_network_subnet.cluster.id
}

resource "hcloud_load_balancer_service" "api" {
  load_balancer_id = hcloud_load_balancer.api.id
  protocol         = "tcp"
  listen_port      = 6443
  destination_port = 6443
}

resource "hcloud_load_balancer_target" "api" {
  count            = var.masters
  load_balancer_id = hcloud_load_balancer.api.id
  type             = "server"
  server_id        = hcloud_server.master[count.index].id
  use_private_ip   = true
  depends_on       = [hcloud_load_balancer_network.api]
}

resource "hcloud_server" "master" {
  count              = var.masters
  name               = "${var.name}-master-${count.index + 1}"
  image              = var.image
  server_type        = var.master_type
  location           = var.locations[count.index % length(var.locations)]
  placement_group_id = hcloud_placement_group.masters.id
  firewall_ids       = [hcloud_firewall.cluster.id]
  user_data          = module.master[count.index].user_data

  network {
    subnet_id = hcloud_network_subnet.cluster.id
    ip        = local.masters[count.index]
    alias_ips = []
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [image, user_data, server_type, location]
  }
}

resource "hcloud_server" "worker" {
  count        = var.workers
  name         = "${var.name}-worker-${count.index + 1}"
  image        = var.image
  server_type  = var.worker_type
  location     = var.locations[count.index % length(var.locations)]
  firewall_ids = [hcloud_firewall.cluster.id]
  user_data    = module.worker[count.index].user_data

  network {
    subnet_id = hcloud_network_subnet.cluster.id
    ip        = local.workers[count.index]
    alias_ips = []
  }

  # The token changes, and is only needed until the machine has joined.
  lifecycle {
    ignore_changes = [image, user_data]
  }
}

module "bootstrap" {
  source   = "../bootstrap"
  endpoint = "${hcloud_load_balancer.api.ipv4}:6443"
  masters  = var.masters
  workers  = var.workers
  config   = var.config
  settings = var.bootstrap
  depends_on = [
    hcloud_load_balancer_service.api, hcloud_load_balancer_target.api, hcloud_server.worker,
  ]
}

output "endpoint" {
  description = "The address of the API"
  value       = "${hcloud_load_balancer.api.ipv4}:6443"
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig"
  value       = module.bootstrap.kubeconfig
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = hcloud_server.master[*].ipv4_address
}

output "worker_addresses" {
  description = "The addresses of the workers, for `kontiki machine`"
  value       = hcloud_server.worker[*].ipv4_address
}
