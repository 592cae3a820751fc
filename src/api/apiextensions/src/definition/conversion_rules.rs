//! Validates `spec.conversion` of a CRD. No I/O. [`SchemaNode`] serves here as a reader of JSON
//! objects that are not schemas.

use std::collections::BTreeSet;

use kontiki_api::field::{Error, FieldPath};
use kontiki_api::names::dns1035_label_errors;
use kontiki_api::webhook::{service_path_error, url_errors};
use kontiki_json::Value;

use super::ca_bundle;
use super::node::SchemaNode;
use crate::errors::DefinitionErrors;

/// The versions of ConversionReview that the API server supports.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// Validates the conversion. An invalid CA bundle is refused only with `requires_ca_bundle`; in a
/// new CRD it just prevents the `Established` condition.
pub(super) fn validate(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    conversion: SchemaNode<'_>,
    requires_ca_bundle: bool,
) {
    let strategy = conversion.text("strategy");
    match strategy {
        "" => errors.required(&at.child("strategy"), ""),
        "None" | "Webhook" => {}
        other => errors.not_supported(&at.child("strategy"), other, &["None", "Webhook"]),
    }
    let webhook = conversion.object_field("webhook");
    let client = webhook.and_then(|w| w.object_field("clientConfig"));
    let versions = webhook.map_or(&[][..], |w| w.list("conversionReviewVersions"));
    // Upstream's errors use the field names of `v1beta1`.
    let (client_at, versions_at) = (
        at.child("webhookClientConfig"),
        at.child("conversionReviewVersions"),
    );
    if strategy != "Webhook" {
        let why = "should not be set when strategy is not set to Webhook";
        if client.is_some() {
            errors.forbidden(&client_at, why);
        }
        if !versions.is_empty() {
            errors.forbidden(&versions_at, why);
        }
        return;
    }
    match client {
        None => errors.required(&client_at, "required when strategy is set to Webhook"),
        Some(client) => {
            validate_client(errors, &client_at, client);
            let bundle = client.text("caBundle");
            if requires_ca_bundle
                && !bundle.is_empty()
                && let Err(why) = ca_bundle::check(bundle)
            {
                errors.invalid(&client_at.child("caBundle"), bundle, why);
            }
        }
    }
    validate_review_versions(errors, &versions_at, versions);
}

fn validate_review_versions(errors: &mut DefinitionErrors, at: &FieldPath<'_>, versions: &[Value]) {
    if versions.is_empty() {
        errors.required(at, "");
        return;
    }
    let mut seen = BTreeSet::new();
    for (i, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        if !seen.insert(version) {
            errors.invalid(&at.index(i), version, "duplicate version");
            continue;
        }
        for why in dns1035_label_errors(version) {
            errors.invalid(&at.index(i), version, why);
        }
    }
    if !REVIEW_VERSIONS.iter().any(|v| seen.contains(v)) {
        let why = format!(
            "must include at least one of {}",
            REVIEW_VERSIONS.join(", ")
        );
        errors.add(at, |p| Error::invalid(p, versions.to_vec(), why));
    }
}

fn validate_client(errors: &mut DefinitionErrors, at: &FieldPath<'_>, client: SchemaNode<'_>) {
    match (client.get("url"), client.object_field("service")) {
        (Some(_), None) => errors.extend(url_errors(client.text("url"), &at.child("url").path())),
        (None, Some(service)) => validate_service(errors, &at.child("service"), service),
        _ => errors.required(at, "exactly one of url or service is required"),
    }
}

fn validate_service(errors: &mut DefinitionErrors, at: &FieldPath<'_>, service: SchemaNode<'_>) {
    // Upstream swaps `name` and `namespace` in these errors. Here they name the field that is
    // missing.
    for key in ["name", "namespace"] {
        if service.text(key).is_empty() {
            errors.required(&at.child(key), "");
        }
    }
    let port = service.get("port").unwrap_or(&Value::Null);
    if !port.as_i64().is_some_and(|p| (1..=65535).contains(&p)) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid_json(&at.child("port"), port, why);
    }
    let path = service.text("path");
    if let Some(why) = service_path_error(path) {
        errors.invalid(&at.child("path"), path, why);
    }
}
