//! Writes the name of the service proxy's backend (IPVS or nftables) to an annotation of the local
//! Node.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::{Backoff, Tasks};
use kontiki_reconcile::{Client, Informer, PatchKind};
use tokio::sync::Notify;

use crate::views::NodeView;

/// The annotation of a Node that names the backend of its service proxy.
pub const PROXY_MODE_ANNOTATION: &str = "kontiki.dev/proxy-mode";
const RETRY_DELAY_INITIAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// Writes the annotation when the Node is registered, and whenever it differs.
pub(crate) fn start(
    tasks: &Tasks,
    nodes: &Informer<NodeView>,
    client: &Client,
    node_name: &str,
    mode: &'static str,
) {
    let changed = Arc::new(Notify::new());
    let notify = changed.clone();
    nodes.add_event_handler(move |_| notify.notify_one());
    let (nodes, client, name) = (nodes.clone(), client.clone(), node_name.to_owned());
    let annotate = async move {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        loop {
            let is_current = |n: &Arc<NodeView>| {
                let annotations = &n.metadata.annotations;
                annotations.get(PROXY_MODE_ANNOTATION).map(String::as_str) == Some(mode)
            };
            if nodes.get("", &name).is_some_and(|n| !is_current(&n)) {
                let patch = model!(core_v1::Node, {
                    "metadata": {"annotations": {PROXY_MODE_ANNOTATION: mode}},
                });
                // The empty strings are the namespace and the subresource.
                let key = ("", &*name);
                let result = client
                    .patch(known::nodes(), key, "", PatchKind::Merge, &patch)
                    .await;
                if let Err(e) = result {
                    tracing::debug!(error = %e, "the Node cannot be annotated with the proxy mode, trying again");
                    tokio::time::sleep(backoff.next_delay()).await;
                    continue;
                }
            }
            changed.notified().await;
        }
    };
    tasks.spawn_until_cancelled("proxy-mode-annotation", annotate);
}
