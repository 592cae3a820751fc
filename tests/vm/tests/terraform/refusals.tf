# Stand-ins for the machines of a cluster.

variable "masters" {
  default = 3
}

variable "workers" {
  default = 2
}

resource "terraform_data" "master" {
  count = var.masters
}

resource "terraform_data" "worker" {
  count = var.workers
}
