# A cluster on Google Cloud: masters across zones, workers as a managed instance group.

terraform {
  required_version = ">= 1.9"
  required_providers {
    google = {
      source  = "hashicorp/google"
      version = "~> 7.0"
    }
  }
}

locals {
  # The id of a service account has up to 30 characters.
  name_rule = {
    pattern = "^[a-z]([a-z0-9-]{0,20}[a-z0-9])?$"
    text    = "up to 22 lowercase letters, digits and hyphens, a letter first, and no hyphen last"
  }
  addresses = google_compute_address.master[*].address
  api       = google_compute_global_address.cluster["api"].address
  # Machines connect to the masters directly. The load balancer admits only `api_clients`, and is listed for the API's certificate.
  endpoints    = concat([for address in local.addresses : "${address}:6443"], ["${local.api}:6443"])
  master       = var.workers == 0 ? "master-worker" : "master"
  default_type = { amd64 = "e2-medium", arm64 = "c4a-standard-2" }[var.architecture]
  disk_type    = coalesce(var.disk_type, { amd64 = "pd-balanced", arm64 = "hyperdisk-balanced" }[var.architecture])
  nic_type     = var.architecture == "arm64" ? "GVNIC" : null
  gateway      = { gatewayTrustedProxies = local.proxies, gatewayProxyProtocol = true }
}

module "volumes" {
  source = "../volumes"
  nfs    = var.filestore_gib == 0 ? var.nfs : { server = google_filestore_instance.volumes[0].networks[0].ip_addresses[0], path = "/volumes" }
}

module "master" {
  source          = "../machine"
  count           = var.masters
  role            = local.master
  endpoints       = local.endpoints
  secrets         = var.secrets
  config          = var.config
  settings        = { cloud = { name = "google", workerIdentity = google_service_account.machines["workers"].email }, network = local.gateway }
  master_settings = { addons = module.volumes.addons }
}

module "worker" {
  source    = "../machine"
  role      = "worker"
  has_token = false
  settings  = { cloud = { name = "google" }, network = local.gateway }
  endpoints = local.endpoints
  secrets   = var.secrets
  config    = var.config
}

# Reserved, so that no worker gets one while its master is replaced.
resource "google_compute_address" "master" {
  count        = var.masters
  name         = "${var.name}-master-${count.index + 1}"
  address_type = "INTERNAL"
  region       = var.region
  subnetwork   = local.subnetwork
}

resource "google_filestore_instance" "volumes" {
  count    = var.filestore_gib == 0 ? 0 : 1
  name     = var.name
  location = var.zones[0]
  tier     = "ZONAL"
  protocol = "NFS_V4_1"

  file_shares {
    name        = "volumes"
    capacity_gb = var.filestore_gib
  }

  networks {
    network      = local.is_shared ? regex("projects/.*", local.network) : basename(local.network)
    connect_mode = local.is_shared ? "PRIVATE_SERVICE_ACCESS" : "DIRECT_PEERING"
    modes        = ["MODE_IPV4"]
  }
}

resource "google_compute_instance" "master" {
  count        = var.masters
  name         = "${var.name}-master-${count.index + 1}"
  zone         = var.zones[count.index % length(var.zones)]
  machine_type = coalesce(var.master_type, local.default_type)
  tags         = ["${var.name}-machines", "${var.name}-masters"]
  metadata     = { user-data = module.master[count.index].user_data }

  service_account {
    email  = google_service_account.machines["masters"].email
    scopes = ["cloud-platform"]
  }

  boot_disk {
    kms_key_self_link = var.kms_key

    initialize_params {
      image        = local.image
      size         = var.disk_gib
      type         = local.disk_type
      architecture = var.architecture == "arm64" ? "ARM64" : null
    }
  }

  network_interface {
    subnetwork = local.subnetwork
    nic_type   = local.nic_type
    network_ip = local.addresses[count.index]

    dynamic "access_config" {
      for_each = var.public_addresses ? [1] : []

      content {}
    }
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [boot_disk[0].initialize_params, boot_disk[0].kms_key_self_link, metadata, machine_type, zone]

    precondition {
      condition     = module.master[count.index].bytes <= 262144
      error_message = "The machine config has ${module.master[count.index].bytes} bytes, and Compute Engine takes 262144. Shorten `config`, and apply large Addons with kubectl."
    }
  }
}

resource "google_compute_instance_template" "worker" {
  name_prefix  = "${var.name}-worker-"
  machine_type = coalesce(var.worker_type, local.default_type)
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
    disk_type    = local.disk_type
    architecture = var.architecture == "arm64" ? "ARM64" : null

    dynamic "disk_encryption_key" {
      for_each = var.kms_key == null ? [] : [1]

      content {
        kms_key_self_link = var.kms_key
      }
    }
  }

  network_interface {
    subnetwork = local.subnetwork
    nic_type   = local.nic_type

    dynamic "access_config" {
      for_each = var.public_addresses ? [1] : []

      content {}
    }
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
  target_size               = var.autoscaled ? null : var.workers

  dynamic "named_port" {
    for_each = local.listeners

    content {
      name = named_port.key
      port = named_port.value.port
    }
  }

  version {
    instance_template = google_compute_instance_template.worker.id
  }

  # The template applies to new machines only. Running machines keep their image.
  update_policy {
    type                  = "OPPORTUNISTIC"
    minimal_action        = "REPLACE"
    max_surge_fixed       = length(var.zones)
    max_unavailable_fixed = 0
    # It would delete workers to even out the zones.
    instance_redistribution_type = "NONE"
  }
}

module "fixed" {
  source  = "../fixed"
  masters = var.masters
  workers = var.workers
  ids = {
    masters      = google_compute_instance.master[*].id
    workers      = [for i in range(var.workers) : google_compute_region_instance_group_manager.workers.id]
    file_servers = google_filestore_instance.volumes[*].id
  }
  values = {
    name                = var.name
    network             = var.network
    architecture        = var.architecture
    region              = var.region
    zones               = var.zones
    existing_subnetwork = var.existing_subnetwork
    public_addresses    = var.public_addresses
    "workers == 0"      = var.workers == 0
  }
}

module "bootstrap" {
  source   = "../bootstrap"
  endpoint = "${local.api}:6443"
  masters  = var.masters
  workers  = var.workers
  config   = var.config
  settings = var.bootstrap
  depends_on = [
    google_compute_global_forwarding_rule.cluster, google_compute_router_nat.cluster, google_compute_region_instance_group_manager.workers, google_compute_firewall.inside, google_compute_firewall.clients,
  ]
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = var.public_addresses ? flatten(google_compute_instance.master[*].network_interface[*].access_config[*].nat_ip) : local.addresses
}

output "worker_group" {
  description = "The name of the instance group, which lists the workers and their addresses"
  value       = google_compute_region_instance_group_manager.workers.name

  precondition {
    condition     = !(var.autoscaled && module.fixed.is_new)
    error_message = "The group would start without workers. Set `autoscaled` once the cluster exists."
  }
}
