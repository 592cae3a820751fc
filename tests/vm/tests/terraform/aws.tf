provider "aws" {
  region     = "eu-west-1"
  access_key = "test"
  secret_key = "test"
}

variable "secrets" {
  sensitive = true
}

variable "image" {}

variable "workers" {
  default = 1
}

module "cluster" {
  source      = "../modules/aws"
  secrets     = var.secrets
  image       = var.image
  api_clients = ["198.51.100.7/32"]
  zones       = ["eu-west-1a"]
  masters     = 1
  workers     = var.workers
  # moto has no managed policies.
  block_volumes = false
  bootstrap     = { program = "sh bootstrap.sh" }
  config = {
    time  = { servers = [] }
    cloud = { apiURL = "http://10.0.0.254:5000" }
  }
}

output "kubeconfig" {
  value = module.cluster.kubeconfig
}
