# The roles of the machines. That of the workers is their identity.

locals {
  partition = split(":", aws_iam_role.machines["masters"].arn)[1]
  bucket    = "arn:${local.partition}:s3:::${var.backup_bucket}"
  backup_statements = [
    { Effect = "Allow", Action = ["s3:ListBucket"], Resource = local.bucket },
    { Effect = "Allow", Action = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"], Resource = "${local.bucket}/${var.name}/*" },
  ]
}

resource "aws_iam_role" "machines" {
  for_each    = toset(["masters", "workers"])
  name_prefix = "${var.name}-${each.key}-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_instance_profile" "machines" {
  for_each    = aws_iam_role.machines
  name_prefix = "${var.name}-${each.key}-"
  role        = each.value.name
}

# Masters delete the Nodes of deleted instances, and write snapshots.
resource "aws_iam_role_policy" "masters" {
  name = "kontiki"
  role = aws_iam_role.machines["masters"].name
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = concat(
      [{ Effect = "Allow", Action = ["ec2:DescribeInstances"], Resource = "*" }],
      [for statement in local.backup_statements : statement if var.backup_bucket != ""],
    )
  })
}

# The driver's controller runs on any node, in the network of its host.
resource "aws_iam_role_policy_attachment" "volumes" {
  count      = var.block_volumes ? 1 : 0
  role       = aws_iam_role.machines[var.workers == 0 ? "masters" : "workers"].name
  policy_arn = "arn:${local.partition}:iam::aws:policy/service-role/AmazonEBSCSIDriverPolicy"
}

output "roles" {
  description = "The names of the IAM roles of `masters` and `workers`, for further policies"
  value       = { for name, role in aws_iam_role.machines : name => role.name }
}
