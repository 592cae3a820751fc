# With a mock of the provider, which replaces nothing by itself: a run checks that the arguments which would replace a machine stay.

mock_provider "google" {
  mock_resource "google_service_account" {
    defaults = { email = "account@shop.iam.gserviceaccount.com", project = "example.com:shop" }
  }
  mock_resource "google_compute_image" {
    defaults = { self_link = "first" }
  }
  mock_resource "google_compute_address" {
    defaults = { address = "10.0.0.2" }
  }
  mock_resource "google_compute_global_address" {
    defaults = { address = "192.0.2.1" }
  }
  mock_resource "google_filestore_instance" {
    defaults = { networks = { ip_addresses = ["10.9.0.2"] } }
  }
  mock_data "google_compute_subnetwork" {
    defaults = { network = "projects/host/global/networks/shared", project = "host" }
  }
}

variables {
  # Plans are told apart by their time, in seconds.
  bootstrap   = { program = "sleep 1; true" }
  api_clients = ["198.51.100.7/32"]
  release     = "../../tests/release"
  region      = "us-east1"
  zones       = ["us-east1-b", "us-east1-c"]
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
    condition     = !can(yamldecode(google_compute_instance_template.worker.metadata.user-data).cluster.token)
    error_message = "Workers have a token, which expires."
  }

  assert {
    condition     = google_compute_firewall.clients["machine"].source_ranges == toset(["198.51.100.7/32", "35.235.240.0/20"])
    error_message = "The machine API is not open to exactly the administrators."
  }

  assert {
    condition     = toset(keys(google_compute_firewall.clients)) == toset(["api", "http", "https", "machine"]) && !contains(flatten(values(google_compute_firewall.clients)[*].source_ranges), "0.0.0.0/0")
    error_message = "Further ports are open."
  }

  assert {
    condition     = length(google_compute_instance.master[0].network_interface[0].access_config) + length(google_compute_instance_template.worker.network_interface[0].access_config) == 0 && length(google_compute_router_nat.cluster) == 1
    error_message = "Machines have public addresses, or no way out."
  }

  assert {
    condition     = one(google_compute_backend_service.cluster["https"].backend).group == google_compute_region_instance_group_manager.workers.instance_group
    error_message = "Ingresses do not lead to the workers."
  }

  assert {
    condition     = google_compute_target_tcp_proxy.cluster["http"].proxy_header == "PROXY_V1" && google_compute_target_tcp_proxy.cluster["api"].proxy_header == "NONE" && yamldecode(google_compute_instance_template.worker.metadata.user-data).network.gatewayProxyProtocol
    error_message = "The load balancer and the nodes disagree about the PROXY protocol."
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
    replace = [google_compute_instance.master[1]]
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
    replace = [google_compute_instance.master[1], google_compute_instance.master[2]]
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
  expect_failures = [google_compute_instance.master]

  variables {
    config = { addons = { large = join("", [for i in range(270) : format("# %0998d", i)]) } }
  }
}

run "ipv6_beside_ipv4" {
  command         = plan
  expect_failures = [output.endpoint]

  variables {
    admin_clients = ["2001:db8::/32"]
  }
}

run "autoscaled" {
  command = plan

  variables {
    autoscaled = true
    workers    = 3
  }

  assert {
    condition     = google_compute_region_instance_group_manager.workers.target_size != 3
    error_message = "An apply resets the size of the group."
  }
}

run "group_replaced" {
  command         = plan
  expect_failures = [output.endpoint]

  plan_options {
    replace = [google_compute_region_instance_group_manager.workers]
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
    condition     = alltrue([for master in google_compute_instance.master : master.boot_disk[0].initialize_params[0].image == "first" && yamldecode(master.metadata.user-data).cluster.token == "first"])
    error_message = "A master would be replaced."
  }

  assert {
    condition     = google_compute_instance_template.worker.disk[0].source_image == "second" && google_compute_region_instance_group_manager.workers.target_size == 7
    error_message = "New workers do not get the change."
  }
}

run "existing_network_and_arm64" {
  state_key = "existing_network_and_arm64"

  variables {
    existing_subnetwork = "projects/host/regions/us-east1/subnetworks/apps"
    architecture        = "arm64"
    kms_key             = "key"
    filestore_gib       = 1024
  }

  assert {
    condition     = length(google_compute_network.cluster) + length(google_compute_router_nat.cluster) == 0 && google_compute_firewall.inside["pods"].project == "host"
    error_message = "The network is not the existing one."
  }

  assert {
    condition     = strcontains(google_storage_bucket_object.release[0].source, "/arm64/") && google_compute_instance_template.worker.machine_type == "c4a-standard-2"
    error_message = "A part is not for arm64."
  }

  assert {
    condition     = google_compute_instance.master[0].boot_disk[0].kms_key_self_link == "key" && google_compute_instance_template.worker.disk[0].disk_encryption_key[0].kms_key_self_link == "key"
    error_message = "A disk does not use the key."
  }

  assert {
    condition     = alltrue(flatten([for service in google_compute_backend_service.cluster : [for backend in service.backend : backend.max_connections_per_instance == 10000]]))
    error_message = "A backend has no limit for each instance, which is the only kind that a regional group takes."
  }

  assert {
    condition     = strcontains(output.addons, "10.9.0.2")
    error_message = "Volumes are not on Filestore."
  }

  assert {
    condition     = google_filestore_instance.volumes[0].networks[0].network == "projects/host/global/networks/shared" && google_filestore_instance.volumes[0].networks[0].connect_mode == "PRIVATE_SERVICE_ACCESS"
    error_message = "Filestore looks for the shared VPC in the cluster's project."
  }
}

run "filestore_dropped" {
  command         = plan
  state_key       = "existing_network_and_arm64"
  expect_failures = [output.endpoint]

  variables {
    existing_subnetwork = "projects/host/regions/us-east1/subnetworks/apps"
    architecture        = "arm64"
  }
}

run "without_cloud_armor" {
  state_key = "without_cloud_armor"

  variables {
    name        = "on-google"
    cloud_armor = false
    api_clients = ["0.0.0.0/0"]
  }

  assert {
    condition     = length(google_compute_security_policy.cluster) == 0 && google_compute_backend_service.cluster["api"].security_policy == null
    error_message = "The project needs a quota for security policies."
  }

  assert {
    condition     = google_storage_bucket.release[0].name == "shop-on-gce-image"
    error_message = "Google refuses the name of the bucket."
  }
}

run "limited_clients_without_cloud_armor" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.cloud_armor]

  variables {
    cloud_armor = false
  }
}

run "autoscaled_from_the_start" {
  command         = plan
  state_key       = "new"
  expect_failures = [output.worker_group]

  variables {
    autoscaled = true
  }
}

run "long_name" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.name]

  variables {
    name = "name-with-23-characters"
  }
}

run "zone_of_another_region" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.zones]

  variables {
    zones = ["us-east4-a"]
  }
}

run "size_of_filestore" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.filestore_gib]

  variables {
    filestore_gib = 2000
  }
}

run "small_network" {
  command         = plan
  state_key       = "new"
  expect_failures = [var.network]

  variables {
    network = "10.0.0.0/29"
  }
}
