# Renders the machine config of a machine as user data; docs/reference/machine-config.md describes its fields. It contains no lasting secrets: the token of
# masters ends when they have joined, that of workers expires, and the key of the cluster's CA is not part of it.

variable "role" {
  description = "The role of the machine: master, worker or master-worker"
  type        = string
}

variable "endpoints" {
  description = "The addresses of the masters as HOST:6443, in order of preference"
  type        = list(string)
}

variable "secrets" {
  description = "The secrets of the cluster, as written by `kontiki machine init --terraform` and `kontiki machine renew`"
  sensitive   = true
  type = object({
    api_certificate        = string
    api_key                = string
    ca_certificate         = string
    ca_pin                 = string
    master_api_certificate = string
    master_api_key         = string
    master_token           = string
    worker_token           = string
  })
}

variable "settings" {
  description = "Sections of the machine config; the fields of `config` take precedence"
  type        = any
  default     = {}
}

variable "master_settings" {
  description = "Further sections for masters, which seed the settings of the cluster"
  type        = any
  default     = {}
}

variable "has_token" {
  description = "Without a token, a worker joins with the identity of its instance"
  type        = bool
  default     = true
}

variable "config" {
  description = "Further fields of the machine config"
  type        = any
  default     = {}
}

locals {
  cluster = {
    endpoints = var.endpoints
    caPin     = var.secrets.ca_pin
    token     = var.role == "worker" ? var.secrets.worker_token : var.secrets.master_token
  }
  master_settings = { for name, section in var.master_settings : name => section if var.role != "worker" }
  sections = {
    for name in setunion(keys(var.settings), keys(local.master_settings)) :
    name => merge(try(var.settings[name], {}), try(local.master_settings[name], {}), try(var.config[name], {}))
  }
  labels = merge(try(var.settings.node.labels, {}), try(var.config.node.labels, {}))
  # A worker refuses a config with Addons.
  config = { for name, section in var.config : name => section if var.role != "worker" || name != "addons" }
  document = merge(local.config, local.sections, {
    apiVersion = "kontiki.dev/v1"
    kind       = "MachineConfig"
    role       = var.role
    cluster    = { for name, value in local.cluster : name => value if var.has_token || name != "token" }
    machineAPI = {
      ca          = var.secrets.ca_certificate
      certificate = var.role == "worker" ? var.secrets.api_certificate : var.secrets.master_api_certificate
      key         = var.role == "worker" ? var.secrets.api_key : var.secrets.master_api_key
    }
    node = merge(try(var.settings.node, {}), try(var.config.node, {}), length(local.labels) == 0 ? {} : { labels = local.labels })
  })
}

output "user_data" {
  description = "The machine config"
  value       = yamlencode(local.document)
  sensitive   = true
}

output "bytes" {
  description = "The size of the machine config, which each cloud limits"
  # `length` counts characters.
  value = nonsensitive(floor(length(trimsuffix(trimsuffix(base64encode(yamlencode(local.document)), "="), "=")) * 3 / 4))
}

output "addons" {
  description = "The Addons that `master_settings` create, as manifests for a cluster that exists"
  value = join("---\n", [
    for name, text in try(var.master_settings.addons, {}) :
    yamlencode({ apiVersion = "kontiki.dev/v1", kind = "Addon", metadata = { name = name }, spec = { manifests = [{ inline = text }] } })
  ])
}
