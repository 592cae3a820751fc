# With a mock of the provider, which replaces nothing by itself: the last run checks that the arguments which would replace a master stay.

mock_provider "google" {
  mock_resource "google_service_account" {
    defaults = { email = "account@shop.iam.gserviceaccount.com" }
  }
  mock_resource "google_compute_image" {
    defaults = { self_link = "first" }
  }
}

variables {
  bootstrap   = { program = "true" }
  api_clients = ["198.51.100.7/32"]
  release     = "tests"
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
    condition     = google_compute_firewall.clients["machine"].source_ranges == toset(var.api_clients)
    error_message = "The machine API is not open to exactly the administrators."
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
    condition     = alltrue([for master in google_compute_instance.master : master.boot_disk[0].initialize_params[0].image == "first" && yamldecode(master.metadata.user-data).cluster.token == "first"])
    error_message = "A master would be replaced."
  }

  assert {
    condition     = google_compute_instance_template.worker.disk[0].source_image == "second" && google_compute_region_instance_group_manager.workers.target_size == 7
    error_message = "New workers do not get the change."
  }
}
