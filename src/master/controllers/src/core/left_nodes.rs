//! The controller for Nodes that have left: deletes a Node on which `kontiki leave` has set its
//! annotation.
//!
//! A node cannot delete its Node, because it could register again without the taints and labels
//! that restrict it. For the same reason, a Node that has any stays until an administrator deletes
//! it.

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEFT_ANNOTATION;
use kontiki_reconcile::{Action, CallError, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::views::NodeView;

struct LeftNodesController {
    nodes: CachedClient<NodeView>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let nodes = context.cached_client::<NodeView>(known::nodes(), "left-node-controller");
    let queue = queue_of(&nodes, |node| {
        may_be_deleted(node).then(|| node.metadata.name.clone())
    });
    context.run(&queue, 1, LeftNodesController { nodes });
}

fn may_be_deleted(node: &NodeView) -> bool {
    let is_restriction = |label: &String| {
        label
            .split_once('/')
            .is_some_and(|(prefix, _)| prefix.ends_with("node-restriction.kubernetes.io"))
    };
    node.metadata.annotations.contains_key(NODE_LEFT_ANNOTATION)
        // These taints follow from the node's own status.
        && node.spec.taints.iter().all(|taint| taint.key.starts_with("node.kubernetes.io/"))
        && !node.metadata.labels.keys().any(is_restriction)
}

#[async_trait]
impl Reconciler<String> for LeftNodesController {
    fn name(&self) -> &'static str {
        "left-node"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        if let Some(node) = self.nodes.get("", name).filter(|node| may_be_deleted(node)) {
            self.nodes.delete_if_unchanged(&node).await?;
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn leaving_sheds_no_restriction() {
        for (taint, label, expected) in [
            ("node.kubernetes.io/unschedulable", "zone", true),
            ("quarantine", "zone", false),
            (
                "node.kubernetes.io/not-ready",
                "node-restriction.kubernetes.io/untrusted",
                false,
            ),
        ] {
            let metadata =
                json!({"annotations": {NODE_LEFT_ANNOTATION: "true"}, "labels": {label: ""}});
            let node = json!({"metadata": metadata, "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]}});
            assert_eq!(
                may_be_deleted(&kontiki_json::from_value(node).expect("a Node")),
                expected,
                "{taint} {label}"
            );
        }
        assert!(!may_be_deleted(&NodeView::default()));
    }
}
