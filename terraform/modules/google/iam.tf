# The service accounts of the machines. That of the workers has no permissions: it is their identity.

locals {
  project = google_service_account.machines["masters"].project
}

resource "google_service_account" "machines" {
  for_each   = toset(["masters", "workers"])
  account_id = "${var.name}-${each.key}"
}

# Masters delete the Nodes of deleted instances. The role reads instances and regions.
resource "google_project_iam_member" "masters" {
  project = local.project
  role    = "roles/compute.networkViewer"
  member  = "serviceAccount:${google_service_account.machines["masters"].email}"
}

output "service_accounts" {
  description = "The addresses of the service accounts of `masters` and `workers`, for further roles"
  value       = { for name, account in google_service_account.machines : name => account.email }
}
