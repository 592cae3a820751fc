# Finds a file of the node image in a release, which has a directory for each architecture.

variable "release" {
  description = "The directory of a release, or null"
  type        = string
}

variable "image" {
  description = "The image that is used in place of a release, or null"
  type        = string
}

variable "architecture" {
  description = "The architecture of the machines"
  type        = string
}

variable "file" {
  description = "The name of the file"
  type        = string
}

locals {
  directory = var.release == null ? null : abspath("${var.release}/${var.architecture}")
  path      = var.release == null ? var.image : "${local.directory}/${var.file}"
}

output "path" {
  description = "The path of the file; without a release, `image`"
  value       = local.path

  precondition {
    condition     = (var.release == null) != (var.image == null)
    error_message = "Set either `release` or `image`."
  }

  precondition {
    condition     = var.release == null ? true : fileexists(local.path)
    error_message = "The release has no ${var.architecture}/${var.file}. `release` is the directory with install.sh and a subdirectory for each architecture."
  }
}

output "id" {
  description = "Identifies the contents of the release"
  value       = try(substr(filesha256("${local.directory}/release.json"), 0, 12), "image")
}
