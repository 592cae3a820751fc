# A cluster on AWS: masters across zones, workers as an auto scaling group.

terraform {
  required_version = ">= 1.9"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.0"
    }
  }
}

locals {
  # Names of load balancers have up to 32 characters, and those of buckets no capitals.
  name_length_max = local.has_ingress ? 24 : 28
  name_letters    = var.release == null ? "a-zA-Z" : "a-z"
  name_rule = {
    pattern = "^[${local.name_letters}0-9][${local.name_letters}0-9-]{0,${local.name_length_max - 1}}$"
    text    = "up to ${local.name_length_max} letters (${local.name_letters}), digits and hyphens, and no hyphen first"
  }
  # AWS reserves the first addresses of each subnet.
  addresses = [for i in range(var.masters) : var.master_addresses == null ? cidrhost(element(local.subnets, i).range, 10 + i) : var.master_addresses[i]]
  api       = aws_lb.cluster["api"].dns_name
  # Machines connect to the masters directly: a load balancer does not forward to the machine that connects.
  endpoints    = concat([for address in local.addresses : "${address}:6443"], ["${local.api}:6443"])
  master       = var.workers == 0 ? "master-worker" : "master"
  admins       = var.admin_clients == null ? var.api_clients : var.admin_clients
  region       = regex("^[a-z-]+[0-9]+", local.subnets[0].zone)
  backups      = { destination = "s3://${var.backup_bucket}/${var.name}", s3Region = coalesce(var.backup_region, local.region) }
  architecture = { amd64 = "x86_64", arm64 = "arm64" }[var.architecture]
  default_type = { amd64 = "t3.medium", arm64 = "t4g.medium" }[var.architecture]
  types        = { master = coalesce(var.master_type, local.default_type), worker = coalesce(var.worker_type, local.default_type) }
}

data "aws_ec2_instance_type" "machines" {
  for_each      = local.types
  instance_type = each.value

  lifecycle {
    postcondition {
      condition     = contains(self.supported_architectures, local.architecture)
      error_message = "${each.value} is not for ${var.architecture}. Change `architecture` or `${each.key}_type`."
    }

    # The image knows AWS by the vendor of the firmware.
    postcondition {
      condition     = self.hypervisor != "xen"
      error_message = "${each.value} runs on Xen, where a machine does not find its config. Set `${each.key}_type` to a Nitro type, such as ${local.default_type}."
    }
  }
}

module "backup_bucket" {
  source = "./bucket"
  count  = var.backup_bucket == "" ? 0 : 1
  name   = var.backup_bucket
  region = try(var.config.backups.s3Region, local.backups.s3Region)
}

module "volumes" {
  source     = "../volumes"
  driver     = var.block_volumes ? "aws" : null
  region     = local.region
  parameters = merge({ type = "gp3", encrypted = "true" }, var.kms_key == null ? {} : { kmsKeyId = var.kms_key })
  nfs        = var.nfs
}

module "master" {
  source          = "../machine"
  count           = var.masters
  role            = local.master
  endpoints       = local.endpoints
  secrets         = var.secrets
  config          = var.config
  master_settings = { addons = module.volumes.addons }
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

resource "aws_instance" "master" {
  count                  = var.masters
  ami                    = local.image
  iam_instance_profile   = aws_iam_instance_profile.machines["masters"].name
  instance_type          = data.aws_ec2_instance_type.machines["master"].instance_type
  subnet_id              = element(local.subnets, count.index).id
  private_ip             = local.addresses[count.index]
  vpc_security_group_ids = [aws_security_group.machines.id, aws_security_group.masters.id]
  user_data              = module.master[count.index].user_data
  tags                   = merge(var.tags, { Name = "${var.name}-master-${count.index + 1}" })

  root_block_device {
    volume_type = "gp3"
    volume_size = var.disk_gib
    encrypted   = true
    kms_key_id  = var.kms_key
    tags        = var.tags
  }

  # One more hop would give pods access. The machines block it as well.
  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [ami, user_data, instance_type, subnet_id, private_ip, root_block_device[0].encrypted, root_block_device[0].kms_key_id]

    precondition {
      condition     = module.master[count.index].bytes <= 16384
      error_message = "The machine config has ${module.master[count.index].bytes} bytes, and EC2 takes 16384. Shorten `config`, and apply large Addons with kubectl."
    }
  }
}

resource "aws_launch_template" "worker" {
  name_prefix            = "${var.name}-worker-"
  image_id               = local.image
  instance_type          = data.aws_ec2_instance_type.machines["worker"].instance_type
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
      encrypted             = true
      kms_key_id            = var.kms_key
      delete_on_termination = true
    }
  }

  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  dynamic "tag_specifications" {
    for_each = ["instance", "volume"]

    content {
      resource_type = tag_specifications.value
      tags          = merge(var.tags, { Name = "${var.name}-worker" })
    }
  }
}

resource "aws_autoscaling_group" "workers" {
  name                = "${var.name}-workers"
  min_size            = var.workers
  max_size            = max(var.workers, var.workers_max)
  vpc_zone_identifier = local.subnets[*].id
  target_group_arns   = [for name in keys(local.ingress_ports) : aws_lb_target_group.cluster[name].arn]
  # It would delete workers to even out the zones.
  suspended_processes = ["AZRebalance"]
  # A worker could take the address of a master.
  depends_on = [aws_instance.master, aws_route_table_association.machines]

  # Applies to new machines only. Running machines keep their image.
  launch_template {
    id      = aws_launch_template.worker.id
    version = "$Latest"
  }
}

module "fixed" {
  source  = "../fixed"
  masters = var.masters
  workers = var.workers
  ids     = { masters = aws_instance.master[*].id, workers = [for i in range(var.workers) : aws_autoscaling_group.workers.id] }
  values = {
    name             = var.name
    network          = var.network
    architecture     = var.architecture
    zones            = var.zones
    existing_network = var.existing_network
    master_addresses = var.master_addresses
    public_addresses = var.public_addresses
    "workers == 0"   = var.workers == 0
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
    aws_lb_listener.cluster, aws_lb_target_group_attachment.master, aws_autoscaling_group.workers, aws_iam_role_policy.masters, aws_iam_role_policy_attachment.volumes,
    aws_vpc_security_group_ingress_rule.listener, aws_vpc_security_group_egress_rule.balancer, aws_vpc_security_group_ingress_rule.forwarded,
    aws_vpc_security_group_egress_rule.all, aws_vpc_security_group_ingress_rule.inside, aws_vpc_security_group_ingress_rule.clients,
  ]
}

output "master_addresses" {
  description = "The ports of the load balancer that lead to each master, for `kontiki machine`"
  value       = [for port in local.machine_ports : "${local.api}:${port}"]
}

output "worker_group" {
  description = "The name of the instance group, which lists the workers and their addresses"
  value       = aws_autoscaling_group.workers.name
}
