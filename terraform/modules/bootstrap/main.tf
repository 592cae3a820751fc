# Bootstraps the cluster once, from the machine that runs terraform, and waits until it is ready. The key of the cluster's CA stays in a file, and is not in
# terraform's state.

terraform {
  required_version = ">= 1.9"
}

variable "endpoint" {
  description = "The address of the API as HOST:6443"
  type        = string
}

variable "first_master" {
  description = "If `endpoint` leads to no master until the cluster exists, the address of one"
  type        = string
  default     = null
}

variable "masters" {
  description = "The number of masters"
  type        = number
}

variable "workers" {
  description = "The number of workers; without any, the masters are the nodes"
  type        = number
}

variable "config" {
  description = "The further fields of the machine configs"
  type        = any
}

variable "settings" {
  description = "The variable `bootstrap` of the cluster's module"
  type = object({
    directory = optional(string, ".")
    program   = optional(string, "kontiki")
  })
}

locals {
  # Without a pod network no node becomes Ready.
  has_network = lookup(lookup(var.config, "network", {}), "cni", "kontiki") != "none"
  nodes       = local.has_network ? (var.workers == 0 ? var.masters : var.workers) : 0
}

resource "terraform_data" "cluster" {
  input = "${var.settings.directory}/admin.kubeconfig"

  provisioner "local-exec" {
    working_dir = var.settings.directory
    command     = "${var.settings.program} machine bootstrap --kubeconfig admin.kubeconfig --server ${var.endpoint}${var.first_master == null ? "" : " --node ${var.first_master}"} --wait-for-masters ${var.masters} --wait-for-nodes ${local.nodes}"
  }
}

# A later apply that adds machines ends when they have joined, and fails if they cannot. The masters' token in the state and the user data is then invalid.
resource "terraform_data" "machines" {
  triggers_replace = [var.masters, local.nodes]
  depends_on       = [terraform_data.cluster]

  provisioner "local-exec" {
    working_dir = var.settings.directory
    command     = "${var.settings.program} machine wait --kubeconfig admin.kubeconfig --masters ${var.masters} --nodes ${local.nodes} --end-master-tokens"
  }
}

output "kubeconfig" {
  description = "The path of the administrator's kubeconfig, once the cluster is ready"
  value       = abspath(terraform_data.cluster.output)
}
