# The module of 0.1 used version 0.8 of the provider, whose resources have other arguments. Moving them would replace the machines, and dropping them would delete their
# disks. These blocks make such a plan fail: keep the earlier module for that cluster.

resource "libvirt_volume" "master" {
  count = 0
  name  = "master"
  pool  = var.pool

  lifecycle {
    prevent_destroy = true
  }
}

resource "libvirt_volume" "worker" {
  count = 0
  name  = "worker"
  pool  = var.pool

  lifecycle {
    prevent_destroy = true
  }
}
