//! The API server's strategy for ClusterTrustBundles: validation and table cells.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::Report;
use kontiki_model::certificates_v1::ClusterTrustBundle as Bundle;
use kontiki_pki::trust_bundle;

use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::signers::{trust_bundle_name_errors, validate_signer_name};

pub(crate) struct ClusterTrustBundle;

const BUNDLE_BYTES_MAX: usize = 1 << 20;

impl Strategy for ClusterTrustBundle {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            has_costly_validation: true,
            ..KindOptions::default()
        }
    }

    /// The rules depend on the signer, and are in `validate`.
    fn validate_name(&self, _name: &str, _prefix: bool) -> Vec<String> {
        Vec::new()
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        validate(object, None)
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let old = Bundle::of(old).spec();
        let mut errors = validate(new, Some(old.trust_bundle().get()));
        errors.check_immutable(Bundle::of(new).spec().signer_name(), old.signer_name());
        errors
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let signer = Bundle::of(object).spec().signer_name();
        vec![("spec.signerName", signer.get().into())]
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![text_or_none_cell(
            Bundle::of(object).spec().signer_name().get(),
        )]
    }
}

/// Certificates that are stored already are not parsed again.
fn validate(object: &Value, stored_pem: Option<&str>) -> Errors {
    let mut errors = Errors::new();
    let (metadata, spec) = (Bundle::of(object).metadata(), Bundle::of(object).spec());
    let (signer, pem) = (spec.signer_name(), spec.trust_bundle());
    for (name, is_prefix) in [(metadata.generate_name(), true), (metadata.name(), false)] {
        if !name.is_empty() {
            errors.invalid_each(
                name,
                trust_bundle_name_errors(signer.get(), name.get(), is_prefix),
            );
        }
    }
    if !signer.is_empty() {
        validate_signer_name(&mut errors, signer);
    }
    if stored_pem != Some(pem.get()) && errors.check_bytes(pem, BUNDLE_BYTES_MAX) {
        for why in trust_bundle::errors(pem.get()) {
            errors.invalid_showing(pem, "<value omitted>", why);
        }
    }
    errors
}
