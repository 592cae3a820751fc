variable "disk_gib" {
  description = "The size of each machine's disk"
  type        = number
  default     = 20

  validation {
    condition     = var.disk_gib >= 2 && floor(var.disk_gib) == var.disk_gib
    error_message = "The node image needs a whole number of GiB, 2 or more."
  }
}

variable "vcpus" {
  description = "The processors of each machine"
  type        = number
  default     = 2
}

variable "master_memory_mib" {
  description = "The memory of each master"
  type        = number
  default     = 2048
}

variable "worker_memory_mib" {
  description = "The memory of each worker"
  type        = number
  default     = 2048
}

variable "release" {
  description = "The directory of a release"
  type        = string
  default     = null
}

variable "image" {
  description = "In place of `release`, the path or URL of a kontiki.qcow2"
  type        = string
  default     = null
}

variable "gateway" {
  description = "The router; by default the first address of `network`"
  type        = string
  default     = null
}

variable "nameservers" {
  description = "Name servers; by default the router"
  type        = list(string)
  default     = []
}

variable "encrypt_disks" {
  description = "Gives each machine a TPM, and encrypts its data with a key in it"
  type        = bool
  default     = false
}

variable "pause_image" {
  description = "An image whose program does nothing, for the pods behind the address of Ingresses"
  type        = string
  default     = "registry.k8s.io/pause:3.10"
}

variable "network" {
  description = "The address range of the bridge or VLAN"
  type        = string
}

variable "first_address" {
  description = "The number of the first address in `network` that belongs to the cluster, a multiple of 16. It takes 24, and one for each worker; keep them out of the range of DHCP"
  type        = number
}

variable "hosts" {
  description = "The nodes of Proxmox; masters and workers are spread over them"
  type        = list(string)

  validation {
    condition     = length(var.hosts) > 0
    error_message = "Name at least one node."
  }
}

variable "bridge" {
  description = "The bridge of the machines"
  type        = string
  default     = "vmbr0"
}

variable "vlan" {
  description = "The VLAN of the machines"
  type        = number
  default     = null

  validation {
    condition     = var.vlan == null ? true : var.vlan >= 0 && var.vlan <= 4094
    error_message = "A VLAN has a number up to 4094."
  }
}

variable "disk_storage" {
  description = "The storage of the disks"
  type        = string
  default     = "local-lvm"
}

variable "file_storage" {
  description = "The storage of the image and the machine configs, with the content types Import and Snippets"
  type        = string
  default     = "local"
}

variable "cpu_type" {
  description = "The model of the processors. `host` is faster, and prevents migration between unlike hosts"
  type        = string
  default     = "x86-64-v2-AES"
}

variable "api_clients" {
  description = "Address ranges with access to the API, including the machine that runs terraform; by default `network`"
  type        = list(string)
  default     = null
}

variable "admin_clients" {
  description = "Address ranges with access to the machine API, including the machine that runs terraform; by default `network`"
  type        = list(string)
  default     = null
}

variable "ingress_clients" {
  description = "Address ranges with access to ports 80 and 443"
  type        = list(string)
  default     = ["0.0.0.0/0"]
}

variable "node_port_clients" {
  description = "Address ranges with access to the node ports of Services, at the addresses of the machines"
  type        = list(string)
  default     = []
}

variable "service_clients" {
  description = "Address ranges with access to all ports of Services of type LoadBalancer; by default `network`"
  type        = list(string)
  default     = null
}
