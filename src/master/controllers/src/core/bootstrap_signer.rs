//! The bootstrap signer: signs the ConfigMap `cluster-info` with each bootstrap token, so that
//! joining nodes can verify the cluster CA in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::Clock;
use kontiki_json::{Map, Value};
use kontiki_pki::bootstrap::{
    CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE, SIGNATURE_PREFIX,
};
use kontiki_reconcile::{Action, CallError, Informer, Reconciler, Selection};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::views::{BootstrapTokenSecret, ConfigMap};

const WORKERS: usize = 1;

struct BootstrapSigner {
    cluster_info: CachedClient<ConfigMap>,
    tokens: Informer<BootstrapTokenSecret>,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let selection = Selection {
        namespace: CLUSTER_INFO_NAMESPACE.into(),
        field_selector: format!("metadata.name={CLUSTER_INFO_NAME}"),
        ..Selection::default()
    };
    let info = context.filtered_cached_client::<ConfigMap>(
        known::configmaps(),
        selection,
        "bootstrap-signer",
    );
    let tokens = context.filtered_informer::<BootstrapTokenSecret>(
        known::secrets(),
        BootstrapTokenSecret::selection(),
    );
    let queue = queue_of(&info, |_| Some(()));
    let q = queue.clone();
    tokens.add_event_handler(move |_| q.add(()));
    let controller = BootstrapSigner {
        cluster_info: info,
        tokens,
        clock: context.clock.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// Returns the merge patch of the ConfigMap's data: it sets missing or wrong signatures, and
/// removes the signatures of expired or deleted tokens.
fn plan<'a>(
    data: &BTreeMap<String, String>,
    tokens: impl Iterator<Item = &'a BootstrapTokenSecret>,
    now: Timestamp,
) -> Map {
    let Some(kubeconfig) = data.get(CLUSTER_INFO_KUBECONFIG) else {
        return Map::new();
    };
    // Only Secrets whose token may sign now have a signing token.
    let signatures: BTreeMap<String, String> = tokens
        .filter_map(|t| t.signing_token(now))
        .map(|t| (format!("{SIGNATURE_PREFIX}{}", t.id()), t.sign(kubeconfig)))
        .collect();
    let removals = data
        .keys()
        .filter(|k| k.starts_with(SIGNATURE_PREFIX) && !signatures.contains_key(*k))
        .map(|k| (k.clone(), Value::Null));
    let updates = signatures
        .iter()
        .filter(|(k, v)| data.get(*k) != Some(*v))
        .map(|(k, v)| (k.clone(), v.as_str().into()));
    removals.chain(updates).collect()
}

#[async_trait]
impl Reconciler<()> for BootstrapSigner {
    fn name(&self) -> &'static str {
        "bootstrap-signer"
    }

    async fn reconcile(&self, _: &()) -> Result<Action, CallError> {
        tokio::join!(
            self.cluster_info.wait_for_sync(),
            self.tokens.wait_for_sync()
        );
        let Some(info) = self
            .cluster_info
            .get(CLUSTER_INFO_NAMESPACE, CLUSTER_INFO_NAME)
        else {
            return Ok(Action::AwaitChange);
        };
        let tokens = self.tokens.list();
        let changes = plan(&info.data, tokens.iter().map(|t| &**t), self.clock.now());
        if !changes.is_empty() {
            let patch = model!(core_v1::ConfigMap, { "data": changes });
            self.cluster_info.patch(&info, patch).await?;
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_pki::BootstrapToken;

    use super::*;
    use crate::views::token::tests::secret;

    #[test]
    fn valid_tokens_sign_and_other_signatures_are_removed() {
        let now: Timestamp = "2030-01-01T00:00:00Z".parse().expect("a time");
        let view = |id: &str, more: &[(&str, &str)]| -> BootstrapTokenSecret {
            kontiki_json::from_value(secret(id, more)).expect("a secret")
        };
        let tokens = [
            view("aaaaaa", &[]),
            view("bbbbbb", &[("expiration", "2029-01-01T00:00:00Z")]),
        ];
        let mut data = BTreeMap::from([
            (CLUSTER_INFO_KUBECONFIG.to_owned(), "text".to_owned()),
            ("jws-kubeconfig-bbbbbb".to_owned(), "old".to_owned()),
        ]);
        let changes = plan(&data, tokens.iter(), now);
        let token = BootstrapToken::parse("aaaaaa.0123456789abcdef").expect("a token");
        let signature = changes["jws-kubeconfig-aaaaaa"].as_str().expect("signed");
        assert!(token.verify(signature, "text"));
        assert_eq!(changes["jws-kubeconfig-bbbbbb"], Value::Null);
        assert_eq!(changes.len(), 2);
        data.remove("jws-kubeconfig-bbbbbb");
        data.insert("jws-kubeconfig-aaaaaa".into(), signature.into());
        assert!(plan(&data, tokens.iter(), now).is_empty());
        data.insert(CLUSTER_INFO_KUBECONFIG.into(), "another".into());
        assert_eq!(plan(&data, tokens.iter(), now).len(), 1);
        assert!(plan(&BTreeMap::new(), tokens.iter(), now).is_empty());
    }
}
