//! The API server's strategy for PodCertificateRequests: defaults, validation and table cells. The
//! admission plugin `PodCertificateSigning` checks who writes the status.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::{Value, json};
use kontiki_model::certificates_v1::{
    PodCertificateRequest as Request, PodCertificateRequestSpec as Spec,
    PodCertificateRequestStatus as Status,
};
use kontiki_model::{Field, Report};
use kontiki_pki::pod_certificate::{IssuedLeaf, check_stub_request};

use crate::printers::cells::labels_cell;
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::conditions::validate_conditions;
use crate::validation::signers::{
    POD_CERTIFICATE_SECONDS_MIN, pod_certificate_seconds_max, validate_signer_name,
    validate_user_annotations,
};

pub(crate) struct PodCertificateRequest;

const ISSUED: &str = "Issued";
const CONDITION_TYPES: [&str; 3] = [ISSUED, "Denied", "Failed"];
const EXPIRATION_SECONDS_DEFAULT: i64 = 24 * 3600;
const UID_BYTES_MAX: usize = 128;
const STUB_REQUEST_BYTES_MAX: usize = 10 * 1024;
const CHAIN_BYTES_MAX: usize = 100 * 1024;
/// How far `notBefore` may be from the time of the request.
const SKEW_SECONDS_MAX: i64 = 5 * 60;
/// The least distance of `beginRefreshAt` from both ends of the validity.
const REFRESH_MARGIN_SECONDS: i64 = 10 * 60;

impl Strategy for PodCertificateRequest {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut request = Request::of_mut(object);
        let mut spec = request.spec();
        spec.max_expiration_seconds()
            .default_to(EXPIRATION_SECONDS_DEFAULT);
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        Request::of_mut(object).status().set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = Request::of(object).spec();
        validate_signer_name(&mut errors, spec.signer_name());
        validate_user_annotations(&mut errors, spec.unverified_user_annotations());
        for (name, uid) in [
            (spec.pod_name(), spec.pod_uid()),
            (spec.service_account_name(), spec.service_account_uid()),
            (spec.node_name(), spec.node_uid()),
        ] {
            errors.check_text(name, names::dns1123_subdomain_errors);
            if uid.is_empty() {
                errors.invalid(uid, "must not be empty");
            }
            errors.check_bytes(uid, UID_BYTES_MAX);
        }
        let (min, seconds) = (POD_CERTIFICATE_SECONDS_MIN, spec.max_expiration_seconds());
        let max = pod_certificate_seconds_max(spec.signer_name().get());
        if !(min..=max).contains(&seconds.get()) {
            errors.invalid(seconds, format!("must be in the range [{min}, {max}]"));
        }
        let der = stub_request(spec);
        if der.len() > STUB_REQUEST_BYTES_MAX {
            errors.too_long(spec.stub_pkcs10_request(), STUB_REQUEST_BYTES_MAX);
        } else if let Err(why) = check_stub_request(&der) {
            errors.invalid_without_value(spec.stub_pkcs10_request(), why.to_string());
        }
        errors
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        errors.check_immutable(Request::of(new).spec(), Request::of(old).spec());
        errors
    }

    fn validate_status_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let (status, old) = (Request::of(new).status(), Request::of(old));
        let mut errors = condition_errors(status);
        if !errors.is_empty() || status.equals(old.status()) {
            return errors;
        }
        let has_certificate = !status.certificate_chain().is_empty()
            || [
                status.not_before(),
                status.begin_refresh_at(),
                status.not_after(),
            ]
            .iter()
            .any(Field::is_set);
        let why = match (outcome(old.status()), outcome(status)) {
            (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
            (None, None) => {
                "status is immutable unless transitioning to \"Issued\", \"Denied\", or \"Failed\""
            }
            (None, Some(ISSUED)) => {
                return certificate_errors(status, old.spec(), cx.now.parse().unwrap_or_default());
            }
            (None, Some(_)) if has_certificate => {
                "non-condition status fields must be empty when denying or failing the \
                 PodCertificateRequest"
            }
            (None, Some(_)) => return errors,
        };
        errors.invalid_without_value(status, why);
        errors
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let spec = Request::of(object).spec();
        vec![
            ("spec.signerName", spec.signer_name().get().into()),
            ("spec.podName", spec.pod_name().get().into()),
            ("spec.nodeName", spec.node_name().get().into()),
        ]
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = Request::of(object).spec();
        vec![
            spec.pod_name().get().into(),
            spec.service_account_name().get().into(),
            spec.node_name().get().into(),
            spec.signer_name().get().into(),
            outcome(Request::of(object).status())
                .unwrap_or("Pending")
                .into(),
            labels_cell(spec.unverified_user_annotations()),
        ]
    }
}

fn stub_request(spec: Field<'_, Spec>) -> Vec<u8> {
    STANDARD
        .decode(spec.stub_pkcs10_request().get())
        .unwrap_or_default()
}

/// The type of the only condition of a valid status.
fn outcome(status: Field<'_, Status>) -> Option<&str> {
    status.conditions().item(0).type_().opt()
}

fn condition_errors(status: Field<'_, Status>) -> Errors {
    let mut errors = Errors::new();
    let mut known = 0;
    for (index, condition) in status.conditions().iter().enumerate() {
        // Upstream has a dot before the index.
        let path = status
            .conditions()
            .error_path()
            .child(&format!("[{index}]"));
        let (type_path, status_path) = (path.child("type"), path.child("status"));
        let type_ = condition.type_().reported_at(&type_path);
        if !CONDITION_TYPES.contains(&type_.get()) {
            errors.not_supported(type_, &CONDITION_TYPES);
            continue;
        }
        known += 1;
        if known > 1 {
            let why =
                r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.invalid(type_, why);
        }
        errors.check_text_in(condition.status().reported_at(&status_path), &["True"]);
    }
    validate_conditions(&mut errors, status.conditions());
    errors
}

fn certificate_errors(status: Field<'_, Status>, spec: Field<'_, Spec>, now: Timestamp) -> Errors {
    let mut errors = Errors::new();
    let chain = status.certificate_chain();
    if !errors.check_bytes(chain, CHAIN_BYTES_MAX) {
        return errors;
    }
    let leaf = match IssuedLeaf::of_chain(chain.get(), &stub_request(spec)) {
        Ok(leaf) => leaf,
        Err(why) => {
            errors.invalid(chain, why.to_string());
            return errors;
        }
    };
    validate_leaf_names(&mut errors, chain, &leaf);
    let why = "must be present and consistent with the issued certificate";
    errors.check_set(status.not_before(), why);
    errors.check_set(status.not_after(), why);
    let why = "must be present and in the range [notbefore+10min, notafter-10min]";
    errors.check_set(status.begin_refresh_at(), why);
    if !errors.is_empty() {
        return errors;
    }
    let (start, end) = (leaf.not_before.as_second(), leaf.not_after.as_second());
    let refresh = status.begin_refresh_at();
    let refresh_at = refresh.timestamp().unwrap_or_default().as_second();
    let lifetime_max = spec.max_expiration_seconds().get();
    if status.not_before().timestamp() != Some(leaf.not_before) {
        let why = "must be set to the NotBefore time encoded in the leaf certificate";
        errors.invalid(status.not_before(), why);
    } else if (start - now.as_second()).abs() >= SKEW_SECONDS_MAX {
        let why = "must be set to within 5 minutes of kube-apiserver's current time";
        errors.invalid(status.not_before(), why);
    } else if status.not_after().timestamp() != Some(leaf.not_after) {
        let why = "must be set to the NotAfter time encoded in the leaf certificate";
        errors.invalid(status.not_after(), why);
    } else if end - start < POD_CERTIFICATE_SECONDS_MIN {
        errors.invalid_without_value(chain, "leaf certificate lifetime must be >= 1 hour");
    } else if end - start > lifetime_max {
        let why = "leaf certificate lifetime must be <= spec.maxExpirationSeconds";
        errors.invalid_without_value(chain, format!("{why} ({lifetime_max})"));
    } else if refresh_at < start + REFRESH_MARGIN_SECONDS {
        errors.invalid(
            refresh,
            "must be at least 10 minutes after status.notBefore",
        );
    } else if refresh_at > end - REFRESH_MARGIN_SECONDS {
        errors.invalid(
            refresh,
            "must be at least 10 minutes before status.notAfter",
        );
    }
    errors
}

fn validate_leaf_names(errors: &mut Errors, chain: Field<'_, str>, leaf: &IssuedLeaf) {
    for name in &leaf.dns_names {
        let why = if name.is_empty() {
            "leaf certificate should not contain empty DNSName"
        } else if name.contains("..") {
            "leaf certificate's DNSName should not contain '..'"
        } else if name.starts_with('.') || name.ends_with('.') {
            "leaf certificate's DNSName should not start or end with '.'"
        } else {
            continue;
        };
        errors.invalid_showing(chain, name.as_str(), why);
    }
    for address in &leaf.emails {
        let parts = address.rsplit_once('@');
        if parts.is_none_or(|(user, domain)| user.is_empty() || domain.is_empty()) {
            let why = "leaf certificate should not contain invalid EmailAddress";
            errors.invalid_showing(chain, address.as_str(), why);
        }
    }
}
