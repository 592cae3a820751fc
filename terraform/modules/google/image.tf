# Uploads the node image of `release` to a bucket, and imports it.

module "release" {
  source       = "../release"
  release      = var.release
  image        = var.image
  architecture = var.architecture
  file         = "kontiki-google.tar.gz"
}

locals {
  uploads = var.release == null ? 0 : 1
  image   = var.release == null ? module.release.path : one(google_compute_image.release[*].self_link)
  # The name of a bucket has up to 63 characters, and not "google". The id of a project may start with a domain and a colon.
  bucket_prefix = substr(replace(replace("${local.project}-${var.name}", "/^.*:/", ""), "google", "gce"), 0, 57)
}

resource "google_storage_bucket" "release" {
  count                       = local.uploads
  name                        = "${local.bucket_prefix}-image"
  location                    = var.region
  uniform_bucket_level_access = true
  force_destroy               = true
}

resource "google_storage_bucket_object" "release" {
  count  = local.uploads
  bucket = google_storage_bucket.release[0].name
  name   = "kontiki-${module.release.id}.tar.gz"
  source = module.release.path

  timeouts {
    create = "60m"
  }

  # The name follows the contents. An upload that replaces the object reads the new path.
  lifecycle {
    ignore_changes = [source, detect_md5hash]
  }
}

resource "google_compute_image" "release" {
  count = local.uploads
  name  = "${var.name}-${module.release.id}"

  raw_disk {
    source = "https://storage.googleapis.com/${google_storage_bucket_object.release[0].bucket}/${google_storage_bucket_object.release[0].name}"
  }

  dynamic "guest_os_features" {
    for_each = ["UEFI_COMPATIBLE", "GVNIC"]

    content {
      type = guest_os_features.value
    }
  }

  # The group may start a machine at any time.
  lifecycle {
    create_before_destroy = true
  }
}
