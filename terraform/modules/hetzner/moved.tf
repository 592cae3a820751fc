# The addresses that resources had in the modules of 0.1. One target with a label selector replaces those of the masters.

moved {
  from = hcloud_network.cluster
  to   = hcloud_network.cluster[0]
}

moved {
  from = hcloud_firewall.cluster
  to   = hcloud_firewall.cluster[0]
}

moved {
  from = hcloud_load_balancer.api
  to   = hcloud_load_balancer.cluster["api"]
}

moved {
  from = hcloud_load_balancer_network.api
  to   = hcloud_load_balancer_network.cluster["api"]
}

moved {
  from = hcloud_load_balancer_service.api
  to   = hcloud_load_balancer_service.cluster["api"]
}
