# The load balancers for the API and for Ingresses. All services of one have the same targets.

locals {
  # With fixed private addresses, as the next free one could be that of a machine.
  balancers = merge({ api = cidrhost(var.network, 3) }, var.ingress ? { ingress = cidrhost(var.network, 4) } : {})
  # The types take 25, 75 and 150 targets.
  ingress_type = var.workers <= 25 ? "lb11" : var.workers <= 75 ? "lb21" : "lb31"
  listeners = merge(
    { api = { balancer = "api", port = 6443 } },
    { for name, port in { http = 80, https = 443 } : name => { balancer = "ingress", port = port } if var.ingress },
  )
}

resource "hcloud_load_balancer" "cluster" {
  for_each           = local.balancers
  name               = "${var.name}-${each.key}"
  load_balancer_type = each.key == "api" ? "lb11" : local.ingress_type
  network_zone       = var.network_zone
}

resource "hcloud_load_balancer_network" "cluster" {
  for_each         = local.balancers
  load_balancer_id = hcloud_load_balancer.cluster[each.key].id
  subnet_id        = hcloud_network_subnet.cluster.id
  ip               = each.value

  enable_public_interface = each.key != "api" || local.is_public
}

resource "hcloud_load_balancer_service" "cluster" {
  for_each         = local.listeners
  load_balancer_id = hcloud_load_balancer.cluster[each.value.balancer].id
  protocol         = "tcp"
  listen_port      = each.value.port
  destination_port = each.value.port
  proxyprotocol    = each.value.balancer == "ingress"
  # A new load balancer is public until it is in the network.
  depends_on = [hcloud_load_balancer_network.cluster]
}

resource "hcloud_load_balancer_target" "cluster" {
  for_each         = local.balancers
  load_balancer_id = hcloud_load_balancer_network.cluster[each.key].load_balancer_id
  type             = "label_selector"
  label_selector   = "kontiki.dev/cluster=${var.name},kontiki.dev/role=${each.key == "api" || var.workers == 0 ? "master" : "worker"}"
  use_private_ip   = true
}

output "ingress_address" {
  description = "The address of the load balancer for Ingresses"
  value       = try(hcloud_load_balancer.cluster["ingress"].ipv4, null)
}
