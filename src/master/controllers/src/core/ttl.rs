//! The TTL controller: annotates each Node with the time for which its kubelet may cache Secrets
//! and ConfigMaps. The TTL grows with the size of the cluster.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_reconcile::{Action, CallError, InformerEvent, Reconciler, WorkQueue};
use parking_lot::Mutex;

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::views::NodeView;

const WORKERS: usize = 5;
const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";

/// A TTL and the range of cluster sizes that it applies to. The ranges overlap, so that the TTL
/// does not flap at a boundary.
struct TtlStep {
    nodes_min: usize,
    nodes_max: usize,
    ttl_seconds: u32,
}

const fn step(nodes_min: usize, nodes_max: usize, ttl_seconds: u32) -> TtlStep {
    TtlStep {
        nodes_min,
        nodes_max,
        ttl_seconds,
    }
}

const STEPS: [TtlStep; 5] = [
    step(0, 100, 0),
    step(90, 500, 15),
    step(450, 1000, 30),
    step(900, 2000, 60),
    step(1800, usize::MAX, 300),
];

/// The size of the cluster.
#[derive(Default)]
struct ClusterSize {
    nodes: usize,
    step_index: usize,
}

impl ClusterSize {
    fn set_nodes(&mut self, nodes: usize) {
        self.nodes = nodes;
        if nodes > STEPS[self.step_index].nodes_max {
            self.step_index += 1;
        } else if nodes < STEPS[self.step_index].nodes_min {
            self.step_index -= 1;
        }
    }

    fn ttl(&self) -> String {
        STEPS[self.step_index].ttl_seconds.to_string()
    }

    fn matches_annotation(&self, node: &NodeView) -> bool {
        node.metadata.annotations.get(ANNOTATION) == Some(&self.ttl())
    }
}

struct TtlController {
    nodes: CachedClient<NodeView>,
    size: Arc<Mutex<ClusterSize>>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let nodes = context.cached_client::<NodeView>(known::nodes(), "ttl-controller");
    let queue: WorkQueue<String> = WorkQueue::default();
    let size: Arc<Mutex<ClusterSize>> = Arc::default();
    let (q, s) = (queue.clone(), size.clone());
    nodes.add_event_handler(move |e| {
        let mut size = s.lock();
        let count = size.nodes;
        match e {
            // A new leader does not patch all nodes at once.
            InformerEvent::Added(node) if node.metadata.annotations.contains_key(ANNOTATION) => {
                return size.set_nodes(count + 1);
            }
            InformerEvent::Added(_) => size.set_nodes(count + 1),
            InformerEvent::Deleted(_) => return size.set_nodes(count.saturating_sub(1)),
            // Each node gets a new TTL with its next heartbeat.
            InformerEvent::Updated { .. } => {}
        }
        if !size.matches_annotation(e.object()) {
            q.add(e.object().metadata.name.clone());
        }
    });
    let controller = TtlController { nodes, size };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<String> for TtlController {
    fn name(&self) -> &'static str {
        "ttl"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        let Some(node) = self.nodes.get("", key) else {
            return Ok(Action::AwaitChange);
        };
        let ttl = {
            let size = self.size.lock();
            (!size.matches_annotation(&node)).then(|| size.ttl())
        };
        if let Some(ttl) = ttl {
            let patch = model!(core_v1::Node, {"metadata": {"annotations": {ANNOTATION: ttl}}});
            self.nodes.patch(&node, patch).await?;
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ttl_grows_with_the_cluster() {
        let mut size = ClusterSize::default();
        let mut ttl = |nodes: usize| {
            while size.nodes != nodes {
                let next = if size.nodes < nodes {
                    size.nodes + 1
                } else {
                    size.nodes - 1
                };
                size.set_nodes(next);
            }
            size.ttl()
        };
        let ttls = [0, 100, 101, 90, 89, 5000, 1800, 1799].map(&mut ttl);
        assert_eq!(ttls, ["0", "0", "15", "15", "0", "300", "300", "60"]);
    }
}
