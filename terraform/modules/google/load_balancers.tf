# Proxy load balancers for the API and for Ingresses. Those that pass packets through need Google's agent on the machines.

locals {
  has_ingress = length(var.ingress_clients) > 0
  clients     = { for name, ranges in { api = var.api_clients, ingress = var.ingress_clients } : name => ranges if length(ranges) > 0 }
  listeners = merge(
    { api = { balancer = "api", port = 6443 } },
    { for name, port in { http = 80, https = 443 } : name => { balancer = "ingress", port = port } if local.has_ingress },
  )
}

resource "google_compute_global_address" "cluster" {
  for_each = local.clients
  name     = "${var.name}-${each.key}"
}

resource "google_compute_health_check" "cluster" {
  for_each           = local.listeners
  name               = "${var.name}-${each.key}"
  check_interval_sec = 5

  tcp_health_check {
    port = each.value.port
  }
}

resource "google_compute_instance_group" "masters" {
  count     = length(var.zones)
  name      = "${var.name}-masters-${var.zones[count.index]}"
  zone      = var.zones[count.index]
  network   = local.network
  instances = [for master in google_compute_instance.master : master.self_link if master.zone == var.zones[count.index]]

  dynamic "named_port" {
    for_each = local.listeners

    content {
      name = named_port.key
      port = named_port.value.port
    }
  }
}

# Only the load balancer sees the addresses of clients.
resource "google_compute_security_policy" "cluster" {
  for_each = { for name, ranges in local.clients : name => ranges if var.cloud_armor }
  name     = "${var.name}-${each.key}"

  # A rule takes ten ranges.
  dynamic "rule" {
    for_each = chunklist(each.value, 10)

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

  # Google refuses to delete a policy that is in use, and this makes terraform update the backend service first.
  lifecycle {
    create_before_destroy = true
  }
}

resource "google_compute_backend_service" "cluster" {
  for_each              = local.listeners
  name                  = "${var.name}-${each.key}"
  protocol              = "TCP"
  port_name             = each.key
  load_balancing_scheme = "EXTERNAL_MANAGED"
  # Watches and WebSockets can be idle for minutes.
  timeout_sec     = 3600
  health_checks   = [google_compute_health_check.cluster[each.key].id]
  security_policy = var.cloud_armor ? google_compute_security_policy.cluster[each.value.balancer].id : null

  dynamic "backend" {
    for_each = each.key == "api" || var.workers == 0 ? google_compute_instance_group.masters[*].id : [google_compute_region_instance_group_manager.workers.instance_group]

    content {
      group          = backend.value
      balancing_mode = "CONNECTION"
      # Google refuses `max_connections` for a regional group.
      max_connections_per_instance = 10000
    }
  }
}

resource "google_compute_target_tcp_proxy" "cluster" {
  for_each        = local.listeners
  name            = "${var.name}-${each.key}"
  backend_service = google_compute_backend_service.cluster[each.key].id
  proxy_header    = each.key == "api" ? "NONE" : "PROXY_V1"
}

resource "google_compute_global_forwarding_rule" "cluster" {
  for_each              = local.listeners
  name                  = "${var.name}-${each.key}"
  target                = google_compute_target_tcp_proxy.cluster[each.key].id
  ip_address            = google_compute_global_address.cluster[each.value.balancer].id
  port_range            = tostring(each.value.port)
  load_balancing_scheme = "EXTERNAL_MANAGED"
}

output "ingress_address" {
  description = "The address of the load balancer for Ingresses"
  value       = try(google_compute_global_address.cluster["ingress"].address, null)
}
