variables {
  name          = "shop"
  network       = "192.168.1.0/24"
  first_address = 16
  gateway       = null
  nameservers   = []
  masters       = 3
  workers       = 11
  config        = {}
  encrypt_disks = false
  nfs           = null
  pause_image   = "pause"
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

run "order" {
  command = plan

  assert {
    condition     = output.keys.workers[1] == "worker-2" && output.machines["worker-11"].address == "192.168.1.50"
    error_message = "Workers are not in the order of their numbers."
  }
}

run "router_in_the_pool" {
  command         = plan
  expect_failures = [output.machines]

  variables {
    first_address = 0
  }
}

run "router_among_the_workers" {
  command         = plan
  expect_failures = [output.machines]

  variables {
    gateway = "192.168.1.50"
  }
}
