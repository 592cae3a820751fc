# With a mock of the provider, which replaces nothing by itself: the last run checks that the arguments which would replace a master stay.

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
}

variables {
  bootstrap     = { program = "true" }
  api_clients   = ["198.51.100.7/32"]
  release       = "tests"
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
    condition     = alltrue([for rule in aws_vpc_security_group_ingress_rule.clients : rule.cidr_ipv4 != "0.0.0.0/0"])
    error_message = "A port is open to the world."
  }
}

run "plan_again" {
  command = plan

  assert {
    condition     = output.kubeconfig == run.create.kubeconfig && output.endpoint == run.create.endpoint && output.master_addresses == run.create.master_addresses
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
