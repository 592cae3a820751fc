//! The API server's strategy for StorageVersionMigrations: validation and table cells.

use jiff::Timestamp;
use kontiki_api::{conditions, names};
use kontiki_json::{Value, json};
use kontiki_model::Report;
use kontiki_model::storagemigration_v1::StorageVersionMigration as Migration;

use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::conditions::validate_conditions;

pub(crate) struct StorageVersionMigration;

const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";

impl Strategy for StorageVersionMigration {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        Migration::of_mut(object).status().set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let target = Migration::of(object).spec().resource();
        errors.check_has_text(target.resource(), "resource is required to be set");
        errors.check_text_unless_empty(target.resource(), names::dns1035_label_errors);
        errors.check_text_unless_empty(target.group(), names::dns1123_subdomain_errors);
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        errors.check_immutable(Migration::of(new).spec(), Migration::of(old).spec());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [status, old_status] = [new, old].map(|object| Migration::of(object).status());
        let revision = status.resource_version();
        let text = revision.get();
        if text.starts_with('0') || !text.bytes().all(|c| c.is_ascii_digit()) {
            let why = format!("resource version is not well formed: {text}");
            errors.invalid(revision, why);
        }
        if !old_status.resource_version().is_empty() {
            errors.check_immutable(revision, old_status.resource_version());
        }
        validate_conditions(&mut errors, status.conditions());
        if is_true(new, SUCCEEDED) && is_true(new, FAILED) {
            let why = "Both success and failed conditions cannot be true at the same time";
            errors.invalid(status.conditions(), why);
        }
        for (kind, noun) in [(SUCCEEDED, "Success"), (FAILED, "Failed")] {
            if is_true(old, kind) && !is_true(new, kind) {
                let why = format!("{noun} condition cannot be set to false once it is true");
                errors.invalid(status.conditions(), why);
            }
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let target = Migration::of(object).spec().resource();
        let resource = match (target.resource().get(), target.group().get()) {
            (plural, "") => plural.to_owned(),
            (plural, group) => format!("{plural}.{group}"),
        };
        let mut states = [FAILED, SUCCEEDED, "Running"].into_iter();
        let state = states.find(|kind| is_true(object, kind));
        vec![resource.into(), state.unwrap_or("Unknown").into()]
    }
}

fn is_true(migration: &Value, kind: &str) -> bool {
    conditions::is_true(conditions::of(migration), kind)
}
