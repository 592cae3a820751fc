//! The API server's strategy for APIServices: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::{Value, json};
use kontiki_model::apiregistration_v1::{APIService, APIServiceConditionType, ConditionStatus};
use kontiki_model::{Enum, Report};

use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::validate_service_reference_port;

pub(crate) struct ApiService;

const GROUP_PRIORITY_MAX: i64 = 20000;
const VERSION_PRIORITY_MAX: i64 = 1000;

impl Strategy for ApiService {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unqualified_finalizers: true,
            categories: &["api-extensions"],
            allow_unconditional_update: false,
            status_metadata: WritableMetadata::Only(&[
                "uid",
                "generateName",
                "deletionTimestamp",
                "deletionGracePeriodSeconds",
            ]),
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        names::path_segment_errors(name)
    }

    fn default(&self, object: &mut Value) {
        if let Some(mut service) = APIService::of_mut(object).spec().service().present() {
            service.port().default_to(443);
        }
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        let is_local = !APIService::of(object).spec().service().is_set();
        let status = if is_local {
            // APIServices without a service are served by this server, and always available.
            json!({"conditions": [{
                "type": "Available", "status": "True", "lastTransitionTime": cx.now,
                "reason": "Local", "message": "Local APIServices are always available",
            }]})
        } else {
            json!({})
        };
        APIService::of_mut(object).status().set_json(status);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = APIService::of(object).spec();
        let metadata = APIService::of(object).metadata();
        let wanted = format!("{}.{}", spec.version().get(), spec.group().get());
        for name in [metadata.generate_name(), metadata.name()] {
            if !name.is_empty() && name.get() != wanted {
                let why = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
                errors.invalid(name, why);
            }
        }
        if spec.group().is_empty() && spec.version().get() != "v1" {
            errors.required(
                spec.group(),
                "only v1 may have an empty group and it better be legacy kube",
            );
        }
        errors.check_text_unless_empty(spec.group(), names::dns1123_subdomain_errors);
        errors.check_text(spec.version(), names::dns1035_label_errors);
        for (priority, max) in [
            (spec.group_priority_minimum(), GROUP_PRIORITY_MAX),
            (spec.version_priority(), VERSION_PRIORITY_MAX),
        ] {
            if !(1..=max).contains(&priority.get()) {
                errors.invalid(priority, format!("must be positive and less than {max}"));
            }
        }
        let insecure = spec.insecure_skip_tls_verify();
        let Some(service) = spec.service().present() else {
            if !spec.ca_bundle().is_empty() {
                errors.invalid(
                    spec.ca_bundle(),
                    "local APIServices may not have a caBundle",
                );
            }
            if insecure.get() {
                errors.invalid(
                    insecure,
                    "local APIServices may not have insecureSkipTLSVerify",
                );
            }
            return errors;
        };
        errors.check_not_empty(service.namespace());
        errors.check_not_empty(service.name());
        validate_service_reference_port(&mut errors, service.port());
        if insecure.get() && !spec.ca_bundle().is_empty() {
            errors.invalid(insecure, "may not be true if caBundle is present");
        }
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        for condition in APIService::of(new).status().conditions().iter() {
            errors.check_one_of(condition.status(), ConditionStatus::ALL);
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let api = APIService::of(object);
        let service = api.spec().service().present().map_or("Local".into(), |s| {
            format!("{}/{}", s.namespace().get(), s.name().get())
        });
        let available = match api
            .status()
            .conditions()
            .iter()
            .find(|c| c.type_().is(APIServiceConditionType::Available))
        {
            None => "Unknown".into(),
            Some(c) if c.status().is(ConditionStatus::True) => "True".into(),
            Some(c) => format!("{} ({})", c.status().get(), c.reason().get()),
        };
        vec![service.into(), available.into()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn names_and_priorities_are_validated() {
        let o = json!({"metadata": {"name": "v2.g"}, "spec": {
            "group": "g", "version": "v1", "versionPriority": 10, "insecureSkipTLSVerify": true, "caBundle": "eA==",
            "service": {"namespace": "n", "name": "s"},
        }});
        let o = defaulted(&ApiService, o);
        assert_eq!(o["spec"]["service"]["port"], 443);
        assert_eq!(
            error_paths(&ApiService.validate(&empty_cluster_context(), &o)),
            [
                "metadata.name",
                "spec.groupPriorityMinimum",
                "spec.insecureSkipTLSVerify"
            ]
        );
    }

    #[test]
    fn names_follow_from_version_and_group() {
        let base = json!({"metadata": {"name": "v1.g"}, "spec": {
            "group": "g", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}});
        let cases = r#"{"generateName": "a"} => ~.generateName Invalid;
            {"name": null} => ;
        "#;
        assert_create_errors(&ApiService, &base, "/metadata", cases);
    }

    #[test]
    fn local_apiservices_are_available() {
        let mut o = json!({"metadata": {"name": "v1."}, "spec": {
            "version": "v1", "groupPriorityMinimum": 18000, "versionPriority": 1,
        }});
        ApiService.prepare_for_create(&empty_cluster_context(), &mut o);
        assert!(ApiService.validate(&empty_cluster_context(), &o).is_empty());
        assert_eq!(
            ApiService.row("APIService", &o, Timestamp::UNIX_EPOCH)[1..3],
            ["Local", "True"]
        );
    }
}
