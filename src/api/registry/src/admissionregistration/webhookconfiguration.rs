//! The API server's strategy for MutatingWebhookConfigurations and ValidatingWebhookConfigurations:
//! defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_api::webhook::{service_path_error, url_errors};
use kontiki_json::Value;
use kontiki_model::admissionregistration_v1::{
    FailurePolicyType, MutatingWebhook, MutatingWebhookConfiguration, ReinvocationPolicyType,
    SideEffectClass, WebhookClientConfig,
};
use kontiki_model::{Field, Report};

use super::admission_rules::{
    default_match_criteria, default_scopes, validate_match_conditions,
    validate_match_policy_and_selectors, validate_rule,
};
use super::match_conditions;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::validate_service_reference_port;
use crate::validation::seen::Seen;

pub(crate) struct WebhookConfiguration {
    /// Whether these are mutating webhooks.
    pub(crate) mutating: bool,
}

const TIMEOUT_DEFAULT_SECONDS: i64 = 10;
const TIMEOUT_MAX_SECONDS: i64 = 30;
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

impl Strategy for WebhookConfiguration {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unqualified_finalizers: true,
            categories: &["api-extensions"],
            has_generation: true,
            allow_unconditional_update: false,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        // The fields of validating webhooks are a subset of those of mutating ones.
        for mut hook in MutatingWebhookConfiguration::of_mut(object)
            .webhooks()
            .items()
        {
            hook.failure_policy().default_to(FailurePolicyType::Fail);
            default_match_criteria(hook.cast());
            default_scopes(hook.rules());
            hook.timeout_seconds().default_to(TIMEOUT_DEFAULT_SECONDS);
            if self.mutating {
                hook.reinvocation_policy()
                    .default_to(ReinvocationPolicyType::Never);
            }
            if let Some(mut service) = hook.client_config().service().present() {
                service.port().default_to(443);
            }
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let mut seen = Seen::new();
        for webhook in MutatingWebhookConfiguration::of(object).webhooks().iter() {
            if errors.check_not_empty(webhook.name()) {
                errors.check_text(webhook.name(), name_errors);
                errors.check_unique(webhook.name(), &mut seen);
            }
            validate_webhook(&mut errors, webhook);
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let count = MutatingWebhookConfiguration::of(object).webhooks().len();
        vec![count.into()]
    }
}

fn validate_webhook(errors: &mut Errors, webhook: Field<'_, MutatingWebhook>) {
    for rule in webhook.rules().iter() {
        validate_rule(errors, rule);
    }
    errors.check_known_if_set(webhook.failure_policy());
    validate_match_policy_and_selectors(errors, webhook.cast());
    let effects = webhook.side_effects();
    errors.check_set(effects, "must specify one of None, NoneOnDryRun");
    errors.check_enum_if_set(
        effects,
        &[SideEffectClass::None, SideEffectClass::NoneOnDryRun],
    );
    let timeout = webhook.timeout_seconds();
    if timeout
        .opt()
        .is_some_and(|t| !(1..=TIMEOUT_MAX_SECONDS).contains(&t))
    {
        let why = format!("the timeout value must be between 1 and {TIMEOUT_MAX_SECONDS} seconds");
        errors.invalid(timeout, why);
    }
    let versions = webhook.admission_review_versions();
    let mut seen = Seen::new();
    for version in versions.iter() {
        if seen.insert(version.get()) {
            errors.check_text(version, names::dns1035_label_errors);
        } else {
            errors.invalid(version, "duplicate version");
        }
    }
    if versions.is_empty() {
        errors.required(versions, "must specify one of v1, v1beta1");
    } else if !REVIEW_VERSIONS
        .iter()
        .any(|version| seen.contains(*version))
    {
        errors.invalid(versions, "must include at least one of v1, v1beta1");
    }
    validate_match_conditions(
        errors,
        webhook.match_conditions(),
        match_conditions::compile_error,
    );
    validate_client_config(errors, webhook.client_config());
    errors.check_known_if_set(webhook.reinvocation_policy());
}

/// Validates the `clientConfig` of a webhook, which has either a URL or a Service.
fn validate_client_config(errors: &mut Errors, config: Field<'_, WebhookClientConfig>) {
    let service = config.service();
    if config.url().is_set() == service.is_set() {
        return errors.required(config, "exactly one of url or service is required");
    }
    if config.url().is_set() {
        return errors.extend(url_errors(config.url().get(), &config.url().error_path()));
    }
    // Upstream confuses the two fields.
    errors.check_not_empty(service.namespace().reported_as(service.name()));
    errors.check_not_empty(service.name().reported_as(service.namespace()));
    validate_service_reference_port(errors, service.port());
    if let Some(why) = service_path_error(service.path().get()) {
        errors.invalid(service.path(), why);
    }
}

fn name_errors(name: &str) -> Vec<String> {
    match names::dns1123_subdomain_errors(name).join(",") {
        why if !why.is_empty() => vec![why],
        _ if name.split('.').count() >= 3 => Vec::new(),
        _ => vec!["should be a domain with at least three segments separated by dots".into()],
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn webhooks_need_client_config_and_side_effects() {
        let s = WebhookConfiguration { mutating: true };
        let o = defaulted(
            &s,
            json!({"webhooks": [{
                "name": "x", "admissionReviewVersions": ["v9"], "timeoutSeconds": 31,
                "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["x"]}],
                "clientConfig": {"url": "http://x"},
            }]}),
        );
        assert_eq!(o["webhooks"][0]["rules"][0]["scope"], "*");
        assert_eq!(o["webhooks"][0]["reinvocationPolicy"], "Never");
        assert_eq!(
            error_paths(&s.validate(&empty_cluster_context(), &o)),
            [
                "webhooks[0].name",
                "webhooks[0].rules[0].operations[0]",
                "webhooks[0].sideEffects",
                "webhooks[0].timeoutSeconds",
                "webhooks[0].admissionReviewVersions",
                "webhooks[0].clientConfig.url",
            ]
        );
    }

    #[test]
    fn urls_and_service_paths_have_no_user_query_fragment_or_backsteps() {
        let count = |config: Value| {
            let mut errors = Errors::new();
            validate_client_config(&mut errors, Field::root(&config));
            errors.len()
        };
        for (url, expected) in [
            ("https://[::1]:8443/a@b", 0),
            ("https://h/a?", 0),
            ("https://h/a%2Fb", 0),
            ("https://h/a%zz", 1),
            ("https://u:p@h/a?q#f", 3),
        ] {
            assert_eq!(count(json!({"url": url})), expected, "{url}");
        }
        for (path, expected) in [
            ("", 0),
            ("/", 0),
            ("/v1/a.b-c/", 0),
            ("a", 1),
            ("//", 1),
            ("/a/../b", 1),
            ("/a?q", 1),
        ] {
            let service = json!({"namespace": "ns", "name": "s", "path": path});
            assert_eq!(count(json!({"service": service})), expected, "{path}");
        }
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &WebhookConfiguration { mutating: true };
        let base = defaulted(
            kind,
            json!({"webhooks": [{"name": "a.b.c", "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://h"}}]}),
        );
        let cases = r#"
            {"sideEffects": "Some"} => ~.sideEffects NotSupported;
            {"timeoutSeconds": 0} => ~.timeoutSeconds Invalid;
            {"failurePolicy": ""} => ~.failurePolicy NotSupported;
            {"admissionReviewVersions": ["v1", "v1", "V"]} =>
                ~.admissionReviewVersions[1] Invalid, ~.admissionReviewVersions[2] Invalid;
            {"clientConfig": {"url": "https://h:x"}} => ~.clientConfig.url Required;
            {"clientConfig": {"url": "https://u@"}} => ~.clientConfig.url Invalid;
        "#;
        assert_create_errors(kind, &base, "/webhooks/0", cases);
    }
}
