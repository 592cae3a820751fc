# The network with its router, unless one exists, and the firewall.

locals {
  is_new          = var.existing_subnet == null
  network         = local.is_new ? openstack_networking_network_v2.cluster[0].id : data.openstack_networking_subnet_v2.existing[0].network_id
  subnet          = local.is_new ? openstack_networking_router_interface_v2.cluster[0].subnet_id : var.existing_subnet
  range           = local.is_new ? var.network : data.openstack_networking_subnet_v2.existing[0].cidr
  firewall_ranges = concat(var.api_clients, local.admins, var.ingress_clients, var.node_port_clients)
  groups = {
    masters  = openstack_networking_secgroup_v2.masters.id
    machines = openstack_networking_secgroup_v2.machines.id
  }
}

module "ports" {
  source = "../ports"
  # Other load balancers than OVN's connect from the subnet, which has its own rules. Neutron refuses a rule that exists.
  clients = {
    api        = local.is_ovn ? setsubtract(var.api_clients, [local.range]) : []
    admins     = local.admins
    ingress    = local.is_ovn ? setsubtract(var.ingress_clients, [local.range]) : []
    node_ports = var.node_port_clients
  }
}

data "openstack_networking_network_v2" "external" {
  name = var.external_network
}

data "openstack_networking_subnet_v2" "existing" {
  count     = local.is_new ? 0 : 1
  subnet_id = var.existing_subnet
}

resource "openstack_networking_network_v2" "cluster" {
  count = local.is_new ? 1 : 0
  name  = var.name
}

resource "openstack_networking_subnet_v2" "cluster" {
  count           = local.is_new ? 1 : 0
  name            = var.name
  network_id      = local.network
  cidr            = var.network
  dns_nameservers = var.nameservers
}

resource "openstack_networking_router_v2" "cluster" {
  count               = local.is_new ? 1 : 0
  name                = var.name
  external_network_id = data.openstack_networking_network_v2.external.id
}

resource "openstack_networking_router_interface_v2" "cluster" {
  count     = local.is_new ? 1 : 0
  router_id = openstack_networking_router_v2.cluster[0].id
  subnet_id = openstack_networking_subnet_v2.cluster[0].id
}

resource "openstack_networking_secgroup_v2" "machines" {
  name        = "${var.name}-machines"
  description = "All machines of the cluster"
}

resource "openstack_networking_secgroup_v2" "masters" {
  name        = "${var.name}-masters"
  description = "The masters of the cluster"
}

resource "openstack_networking_secgroup_rule_v2" "inside" {
  for_each          = module.ports.inside
  security_group_id = local.groups[each.value.of]
  remote_group_id   = local.groups[each.value.from]
  description       = each.key
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = each.value.protocol
  port_range_min    = each.value.first
  port_range_max    = each.value.last
}

resource "openstack_networking_secgroup_rule_v2" "clients" {
  for_each          = module.ports.outside_by_range
  security_group_id = local.groups[each.value.of]
  remote_ip_prefix  = each.value.range
  description       = each.key
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = each.value.protocol
  port_range_min    = each.value.first
  port_range_max    = each.value.last
}

# The load balancer and its health checks connect from an address of the subnet that is not known.
resource "openstack_networking_secgroup_rule_v2" "forwarded" {
  for_each          = merge({ api = 6443, machine = 10240 }, local.ingress_ports)
  security_group_id = local.groups[contains(["api", "machine"], each.key) ? "masters" : "machines"]
  remote_ip_prefix  = local.range
  description       = each.key
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = "tcp"
  port_range_min    = each.value
  port_range_max    = each.value
}

output "network" {
  description = "The ids of the network, the subnet of the machines, and their security group"
  value       = { network = local.network, subnet = local.subnet, security_group = openstack_networking_secgroup_v2.machines.id }
}
