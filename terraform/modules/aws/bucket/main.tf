# Warns if the masters would not find the bucket for snapshots: they follow no redirect to another region.
# It is no error, as terraform may lack access to the bucket, and has to destroy a cluster whose bucket is gone.

terraform {
  required_providers {
    aws = {
      source = "hashicorp/aws"
    }
  }
}

variable "name" {
  description = "The name of the bucket"
  type        = string
}

variable "region" {
  description = "The region in which the masters look for it"
  type        = string
}

check "region" {
  data "aws_s3_bucket" "backups" {
    bucket = var.name
    region = var.region
  }

  assert {
    condition     = data.aws_s3_bucket.backups.bucket_region == var.region
    error_message = "The bucket ${var.name} is in ${data.aws_s3_bucket.backups.bucket_region}, so snapshots would fail. Set `backup_region`."
  }
}
