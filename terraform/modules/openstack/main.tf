# A cluster on OpenStack: a network with a router, an Octavia load balancer for the API, masters and workers across zones.

terraform {
  required_version = ">= 1.4"
  required_providers {
    openstack = {
      source  = "terraform-provider-openstack/openstack"
      version = ">= 2.0"
    }
  }
}

locals {
  addresses = [for i in range(var.masters) : cidrhost(var.network, 10 + i)]
  api       = openstack_networking_floatingip_v2.api.address
  endpoints = concat([for address in local.addresses : "${address}:6443"], ["${local.api}:6443"])
  master    = var.workers == 0 ? "master-worker" : "master"
  image     = var.release == null ? var.image : one(openstack_images_image_v2.release[*].id)
  groups = {
    masters  = openstack_networking_secgroup_v2.masters.id
    machines = openstack_networking_secgroup_v2.machines.id
  }
}

module "ports" {
  source = "../ports"
  clients = {
    # The load balancer is in the network itself.
    api      = [var.network]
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
  settings  = { cloud = { name = "openstack" } }
  config    = var.config
}

module "worker" {
  source    = "../machine"
  role      = "worker"
  endpoints = local.endpoints
  secrets   = var.secrets
  settings  = { cloud = { name = "openstack" } }
  config    = var.config
}

data "openstack_networking_network_v2" "external" {
  name = var.external_network
}

resource "terraform_data" "release" {
  count = var.release == null ? 0 : 1
  input = substr(filesha256("${var.release}/release.json"), 0, 12)
}

resource "openstack_images_image_v2" "release" {
  count            = var.release == null ? 0 : 1
  name             = "${var.name}-${terraform_data.release[0].input}"
  local_file_path  = "${var.release}/kontiki.qcow2"
  container_format = "bare"
  disk_format      = "qcow2"

  # The contents of a release count, and not its path.
  lifecycle {
    ignore_changes        = [local_file_path]
    replace_triggered_by  = [terraform_data.release[count.index].input]
    create_before_destroy = true
  }
}

resource "openstack_networking_network_v2" "cluster" {
  name = var.name

  lifecycle {
    precondition {
      condition     = (var.release == null) != (var.image == null)
      error_message = "Set either `release` or `image`."
    }
  }
}

resource "openstack_networking_subnet_v2" "cluster" {
  name            = var.name
  network_id      = openstack_networking_network_v2.cluster.id
  cidr            = var.network
  dns_nameservers = var.nameservers
}

resource "openstack_networking_router_v2" "cluster" {
  name                = var.name
  external_network_id = data.openstack_networking_network_v2.external.id
}

resource "openstack_networking_router_interface_v2" "cluster" {
  router_id = openstack_networking_router_v2.cluster.id
  subnet_id = openstack_networking_subnet_v2.cluster.id
}

resource "openstack_networking_secgroup_v2" "machines" {
  name        = "${var.name}-machines"
  description = "All machines of the cluster"
}

resource "openstack_networking_secgroup_v2" "masters" {
  name        = "${var.name}-masters"
  description = "The masters of the cluster"
}

resource "openstack_networking_secgroup_rule_v2" "inside" {
  for_each          = module.ports.inside
  security_group_id = local.groups[each.value.of]
  remote_group_id   = local.groups[each.value.from]
  description       = each.key
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = each.value.protocol
  port_range_min    = each.value.first
  port_range_max    = each.value.last
}

resource "openstack_networking_secgroup_rule_v2" "clients" {
  for_each          = module.ports.outside_by_range
  security_group_id = local.groups[each.value.of]
  remote_ip_prefix  = each.value.range
  description       = each.key
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = each.value.protocol
  port_range_min    = each.value.first
  port_range_max    = each.value.last
}

resource "openstack_lb_loadbalancer_v2" "api" {
  name          = "${var.name}-api"
  vip_subnet_id = openstack_networking_subnet_v2.cluster.id
}

resource "openstack_lb_listener_v2" "api" {
  name            = "${var.name}-api"
  loadbalancer_id = openstack_lb_loadbalancer_v2.api.id
  protocol        = "TCP"
  protocol_port   = 6443
  allowed_cidrs   = var.api_clients
  # Watches can be idle for minutes.
  timeout_client_data = 3600000
  timeout_member_data = 3600000
}

resource "openstack_lb_pool_v2" "api" {
  name        = "${var.name}-api"
  listener_id = openstack_lb_listener_v2.api.id
  protocol    = "TCP"
  lb_method   = "LEAST_CONNECTIONS"
}

resource "openstack_lb_monitor_v2" "api" {
  pool_id     = openstack_lb_pool_v2.api.id
  type        = "TCP"
  delay       = 5
  timeout     = 3
  max_retries = 2
}

resource "openstack_lb_member_v2" "api" {
  count         = var.masters
  pool_id       = openstack_lb_pool_v2.api.id
  subnet_id     = openstack_networking_subnet_v2.cluster.id
  address       = local.addresses[count.index]
  protocol_port = 6443
}

resource "openstack_networking_floatingip_v2" "api" {
  pool = var.external_network
}

resource "openstack_networking_floatingip_associate_v2" "api" {
  floating_ip = openstack_networking_floatingip_v2.api.address
  port_id     = openstack_lb_loadbalancer_v2.api.vip_port_id
  depends_on  = [openstack_networking_router_interface_v2.cluster]
}

# No two masters on the same host, if there are enough.
resource "openstack_compute_servergroup_v2" "masters" {
  name     = "${var.name}-masters"
  policies = ["soft-anti-affinity"]
}

resource "openstack_networking_port_v2" "master" {
  count              = var.masters
  name               = "${var.name}-master-${count.index + 1}"
  network_id         = openstack_networking_network_v2.cluster.id
  security_group_ids = [openstack_networking_secgroup_v2.machines.id, openstack_networking_secgroup_v2.masters.id]

  fixed_ip {
    subnet_id  = openstack_networking_subnet_v2.cluster.id
    ip_address = local.addresses[count.index]
  }
}

resource "openstack_compute_instance_v2" "master" {
  count             = var.masters
  name              = "${var.name}-master-${count.index + 1}"
  image_id          = local.image
  flavor_name       = var.master_type
  availability_zone = var.zones[count.index % length(var.zones)]
  config_drive      = true
  user_data         = module.master[count.index].user_data

  network {
    port = openstack_networking_port_v2.master[count.index].id
  }

  scheduler_hints {
    group = openstack_compute_servergroup_v2.masters.id
  }

  # Each of these would replace or stop all masters at once.
  lifecycle {
    ignore_changes = [image_id, user_data, flavor_name, availability_zone]
  }
}

resource "openstack_compute_instance_v2" "worker" {
  count             = var.workers
  name              = "${var.name}-worker-${count.index + 1}"
  image_id          = local.image
  flavor_name       = var.worker_type
  availability_zone = var.zones[count.index % length(var.zones)]
  config_drive      = true
  user_data         = module.worker.user_data
  security_groups   = [openstack_networking_secgroup_v2.machines.name]

  network {
    uuid = openstack_networking_network_v2.cluster.id
  }

  # The subnet has to exist first.
  depends_on = [openstack_networking_subnet_v2.cluster]

  # The token changes, and is only needed until the machine has joined.
  lifecycle {
    ignore_changes = [image_id, user_data]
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
    openstack_networking_floatingip_associate_v2.api, openstack_lb_member_v2.api, openstack_compute_instance_v2.master, openstack_compute_instance_v2.worker,
    openstack_networking_secgroup_rule_v2.inside, openstack_networking_secgroup_rule_v2.clients,
  ]
}

output "endpoint" {
  description = "The address of the API"
  value       = "${local.api}:6443"
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig"
  value       = module.bootstrap.kubeconfig
}

output "master_addresses" {
  description = "The addresses of the masters, for `kontiki machine`"
  value       = local.addresses
}

output "worker_addresses" {
  description = "The addresses of the workers, for `kontiki machine`"
  value       = openstack_compute_instance_v2.worker[*].access_ip_v4
}
