# Network load balancers: one for the API and the masters' machine API, and one for Ingresses. Both keep the addresses of clients.

locals {
  has_ingress   = length(var.ingress_clients) > 0
  balancers     = toset(local.has_ingress ? ["api", "ingress"] : ["api"])
  ingress_ports = { for name, port in { http = 80, https = 443 } : name => port if local.has_ingress }
  # A master has no public address, and needs its machine API when the cluster is down.
  machine_ports = { for i in range(var.masters) : "m${i + 1}" => 10241 + i }
  listeners = merge(
    { api = { balancer = "api", port = 6443, target_port = 6443, clients = var.api_clients, masters = range(var.masters) } },
    { for name, port in local.machine_ports : name => { balancer = "api", port = port, target_port = 10240, clients = local.admins, masters = [port - 10241] } },
    { for name, port in local.ingress_ports : name => { balancer = "ingress", port = port, target_port = port, clients = var.ingress_clients, masters = range(var.workers == 0 ? var.masters : 0) } },
  )
  forwarded = merge(
    { api = { balancer = "api", port = 6443, of = "masters" }, machine = { balancer = "api", port = 10240, of = "masters" } },
    { for name, port in local.ingress_ports : name => { balancer = "ingress", port = port, of = "machines" } },
  )
}

resource "aws_security_group" "balancer" {
  for_each    = local.balancers
  name        = "${var.name}-${each.key}"
  description = "A load balancer of the cluster"
  vpc_id      = local.vpc
}

resource "aws_vpc_security_group_ingress_rule" "listener" {
  for_each          = merge([for name, listener in local.listeners : { for range in distinct(listener.clients) : "${name} ${range}" => merge(listener, { range = range }) }]...)
  security_group_id = aws_security_group.balancer[each.value.balancer].id
  cidr_ipv4         = each.value.range
  ip_protocol       = "tcp"
  from_port         = each.value.port
  to_port           = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "balancer" {
  for_each                     = local.balancers
  security_group_id            = aws_security_group.balancer[each.key].id
  referenced_security_group_id = aws_security_group.machines.id
  ip_protocol                  = "-1"
}

resource "aws_vpc_security_group_ingress_rule" "forwarded" {
  for_each                     = local.forwarded
  security_group_id            = local.groups[each.value.of]
  referenced_security_group_id = aws_security_group.balancer[each.value.balancer].id
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_lb" "cluster" {
  for_each                         = local.balancers
  name                             = "${var.name}-${each.key}"
  load_balancer_type               = "network"
  internal                         = length(local.public_subnets) == 0
  subnets                          = coalescelist(local.public_subnets, local.subnets[*].id)
  security_groups                  = [aws_security_group.balancer[each.key].id]
  enable_cross_zone_load_balancing = true
  depends_on                       = [aws_route_table_association.public]

  lifecycle {
    precondition {
      condition     = length(local.public_subnets) > 0 || length(distinct(local.subnets[*].zone)) == length(local.subnets)
      error_message = "A load balancer takes one subnet of each zone, and `existing_network.machines` has several of one."
    }
  }
}

resource "aws_lb_target_group" "cluster" {
  for_each = local.listeners
  name     = "${var.name}-${each.key}"
  port     = each.value.target_port
  protocol = "TCP"
  vpc_id   = local.vpc

  health_check {
    protocol = "TCP"
    interval = 10
  }
}

resource "aws_lb_listener" "cluster" {
  for_each          = local.listeners
  load_balancer_arn = aws_lb.cluster[each.value.balancer].arn
  port              = each.value.port
  protocol          = "TCP"

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.cluster[each.key].arn
  }
}

# The group adds its workers itself.
resource "aws_lb_target_group_attachment" "master" {
  for_each         = merge([for name, listener in local.listeners : { for i in listener.masters : "${name} ${i + 1}" => { listener = name, master = i } }]...)
  target_group_arn = aws_lb_target_group.cluster[each.value.listener].arn
  target_id        = aws_instance.master[each.value.master].id
}

output "ingress_address" {
  description = "The name of the load balancer for Ingresses"
  value       = try(aws_lb.cluster["ingress"].dns_name, null)
}

output "ingress_zone_id" {
  description = "Its hosted zone, for alias records of Route 53"
  value       = try(aws_lb.cluster["ingress"].zone_id, null)
}
