//! The node fencing controller: declares a node out of service once its watchdog must have reset
//! it, deletes its pods, and takes it back when it returns. [`Fencer`] decides when that is safe.
//! It follows <https://kubernetes.io/docs/concepts/cluster-administration/node-shutdown/>.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::TaintEffect;
use kontiki_api::model;
use kontiki_api::object::time_text;
use kontiki_api::taints::Taint;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_fencing::{Fencer, NodeLease, Progress};
use kontiki_reconcile::views::OUT_OF_SERVICE;
use kontiki_reconcile::{
    Action, CallError, Client, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler,
    Selection, WorkQueue,
};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::controller_utils::{add_node_indexer, pods_on_node};
use crate::core::pod_garbage_collector::force_delete;
use crate::views::{NodeView, Pod};

const WORKERS: usize = 4;
const NAME: &str = "node-fencing-controller";
/// Tells this controller's taint from that of an administrator.
const TAINT_VALUE: &str = "fenced";
const DISRUPTION: (&str, &str) = (
    "DeletionByTaintManager",
    "Fencing: the node is out of service",
);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

struct NodeFencingController {
    fencer: Arc<Fencer>,
    client: Client,
    leases: Informer<NodeLease>,
    nodes: CachedClient<NodeView>,
    pods: Informer<Pod>,
    recorder: EventRecorder,
    context: ControllerContext,
}

fn is_own_taint(taint: &Taint) -> bool {
    taint.key == OUT_OF_SERVICE && taint.value == TAINT_VALUE
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let selection = Selection {
        namespace: NODE_LEASE_NAMESPACE.into(),
        ..Selection::default()
    };
    let leases = context.filtered_informer::<NodeLease>(known::leases(), selection);
    let nodes = context.cached_client::<NodeView>(known::nodes(), NAME);
    let pods = context.informer::<Pod>(known::pods());
    add_node_indexer(&pods);
    let client = context.client_with_field_manager(NAME);
    let fencer = Arc::new(Fencer::new(client.clone()));
    let queue: WorkQueue<String> = WorkQueue::default();
    let (q, f) = (queue.clone(), fencer.clone());
    leases.add_event_handler(move |event| {
        let (lease, exists) = (event.object(), !matches!(event, InformerEvent::Deleted(_)));
        f.observe(&lease.metadata.name, exists.then_some(lease));
        if lease.is_annotated() || event.changes(NodeLease::is_fenced) {
            q.add(lease.metadata.name.clone());
        }
    });
    let q = queue.clone();
    nodes.add_event_handler(move |event| {
        if event.changes(|node| node.spec.taints.iter().any(is_own_taint)) {
            q.add(event.object().metadata.name.clone());
        }
    });
    let controller = NodeFencingController {
        fencer,
        client,
        leases,
        nodes,
        pods,
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<String> for NodeFencingController {
    fn name(&self) -> &'static str {
        "node-fencing"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.leases.wait_for_sync(),
            self.nodes.wait_for_sync(),
            self.pods.wait_for_sync()
        );
        let Some(node) = self.nodes.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        if node.spec.taints.iter().any(is_own_taint)
            || (self.leases.get(NODE_LEASE_NAMESPACE, name)).is_some_and(|lease| lease.is_fenced())
        {
            // The cache may still show a mark that is gone, and the node may run pods again.
            match NodeLease::read(&self.client, name).await? {
                // The pods that it still has have not been replaced, so it may run them.
                Some(lease) if lease.has_returned() => {
                    self.remove_taint(&node).await?;
                    lease.void(&self.client).await?;
                }
                Some(lease) if lease.is_fenced() => return self.evacuate(&node).await,
                _ => self.remove_taint(&node).await?,
            }
        }
        Ok(match self.fencer.advance(name).await? {
            Progress::Wait(time) => Action::RequeueAfter(time),
            Progress::Blocked(witnesses, time) => {
                let message = format!(
                    "The node is silent, but may still run pods: its witnesses {} are silent too, have restarted, or have lost the masters lately. If it is off, taint it {OUT_OF_SERVICE}:NoExecute",
                    witnesses.join(", ")
                );
                let reference = ObjectRef::new(known::nodes(), &node.metadata);
                self.recorder.warning(reference, "NodeNotFenced", message);
                Action::RequeueAfter(time)
            }
            Progress::Idle | Progress::Fenced => Action::AwaitChange,
        })
    }
}

impl NodeFencingController {
    /// Taints a fenced node and deletes its pods.
    async fn evacuate(&self, node: &NodeView) -> Result<Action, CallError> {
        let now = self.context.clock.now();
        let taint = Taint {
            key: OUT_OF_SERVICE.into(),
            value: TAINT_VALUE.into(),
            effect: TaintEffect::NoExecute.into(),
            time_added: Some(time_text(now)),
        };
        let is_same_kind = |t: &Taint| t.key == taint.key && t.effect == taint.effect;
        if !node.spec.taints.iter().any(is_same_kind) {
            let taints = Vec::from_iter(node.spec.taints.iter().chain([&taint]));
            let patch = model!(core_v1::Node, {"spec": {"taints": taints}});
            self.nodes.patch(node, patch).await?;
            let message = "The node has been silent for longer than its watchdog allows; its pods are deleted";
            tracing::warn!("{message}");
            let reference = ObjectRef::new(known::nodes(), &node.metadata);
            self.recorder.warning(reference, "NodeFenced", message);
        }
        let mut pods = pods_on_node(&self.pods, &node.metadata.name);
        pods.retain(|pod| match pod.is_terminated() {
            // Only finalizers can hold a pod that was deleted without a grace period.
            true => pod.metadata.deletion_grace_period_seconds > Some(0),
            false => {
                let mut tolerations = pod.spec.tolerations.iter();
                pod.metadata.is_deleting() || !tolerations.any(|t| t.tolerates(&taint))
            }
        });
        let delete = |pod| force_delete(&self.client, pod, Some(DISRUPTION), now);
        join_all(pods.iter().map(|pod| delete(pod))).await;
        Ok((!pods.is_empty()).then_some(RETRY_INTERVAL).into())
    }

    async fn remove_taint(&self, node: &NodeView) -> Result<(), CallError> {
        let others = Vec::from_iter(node.spec.taints.iter().filter(|t| !is_own_taint(t)));
        if others.len() == node.spec.taints.len() {
            return Ok(());
        }
        let patch = model!(core_v1::Node, {"spec": {"taints": others}});
        self.nodes.patch(node, patch).await?;
        let reference = ObjectRef::new(known::nodes(), &node.metadata);
        let message = "The node is back in service";
        self.recorder.normal(reference, "NodeUnfenced", message);
        Ok(())
    }
}
