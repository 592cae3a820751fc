variable "name" {
  description = "The name of the cluster, and the prefix of its resources"
  type        = string
  default     = "kontiki"
}

variable "secrets" {
  description = "The secrets of the cluster, as written by `kontiki machine init --terraform`"
  type        = any
  sensitive   = true
}

variable "image" {
  description = "The node image: the name or id of a snapshot"
  type        = string
}

variable "bootstrap" {
  description = "The `directory` in which `kontiki machine init --terraform` has run, and the path of the `program` kontiki"
  type        = any
  default     = {}
}

variable "masters" {
  description = "The number of masters: 1, 3 or 5"
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 3, 5], var.masters)
    error_message = "A cluster has 1, 3 or 5 masters: an even number survives no more losses than one less."
  }
}

variable "workers" {
  description = "The number of workers; without any, the masters run pods"
  type        = number
  default     = 2
}

variable "config" {
  description = "Further fields of all machine configs, as in docs/reference/machine-config.md"
  type        = any
  default     = {}
}

variable "network" {
  description = "The address range of the machines"
  type        = string
  default     = "10.0.0.0/24"
}

variable "locations" {
  description = "Locations of one network zone; masters and workers are spread over them"
  type        = list(string)
  default     = ["fsn1", "nbg1", "hel1"]
}

variable "network_zone" {
  description = "The network zone of the locations"
  type        = string
  default     = "eu-central"
}

variable "master_type" {
  description = "The type of masters"
  type        = string
  default     = "cx23"
}

variable "worker_type" {
  description = "The type of workers"
  type        = string
  default     = "cx23"
}

variable "admin_clients" {
  description = "Address ranges with access to the machine API. The API is open to all: the load balancer has no firewall"
  type        = list(string)
}

variable "service_clients" {
  description = "Address ranges with access to Ingresses and to the node ports of Services"
  type        = list(string)
  default     = []
}
