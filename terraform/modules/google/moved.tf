# The addresses that resources had in the modules of 0.1.

moved {
  from = google_compute_network.cluster
  to   = google_compute_network.cluster[0]
}

moved {
  from = google_compute_subnetwork.cluster
  to   = google_compute_subnetwork.cluster[0]
}

moved {
  from = google_compute_global_address.api
  to   = google_compute_global_address.cluster["api"]
}

moved {
  from = google_compute_health_check.api
  to   = google_compute_health_check.cluster["api"]
}

moved {
  from = google_compute_security_policy.api
  to   = google_compute_security_policy.cluster["api"]
}

moved {
  from = google_compute_backend_service.api
  to   = google_compute_backend_service.cluster["api"]
}

moved {
  from = google_compute_target_tcp_proxy.api
  to   = google_compute_target_tcp_proxy.cluster["api"]
}

moved {
  from = google_compute_global_forwarding_rule.api
  to   = google_compute_global_forwarding_rule.cluster["api"]
}
