# The network, unless one exists: public subnets for load balancers and NAT gateways, and those of the machines. And the firewall.

locals {
  is_new = var.existing_network == null
  zones  = local.is_new ? length(var.zones) : 0
  vpc    = local.is_new ? aws_vpc.cluster[0].id : data.aws_subnet.existing[0].vpc_id
  subnets = concat(
    [for subnet in aws_subnet.machines : { id = subnet.id, range = subnet.cidr_block, zone = subnet.availability_zone }],
    [for subnet in data.aws_subnet.existing : { id = subnet.id, range = subnet.cidr_block, zone = subnet.availability_zone }],
  )
  public_subnets  = local.is_new ? aws_subnet.public[*].id : var.existing_network.public
  firewall_ranges = concat(var.api_clients, local.admins, var.ingress_clients, var.node_port_clients)
  groups = {
    masters  = aws_security_group.masters.id
    machines = aws_security_group.machines.id
  }
}

module "ports" {
  source = "../ports"
  # Clients of the API and of Ingresses come through the load balancers.
  clients = { api = [], admins = local.admins, ingress = [], node_ports = var.node_port_clients }
}

data "aws_subnet" "existing" {
  count = local.is_new ? 0 : length(var.existing_network.machines)
  id    = var.existing_network.machines[count.index]
}

resource "aws_vpc" "cluster" {
  count                = local.is_new ? 1 : 0
  cidr_block           = var.network
  enable_dns_hostnames = true
  tags                 = { Name = var.name }

  lifecycle {
    precondition {
      condition     = length(var.zones) > 0
      error_message = "Set `zones` or `existing_network`."
    }
  }
}

resource "aws_internet_gateway" "cluster" {
  count  = local.is_new ? 1 : 0
  vpc_id = local.vpc
  tags   = { Name = var.name }
}

resource "aws_subnet" "public" {
  count             = local.zones
  vpc_id            = local.vpc
  availability_zone = var.zones[count.index]
  cidr_block        = cidrsubnet(var.network, 8, 128 + count.index)
  tags              = { Name = "${var.name}-public-${var.zones[count.index]}" }

  lifecycle {
    ignore_changes = [availability_zone]
  }
}

resource "aws_route_table" "public" {
  count  = local.is_new ? 1 : 0
  vpc_id = local.vpc
  tags   = { Name = "${var.name}-public" }
}

# Routes are resources of their own, so that further ones can be added for a VPN or a peering.
resource "aws_route" "public" {
  count                  = local.is_new ? 1 : 0
  route_table_id         = aws_route_table.public[0].id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.cluster[0].id
}

resource "aws_route_table_association" "public" {
  count          = local.zones
  subnet_id      = aws_subnet.public[count.index].id
  route_table_id = aws_route.public[0].route_table_id
}

resource "aws_eip" "nat" {
  count  = var.public_addresses ? 0 : local.zones
  domain = "vpc"
  tags   = { Name = "${var.name}-nat-${var.zones[count.index]}" }
}

# One for each zone, so that the loss of a zone leaves the others connected.
resource "aws_nat_gateway" "cluster" {
  count         = length(aws_eip.nat)
  allocation_id = aws_eip.nat[count.index].id
  subnet_id     = aws_route_table_association.public[count.index].subnet_id
  tags          = { Name = "${var.name}-${var.zones[count.index]}" }
}

resource "aws_subnet" "machines" {
  count                   = local.zones
  vpc_id                  = local.vpc
  availability_zone       = var.zones[count.index]
  cidr_block              = cidrsubnet(var.network, 8, count.index)
  map_public_ip_on_launch = var.public_addresses
  tags                    = { Name = "${var.name}-${var.zones[count.index]}" }

  lifecycle {
    ignore_changes = [availability_zone]
  }
}

resource "aws_route_table" "machines" {
  count  = local.zones
  vpc_id = local.vpc
  tags   = { Name = "${var.name}-${var.zones[count.index]}" }
}

resource "aws_route" "machines" {
  count                  = local.zones
  route_table_id         = aws_route_table.machines[count.index].id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = var.public_addresses ? aws_internet_gateway.cluster[0].id : null
  nat_gateway_id         = var.public_addresses ? null : aws_nat_gateway.cluster[count.index].id
}

resource "aws_route_table_association" "machines" {
  count          = local.zones
  subnet_id      = aws_subnet.machines[count.index].id
  route_table_id = aws_route.machines[count.index].route_table_id
}

resource "aws_security_group" "machines" {
  name        = "${var.name}-machines"
  description = "All machines of the cluster"
  vpc_id      = local.vpc
}

resource "aws_security_group" "masters" {
  name        = "${var.name}-masters"
  description = "The masters of the cluster"
  vpc_id      = local.vpc
}

resource "aws_vpc_security_group_egress_rule" "all" {
  security_group_id = aws_security_group.machines.id
  description       = "Registries, time, updates"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

resource "aws_vpc_security_group_ingress_rule" "inside" {
  for_each                     = module.ports.inside
  security_group_id            = local.groups[each.value.of]
  referenced_security_group_id = local.groups[each.value.from]
  description                  = each.key
  ip_protocol                  = each.value.protocol
  from_port                    = each.value.first
  to_port                      = each.value.last
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each          = module.ports.outside_by_range
  security_group_id = local.groups[each.value.of]
  cidr_ipv4         = each.value.range
  description       = each.key
  ip_protocol       = each.value.protocol
  from_port         = each.value.first
  to_port           = each.value.last
}

output "network" {
  description = "The ids of the VPC, the subnets of the machines, and their security group, which a database can admit"
  value       = { vpc = local.vpc, subnets = local.subnets[*].id, security_group = aws_security_group.machines.id }
}

output "egress_addresses" {
  description = "The addresses of the NAT gateways, from which the machines reach the internet"
  value       = aws_eip.nat[*].public_ip
}
