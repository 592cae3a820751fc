//! The legacy token cleaner: handles the ServiceAccount token Secrets that Kubernetes before 1.24
//! generated automatically. A token that was not used for a year is labelled as invalid, and
//! deleted after another year (upstream's `legacy_serviceaccount_token_cleaner.go`).
//!
//! Secrets that a user has created are kept: no ServiceAccount lists them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::well_known::{LEGACY_TOKEN_INVALID_SINCE_LABEL, LEGACY_TOKEN_LAST_USED_LABEL};
use kontiki_base::Clock;
use kontiki_json::Value;
use kontiki_model::core_v1::ConfigMap;
use kontiki_model::pod_references::referenced_objects;
use kontiki_reconcile::{Action, CallError, Informer, ListParams, Reconciler, WorkQueue};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::core::serviceaccount_token::{Account, TokenSecret, token_secrets};

const WORKERS: usize = 1;
/// How often all Secrets are checked (upstream's `DefaultCleanerSyncInterval`).
const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How long a token is unused before it becomes invalid, and invalid before it is deleted
/// (upstream's `cleanUpPeriod`).
const CLEAN_UP_PERIOD: Duration = Duration::from_secs(365 * 24 * 3600);
/// The `ConfigMap` with the date since which uses are recorded.
const TRACKING_CONFIG_MAP: (&str, &str) = (
    "kube-system",
    "kube-apiserver-legacy-service-account-token-tracking",
);

struct LegacyTokenCleaner {
    secrets: CachedClient<TokenSecret>,
    accounts: Informer<Account>,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let controller = LegacyTokenCleaner {
        secrets: token_secrets(context, "legacy-service-account-token-cleaner"),
        accounts: context.informer::<Account>(known::serviceaccounts()),
        clock: context.clock.clone(),
    };
    let queue: WorkQueue<()> = WorkQueue::default();
    queue.add(());
    context.run(&queue, WORKERS, controller);
}

/// The action for a token Secret.
#[derive(Debug, PartialEq, Eq)]
enum LegacyTokenCommand {
    Keep,
    Invalidate,
    Delete,
}

/// Whether the text is a date, as in `2030-01-31`.
fn is_date(text: &str) -> bool {
    text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok()
}

/// Decides on the action for a Secret; dates before `cutoff_date` count as expired. The caller
/// checks whether pods use the Secret.
fn plan(secret: &TokenSecret, account: Option<&Account>, cutoff_date: &str) -> LegacyTokenCommand {
    let m = &secret.metadata;
    let label = |name: &str| m.labels.get(name).map_or("", String::as_str);
    let created = m.creation_timestamp.as_deref().unwrap_or_default();
    let last_used = label(LEGACY_TOKEN_LAST_USED_LABEL);
    let is_unused = match last_used {
        "" => true,
        date => is_date(date) && date < cutoff_date,
    };
    let is_old = !created.is_empty() && created < cutoff_date && is_unused;
    let is_generated = account.is_some_and(|a| a.lists_secret(&m.name));
    if !is_old || !is_generated || m.is_deleting() {
        return LegacyTokenCommand::Keep;
    }
    match label(LEGACY_TOKEN_INVALID_SINCE_LABEL) {
        date if !is_date(date) => LegacyTokenCommand::Invalidate,
        date if date < cutoff_date => LegacyTokenCommand::Delete,
        _ => LegacyTokenCommand::Keep,
    }
}

#[async_trait]
impl Reconciler<()> for LegacyTokenCleaner {
    fn name(&self) -> &'static str {
        "legacy-serviceaccount-token-cleaner"
    }

    async fn reconcile(&self, (): &()) -> Result<Action, CallError> {
        tokio::join!(self.secrets.wait_for_sync(), self.accounts.wait_for_sync());
        let requeue = Ok(Action::RequeueAfter(INTERVAL));
        let now = self.clock.now();
        let cutoff_date = date_of(now - CLEAN_UP_PERIOD);
        let (namespace, name) = TRACKING_CONFIG_MAP;
        let client = &self.secrets.client;
        let tracking = client.get_opt::<Value>(known::configmaps(), namespace, name);
        let Some(tracking) = tracking.await? else {
            return requeue;
        };
        // A token only counts as unused if uses have been recorded for the whole clean-up period.
        let since = ConfigMap::of(&tracking).data().entry("since").get();
        if !is_date(since) || since >= cutoff_date.as_str() {
            return requeue;
        }
        for secret in self.secrets.list() {
            let m = &secret.metadata;
            let account = self.accounts.get(&m.namespace, secret.account_name());
            let account = account.filter(|a| secret.accepts_uid_of(a));
            let command = plan(&secret, account.as_deref(), &cutoff_date);
            if command == LegacyTokenCommand::Keep || self.is_in_use(&m.namespace, &m.name).await? {
                continue;
            }
            tracing::info!(
                namespace = m.namespace,
                secret = m.name,
                ?command,
                "the auto-generated service account token has not been used for a year"
            );
            if command == LegacyTokenCommand::Delete {
                self.secrets.delete_if_same_uid(&secret).await?;
            } else {
                let patch = model!(core_v1::Secret, {
                    "metadata": {"labels": {LEGACY_TOKEN_INVALID_SINCE_LABEL: date_of(now)}},
                });
                self.secrets.patch(&secret, patch).await?;
            }
        }
        requeue
    }
}

impl LegacyTokenCleaner {
    /// Whether a pod refers to the Secret.
    async fn is_in_use(&self, namespace: &str, secret: &str) -> Result<bool, CallError> {
        let params = ListParams {
            namespace: namespace.to_owned(),
            ..ListParams::default()
        };
        let pods: Vec<Value> = self.secrets.client.list(known::pods(), params).await?;
        let reference = format!("secrets/{secret}");
        let refers = |pod: &Value| referenced_objects(pod).contains(&reference);
        Ok(pods.iter().any(refers))
    }
}

fn date_of(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d").to_string()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn generated_tokens_that_nothing_uses_are_invalidated_and_then_deleted() {
        let account: Account =
            kontiki_json::from_value(json!({"secrets": [{"name": "s"}]})).expect("an account");
        let secret = |name: &str, created: &str, labels: Value| -> TokenSecret {
            let metadata = json!({"name": name, "creationTimestamp": created, "labels": labels});
            kontiki_json::from_value(json!({ "metadata": metadata })).expect("a secret")
        };
        let (old, new) = ("2028-01-01T00:00:00Z", "2029-12-01T00:00:00Z");
        for (name, created, labels, want) in [
            ("s", old, json!({}), LegacyTokenCommand::Invalidate),
            ("s", new, json!({}), LegacyTokenCommand::Keep),
            ("by-a-user", old, json!({}), LegacyTokenCommand::Keep),
            (
                "s",
                old,
                json!({LEGACY_TOKEN_LAST_USED_LABEL: "2029-06-01"}),
                LegacyTokenCommand::Keep,
            ),
            (
                "s",
                old,
                json!({LEGACY_TOKEN_LAST_USED_LABEL: "soon"}),
                LegacyTokenCommand::Keep,
            ),
            (
                "s",
                old,
                json!({LEGACY_TOKEN_LAST_USED_LABEL: "2028-06-01"}),
                LegacyTokenCommand::Invalidate,
            ),
            (
                "s",
                old,
                json!({LEGACY_TOKEN_INVALID_SINCE_LABEL: "2029-06-01"}),
                LegacyTokenCommand::Keep,
            ),
            (
                "s",
                old,
                json!({LEGACY_TOKEN_INVALID_SINCE_LABEL: "2028-06-01"}),
                LegacyTokenCommand::Delete,
            ),
        ] {
            let secret = secret(name, created, labels.clone());
            let command = plan(&secret, Some(&account), "2029-01-01");
            assert_eq!(command, want, "{name} {created} {labels}");
            assert_eq!(plan(&secret, None, "2029-01-01"), LegacyTokenCommand::Keep);
        }
    }
}
