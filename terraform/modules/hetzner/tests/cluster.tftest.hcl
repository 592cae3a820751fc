# With a mock of the provider, which replaces nothing by itself: a run checks that the arguments which would replace a machine stay.

mock_provider "hcloud" {
  mock_resource "hcloud_network" {
    defaults = { id = "1" }
  }
  mock_resource "hcloud_firewall" {
    defaults = { id = "1" }
  }
  mock_resource "hcloud_server" {
    defaults = { id = "1" }
  }
  mock_resource "hcloud_placement_group" {
    defaults = { id = "1" }
  }
  mock_resource "hcloud_load_balancer" {
    defaults = { id = "1", ipv4 = "192.0.2.1" }
  }
  mock_resource "hcloud_primary_ip" {
    defaults = { id = "1", ip_address = "192.0.2.2" }
  }
  mock_resource "hcloud_network_subnet" {
    defaults = { id = "1-10.0.0.0/24" }
  }
  mock_data "hcloud_server_type" {
    defaults = { architecture = "x86" }
  }
  mock_data "hcloud_location" {
    defaults = { network_zone = "eu-central" }
  }
  mock_data "hcloud_network" {
    defaults = { ip_range = "10.8.0.0/16" }
  }
}

variables {
  # Plans are told apart by their time, in seconds.
  bootstrap     = { program = "sleep 1; true" }
  admin_clients = ["198.51.100.7/32"]
  image         = "first"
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
    condition     = !anytrue([for server in concat(hcloud_server.master, hcloud_server.worker) : one(server.public_net).ipv4_enabled || one(server.public_net).ipv6_enabled])
    error_message = "A machine is reachable from the internet."
  }

  assert {
    condition     = !hcloud_load_balancer_network.cluster["api"].enable_public_interface && one(hcloud_firewall.router[0].rule).port == "6443" && one(hcloud_firewall.router[0].rule).source_ips == toset(var.admin_clients)
    error_message = "More is open than the API for the administrators."
  }

  assert {
    condition     = output.endpoint == "192.0.2.2:6443" && strcontains(hcloud_server.router[0].user_data, "6443") && contains(yamldecode(module.master[0].user_data).api.names, "192.0.2.2") && hcloud_load_balancer_network.cluster["ingress"].enable_public_interface
    error_message = "Administrators do not reach the API, or clients the Ingresses."
  }

  assert {
    condition     = hcloud_network_route.internet[0].gateway == one(hcloud_server.router[0].network).ip && yamldecode(module.worker[0].user_data).network.links[0].routes[0].via == "10.0.0.1"
    error_message = "Machines have no way out."
  }

  assert {
    condition     = hcloud_load_balancer_target.cluster["ingress"].label_selector == join(",", [for name, value in hcloud_server.worker[0].labels : "${name}=${value}"])
    error_message = "Ingresses do not lead to the workers."
  }

  assert {
    condition     = hcloud_load_balancer_service.cluster["https"].proxyprotocol && !hcloud_load_balancer_service.cluster["api"].proxyprotocol && yamldecode(module.worker[0].user_data).network.gatewayTrustedProxies == ["${hcloud_load_balancer_network.cluster["ingress"].ip}/32"]
    error_message = "The load balancer and the nodes disagree about the PROXY protocol."
  }
}

run "administrators" {
  command   = plan
  state_key = "administrators"

  variables {
    admin_clients    = ["203.0.113.0/24"]
    public_addresses = true
    public_api       = false
  }

  assert {
    condition     = one(hcloud_firewall.cluster[0].rule).source_ips == toset(var.admin_clients)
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
    replace = [hcloud_server.master[1]]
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
    replace = [hcloud_server.master[1], hcloud_server.master[2]]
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
    replace = [hcloud_server.worker[1]]
  }
}

run "large_config" {
  command         = plan
  expect_failures = [hcloud_server.master]

  variables {
    config = { addons = { large = join("", [for i in range(33) : format("# %0998d", i)]) } }
  }
}

run "other_locations" {
  command = plan

  variables {
    locations = ["hel1"]
  }

  assert {
    condition     = hcloud_primary_ip.router[0].location == "fsn1" && hcloud_server.router[0].location == "fsn1"
    error_message = "The address of the API would be replaced."
  }
}

run "many_workers" {
  command = plan

  variables {
    workers = 26
  }

  assert {
    condition     = hcloud_load_balancer.cluster["ingress"].load_balancer_type == "lb21" && hcloud_load_balancer.cluster["api"].load_balancer_type == "lb11"
    error_message = "A load balancer does not fit its targets."
  }
}

run "no_clients" {
  command = plan

  variables {
    admin_clients = []
  }

  assert {
    condition     = length(hcloud_firewall.router[0].rule) == 0
    error_message = "A rule has no source."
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
    worker_type = "cx33"
    image       = "second"
    workers     = 7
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
    condition     = alltrue([for server in concat(hcloud_server.master, slice(hcloud_server.worker, 0, 2)) : server.image == "first" && server.server_type == "cx23" && yamldecode(server.user_data).cluster.token == "first"])
    error_message = "A machine would be replaced."
  }

  assert {
    condition     = hcloud_server.worker[6].image == "second" && hcloud_server.worker[6].server_type == "cx33"
    error_message = "New workers do not get the change."
  }
}

run "existing_network" {
  state_key = "existing_network"

  variables {
    existing_network         = 7
    network                  = "10.8.3.0/24"
    block_volumes            = true
    volume_encryption_secret = "passphrase"
  }

  assert {
    condition     = length(hcloud_network.cluster) + length(hcloud_server.router) == 0 && hcloud_network_subnet.cluster.network_id == 7 && yamldecode(module.worker[0].user_data).network.links[0].routes[0].via == "10.8.0.1"
    error_message = "The network is not the existing one."
  }

  assert {
    condition     = strcontains(output.addons, "csi.hetzner.cloud") && strcontains(output.addons, "passphrase")
    error_message = "There are no encrypted volumes."
  }
}

run "public_addresses" {
  state_key = "public_addresses"

  variables {
    public_addresses = true
    public_api       = false
  }

  assert {
    condition     = length(hcloud_server.router) == 0 && hcloud_firewall.cluster[0].rule[*].port == tolist(["10240"]) && length(hcloud_server.worker[0].firewall_ids) == 1
    error_message = "More than the machine API is open."
  }
}

run "no_way_to_the_api" {
  command         = plan
  state_key       = "no_way_to_the_api"
  expect_failures = [output.endpoint]

  variables {
    public_addresses = true
  }
}

run "public_api" {
  state_key = "public_api"

  variables {
    public_api = true
    config     = { api = { names = ["api.example.com"], dashboard = "off" } }
  }

  assert {
    condition     = output.endpoint == "192.0.2.1:6443" && hcloud_load_balancer_network.cluster["api"].enable_public_interface && length(hcloud_firewall.router[0].rule) == 0
    error_message = "The API is not at the load balancer alone."
  }

  assert {
    condition     = yamldecode(module.master[0].user_data).api == { dashboard = "off", names = ["192.0.2.1", "10.0.0.3", "api.example.com"] }
    error_message = "A name or a setting of the API is lost."
  }
}

run "wrong_architecture" {
  command         = plan
  state_key       = "wrong_architecture"
  expect_failures = [data.hcloud_server_type.machines]

  variables {
    architecture = "arm64"
    master_type  = "cx23"
    worker_type  = "cx23"
  }
}

run "underscore_in_the_name" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.name]

  variables {
    name = "my_shop"
  }
}

run "public_network" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.network]

  variables {
    network = "198.51.100.0/24"
  }
}

run "small_network" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.network]

  variables {
    network = "10.0.0.0/28"
  }
}

run "address_without_a_length" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.admin_clients]

  variables {
    admin_clients = ["198.51.100.7"]
  }
}

run "other_network_zone" {
  command         = plan
  state_key       = "new"
  expect_failures = [data.hcloud_location.machines]

  variables {
    network_zone = "us-east"
  }
}

run "full_network" {
  command         = plan
  state_key       = "new"
  expect_failures = [hcloud_network_subnet.cluster]

  variables {
    workers = 95
  }
}
