# A cluster on Google Cloud: a network, a proxy load balancer for the API, masters across zones, workers as a managed instance group.

terraform {
  required_version = ">= 1.4"
  required_providers {
    google = {
      source  = "hashicorp/google"
      version = ">= 5.0"
    }
  }
}

locals {
  addresses = [for i in range(var.masters) : cidrhost(var.network, 10 + i)]
  # Machines connect to the masters directly. The load balancer admits only `api_clients`, and is listed for the API's certificate.
  endpoints = concat([for address in local.addresses : "${address}:6443"], ["${google_compute_global_address.api.address}:6443"])
  master    = var.workers == 0 ? "master-worker" : "master"
}

module "ports" {
  source = "../ports"
  clients = {
    # The load balancer and its health checks connect from these ranges, independent of the client.
    api      = ["130.211.0.0/22", "35.191.0.0/16"]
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
  settings  = { cloud = { name = "google", workerIdentity = google_service_account.machines["workers"].email } }
}

module "worker" {
  source    = "../machine"
  role      = "worker"
  has_token = false
  settings  = { cloud = { name = "google" } }
  endpoints = local.endpoints
  secrets   = var.secrets
  config    = var.config
}

resource "google_compute_network" "cluster" {
  name                    = var.name
  auto_create_subnetworks = false

  lifecycle {
    precondition {
      condition     = (var.release == null) != (var.image == null)
      error_message = "Set either `release` or `image`."
    }
  }
}

resource "google_compute_subnetwork" "cluster" {
  name          = var.name
  network       = google_compute_network.cluster.id
  region        = var.region
  ip_cidr_range = var.network
}

resource "google_compute_firewall" "inside" {
  for_each    = module.ports.inside
  name        = "${var.name}-${each.key}"
  network     = google_compute_network.cluster.id
  source_tags = ["${var.name}-${each.value.from}"]
  target_tags = ["${var.name}-${each.value.of}"]

  allow {
    protocol = each.value.protocol
    ports    = [each.value.ports]
  }
}

resource "google_compute_firewall" "clients" {
  for_each      = module.ports.outside
  name          = "${var.name}-${each.key}"
  network       = google_compute_network.cluster.id
  source_ranges = each.value.ranges
  target_tags   = ["${var.name}-${each.value.of}"]

  allow {
    protocol = each.value.protocol
    ports    = [each.value.ports]
  }
}

resource "google_compute_global_address" "api" {
  name = "${var.name}-api"
}

resource "google_compute_health_check" "api" {
  name               = "${var.name}-api"
  check_interval_sec = 5

  tcp_health_check {
    port = 6443
  }
}

resource "google_compute_instance_group" "masters" {
  count     = length(var.zones)
  name      = "${var.name}-masters-${var.zones[count.index]}"
  zone      = var.zones[count.index]
  network   = google_compute_network.cluster.id
  instances = [for master in google_compute_instance.master : master.self_link if master.zone == var.zones[count.index]]

  named_port {
    name = "api"
    port = 6443
  }
}

# Only the load balancer sees the addresses of clients.
resource "google_compute_security_policy" "api" {
  name = "${var.name}-api"

  # A rule takes ten ranges.
  dynamic "rule" {
    for_each = chunklist(var.api_clients, 10)

    content {
      action   = "allow"
      priority = 1000 + rule.key

      match {
        versioned_expr = "SRC_IPS_V1"

        config {
          src_ip_ranges = rule.value
        }
      }
    }
  }

  rule {
    action   = "deny(403)"
    priority = 2147483647

    match {
      versioned_expr = "SRC_IPS_V1"

      config {
        src_ip_ranges = ["*"]
      }
    }
  }
}

resource "google_compute_backend_service" "api" {
  name                  = "${var.name}-api"
  protocol              = "TCP"
  port_name             = "api"
  load_balancing_scheme = "EXTERNAL_MANAGED"
  # Watches can be idle for minutes.
  timeout_sec     = 3600
  health_checks   = [google_compute_health_check.api.id]
  security_policy = google_compute_security_policy.api.id

  dynamic "backend" {
    for_each = google_compute_instance_group.masters

    content {
      group           = backend.value.id
      balancing_mode  = "CONNECTION"
      max_connections = 10000
    }
  }
}

resource "google_compute_target_tcp_proxy" "api" {
  name            = "${var.name}-api"
  backend_service = google_compute_backend_service.api.id
}

resource "google_compute_global_forwarding_rule" "api" {
  name                  = "${var.name}-api"
  target                = google_compute_target_tcp_proxy.api.id
  ip_address            = google_compute_global_address.api.id
  port_range            = "6443"
  load_balancing_scheme = "EXTERNAL_MANAGED"
}

resource "google_compute_instance" "master" {
  count        = var.masters
  name         = "${var.name}-master-${count.index + 1}"
  zone         = var.zones[count.index % length(var.zones)]
  machine_type = var.master_type
  tags         = ["${var.name}-machines", "${var.name}-masters"]
  metadata     = { user-data = module.master[count.index].user_data }

  service_account {
    email  = google_service_account.machines["masters"].email
    scopes = ["cloud-platform"]
  }

  boot_disk {
    initialize_params {
      image = local.image
      size  = var.disk_gib
    }
  }

  network_interface {
    subnetwork = google_compute_subnetwork.cluster.id
    network_ip = local.addresses[count.index]

    # The public address is needed to pull images.
    access_config {}
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [boot_disk[0].initialize_params, metadata, machine_type, zone]
  }
}

resource "google_compute_instance_template" "worker" {
  name_prefix  = "${var.name}-worker-"
  machine_type = var.worker_type
  tags         = ["${var.name}-machines"]
  metadata     = { user-data = module.worker.user_data }

  service_account {
    email  = google_service_account.machines["workers"].email
    scopes = ["cloud-platform"]
  }

  disk {
    source_image = local.image
    disk_size_gb = var.disk_gib
    boot         = true
    auto_delete  = true
  }

  network_interface {
    subnetwork = google_compute_subnetwork.cluster.id

    access_config {}
  }

  lifecycle {
    create_before_destroy = true
  }
}

resource "google_compute_region_instance_group_manager" "workers" {
  name                      = "${var.name}-workers"
  base_instance_name        = "${var.name}-worker"
  region                    = var.region
  distribution_policy_zones = var.zones
  target_size               = var.workers

  version {
    instance_template = google_compute_instance_template.worker.id
  }

  # The template applies to new machines only. Running machines keep their image.
  update_policy {
    type                  = "OPPORTUNISTIC"
    minimal_action        = "REPLACE"
    max_surge_fixed       = length(var.zones)
    max_unavailable_fixed = 0
  }
}

module "bootstrap" {
  source   = "../bootstrap"
  endpoint = "${google_compute_global_address.api.address}:6443"
  masters  = var.masters
  workers  = var.workers
  config   = var.config
  settings = var.bootstrap
  depends_on = [
    google_compute_global_forwarding_rule.api, google_compute_region_instance_group_manager.workers, google_compute_firewall.inside, google_compute_firewall.clients,
  ]
}

output "endpoint" {
  description = "The address of the API"
  value       = "${google_compute_global_address.api.address}:6443"
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig"
  value       = module.bootstrap.kubeconfig
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = flatten(google_compute_instance.master[*].network_interface[*].access_config[*].nat_ip)
}

output "worker_group" {
  description = "The name of the instance group, which lists the workers and their addresses"
  value       = google_compute_region_instance_group_manager.workers.name
}
