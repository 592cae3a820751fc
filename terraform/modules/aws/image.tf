# Uploads the node image of `release` to a bucket, and imports it as an AMI.

module "release" {
  source       = "../release"
  release      = var.release
  image        = var.image
  architecture = var.architecture
  file         = "kontiki.vmdk"
}

locals {
  uploads = var.release == null ? 0 : 1
  image   = var.release == null ? module.release.path : one(aws_ami.release[*].id)
}

resource "aws_s3_bucket" "release" {
  count         = local.uploads
  bucket_prefix = "${var.name}-image-"
  force_destroy = true
}

resource "terraform_data" "release" {
  count = local.uploads
  input = module.release.id
}

resource "aws_s3_object" "release" {
  count  = local.uploads
  bucket = aws_s3_bucket.release[0].id
  key    = "kontiki-${module.release.id}.vmdk"
  source = module.release.path

  # The key follows the contents, and not the path.
  lifecycle {
    ignore_changes       = [source]
    replace_triggered_by = [terraform_data.release[count.index].input]
  }
}

resource "aws_iam_role" "import" {
  count       = local.uploads
  name_prefix = "${var.name}-import-"
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "vmie.amazonaws.com" }
      Condition = { StringEquals = { "sts:ExternalId" = "vmimport" } }
    }]
  })
}

resource "aws_iam_role_policy" "import" {
  count = local.uploads
  name  = "kontiki"
  role  = aws_iam_role.import[0].name
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Effect = "Allow", Action = ["s3:GetBucketLocation", "s3:GetObject", "s3:ListBucket"], Resource = [aws_s3_bucket.release[0].arn, "${aws_s3_bucket.release[0].arn}/*"] },
      { Effect = "Allow", Action = ["ec2:ModifySnapshotAttribute", "ec2:CopySnapshot", "ec2:RegisterImage", "ec2:Describe*"], Resource = "*" },
    ]
  })
}

resource "aws_ebs_snapshot_import" "release" {
  count     = local.uploads
  role_name = aws_iam_role_policy.import[0].role

  disk_container {
    format = "VMDK"

    user_bucket {
      s3_bucket = aws_s3_object.release[0].bucket
      s3_key    = aws_s3_object.release[0].key
    }
  }

  # An account can encrypt all snapshots by default.
  lifecycle {
    ignore_changes = [encrypted, kms_key_id]
  }
}

resource "aws_ami" "release" {
  count               = local.uploads
  name                = "${var.name}-${module.release.id}-${aws_ebs_snapshot_import.release[0].id}"
  virtualization_type = "hvm"
  boot_mode           = var.architecture == "arm64" ? "uefi" : "uefi-preferred"
  architecture        = local.architecture
  ena_support         = true
  root_device_name    = "/dev/xvda"

  ebs_block_device {
    device_name = "/dev/xvda"
    snapshot_id = aws_ebs_snapshot_import.release[0].id
  }

  # The group may start a machine at any time.
  lifecycle {
    create_before_destroy = true
  }
}
