//! [`Webhook`]: one entry of a webhook configuration, parsed for matching against requests, with
//! its HTTPS client.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::object::name;
use kontiki_json::{Value, json};
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::{
    FailurePolicyType, MutatingWebhook, MutatingWebhookConfiguration, ReinvocationPolicyType,
    SideEffectClass,
};
use kontiki_registry::MatchConditions;

use super::criteria::MatchCriteria;
use crate::egress::webhook_client::{ReviewVersion, WebhookEndpoint};

/// The timeout of webhooks that specify none; it equals the API default.
const TIMEOUT_DEFAULT_SECONDS: u64 = 10;

/// A webhook and its connections.
#[derive(Debug)]
pub(crate) struct Webhook {
    /// Unique among the webhooks of one kind of configuration.
    pub(in crate::admission) id: Arc<str>,
    pub(super) name: String,
    pub(super) criteria: MatchCriteria,
    pub(super) match_conditions: MatchConditions,
    /// Whether a request is admitted if the webhook cannot be called.
    pub(super) ignores_failures: bool,
    /// Whether it can be called for a dry run.
    pub(super) supports_dry_run: bool,
    /// Whether it is called again after other webhooks have changed the object.
    pub(in crate::admission) reinvokes_if_needed: bool,
    pub(super) timeout: Duration,
    /// The first entry of `admissionReviewVersions` that this server supports.
    pub(super) review_version: Option<ReviewVersion>,
    pub(super) endpoint: WebhookEndpoint,
}

impl Webhook {
    /// Parses all webhooks of a configuration.
    pub(super) fn parse_all(configuration: &Value) -> Vec<Arc<Webhook>> {
        // A validating webhook has the same fields, apart from `reinvocationPolicy`.
        let webhooks = MutatingWebhookConfiguration::of(configuration)
            .webhooks()
            .iter()
            .enumerate();
        webhooks
            .map(|(i, webhook)| {
                let id = format!("{}/{}/{i}", name(configuration), webhook.name().get());
                Arc::new(Webhook::new(id.into(), webhook))
            })
            .collect()
    }

    fn new(id: Arc<str>, webhook: Field<'_, MutatingWebhook>) -> Webhook {
        let timeout = webhook
            .timeout_seconds()
            .opt()
            .and_then(|s| u64::try_from(s).ok());
        Webhook {
            id,
            name: webhook.name().get().to_owned(),
            criteria: MatchCriteria::from_webhook(webhook),
            match_conditions: MatchConditions::new(webhook.json().unwrap_or(&Value::Null)),
            ignores_failures: webhook.failure_policy().is(FailurePolicyType::Ignore),
            supports_dry_run: matches!(
                webhook.side_effects().variant(),
                Some(SideEffectClass::None | SideEffectClass::NoneOnDryRun)
            ),
            reinvokes_if_needed: webhook
                .reinvocation_policy()
                .is(ReinvocationPolicyType::IfNeeded),
            timeout: Duration::from_secs(timeout.unwrap_or(TIMEOUT_DEFAULT_SECONDS)),
            review_version: ReviewVersion::first_supported(webhook.admission_review_versions()),
            endpoint: WebhookEndpoint::new(webhook.client_config()),
        }
    }

    /// Describes a call for the audit log, by the webhook's names and these further fields.
    pub(in crate::admission) fn describe_call(&self, mut fields: Value) -> String {
        fields["configuration"] = json!(self.id.split('/').next());
        fields["webhook"] = self.name.as_str().into();
        fields.to_string()
    }
}
