//! Deletes the Nodes of cloud instances that no longer exist, as a cloud controller manager does.
//! The cloud is asked only about nodes that have stopped reporting.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use kontiki_api::catalogue::known;
use kontiki_reconcile::{
    Action, CallError, Client, DeleteOptions, EventRecorder, Informer, ObjectRef, Reconciler,
    WorkQueue, run,
};

use crate::context::ControllerContext;
use crate::views::NodeView;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Whether the instance of a Node, given by its name and its provider ID, was deleted. The error
/// says why that is not known.
pub type IsInstanceDeleted =
    Arc<dyn Fn(String, String) -> BoxFuture<'static, Result<bool, String>> + Send + Sync>;

struct CloudNodeLifecycleController {
    nodes: Informer<NodeView>,
    is_deleted: IsInstanceDeleted,
    client: Client,
    recorder: EventRecorder,
}

/// Starts the controller, if there is a cloud to ask.
pub fn start(context: &ControllerContext, is_deleted: Option<IsInstanceDeleted>) {
    let nodes = context.informer::<NodeView>(known::nodes());
    let Some(is_deleted) = is_deleted else { return };
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    nodes.add_event_handler(move |e| {
        if is_silent_instance(e.object()) {
            q.add(e.object().metadata.name.clone());
        }
    });
    let controller = CloudNodeLifecycleController {
        nodes,
        is_deleted,
        client: context.client_with_field_manager("cloud-node-lifecycle-controller"),
        recorder: context.recorder("cloud-node-lifecycle-controller"),
    };
    run(&context.tasks, &queue, 1, Arc::new(controller));
}

fn is_silent_instance(node: &NodeView) -> bool {
    let is_silent = node
        .condition("Ready")
        .is_some_and(|c| c.status == "Unknown");
    is_silent && !node.spec.provider_id.is_empty()
}

#[async_trait]
impl Reconciler<String> for CloudNodeLifecycleController {
    fn name(&self) -> &'static str {
        "cloud-node-lifecycle"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let Some(node) = self.nodes.get("", name).filter(|n| is_silent_instance(n)) else {
            return Ok(Action::AwaitChange);
        };
        match (self.is_deleted)(name.clone(), node.spec.provider_id.clone()).await {
            Ok(true) => {}
            Ok(false) => return Ok(Action::RequeueAfter(CHECK_INTERVAL)),
            Err(why) => {
                let message =
                    format!("Cannot find out whether the instance of the node exists: {why}");
                self.recorder
                    .warning(ObjectRef::node(name), "InstanceUnknown", message);
                return Ok(Action::RequeueAfter(CHECK_INTERVAL));
            }
        }
        let message =
            format!("Deleting node {name} because it does not exist in the cloud provider");
        self.recorder
            .normal(ObjectRef::node(name), "DeletingNode", message);
        let options = DeleteOptions::for_uid(&node.metadata.uid)
            .with_resource_version(&node.metadata.resource_version);
        match self.client.delete(known::nodes(), "", name, &options).await {
            Err(e) if !e.is_not_found() => Err(e),
            _ => Ok(Action::AwaitChange),
        }
    }
}
