//! Publishes the ports that this node's gateway serves as an annotation of its Node. The addresses
//! in the status of Ingresses are derived from these annotations.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::reserved_ports::{self, GATEWAY_PORTS_ANNOTATION};
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_reconcile::{Api, Client, PatchKind};
use serde_json::json;
use tokio::sync::watch;

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// Keeps the annotation of this node current.
#[derive(Debug)]
pub(crate) struct PortsAnnotator(watch::Sender<Option<Vec<u16>>>);

impl PortsAnnotator {
    /// Starts the writer. The annotation of an earlier process stays unchanged until
    /// [`PortsAnnotator::set`] is called.
    pub(crate) fn start(api: &Arc<dyn Api>, node: &str, tasks: &Tasks) -> PortsAnnotator {
        let ports = watch::Sender::new(None);
        let client = Client::new(api.clone(), "kontiki-gateway");
        let (mut desired_ports, token) = (ports.subscribe(), tasks.token().clone());
        let node = node.to_owned();
        tasks.spawn("gateway-announcement", async move {
            tokio::select! {
                () = token.cancelled() => return,
                () = sync_annotation(&client, &node, &mut desired_ports) => {}
            }
            token.cancelled().await;
        });
        PortsAnnotator(ports)
    }

    /// Announces these ports.
    pub(crate) fn set(&self, ports: Vec<u16>) {
        let ports = Some(ports);
        self.0.send_if_modified(|old| {
            let is_new = *old != ports;
            old.clone_from(&ports);
            is_new
        });
    }
}

async fn sync_annotation(
    client: &Client,
    node: &str,
    desired_ports: &mut watch::Receiver<Option<Vec<u16>>>,
) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    // The sender is dropped when the gateway stops.
    while desired_ports.changed().await.is_ok() {
        loop {
            let ports = desired_ports
                .borrow_and_update()
                .clone()
                .unwrap_or_default();
            let text = (!ports.is_empty()).then(|| reserved_ports::format(ports));
            let patch = json!({"metadata": {"annotations": {GATEWAY_PORTS_ANNOTATION: text}}});
            // The empty strings are the namespace and the subresource.
            let (r, node_key) = (known::nodes(), ("", node));
            match client
                .patch(r, node_key, "", PatchKind::Merge, &patch)
                .await
            {
                Ok(_) => break,
                // At startup, the kubelet may not have registered the Node yet.
                Err(e) => {
                    tracing::debug!(
                        error = error_chain(&e),
                        "the ports of the gateway are not announced yet"
                    );
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        backoff.reset();
    }
}
