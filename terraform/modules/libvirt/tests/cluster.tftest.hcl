# With a mock of the provider, which replaces nothing by itself: a run checks that the arguments which would replace a machine stay.

mock_provider "libvirt" {}

variables {
  # Plans are told apart by their time, in seconds.
  bootstrap = { program = "sleep 1; true" }
  release   = "../../tests/release"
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
    condition     = output.endpoint == "10.17.3.32:6443" && yamldecode(libvirt_cloudinit_disk.config["master-3"].user_data).api.virtualIP == "10.17.3.32"
    error_message = "The address of the API is that of one master."
  }

  assert {
    condition     = length(distinct(concat(output.master_addresses, output.worker_addresses, [output.ingress_address, "10.17.3.32"]))) == 7
    error_message = "An address is used twice."
  }

  assert {
    condition     = !can(yamldecode(libvirt_cloudinit_disk.config["worker-1"].user_data).addons)
    error_message = "Workers have the fields of masters."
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
    replace = [libvirt_volume.image["master-1"]]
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
    replace = [libvirt_volume.image["master-1"], libvirt_volume.image["master-2"]]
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
    replace = [libvirt_volume.image["worker-2"]]
  }
}

run "other_router" {
  command         = plan
  expect_failures = [output.endpoint]

  variables {
    gateway = "10.17.3.2"
  }
}

run "other_hardware" {
  command = plan

  variables {
    emulate  = true
    firmware = { code = "code", variables = "variables" }
  }

  assert {
    condition     = libvirt_domain.machine["master-1"].type == "kvm" && libvirt_domain.machine["master-1"].cpu.mode == "host-passthrough" && libvirt_domain.machine["master-1"].os.loader != "code"
    error_message = "All machines would be stopped at once."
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
    vcpus   = 4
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
    condition     = endswith(libvirt_volume.image["master-1"].create.content.url, "/amd64/kontiki.qcow2") && libvirt_domain.machine["master-1"].vcpu == 2
    error_message = "A master would be replaced or stopped."
  }

  assert {
    condition     = libvirt_volume.image["worker-7"].create.content.url == "second" && libvirt_domain.machine["worker-7"].vcpu == 4
    error_message = "New workers do not get the change."
  }
}

run "existing_network_and_arm64" {
  state_key = "existing_network_and_arm64"

  variables {
    existing_network = { bridge = "br0" }
    architecture     = "arm64"
    nfs              = { server = "192.0.2.5", path = "/export" }
  }

  assert {
    condition     = length(libvirt_network.cluster) == 0 && libvirt_domain.machine["worker-1"].devices.interfaces[0].source.bridge.bridge == "br0"
    error_message = "The network is not the existing one."
  }

  assert {
    condition     = libvirt_domain.machine["worker-1"].os.type_arch == "aarch64" && strcontains(libvirt_volume.image["worker-1"].create.content.url, "/arm64/")
    error_message = "A part is not for arm64."
  }

  assert {
    condition     = strcontains(output.addons, "nfs.csi.k8s.io")
    error_message = "There are no volumes on NFS."
  }
}

run "capitals_in_the_name" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.name]

  variables {
    name = "Shop"
  }
}
