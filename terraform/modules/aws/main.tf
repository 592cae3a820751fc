# A cluster on AWS: a network, a network load balancer for the API, masters across zones, workers as an auto scaling group.

terraform {
  required_version = ">= 1.4"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = ">= 5.0"
    }
  }
}

locals {
  subnets = [for i, zone in var.zones : cidrsubnet(var.network, 8, i)]
  # AWS reserves the first addresses of each subnet.
  addresses = [for i in range(var.masters) : cidrhost(local.subnets[i % length(var.zones)], 10 + i)]
  # Machines connect to the masters directly: a load balancer does not forward to the machine that connects.
  endpoints = concat([for address in local.addresses : "${address}:6443"], ["${aws_lb.api.dns_name}:6443"])
  master    = var.workers == 0 ? "master-worker" : "master"
  backups = {
    destination = "s3://${var.backup_bucket}/${var.name}"
    s3Region    = regex("^[a-z-]+[0-9]+", var.zones[0])
  }
  groups = {
    masters  = aws_security_group.masters.id
    machines = aws_security_group.machines.id
  }
}

module "ports" {
  source = "../ports"
  clients = {
    # The load balancer checks the masters from within the network.
    api      = concat(var.api_clients, [var.network])
    admins   = var.admin_clients == null ? var.api_clients : var.admin_clients
    services = var.service_clients
  }
}

module "master" {
  source    = "../machine"
  count     = var.masters
  role      = local.master
  endpoints = local.endpoints
  secrets   = var.secrets
  config    = var.config
  settings = {
    cloud   = { name = "aws", workerIdentity = aws_iam_role.machines["workers"].arn }
    backups = { for name, value in local.backups : name => value if var.backup_bucket != "" }
  }
}

module "worker" {
  source    = "../machine"
  role      = "worker"
  has_token = false
  settings  = { cloud = { name = "aws" } }
  endpoints = local.endpoints
  secrets   = var.secrets
  config    = var.config
}

resource "aws_vpc" "cluster" {
  cidr_block           = var.network
  enable_dns_hostnames = true
  tags                 = { Name = var.name }

  lifecycle {
    precondition {
      condition     = (var.release == null) != (var.image == null)
      error_message = "Set either `release` or `image`."
    }
  }
}

resource "aws_internet_gateway" "cluster" {
  vpc_id = aws_vpc.cluster.id
  tags   = { Name = var.name }
}

resource "aws_subnet" "cluster" {
  count                   = length(var.zones)
  vpc_id                  = aws_vpc.cluster.id
  availability_zone       = var.zones[count.index]
  cidr_block              = local.subnets[count.index]
  map_public_ip_on_launch = true
  tags                    = { Name = "${var.name}-${var.zones[count.index]}" }

  lifecycle {
    ignore_changes = [availability_zone]
  }
}

resource "aws_route_table" "cluster" {
  vpc_id = aws_vpc.cluster.id
  tags   = { Name = var.name }

  route {
    cidr_block = "0.0.0.0/0"
    gateway_id = aws_internet_gateway.cluster.id
  }
}

resource "aws_route_table_association" "cluster" {
  count          = length(var.zones)
  subnet_id      = aws_subnet.cluster[count.index].id
  route_table_id = aws_route_table.cluster.id
}

resource "aws_security_group" "machines" {
  name        = "${var.name}-machines"
  description = "All machines of the cluster"
  vpc_id      = aws_vpc.cluster.id
}

resource "aws_security_group" "masters" {
  name        = "${var.name}-masters"
  description = "The masters of the cluster"
  vpc_id      = aws_vpc.cluster.id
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

resource "aws_lb" "api" {
  name                             = "${var.name}-api"
  load_balancer_type               = "network"
  subnets                          = aws_subnet.cluster[*].id
  enable_cross_zone_load_balancing = true
}

resource "aws_lb_target_group" "api" {
  name     = "${var.name}-api"
  port     = 6443
  protocol = "TCP"
  vpc_id   = aws_vpc.cluster.id

  health_check {
    protocol = "TCP"
    interval = 10
  }
}

resource "aws_lb_listener" "api" {
  load_balancer_arn = aws_lb.api.arn
  port              = 6443
  protocol          = "TCP"

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.api.arn
  }
}

resource "aws_lb_target_group_attachment" "api" {
  count            = var.masters
  target_group_arn = aws_lb_target_group.api.arn
  target_id        = aws_instance.master[count.index].id
}

resource "aws_instance" "master" {
  count                  = var.masters
  ami                    = local.image
  iam_instance_profile   = aws_iam_instance_profile.machines["masters"].name
  instance_type          = var.master_type
  subnet_id              = aws_subnet.cluster[count.index % length(var.zones)].id
  private_ip             = local.addresses[count.index]
  vpc_security_group_ids = [aws_security_group.machines.id, aws_security_group.masters.id]
  user_data              = module.master[count.index].user_data
  tags                   = { Name = "${var.name}-master-${count.index + 1}" }

  root_block_device {
    volume_type = "gp3"
    volume_size = var.disk_gib
  }

  # One more hop would give pods access. The machines block it as well.
  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [ami, user_data, instance_type, subnet_id, private_ip]
  }
}

resource "aws_launch_template" "worker" {
  name_prefix            = "${var.name}-worker-"
  image_id               = local.image
  instance_type          = var.worker_type
  user_data              = base64encode(module.worker.user_data)
  vpc_security_group_ids = [aws_security_group.machines.id]

  iam_instance_profile {
    name = aws_iam_instance_profile.machines["workers"].name
  }

  block_device_mappings {
    device_name = "/dev/xvda"

    ebs {
      volume_type           = "gp3"
      volume_size           = var.disk_gib
      delete_on_termination = true
    }
  }

  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  tag_specifications {
    resource_type = "instance"
    tags          = { Name = "${var.name}-worker" }
  }
}

resource "aws_autoscaling_group" "workers" {
  name                = "${var.name}-workers"
  min_size            = var.workers
  max_size            = max(var.workers, var.workers_max)
  vpc_zone_identifier = aws_subnet.cluster[*].id

  # Applies to new machines only. Running machines keep their image.
  launch_template {
    id      = aws_launch_template.worker.id
    version = "$Latest"
  }
}

module "bootstrap" {
  source   = "../bootstrap"
  endpoint = "${aws_lb.api.dns_name}:6443"
  masters  = var.masters
  workers  = var.workers
  config   = var.config
  settings = var.bootstrap
  depends_on = [
    aws_lb_listener.api, aws_lb_target_group_attachment.api, aws_autoscaling_group.workers, aws_route_table_association.cluster, aws_iam_role_policy.masters,
    aws_vpc_security_group_egress_rule.all, aws_vpc_security_group_ingress_rule.inside, aws_vpc_security_group_ingress_rule.clients,
  ]
}

output "endpoint" {
  description = "The address of the API"
  value       = "${aws_lb.api.dns_name}:6443"
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig"
  value       = module.bootstrap.kubeconfig
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = aws_instance.master[*].public_ip
}

output "worker_group" {
  description = "The name of the instance group, which lists the workers and their addresses"
  value       = aws_autoscaling_group.workers.name
}
