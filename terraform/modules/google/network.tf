# The network with Cloud NAT, unless one exists, and the firewall.

locals {
  is_new     = var.existing_subnetwork == null
  network    = local.is_new ? google_compute_network.cluster[0].id : data.google_compute_subnetwork.existing[0].network
  subnetwork = local.is_new ? google_compute_subnetwork.cluster[0].id : var.existing_subnetwork
  # The rules of a shared VPC belong to its host project.
  network_project = local.is_new ? null : data.google_compute_subnetwork.existing[0].project
  is_shared       = local.is_new ? false : local.network_project != local.project
  # The load balancers and their health checks connect from these ranges, independent of the client.
  proxies = ["130.211.0.0/22", "35.191.0.0/16"]
  # Identity-Aware Proxy, which checks the roles of those who run `gcloud compute start-iap-tunnel`.
  tunnels = "35.235.240.0/20"
  # A rule cannot mix address families.
  firewall_ranges = concat([local.tunnels], var.admin_clients == null ? var.api_clients : var.admin_clients)
}

module "ports" {
  source = "../ports"
  clients = {
    api        = local.proxies
    admins     = local.firewall_ranges
    ingress    = local.has_ingress ? local.proxies : []
    node_ports = var.node_port_clients
  }
}

data "google_compute_subnetwork" "existing" {
  count     = local.is_new ? 0 : 1
  self_link = var.existing_subnetwork
}

resource "google_compute_network" "cluster" {
  count                   = local.is_new ? 1 : 0
  name                    = var.name
  auto_create_subnetworks = false
}

resource "google_compute_subnetwork" "cluster" {
  count                    = local.is_new ? 1 : 0
  name                     = var.name
  network                  = local.network
  region                   = var.region
  ip_cidr_range            = var.network
  private_ip_google_access = true
}

resource "google_compute_router" "cluster" {
  count   = local.is_new && !var.public_addresses ? 1 : 0
  name    = var.name
  network = local.network
  region  = var.region
}

resource "google_compute_router_nat" "cluster" {
  count                              = length(google_compute_router.cluster)
  name                               = var.name
  router                             = google_compute_router.cluster[0].name
  region                             = var.region
  nat_ip_allocate_option             = "AUTO_ONLY"
  source_subnetwork_ip_ranges_to_nat = "ALL_SUBNETWORKS_ALL_IP_RANGES"
  # All pods of a node share its ports, of which it gets 64 otherwise.
  enable_dynamic_port_allocation      = true
  enable_endpoint_independent_mapping = false
}

resource "google_compute_firewall" "inside" {
  for_each    = module.ports.inside
  name        = "${var.name}-${each.key}"
  project     = local.network_project
  network     = local.network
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
  project       = local.network_project
  network       = local.network
  source_ranges = each.value.ranges
  target_tags   = ["${var.name}-${each.value.of}"]

  allow {
    protocol = each.value.protocol
    ports    = [each.value.ports]
  }
}

output "network" {
  description = "The network and the subnetwork of the machines"
  value       = { network = local.network, subnetwork = local.subnetwork }
}
