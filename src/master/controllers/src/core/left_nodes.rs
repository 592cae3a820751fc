//! The controller for Nodes that have left: deletes a Node on which `kontiki leave` has set its
//! annotation.
//!
//! A node cannot delete its Node, because it could register again without the taints and labels
//! that restrict it. For the same reason, a Node that has any stays until an administrator deletes
//! it.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEFT_ANNOTATION;
use kontiki_reconcile::{
    Action, CallError, Client, DeleteOptions, Informer, Preconditions, Reconciler, WorkQueue, run,
};

use crate::context::ControllerContext;
use crate::views::NodeView;

struct LeftNodesController {
    nodes: Informer<NodeView>,
    client: Client,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let nodes = context.informer::<NodeView>(known::nodes());
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    nodes.add_event_handler(move |e| {
        if may_be_deleted(e.object()) {
            q.add(e.object().metadata.name.clone());
        }
    });
    let client = context.client_with_field_manager("left-node-controller");
    run(
        &context.tasks,
        &queue,
        1,
        Arc::new(LeftNodesController { nodes, client }),
    );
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
        let Some(node) = self.nodes.get("", name).filter(|node| may_be_deleted(node)) else {
            return Ok(Action::AwaitChange);
        };
        let options = DeleteOptions {
            preconditions: Some(Preconditions {
                uid: Some(node.metadata.uid.clone()),
                resource_version: Some(node.metadata.resource_version.clone()),
            }),
            ..DeleteOptions::default()
        };
        match self.client.delete(known::nodes(), "", name, &options).await {
            Err(e) if !e.is_not_found() => Err(e),
            _ => Ok(Action::AwaitChange),
        }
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
