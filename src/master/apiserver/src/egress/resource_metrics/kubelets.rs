//! Scrapes statistics from kubelets over HTTPS. Connections are reused between scrapes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use kontiki_model::core_v1::{ConditionStatus, Node, NodeConditionType};

use kontiki_api::ObjectReader;
use kontiki_cost::Mutex;
use kontiki_json::Value;

use crate::egress::kubelet_connection::KubeletConnection;
use crate::egress::streams::{self, StreamProxy, StreamUpstream};

/// The timeout of a scrape.
const KUBELET_TIME_MAX: Duration = Duration::from_secs(3);
/// The maximum size of a response: about 10,000 containers.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The connections to kubelets.
pub(crate) struct KubeletConnections {
    /// Opens the connections, as it does for logs and exec. A [`StreamUpstream`] is the server that
    /// it connects to.
    pub(super) streams: Arc<StreamProxy>,
    /// The idle connections by node.
    idle: Mutex<HashMap<String, KubeletConnection>>,
}

/// The kubelets of all nodes whose `Ready` condition is not `Unknown`.
pub(super) fn reachable_kubelets(objects: &dyn ObjectReader) -> Vec<StreamUpstream> {
    let mut kubelets = Vec::new();
    objects.for_each("", "nodes", &mut |node| kubelets.extend(kubelet(node)));
    kubelets
}

/// The kubelet of a node; `None` if the node's `Ready` condition is `Unknown`.
fn kubelet(node: &Value) -> Option<StreamUpstream> {
    let readiness = Node::of(node).condition(NodeConditionType::Ready).status();
    if readiness.is(ConditionStatus::Unknown) {
        return None;
    }
    streams::kubelet_upstream(node, "/metrics/resource").ok()
}

impl KubeletConnections {
    pub(crate) fn new(streams: Arc<StreamProxy>) -> KubeletConnections {
        KubeletConnections {
            streams,
            idle: Mutex::default(),
        }
    }

    /// Closes all idle connections.
    pub(super) fn close(&self) {
        *self.idle.lock() = HashMap::new();
    }

    /// The body of the response to a GET of the upstream's path.
    ///
    /// # Errors
    /// The kubelet does not answer, or refuses the request.
    pub(crate) async fn scrape(&self, kubelet: StreamUpstream) -> Result<Bytes, String> {
        let exchange = async {
            let idle = self.idle.lock().remove(&kubelet.node);
            if let Some(connection) = idle
                && let Ok(text) = self.request(&kubelet, connection).await
            {
                return Ok(text);
            }
            let connection = KubeletConnection::to(&self.streams, &kubelet).await;
            let connection = connection.map_err(|e| e.to_string())?;
            self.request(&kubelet, connection).await
        };
        let response = tokio::time::timeout(KUBELET_TIME_MAX, exchange).await;
        response.unwrap_or_else(|_| Err("the request timed out".into()))
    }

    async fn request(
        &self,
        kubelet: &StreamUpstream,
        mut connection: KubeletConnection,
    ) -> Result<Bytes, String> {
        let text = connection.request(Method::GET, &kubelet.path, Bytes::new(), RESPONSE_BYTES_MAX);
        let text = text.await.map_err(|e| e.to_string())?;
        let mut idle = self.idle.lock();
        idle.insert(kubelet.node.clone(), connection);
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn nodes_with_unknown_readiness_are_not_scraped() {
        let node = |ready: &str| {
            let node = json!({"metadata": {"name": "n"}, "status": {
                "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
                "conditions": [{"type": "Ready", "status": ready}],
            }});
            kubelet(&node).map(|k| (k.host, k.port))
        };
        assert_eq!(node("True"), Some(("192.0.2.1".into(), 10250)));
        assert!(node("False").is_some() && node("Unknown").is_none());
        assert!(kubelet(&json!({"metadata": {"name": "n"}})).is_none());
    }
}
