# The addresses that resources had in the modules of 0.1. One list of members replaces those of the masters.

moved {
  from = openstack_networking_network_v2.cluster
  to   = openstack_networking_network_v2.cluster[0]
}

moved {
  from = openstack_networking_subnet_v2.cluster
  to   = openstack_networking_subnet_v2.cluster[0]
}

moved {
  from = openstack_networking_router_v2.cluster
  to   = openstack_networking_router_v2.cluster[0]
}

moved {
  from = openstack_networking_router_interface_v2.cluster
  to   = openstack_networking_router_interface_v2.cluster[0]
}

moved {
  from = openstack_lb_loadbalancer_v2.api
  to   = openstack_lb_loadbalancer_v2.cluster
}

moved {
  from = openstack_networking_floatingip_v2.api
  to   = openstack_networking_floatingip_v2.cluster
}

moved {
  from = openstack_networking_floatingip_associate_v2.api
  to   = openstack_networking_floatingip_associate_v2.cluster
}

moved {
  from = openstack_lb_listener_v2.api
  to   = openstack_lb_listener_v2.cluster["api"]
}

moved {
  from = openstack_lb_pool_v2.api
  to   = openstack_lb_pool_v2.cluster["api"]
}

moved {
  from = openstack_lb_monitor_v2.api
  to   = openstack_lb_monitor_v2.cluster["api"]
}
