//! Deletes the Nodes of cloud instances that no longer exist, as a cloud controller manager does.
//! The cloud is asked only about nodes that have stopped reporting.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{ConditionStatus, NodeConditionType};
use kontiki_base::error_chain;
use kontiki_reconcile::{Action, CallError, EventRecorder, ObjectRef, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::views::NodeView;

const NAME: &str = "cloud-node-lifecycle-controller";
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Whether the instance of a Node, given by its name and its provider ID, was deleted. The error
/// says why that is not known.
pub type IsInstanceDeleted = Arc<
    dyn Fn(String, String) -> BoxFuture<'static, Result<bool, Box<dyn Error + Send + Sync>>>
        + Send
        + Sync,
>;

struct CloudNodeLifecycleController {
    nodes: CachedClient<NodeView>,
    is_deleted: IsInstanceDeleted,
    recorder: EventRecorder,
}

/// Starts the controller, if there is a cloud to ask.
pub fn start(context: &ControllerContext, is_deleted: Option<IsInstanceDeleted>) {
    let nodes = context.cached_client::<NodeView>(known::nodes(), NAME);
    let Some(is_deleted) = is_deleted else { return };
    let queue = queue_of(&nodes, |node| {
        is_silent_instance(node).then(|| node.metadata.name.clone())
    });
    let controller = CloudNodeLifecycleController {
        nodes,
        is_deleted,
        recorder: context.recorder(NAME),
    };
    context.run(&queue, 1, controller);
}

fn is_silent_instance(node: &NodeView) -> bool {
    let is_silent = node
        .condition(NodeConditionType::Ready)
        .is_some_and(|c| c.status == ConditionStatus::Unknown);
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
            Err(error) => {
                let why = error_chain(&*error);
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
        self.nodes.delete_if_unchanged(&node).await?;
        Ok(Action::AwaitChange)
    }
}
