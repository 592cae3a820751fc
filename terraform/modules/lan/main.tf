# The addresses of a cluster whose machines share a link and have no load balancer. They are fixed, so that no DHCP server has to know them.

variable "name" {
  description = "The name of the cluster"
  type        = string
}

variable "network" {
  description = "The address range of the link"
  type        = string
}

variable "first_address" {
  description = "The number of the first address of the cluster in `network`"
  type        = number
}

variable "gateway" {
  description = "The router; by default the first address of `network`"
  type        = string
}

variable "nameservers" {
  description = "The name servers; by default the router"
  type        = list(string)
}

variable "masters" {
  description = "The number of masters"
  type        = number
}

variable "workers" {
  description = "The number of workers"
  type        = number
}

variable "secrets" {
  description = "The secrets of the cluster"
  type        = any
  sensitive   = true
}

variable "config" {
  description = "Further fields of all machine configs"
  type        = any
}

variable "encrypt_disks" {
  description = "Whether the machines encrypt their disks with a key in their TPM"
  type        = bool
}

variable "nfs" {
  description = "An NFS export for volumes, or null"
  type        = object({ server = string, path = string })
}

variable "pause_image" {
  description = "An image whose program does nothing"
  type        = string
}

variable "zones" {
  description = "The hosts over which the machines are spread, for their label topology.kubernetes.io/zone"
  type        = list(string)
  default     = []
}

locals {
  # From `first_address` on: 16 for Services, the API, 7 for masters, and the workers.
  pool_size = 16
  offsets   = { api = var.first_address + 16, master = var.first_address + 17, worker = var.first_address + 24 }
  prefix    = tonumber(split("/", var.network)[1])
  fits      = var.first_address % local.pool_size == 0 && local.offsets.worker + var.workers < pow(2, 32 - local.prefix)
  gateway   = coalesce(var.gateway, cidrhost(var.network, 1))
  pool      = "${try(cidrhost(var.network, var.first_address), "")}/28"
  ingress   = try(cidrhost(local.pool, 1), "")
  api       = try(cidrhost(var.network, local.offsets.api), "")
  machines = merge([
    for kind, number in { master = var.masters, worker = var.workers } : {
      for i in range(number) : "${kind}-${i + 1}" => {
        name      = "${var.name}-${kind}-${i + 1}"
        is_master = kind == "master"
        address   = try(cidrhost(var.network, local.offsets[kind] + i), "")
        zone      = try(element(var.zones, i), null)
      }
    }
  ]...)
  masters = [for i in range(var.masters) : local.machines["master-${i + 1}"].address]
  # The gateway listens on the nodes' own ports. These pods make the nodes the endpoints of a Service, whose address moves away from one that fails.
  labels = { "app.kubernetes.io/name" = "ingress-address" }
  ingress_documents = [
    {
      apiVersion = "apps/v1"
      kind       = "DaemonSet"
      metadata   = { name = "ingress-address", namespace = "kube-system" }
      spec = {
        selector = { matchLabels = local.labels }
        template = {
          metadata = { labels = local.labels }
          spec = {
            hostNetwork                  = true
            automountServiceAccountToken = false
            priorityClassName            = "system-node-critical"
            containers                   = [{ name = "pause", image = var.pause_image }]
          }
        }
      }
    },
    {
      apiVersion = "v1"
      kind       = "Service"
      metadata   = { name = "ingress-address", namespace = "kube-system" }
      spec = {
        type                          = "LoadBalancer"
        loadBalancerIP                = local.ingress
        externalTrafficPolicy         = "Local"
        allocateLoadBalancerNodePorts = false
        selector                      = local.labels
        ports                         = [{ name = "http", port = 80 }, { name = "https", port = 443 }]
      }
    },
  ]
  addons = merge(module.volumes.addons, { ingress-address = join("---\n", [for document in local.ingress_documents : yamlencode(document)]) })
}

module "volumes" {
  source = "../volumes"
  nfs    = var.nfs
}

module "machine" {
  source    = "../machine"
  for_each  = local.machines
  role      = each.value.is_master ? (var.workers == 0 ? "master-worker" : "master") : "worker"
  endpoints = [for address in local.masters : "${address}:6443"]
  secrets   = var.secrets
  config    = var.config
  settings = {
    node = {
      name   = each.value.name
      ip     = each.value.address
      labels = each.value.zone == null ? {} : { "topology.kubernetes.io/zone" = each.value.zone }
    }
    disks = var.encrypt_disks ? { encryption = "tpm" } : {}
    network = {
      links       = [{ name = "eth0", addresses = ["${each.value.address}/${local.prefix}"], routes = [{ via = local.gateway }] }]
      nameservers = coalescelist(var.nameservers, [local.gateway])
    }
  }
  master_settings = {
    api     = { virtualIP = local.api }
    network = { loadBalancerPool = local.pool }
    addons  = local.addons
  }
}

output "machines" {
  description = "By `master-N` and `worker-N`: name, is_master, address and zone"
  value       = local.machines

  precondition {
    condition     = local.fits
    error_message = "`first_address` has to be a multiple of 16, and `network` needs ${24 + var.workers} addresses from there on."
  }

  precondition {
    condition     = !contains(concat([local.api], values(local.machines)[*].address, [for i in range(local.pool_size) : try(cidrhost(local.pool, i), "")]), local.gateway)
    error_message = "The router ${local.gateway} has one of the cluster's addresses. Change `first_address`."
  }
}

output "keys" {
  description = "The keys of the `masters` and the `workers` in `machines`, in the order of their numbers"
  value       = { masters = [for i in range(var.masters) : "master-${i + 1}"], workers = [for i in range(var.workers) : "worker-${i + 1}"] }
}

output "user_data" {
  description = "The machine configs, with the keys of `machines`"
  value       = { for key in keys(local.machines) : key => module.machine[key].user_data }
  sensitive   = true
}

output "addresses" {
  description = "The addresses of the gateway, the API, Ingresses, the pool of Services, the masters and the workers"
  value = {
    gateway = local.gateway
    api     = local.api
    ingress = local.ingress
    pool    = local.pool
    masters = local.masters
    workers = [for i in range(var.workers) : local.machines["worker-${i + 1}"].address]
  }
}

output "addons" {
  description = "The Addons of the masters' configs"
  value       = module.machine["master-1"].addons
}
