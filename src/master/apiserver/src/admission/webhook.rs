//! Code shared by the plugins `MutatingAdmissionWebhook` and `ValidatingAdmissionWebhook`: tracks
//! the configured webhooks, matches requests to them, and calls them over HTTPS (upstream's
//! `apiserver/pkg/admission/plugin/webhook`).
//!
//! Entry points: [`WebhookConfigurations`], which the watch caches of the configurations keep up to
//! date, and [`WebhookCall`].
//!
//! A webhook that hangs, redirects or sends an invalid response affects only the requests that it
//! matches: each call has a timeout, each response a size limit, and each webhook its own
//! connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_cost::RwLock;

use super::AdmissionRequest;
use crate::storage::cache::{CacheFollower, Entry};

mod call;
// One entry of a webhook configuration, parsed, with its HTTPS client.
mod compiled;
// Matches a request against the resource rules and label selectors of a webhook or an admission
// policy.
mod criteria;
mod exemptions;
// The trait that converts objects to the API version that a rule names.
mod kind_versions;
// Decides whether a webhook is called, by its criteria and its `matchConditions`.
mod matching;
mod response;
mod review;
mod rules;

pub(super) use call::WebhookCall;
use compiled::Webhook;
pub(super) use criteria::{MatchCriteria, matches_object_labels, parse_selector};
pub(crate) use kind_versions::KindVersions;
pub(super) use kind_versions::request_gvk;
pub(super) use matching::{
    authorization_check_for_request, matched_resource, run_authorization_check,
};
pub(super) use review::ReviewRequest;

/// The group of the configurations.
pub(super) const ADMISSION_REGISTRATION_GROUP: &str = "admissionregistration.k8s.io";

/// The configured webhooks.
#[derive(Default)]
pub(crate) struct WebhookConfigurations {
    pub(super) mutating: WebhookList,
    pub(super) validating: WebhookList,
}

/// The webhooks of one kind of configuration. Clones share them.
#[derive(Clone, Default)]
pub(super) struct WebhookList(Arc<RwLock<Webhooks>>);

#[derive(Default)]
struct Webhooks {
    by_configuration: BTreeMap<Box<str>, Vec<Arc<Webhook>>>,
    /// All webhooks, in call order.
    all: Arc<[Arc<Webhook>]>,
}

impl Webhooks {
    fn set(&mut self, configuration: &str, entry: Option<&Entry>) {
        match entry {
            Some(entry) => {
                let webhooks = Webhook::parse_all(&entry.decode());
                self.by_configuration.insert(configuration.into(), webhooks);
            }
            None => drop(self.by_configuration.remove(configuration)),
        }
    }

    fn rebuild_call_order(&mut self) {
        self.all = self.by_configuration.values().flatten().cloned().collect();
    }
}

impl WebhookList {
    /// The webhooks in the order of the names of their configurations.
    pub(super) fn all(&self) -> Arc<[Arc<Webhook>]> {
        self.0.read().all.clone()
    }

    /// Whether the request may have to be sent to a webhook. Requests for webhook configurations
    /// and admission policies never are, so that a broken webhook can be removed.
    pub(super) fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.group != ADMISSION_REGISTRATION_GROUP
            // Set for the server's own writes that must not depend on a webhook, such as those of
            // its bootstrap objects.
            && !request.options.skips_webhooks
            && !self.0.read().all.is_empty()
    }
}

impl WebhookConfigurations {
    /// Returns the callback with which the resource's watch cache updates the webhooks, or `None`
    /// if the resource holds no webhook configurations.
    pub(crate) fn cache_follower(
        &self,
        group: &str,
        plural: &str,
    ) -> Option<Box<dyn CacheFollower>> {
        let list = match (group, plural) {
            (ADMISSION_REGISTRATION_GROUP, "mutatingwebhookconfigurations") => &self.mutating,
            (ADMISSION_REGISTRATION_GROUP, "validatingwebhookconfigurations") => &self.validating,
            _ => return None,
        };
        Some(Box::new(list.clone()))
    }

    /// Whether a webhook may be called for writes of this resource.
    pub(crate) fn has_rule_for(&self, resource: &kontiki_api::Resource) -> bool {
        let has_rule = |webhook: &Arc<Webhook>| webhook.criteria.has_rule_for(resource);
        [&self.mutating, &self.validating]
            .iter()
            .any(|list| list.0.read().all.iter().any(has_rule))
    }
}

impl CacheFollower for WebhookList {
    fn on_reload(&self, entries: &mut dyn Iterator<Item = &Entry>) {
        let mut webhooks = Webhooks::default();
        entries.for_each(|entry| webhooks.set(&entry.name, Some(entry)));
        webhooks.rebuild_call_order();
        *self.0.write() = webhooks;
    }

    fn on_change(&self, name: &str, new: Option<&Entry>) {
        let mut webhooks = self.0.write();
        webhooks.set(name, new);
        webhooks.rebuild_call_order();
    }
}
