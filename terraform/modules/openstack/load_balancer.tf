# One load balancer of Octavia for the API, the masters' machine API and Ingresses.

locals {
  # OVN keeps the addresses of clients and has no filter of its own, so the security groups of the machines filter them.
  is_ovn        = var.load_balancer_provider == "ovn"
  ingress_ports = { for name, port in { http = 80, https = 443 } : name => port if length(var.ingress_clients) > 0 }
  # A master has no public address, and needs its machine API when the cluster is down. A listener without clients would admit everyone.
  machine_ports = { for i in range(var.masters) : "master-${i + 1}" => 10241 + i if length(local.admins) > 0 }
  listeners = merge(
    { api = { port = 6443, target_port = 6443, clients = var.api_clients, members = local.addresses } },
    { for name, port in local.machine_ports : name => { port = port, target_port = 10240, clients = local.admins, members = [local.addresses[port - 10241]] } },
    { for name, port in local.ingress_ports : name => { port = port, target_port = port, clients = var.ingress_clients, members = var.workers == 0 ? local.addresses : local.workers } },
  )
}

resource "openstack_lb_loadbalancer_v2" "cluster" {
  name                  = var.name
  vip_subnet_id         = local.subnet
  loadbalancer_provider = var.load_balancer_provider

  lifecycle {
    postcondition {
      condition     = local.is_ovn || self.loadbalancer_provider != "ovn"
      error_message = "The load balancers of this cloud are OVN's. Set `load_balancer_provider = \"ovn\"`, and apply again."
    }
  }
}

resource "openstack_lb_listener_v2" "cluster" {
  for_each        = local.listeners
  name            = "${var.name}-${each.key}"
  loadbalancer_id = openstack_lb_loadbalancer_v2.cluster.id
  protocol        = "TCP"
  protocol_port   = each.value.port
  allowed_cidrs   = local.is_ovn ? null : distinct(each.value.clients)
  # Watches and WebSockets can be idle for minutes.
  timeout_client_data = 3600000
  timeout_member_data = 3600000
}

resource "openstack_lb_pool_v2" "cluster" {
  for_each    = local.listeners
  name        = "${var.name}-${each.key}"
  listener_id = openstack_lb_listener_v2.cluster[each.key].id
  protocol    = "TCP"
  lb_method   = local.is_ovn ? "SOURCE_IP_PORT" : "LEAST_CONNECTIONS"
}

resource "openstack_lb_monitor_v2" "cluster" {
  for_each    = local.listeners
  pool_id     = openstack_lb_pool_v2.cluster[each.key].id
  type        = "TCP"
  delay       = 5
  timeout     = 3
  max_retries = 2
}

resource "openstack_lb_members_v2" "cluster" {
  for_each = local.listeners
  pool_id  = openstack_lb_pool_v2.cluster[each.key].id

  dynamic "member" {
    for_each = each.value.members

    content {
      subnet_id     = local.subnet
      address       = member.value
      protocol_port = each.value.target_port
    }
  }
}

resource "openstack_networking_floatingip_v2" "cluster" {
  pool = var.external_network
}

resource "openstack_networking_floatingip_associate_v2" "cluster" {
  floating_ip = openstack_networking_floatingip_v2.cluster.address
  port_id     = openstack_lb_loadbalancer_v2.cluster.vip_port_id
}

output "ingress_address" {
  description = "The address of the load balancer for Ingresses"
  value       = length(local.ingress_ports) > 0 ? local.api : null
}
