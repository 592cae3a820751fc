# With a mock of the provider, which replaces nothing by itself: a run checks that the arguments which would replace a machine stay.

mock_provider "proxmox" {
  mock_resource "proxmox_virtual_environment_file" {
    defaults = { id = "local:import/first.qcow2" }
  }
  mock_resource "proxmox_virtual_environment_vm" {
    defaults = { vm_id = 100 }
  }
}

variables {
  # Plans are told apart by their time, in seconds.
  bootstrap     = { program = "sleep 1; true" }
  release       = "../../tests/release"
  hosts         = ["a", "b", "c"]
  network       = "192.168.1.0/24"
  first_address = 208
  encrypt_disks = true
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
    condition     = [for i in [1, 2, 3] : proxmox_virtual_environment_vm.machine["master-${i}"].node_name] == ["a", "b", "c"]
    error_message = "Masters share a host."
  }

  assert {
    condition     = toset([for rule in proxmox_virtual_environment_firewall_rules.machine["worker-1"].rule : rule.dport if rule.source == "0.0.0.0/0"]) == toset(["80", "443"])
    error_message = "Not exactly the ports of Ingresses are open to the world."
  }

  assert {
    condition     = [for rule in proxmox_virtual_environment_firewall_rules.machine["master-1"].rule : rule.source if contains(["node-exporter", "store"], rule.comment)] == ["192.168.1.224-192.168.1.233", "192.168.1.224-192.168.1.227"]
    error_message = "The machines do not reach each other, or workers reach the store."
  }

  assert {
    condition     = length(proxmox_virtual_environment_vm.machine["worker-2"].tpm_state) == 1 && yamldecode(proxmox_virtual_environment_file.config["worker-2"].source_raw[0].data).disks.encryption == "tpm"
    error_message = "A disk is not encrypted."
  }
}

run "administrators" {
  command = plan

  variables {
    admin_clients = ["203.0.113.0/24"]
  }

  assert {
    condition     = toset([for rule in proxmox_virtual_environment_firewall_rules.machine["worker-1"].rule : rule.source if rule.dport == "10240"]) == toset(var.admin_clients)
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
    replace = [terraform_data.machine["master-1"]]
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
    replace = [terraform_data.machine["master-1"], terraform_data.machine["master-2"]]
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
    replace = [terraform_data.machine["worker-2"]]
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
    hosts   = ["a", "d", "b", "c"]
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
    condition     = yamldecode(proxmox_virtual_environment_file.config["master-1"].source_raw[0].data).cluster.token == "first" && proxmox_virtual_environment_vm.machine["master-2"].node_name == "b"
    error_message = "A master would be replaced."
  }

  assert {
    condition     = yamldecode(proxmox_virtual_environment_file.config["worker-7"].source_raw[0].data).cluster.token == "second"
    error_message = "New workers do not get the change."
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

run "no_such_vlan" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.vlan]

  variables {
    vlan = 4095
  }
}
