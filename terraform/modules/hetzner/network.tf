# The private network, its router to the internet, and the firewall of public addresses. Hetzner does not filter private networks.

locals {
  is_new     = var.existing_network == null
  network    = local.is_new ? hcloud_network.cluster[0].id : var.existing_network
  has_router = local.is_new && !var.public_addresses
  router     = cidrhost(var.network, 2)
  # The router has a firewall, which the load balancer lacks.
  forwards_api = local.has_router && !local.is_public
  api_rules = join("\n", [
    "table ip api {",
    "  chain in {",
    "    type nat hook prerouting priority dstnat",
    "    iifname eth0 tcp dport 6443 dnat to ${local.balancers.api}",
    "  }",
    "  chain out {",
    "    type nat hook postrouting priority srcnat",
    "    ip daddr ${local.balancers.api} tcp dport 6443 masquerade",
    "  }",
    "}\n",
  ])
  router_ports = merge(
    length(var.router_ssh_keys) > 0 ? { 22 = var.admin_clients } : {},
    local.forwards_api ? { 6443 = var.api_clients == null ? var.admin_clients : var.api_clients } : {},
  )
  # The DHCP of private networks has neither a default route nor name servers.
  private_link = {
    links       = [{ name = "eth0", dhcp = true, routes = [{ via = cidrhost(local.is_new ? var.network : data.hcloud_network.existing[0].ip_range, 1) }] }]
    nameservers = ["185.12.64.1", "185.12.64.2"]
  }
  router_config = {
    write_files = [
      { path = "/etc/sysctl.d/router.conf", content = "net.ipv4.ip_forward = 1\n" },
      {
        path    = "/etc/nftables.conf"
        content = "flush ruleset\ntable ip nat {\n  chain out {\n    type nat hook postrouting priority srcnat\n    ip saddr ${var.network} oifname eth0 masquerade\n  }\n}\n${local.forwards_api ? local.api_rules : ""}"
        # The package has a file of this name.
        defer = true
      },
    ]
    packages   = ["nftables", "unattended-upgrades"]
    runcmd     = ["sysctl --system", "systemctl enable nftables", "systemctl restart nftables"]
    ssh_pwauth = false
  }
}

module "ports" {
  source = "../ports"
  # The load balancers use the private network.
  clients = { api = [], admins = var.admin_clients, ingress = [], node_ports = var.node_port_clients }
}

data "hcloud_network" "existing" {
  count = local.is_new ? 0 : 1
  id    = var.existing_network
}

resource "hcloud_network" "cluster" {
  count    = local.is_new ? 1 : 0
  name     = var.name
  ip_range = var.network
}

resource "hcloud_network_subnet" "cluster" {
  network_id   = local.network
  type         = "cloud"
  network_zone = var.network_zone
  ip_range     = var.network

  lifecycle {
    precondition {
      condition     = var.public_addresses || length(var.node_port_clients) == 0
      error_message = "`node_port_clients` needs `public_addresses`."
    }

    precondition {
      condition     = var.masters + var.workers + length(local.balancers) + (local.has_router ? 1 : 0) <= 100
      error_message = "A network takes 100 servers and load balancers. Lower `workers`."
    }
  }
}

resource "hcloud_firewall" "cluster" {
  count = var.public_addresses ? 1 : 0
  name  = var.name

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

resource "hcloud_firewall" "router" {
  count = local.has_router ? 1 : 0
  name  = "${var.name}-router"

  dynamic "rule" {
    # A rule needs a source.
    for_each = { for port, ranges in local.router_ports : port => ranges if length(ranges) > 0 }

    content {
      direction  = "in"
      protocol   = "tcp"
      port       = rule.key
      source_ips = rule.value
    }
  }
}

# The address of the API outlasts a replacement of the router.
resource "hcloud_primary_ip" "router" {
  count       = local.forwards_api ? 1 : 0
  name        = "${var.name}-api"
  type        = "ipv4"
  location    = var.locations[0]
  auto_delete = false

  # Another location would change the address.
  lifecycle {
    ignore_changes = [location]
  }
}

# Hetzner has no service for NAT. While this server is down, the cluster serves its Ingresses, but pulls no images, and its API is not reached from outside.
resource "hcloud_server" "router" {
  count        = local.has_router ? 1 : 0
  name         = "${var.name}-router"
  image        = "debian-13"
  server_type  = local.default_type
  location     = local.forwards_api ? hcloud_primary_ip.router[0].location : var.locations[0]
  firewall_ids = hcloud_firewall.router[*].id
  ssh_keys     = var.router_ssh_keys
  user_data    = "#cloud-config\n${yamlencode(local.router_config)}"

  dynamic "public_net" {
    for_each = hcloud_primary_ip.router

    content {
      ipv4 = public_net.value.id
    }
  }

  network {
    subnet_id = hcloud_network_subnet.cluster.id
    ip        = local.router
    alias_ips = []
  }
}

resource "hcloud_network_route" "internet" {
  count       = length(hcloud_server.router)
  network_id  = local.network
  destination = "0.0.0.0/0"
  gateway     = local.router
}

output "network" {
  description = "The id of the network"
  value       = local.network
}

output "router_address" {
  description = "The public address of the router, from which the machines reach the internet"
  value       = one(hcloud_server.router[*].ipv4_address)
}
