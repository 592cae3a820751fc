# The manifests of storage drivers, whose volumes outlive the workers that use them.

variable "driver" {
  description = "The driver for the block storage of a cloud: aws, hetzner or openstack"
  type        = string
  default     = null
}

variable "region" {
  description = "On AWS, the region"
  type        = string
  default     = null
}

variable "parameters" {
  description = "Parameters of the driver's StorageClass"
  type        = map(string)
  default     = {}
}

variable "nfs" {
  description = "An NFS export, in which each volume gets a directory"
  type        = object({ server = string, path = string })
  default     = null
}

locals {
  # Pods have no access to the metadata service: a driver takes its facts from the Node, or runs in the host's network.
  drivers = {
    aws = {
      provisioner = "ebs.csi.aws.com"
      repository  = "https://kubernetes-sigs.github.io/aws-ebs-csi-driver"
      chart       = "aws-ebs-csi-driver"
      version     = "2.64.0"
      values      = yamlencode({ controller = { region = var.region }, node = { metadataSources = "kubernetes" } })
    }
    hetzner = {
      provisioner = "csi.hetzner.cloud"
      repository  = "https://charts.hetzner.cloud"
      chart       = "hcloud-csi"
      version     = "2.22.1"
      values      = yamlencode({ node = { hostNetwork = true }, storageClasses = [] })
    }
    openstack = {
      provisioner = "cinder.csi.openstack.org"
      repository  = "https://kubernetes.github.io/cloud-provider-openstack"
      chart       = "openstack-cinder-csi"
      version     = "2.36.0"
      values      = yamlencode({ secret = { enabled = true, hostMount = false, name = "cloud-config" }, storageClass = { enabled = false } })
    }
    nfs = {
      provisioner = "nfs.csi.k8s.io"
      repository  = "https://raw.githubusercontent.com/kubernetes-csi/csi-driver-nfs/master/charts"
      chart       = "csi-driver-nfs"
      version     = "4.13.4"
      values      = yamlencode({})
    }
  }
  classes = merge(
    var.driver == null ? {} : { block = { driver = local.drivers[var.driver], parameters = var.parameters } },
    var.nfs == null ? {} : { nfs = { driver = local.drivers.nfs, parameters = tomap({ server = var.nfs.server, share = var.nfs.path }) } },
  )
  documents = concat(
    [for name, class in local.classes : yamlencode({
      apiVersion = "storage.k8s.io/v1"
      kind       = "StorageClass"
      metadata = {
        name        = name
        annotations = { "storageclass.kubernetes.io/is-default-class" = tostring(name == "block" || var.driver == null) }
      }
      provisioner          = class.driver.provisioner
      parameters           = class.parameters
      allowVolumeExpansion = true
      volumeBindingMode    = "WaitForFirstConsumer"
      # The image has no helpers for the earlier versions of NFS.
      mountOptions = name == "nfs" ? ["nfsvers=4.1"] : []
    })],
    [for class in local.classes : yamlencode({
      apiVersion = "kontiki.dev/v1"
      kind       = "Addon"
      metadata   = { name = class.driver.chart }
      spec       = { helm = merge({ namespace = "kube-system" }, { for name, value in class.driver : name => value if name != "provisioner" }) }
    })],
    # The controller needs the role of its instance, and the chart has no value for this field. It is applied once Helm has created the Deployment.
    var.driver != "aws" ? [] : [yamlencode({
      apiVersion = "apps/v1"
      kind       = "Deployment"
      metadata   = { name = "ebs-csi-controller", namespace = "kube-system" }
      spec       = { template = { spec = { hostNetwork = true } } }
    })],
  )
}

output "addons" {
  description = "The manifests by the name of their Addon"
  value       = length(local.classes) == 0 ? {} : { volumes = join("---\n", local.documents) }
}
