# With a mock of the provider, which replaces nothing by itself: a run checks that the arguments which would replace a machine stay.

mock_provider "aws" {
  mock_resource "aws_iam_role" {
    defaults = { arn = "arn:aws:iam::123456789012:role/role" }
  }
  mock_resource "aws_lb" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/net/api/1" }
  }
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/api/1" }
  }
  mock_resource "aws_launch_template" {
    defaults = { id = "lt-1" }
  }
  mock_resource "aws_ami" {
    defaults = { id = "first" }
  }
  mock_data "aws_ec2_instance_type" {
    defaults = { supported_architectures = ["x86_64", "arm64"] }
  }
  mock_data "aws_s3_bucket" {
    defaults = { bucket_region = "eu-west-1" }
  }
  mock_data "aws_subnet" {
    defaults = { vpc_id = "vpc-1", cidr_block = "172.16.4.0/24", availability_zone = "us-east-2a" }
  }
}

variables {
  # Plans are told apart by their time, in seconds.
  bootstrap     = { program = "sleep 1; true" }
  api_clients   = ["198.51.100.7/32"]
  release       = "../../tests/release"
  zones         = ["eu-west-1a", "eu-west-1b"]
  backup_bucket = "backups"
  secrets = {
    api_certificate        = "certificate"
    api_key                = "key"
    ca_certificate         = "certificate"
    ca_pin                 = "pin"
    master_api_certificate = "certificate"
    master_api_key         = "key"
    master_token           = "first"
    worker_token           = "first"
  }
}

run "create" {
  assert {
    condition     = !can(yamldecode(base64decode(aws_launch_template.worker.user_data)).cluster.token)
    error_message = "Workers have a token, which expires."
  }

  assert {
    condition     = yamldecode(aws_instance.master[0].user_data).backups.s3Region == "eu-west-1" && strcontains(aws_iam_role_policy.masters.policy, "arn:aws:s3:::backups/kontiki/*")
    error_message = "Masters cannot write snapshots."
  }

  assert {
    condition     = toset([for rule in concat(values(aws_vpc_security_group_ingress_rule.clients), values(aws_vpc_security_group_ingress_rule.listener)) : rule.to_port if rule.cidr_ipv4 == "0.0.0.0/0"]) == toset([80, 443])
    error_message = "Not exactly the ports of Ingresses are open to the world."
  }

  assert {
    condition     = !anytrue(aws_subnet.machines[*].map_public_ip_on_launch) && aws_route.machines[1].nat_gateway_id == aws_nat_gateway.cluster[1].id
    error_message = "Machines have public addresses, or no way out of their zone."
  }

  assert {
    condition     = aws_instance.master[0].root_block_device[0].encrypted && aws_launch_template.worker.block_device_mappings[0].ebs[0].encrypted == "true"
    error_message = "A disk is not encrypted."
  }

  assert {
    condition     = length(aws_autoscaling_group.workers.target_group_arns) > 0 && !contains(keys(aws_lb_target_group_attachment.master), "http 1")
    error_message = "Ingresses do not lead to the workers alone."
  }

  assert {
    condition     = strcontains(yamldecode(aws_instance.master[0].user_data).addons.volumes, "ebs.csi.aws.com") && aws_iam_role_policy_attachment.volumes[0].role == aws_iam_role.machines["workers"].name
    error_message = "The driver for volumes is missing, or has no permissions."
  }

  assert {
    condition     = aws_vpc_security_group_ingress_rule.inside["node-exporter"].from_port == 9100
    error_message = "Prometheus does not reach node-exporter."
  }

  assert {
    condition     = length(aws_instance.master[0].user_data) < 10000
    error_message = "With real certificates, user data exceeds 16 kB."
  }

  assert {
    condition     = contains(aws_autoscaling_group.workers.suspended_processes, "AZRebalance")
    error_message = "The group deletes workers with their local volumes by itself."
  }
}

run "administrators" {
  command = plan

  variables {
    admin_clients = ["203.0.113.0/24"]
  }

  assert {
    condition     = toset([for rule in concat(values(aws_vpc_security_group_ingress_rule.clients), values(aws_vpc_security_group_ingress_rule.listener)) : rule.cidr_ipv4 if rule.to_port >= 10240]) == toset(var.admin_clients)
    error_message = "The machine API is not open to exactly the administrators."
  }
}

run "no_workers_any_more" {
  command         = plan
  expect_failures = [output.endpoint]

  variables {
    workers = 0
  }
}

run "too_few_masters" {
  command         = plan
  expect_failures = [output.endpoint]

  variables {
    masters = 1
  }
}

run "one_master_replaced" {
  command = plan

  plan_options {
    replace = [aws_instance.master[1]]
  }

  assert {
    condition     = output.endpoint == run.create.endpoint
    error_message = "The address of the API changes."
  }
}

run "two_masters_replaced" {
  command         = plan
  expect_failures = [output.endpoint]

  plan_options {
    replace = [aws_instance.master[1], aws_instance.master[2]]
  }
}

run "fewer_workers" {
  command         = plan
  expect_failures = [output.endpoint]

  variables {
    workers = 1
  }
}

run "fewer_workers_confirmed" {
  command = plan

  variables {
    workers = 1
  }

  plan_options {
    replace = [module.fixed.terraform_data.volumes]
  }

  assert {
    condition     = output.endpoint == run.create.endpoint
    error_message = "The address of the API changes."
  }
}

run "large_config" {
  command         = plan
  expect_failures = [aws_instance.master]

  variables {
    config = { addons = { large = join("", [for i in range(9) : replace(format("# %0998d", 0), "0", "ä")]) } }
  }
}

run "range_named_twice" {
  command = plan

  variables {
    api_clients = ["198.51.100.7/32", "198.51.100.7/32"]
  }

  assert {
    condition     = contains(keys(aws_vpc_security_group_ingress_rule.listener), "api 198.51.100.7/32")
    error_message = "The range has no rule."
  }
}

run "group_replaced" {
  command         = plan
  expect_failures = [output.endpoint]

  plan_options {
    replace = [aws_autoscaling_group.workers]
  }
}

run "plan_again" {
  command = plan

  assert {
    condition     = output.kubeconfig == run.create.kubeconfig && output.endpoint == run.create.endpoint && output.master_addresses == run.create.master_addresses && output.ingress_address == run.create.ingress_address
    error_message = "A second plan changes the cluster."
  }
}

run "new_image_tokens_and_workers" {
  command = plan

  variables {
    release = null
    image   = "second"
    workers = 7
    secrets = {
      api_certificate        = "certificate"
      api_key                = "key"
      ca_certificate         = "certificate"
      ca_pin                 = "pin"
      master_api_certificate = "certificate"
      master_api_key         = "key"
      master_token           = "second"
      worker_token           = "second"
    }
  }

  assert {
    condition     = alltrue([for master in aws_instance.master : master.ami == "first" && yamldecode(master.user_data).cluster.token == "first"])
    error_message = "A master would be replaced."
  }

  assert {
    condition     = aws_launch_template.worker.image_id == "second" && aws_autoscaling_group.workers.min_size == 7
    error_message = "New workers do not get the change."
  }
}

run "existing_network_and_arm64" {
  state_key = "existing_network_and_arm64"

  variables {
    zones            = []
    existing_network = { machines = ["subnet-1"] }
    architecture     = "arm64"
    workers          = 0
    backup_region    = "eu-west-1"
  }

  assert {
    condition     = yamldecode(aws_instance.master[0].user_data).backups.s3Region == "eu-west-1"
    error_message = "Masters look for the bucket in their own region."
  }

  assert {
    condition     = length(aws_vpc.cluster) + length(aws_subnet.machines) + length(aws_nat_gateway.cluster) == 0 && aws_security_group.machines.vpc_id == "vpc-1"
    error_message = "The network is not the existing one."
  }

  assert {
    condition     = aws_lb.cluster["api"].internal && aws_instance.master[1].private_ip == "172.16.4.11"
    error_message = "The addresses are not those of the subnet."
  }

  assert {
    condition     = aws_ami.release[0].architecture == "arm64" && endswith(aws_s3_object.release[0].source, "/arm64/kontiki.vmdk") && aws_instance.master[0].instance_type == "t4g.medium"
    error_message = "A part is not for arm64."
  }

  assert {
    condition     = contains(keys(aws_lb_target_group_attachment.master), "https 3")
    error_message = "Without workers, Ingresses do not lead to the masters."
  }
}

run "public_addresses_and_no_ingress" {
  state_key = "public_addresses_and_no_ingress"

  variables {
    public_addresses = true
    ingress_clients  = []
  }

  assert {
    condition     = length(aws_nat_gateway.cluster) == 0 && keys(aws_lb.cluster) == ["api"] && output.ingress_address == null
    error_message = "Something is paid for that is not needed."
  }
}

run "xen" {
  command         = plan
  expect_failures = [data.aws_ec2_instance_type.machines]

  override_data {
    target = data.aws_ec2_instance_type.machines["worker"]
    values = { supported_architectures = ["x86_64"], hypervisor = "xen" }
  }
}

run "wrong_architecture" {
  command         = plan
  expect_failures = [data.aws_ec2_instance_type.machines]

  override_data {
    target = data.aws_ec2_instance_type.machines["worker"]
    values = { supported_architectures = ["arm64"] }
  }
}

run "long_name" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.name]

  variables {
    name = "a-name-with-25-characters"
  }
}

run "capitals_in_the_bucket" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.name]

  variables {
    name = "Shop"
  }
}

run "small_network" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.network]

  variables {
    network = "10.0.0.0/24"
  }
}

run "zone_twice" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.zones]

  variables {
    zones = ["eu-west-1a", "eu-west-1a"]
  }
}

run "reserved_tag" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.tags]

  variables {
    tags = { "aws:team" = "shop" }
  }
}

run "too_few_addresses" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.master_addresses]

  variables {
    master_addresses = ["10.0.0.10"]
  }
}

run "url_of_the_bucket" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.backup_bucket]

  variables {
    backup_bucket = "s3://backups"
  }
}

run "small_disk" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.disk_gib]

  variables {
    disk_gib = 1
  }
}

run "half_a_worker" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.workers]

  variables {
    workers = 1.5
  }
}

run "two_subnets_in_a_zone" {
  command         = plan
  state_key       = "new"
  expect_failures = [aws_lb.cluster]

  variables {
    existing_network = { machines = ["subnet-1", "subnet-2"] }
    backup_bucket    = ""
  }
}

run "bucket_in_another_region" {
  state_key       = "bucket"
  expect_failures = [check.region]

  variables {
    name   = "backups"
    region = "us-east-2"
  }

  module {
    source = "./bucket"
  }
}
