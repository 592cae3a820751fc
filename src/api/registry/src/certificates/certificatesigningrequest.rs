//! The API server's strategy for CertificateSigningRequests: validation and table cells. It
//! records the requesting user, and lets each subresource change only its own fields.

mod spec;
mod status;

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::certificates_v1::{CertificateSigningRequest as Request, RequestConditionType};
use kontiki_model::{Enum, authentication_v1};

use crate::printers::human_duration;
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy};
use crate::validation::Errors;

pub use spec::{InvalidCertificateRequest, parse_request};

pub(crate) struct CertificateSigningRequest;

const APPROVAL: &str = "approval";

impl Strategy for CertificateSigningRequest {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["csr"],
            ..KindOptions::default()
        }
    }

    fn reset_fields(&self, subresource: &str) -> &'static [&'static [&'static str]] {
        match subresource {
            "" => &[&["spec"], &["status"]],
            "status" => &[&["spec"], &["status", "conditions"]],
            "approval" => &[&["spec"], &["status", "certificate"]],
            _ => &[],
        }
    }

    fn validate_name(&self, _name: &str, _prefix: bool) -> Vec<String> {
        Vec::new()
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        let mut request = Request::of_mut(object);
        request.status().set_json(json!({}));
        let user = cx.user.to_value();
        let user = authentication_v1::UserInfo::of(&user);
        let mut spec = request.spec();
        spec.username().copy_from(user.username());
        spec.uid().copy_from(user.uid());
        spec.groups().copy_from(user.groups());
        spec.extra().copy_from(user.extra());
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        spec::validate(object)
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        let mut request = Request::of_mut(new);
        request.spec().copy_from(Request::of(old).spec());
    }

    /// Spec and status are immutable here, and were validated when they were written.
    fn validate_update(&self, _cx: &Context<'_>, _new: &Value, _old: &Value) -> Errors {
        Errors::new()
    }

    fn prepare_for_status_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        if cx.subresource != APPROVAL {
            status::restore_approval_conditions(new, old);
        }
        status::default_condition_times(new, old, cx.now);
    }

    fn validate_status_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        status::validate(new, old, cx.subresource == APPROVAL)
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let signer = Request::of(object).spec().signer_name();
        vec![("spec.signerName", signer.get().into())]
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = Request::of(object).spec();
        let lifetime = spec
            .expiration_seconds()
            .opt()
            .map_or("<none>".into(), human_duration);
        vec![
            spec.signer_name().get().into(),
            spec.username().get().into(),
            lifetime.into(),
            condition_summary(object).into(),
        ]
    }
}

/// The conditions of a request, as in `Approved,Issued`.
fn condition_summary(object: &Value) -> String {
    let status = Request::of(object).status();
    let has = |kind: &RequestConditionType| status.conditions().iter().any(|c| c.type_().is(*kind));
    let decision = [RequestConditionType::Denied, RequestConditionType::Approved]
        .into_iter()
        .find(has)
        .map_or("Pending", Enum::as_str);
    let failed = if has(&RequestConditionType::Failed) {
        ",Failed"
    } else {
        ""
    };
    let issued = if status.certificate().is_empty() {
        ""
    } else {
        ",Issued"
    };
    format!("{decision}{failed}{issued}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, empty_cluster_context, error_paths};

    const CSR: CertificateSigningRequest = CertificateSigningRequest;

    fn with_conditions(types: &[&str]) -> Value {
        let all: Vec<Value> = types
            .iter()
            .map(|t| json!({"type": t, "status": "True"}))
            .collect();
        json!({"spec": {"signerName": "a.b/c"}, "status": {"conditions": all}})
    }

    fn update_status(subresource: &'static str, new: &Value, old: &Value) -> (Value, Vec<String>) {
        let cx = Context {
            subresource,
            ..empty_cluster_context()
        };
        let mut new = new.clone();
        CSR.prepare_for_status_update(&cx, &mut new, old);
        let errors = error_paths(&CSR.validate_status_update(&cx, &new, old));
        (new, errors)
    }

    #[test]
    fn the_requesting_user_is_recorded() {
        let mut o = json!({"spec": {"username": "root", "groups": ["system:masters"], "extra": {"a": ["b"]}},
            "status": {"conditions": [{"type": "Approved"}]}});
        CSR.prepare_for_create(&empty_cluster_context(), &mut o);
        assert_eq!(
            o,
            json!({"spec": {"username": "someone", "groups": ["system:authenticated"]}, "status": {}})
        );
    }

    #[test]
    fn only_the_approval_subresource_changes_decisions() {
        let (pending, approved) = (with_conditions(&[]), with_conditions(&["Approved"]));
        let (new, errors) = update_status("approval", &approved, &pending);
        assert_eq!(errors, [""; 0]);
        let condition = &new["status"]["conditions"][0];
        assert_eq!(condition["lastUpdateTime"], NOW);
        assert_eq!(condition["lastTransitionTime"], NOW);
        let (_, errors) = update_status("status", &approved, &pending);
        assert_eq!(errors, ["status.conditions"]);
        for subresource in ["status", "approval"] {
            let (_, errors) = update_status(subresource, &pending, &new);
            assert_eq!(
                errors,
                ["status.conditions"],
                "an approval cannot be removed"
            );
        }
        let (_, errors) =
            update_status("approval", &with_conditions(&["Approved", "Denied"]), &new);
        assert_eq!(errors, ["status.conditions"]);
        let mut other = new.clone();
        other["status"]["conditions"][0]["message"] = "because".into();
        assert_eq!(update_status("status", &other, &new).0, new);
    }

    #[test]
    fn certificates_are_issued_once_through_the_status() {
        let old = with_conditions(&["Approved"]);
        let mut new = old.clone();
        // The value is `-----BEGIN` in base64.
        new["status"]["certificate"] = "LS0tLS1CRUdJTg==".into();
        assert_eq!(
            update_status("status", &new, &old).1,
            ["status.certificate"]
        );
        let (reset, errors) = update_status("status", &old, &new);
        assert_eq!(errors, ["status.certificate"], "{reset}");
    }

    #[test]
    fn the_row_shows_the_conditions() {
        for (types, expected) in [
            (&[][..], "Pending"),
            (&["Approved", "Failed"], "Approved,Failed"),
            (&["Denied"], "Denied"),
        ] {
            assert_eq!(condition_summary(&with_conditions(types)), expected);
        }
        let mut issued = with_conditions(&["Approved"]);
        issued["status"]["certificate"] = "eA==".into();
        assert_eq!(condition_summary(&issued), "Approved,Issued");
    }
}
