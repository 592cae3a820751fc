# The ports of the machines and who needs access, as in docs/install/requirements.md. `machines` includes masters.

variable "clients" {
  description = "Address ranges from which the machines get connections to the API, the machine API, Ingresses and node ports"
  type        = object({ api = list(string), admins = list(string), ingress = list(string), node_ports = list(string) })
}

locals {
  table = {
    api            = { protocol = "tcp", first = 6443, last = 6443, of = "masters", from = "api" }
    api-inside     = { protocol = "tcp", first = 6443, last = 6443, of = "masters", from = "machines" }
    store          = { protocol = "tcp", first = 2380, last = 2380, of = "masters", from = "masters" }
    kubelet        = { protocol = "tcp", first = 10250, last = 10250, of = "machines", from = "machines" }
    machine        = { protocol = "tcp", first = 10240, last = 10240, of = "machines", from = "admins" }
    pods           = { protocol = "udp", first = 8473, last = 8473, of = "machines", from = "machines" }
    node-exporter  = { protocol = "tcp", first = 9100, last = 9100, of = "machines", from = "machines" }
    http           = { protocol = "tcp", first = 80, last = 80, of = "machines", from = "ingress" }
    https          = { protocol = "tcp", first = 443, last = 443, of = "machines", from = "ingress" }
    health         = { protocol = "tcp", first = 10256, last = 10256, of = "machines", from = "node_ports" }
    node-ports     = { protocol = "tcp", first = 30000, last = 32767, of = "machines", from = "node_ports" }
    node-ports-udp = { protocol = "udp", first = 30000, last = 32767, of = "machines", from = "node_ports" }
  }
  rules = {
    for name, rule in local.table : name => merge(rule, {
      ports  = rule.first == rule.last ? tostring(rule.first) : "${rule.first}-${rule.last}"
      ranges = distinct(lookup(var.clients, rule.from, []))
    })
  }
}

output "rules" {
  description = "By name: protocol, first and last port, the port range as text, the machines that listen, who needs access, and their address ranges"
  value       = local.rules
}

output "inside" {
  description = "The rules between machines"
  value       = { for name, rule in local.rules : name => rule if contains(["masters", "machines"], rule.from) }
}

output "outside" {
  description = "The rules for clients, without those that have no address range"
  value       = { for name, rule in local.rules : name => rule if length(rule.ranges) > 0 }
}

output "outside_by_range" {
  description = "The rules for clients, once for each `range`"
  value = merge([
    for name, rule in local.rules : { for range in rule.ranges : "${name} ${range}" => merge(rule, { range = range }) }
  ]...)
}
