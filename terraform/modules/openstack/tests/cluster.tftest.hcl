# With a mock of the provider, which replaces nothing by itself: a run checks that the arguments which would replace a machine stay.

mock_provider "openstack" {
  mock_resource "openstack_images_image_v2" {
    defaults = { id = "first" }
  }
  mock_resource "openstack_networking_port_v2" {
    defaults = { all_fixed_ips = ["10.0.0.7"] }
  }
  mock_resource "openstack_networking_floatingip_v2" {
    defaults = { address = "192.0.2.1" }
  }
  mock_data "openstack_networking_subnet_v2" {
    defaults = { network_id = "network", cidr = "172.16.4.0/24" }
  }
}

variables {
  # Plans are told apart by their time, in seconds.
  bootstrap        = { program = "sleep 1; true" }
  api_clients      = ["198.51.100.7/32"]
  release          = "../../tests/release"
  external_network = "public"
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
    condition     = toset([for listener in openstack_lb_listener_v2.cluster : listener.protocol_port if contains(listener.allowed_cidrs, "0.0.0.0/0")]) == toset([80, 443]) && keys(openstack_networking_secgroup_rule_v2.clients) == ["machine 198.51.100.7/32"]
    error_message = "Not exactly the ports of Ingresses are open to the world."
  }

  assert {
    condition     = output.master_addresses[2] == "192.0.2.1:10243" && one(openstack_lb_members_v2.cluster["master-3"].member).protocol_port == 10240
    error_message = "The machine API of a master cannot be reached."
  }
}

run "administrators" {
  command = plan

  variables {
    admin_clients = ["203.0.113.0/24"]
  }

  assert {
    condition     = toset(openstack_lb_listener_v2.cluster["master-1"].allowed_cidrs) == toset(var.admin_clients) && toset(values(openstack_networking_secgroup_rule_v2.clients)[*].remote_ip_prefix) == toset(var.admin_clients)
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
    replace = [openstack_compute_instance_v2.master[1]]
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
    replace = [openstack_compute_instance_v2.master[1], openstack_compute_instance_v2.master[2]]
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

run "worker_replaced" {
  command         = plan
  expect_failures = [output.endpoint]

  plan_options {
    replace = [openstack_compute_instance_v2.worker[1]]
  }
}

run "large_config" {
  command         = plan
  expect_failures = [openstack_compute_instance_v2.master]

  variables {
    config = { addons = { large = join("", [for i in range(50) : format("# %0998d", i)]) } }
  }
}

run "ipv6" {
  command         = plan
  expect_failures = [output.endpoint]

  variables {
    ingress_clients = ["::/0"]
  }
}

run "no_administrators" {
  command = plan

  variables {
    admin_clients = []
  }

  assert {
    condition     = alltrue([for listener in openstack_lb_listener_v2.cluster : length(listener.allowed_cidrs) > 0])
    error_message = "A listener admits everyone."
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
    condition     = alltrue([for server in concat(openstack_compute_instance_v2.master, slice(openstack_compute_instance_v2.worker, 0, 2)) : server.image_id == "first" && yamldecode(server.user_data).cluster.token == "first"])
    error_message = "A machine would be replaced."
  }

  assert {
    condition     = openstack_compute_instance_v2.worker[6].image_id == "second"
    error_message = "New workers do not get the change."
  }
}

run "existing_network_and_arm64" {
  state_key = "existing_network_and_arm64"

  variables {
    existing_subnet = "subnet"
    architecture    = "arm64"
    volume_type     = "luks"
    block_volumes   = true
  }

  assert {
    condition     = length(openstack_networking_router_v2.cluster) == 0 && openstack_networking_port_v2.worker[0].network_id == "network" && openstack_networking_secgroup_rule_v2.forwarded["api"].remote_ip_prefix == "172.16.4.0/24"
    error_message = "The network is not the existing one."
  }

  assert {
    condition     = strcontains(openstack_images_image_v2.release[0].local_file_path, "/arm64/") && openstack_images_image_v2.release[0].properties.hw_firmware_type == "uefi"
    error_message = "The image is not for arm64."
  }

  assert {
    condition     = openstack_compute_instance_v2.master[0].block_device[0].volume_type == "luks" && openstack_compute_instance_v2.worker[0].block_device[0].volume_type == "luks" && strcontains(output.addons, "luks")
    error_message = "A disk does not have the type."
  }
}

run "ovn" {
  state_key = "ovn"

  variables {
    load_balancer_provider = "ovn"
    api_clients            = ["198.51.100.7/32", "10.0.0.0/24"]
    admin_clients          = ["203.0.113.0/24"]
  }

  assert {
    condition     = alltrue([for listener in openstack_lb_listener_v2.cluster : listener.allowed_cidrs == null]) && toset(values(openstack_lb_pool_v2.cluster)[*].lb_method) == toset(["SOURCE_IP_PORT"])
    error_message = "OVN refuses a field."
  }

  assert {
    condition     = keys(openstack_networking_secgroup_rule_v2.clients) == ["api 198.51.100.7/32", "http 0.0.0.0/0", "https 0.0.0.0/0", "machine 203.0.113.0/24"]
    error_message = "The security groups do not admit exactly the clients."
  }
}

run "ovn_by_default" {
  command         = plan
  state_key       = "ovn_by_default"
  expect_failures = [openstack_lb_loadbalancer_v2.cluster]

  override_resource {
    target          = openstack_lb_loadbalancer_v2.cluster
    override_during = plan
    values          = { loadbalancer_provider = "ovn" }
  }
}

run "network_with_a_host_address" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.network]

  variables {
    network = "10.0.0.1/24"
  }
}

run "long_name" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.name]

  variables {
    name = format("%054d", 0)
  }
}
