//! The `MutatingAdmissionWebhook` admission plugin: calls the webhooks of
//! MutatingWebhookConfigurations in order. Each receives the object as the previous one has patched
//! it. `cx.reinvocation` tracks which webhooks are called again in a second round, after a later
//! change.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_json::json;
use tokio::time::Instant;

use super::reinvocation::MutatorKind;
use super::webhook::{WebhookCall, WebhookConfigurations, matched_resource};
use super::{AdmissionContext, AdmissionPhase, AdmissionPlugin, AdmissionRequest};
use crate::audit::PATCH_ANNOTATION_PREFIX;
use crate::egress::webhook_client::WebhookClient;

pub(super) struct MutatingAdmissionWebhook {
    pub(super) configurations: Arc<WebhookConfigurations>,
    pub(super) client: Arc<WebhookClient>,
}

#[async_trait]
impl AdmissionPlugin for MutatingAdmissionWebhook {
    fn name(&self) -> &'static str {
        "MutatingAdmissionWebhook"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        self.configurations.mutating.handles(request)
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let mutator = MutatorKind::Webhooks;
        cx.reinvocation
            .begin_calls(mutator, request.object.as_ref());
        for (i, webhook) in self.configurations.mutating.all().iter().enumerate() {
            let matched = matched_resource(webhook, request, cx).await?;
            let is_allowed = cx.reinvocation.should_call(mutator, &webhook.id);
            let Some(resource) = matched.filter(|_| is_allowed) else {
                continue;
            };
            let call = WebhookCall {
                webhook,
                resource,
                client: &self.client,
                objects: cx.objects,
                kinds: cx.version_converter,
                deadline: cx.deadline,
            };
            let started = Instant::now();
            let mut outcome = call.run(request, AdmissionPhase::Mutating).await;
            cx.effects.webhook_time += started.elapsed();
            let place = format!("round_{}_index_{i}", cx.reinvocation.round());
            if let Some(patch) = outcome.patch.take() {
                let key = format!("{PATCH_ANNOTATION_PREFIX}{place}");
                let call = webhook.describe_call(json!({"patch": patch, "patchType": "JSONPatch"}));
                cx.effects.add_audit_annotation(key, call);
            }
            let key = format!("mutation.webhook.admission.k8s.io/{place}");
            let object = outcome.record_effects(&mut cx.effects, &key);
            let is_changed = matches!(object, Ok(Some(_)));
            let mutation = webhook.describe_call(json!({"mutated": is_changed}));
            cx.effects.add_audit_annotation(key, mutation);
            // A rejected write is normally checked again after this server's cache has caught up
            // with the store. A webhook's rejection does not depend on that cache, so it is marked
            // as final.
            let object = object.inspect_err(|_| cx.effects.is_refused_by_webhook = true)?;
            cx.reinvocation.record_call(
                mutator,
                &webhook.id,
                webhook.reinvokes_if_needed,
                is_changed,
            );
            if is_changed {
                request.object = object;
                cx.effects.is_mutated_by_admission = true;
            }
        }
        cx.reinvocation.end_calls(mutator, request.object.as_ref());
        Ok(())
    }
}
