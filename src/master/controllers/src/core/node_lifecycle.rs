//! The node lifecycle controller: sets the conditions of nodes without heartbeats to `Unknown`,
//! taints nodes according to their conditions, and marks the pods of unready nodes as not ready.
//! Watches Nodes and their Leases.

mod heartbeats;
mod plan;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use self::heartbeats::Heartbeats;
use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_api::{model, object};
use kontiki_fencing::NodeLease;
use kontiki_json::Value;
use kontiki_model::core_v1::{self, ConditionStatus, NodeConditionType, PodConditionType};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, InformerEvent, ObjectRef, Reconciler, Selection, WorkQueue,
    if_exists,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::controller_utils::{add_node_indexer, pods_on_node};
use crate::views::{NodeView, Pod};

use plan::is_eviction_taint;
use zones::Zones;

pub use plan::{NODE_MONITOR_GRACE_PERIOD, conditions_without_heartbeat, desired_taints};

const WORKERS: usize = 4;
const FIELD_MANAGER: &str = "node-lifecycle-controller";
/// How often a node that is not ready is checked (upstream's `nodeMonitorPeriod`).
const NODE_MONITOR_PERIOD: Duration = Duration::from_secs(5);

/// The heartbeats and zone states derived from the events of Nodes and Leases.
#[derive(Default)]
struct NodeHealth {
    heartbeats: Heartbeats,
    zones: Zones,
}

impl NodeHealth {
    fn observe_node(&mut self, event: &InformerEvent<NodeView>) {
        let (old, new) = match event {
            InformerEvent::Added(new) => (None, Some(&**new)),
            InformerEvent::Updated { old, new } => (Some(&**old), Some(&**new)),
            InformerEvent::Deleted(old) => (Some(&**old), None),
        };
        self.zones.update(old, new);
        let heartbeat = |n: &NodeView| {
            n.condition(NodeConditionType::Ready)?
                .last_heartbeat_time
                .clone()
        };
        let name = &event.object().metadata.name;
        match (old, new) {
            (_, None) => self.heartbeats.remove(name),
            (Some(old), Some(new)) if heartbeat(old) == heartbeat(new) => {}
            (None, _) => self.heartbeats.add(name, Instant::now()),
            _ => self.heartbeats.observe(name, Instant::now()),
        }
    }

    fn observe_lease(&mut self, event: &InformerEvent<NodeLease>) {
        let is_renewed = match event {
            InformerEvent::Added(_) => true,
            InformerEvent::Updated { old, new } => old.renew_time() != new.renew_time(),
            InformerEvent::Deleted(_) => false,
        };
        if is_renewed {
            self.heartbeats
                .observe(&event.object().metadata.name, Instant::now());
        }
    }

    /// Whether a node gets or keeps the taint that evicts its pods.
    fn may_evict(&mut self, node: &NodeView) -> bool {
        let has_failed = node.condition(NodeConditionType::Ready).is_some() && !node.is_ready();
        has_failed
            && !self.zones.are_all_nodes_unready()
            && (node.spec.taints.iter().any(is_eviction_taint)
                || self.zones.try_take_eviction_token(node, Instant::now()))
    }
}

struct NodeLifecycleController {
    nodes: CachedClient<NodeView>,
    leases: CachedClient<NodeLease>,
    pods: CachedClient<Pod>,
    recorder: EventRecorder,
    context: ControllerContext,
    health: Arc<Mutex<NodeHealth>>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let nodes = context.cached_client::<NodeView>(known::nodes(), FIELD_MANAGER);
    let pods = context.cached_client::<Pod>(known::pods(), FIELD_MANAGER);
    let selection = Selection {
        namespace: NODE_LEASE_NAMESPACE.into(),
        ..Selection::default()
    };
    let leases =
        context.filtered_cached_client::<NodeLease>(known::leases(), selection, FIELD_MANAGER);
    add_node_indexer(&pods);
    let queue: WorkQueue<String> = WorkQueue::default();
    let health: Arc<Mutex<NodeHealth>> = Arc::default();
    let recorder = context.recorder("node-controller");
    let (q, h, r) = (queue.clone(), health.clone(), recorder.clone());
    nodes.add_event_handler(move |e| {
        h.lock().observe_node(e);
        record_node_added_or_removed(&r, e);
        q.add(e.object().metadata.name.clone());
    });
    let h = health.clone();
    leases.add_event_handler(move |e| h.lock().observe_lease(e));
    let h = health.clone();
    context
        .tasks
        .spawn_until_cancelled("node-lifecycle-ticks", async move {
            loop {
                h.lock().heartbeats.tick(Instant::now());
                tokio::time::sleep(NODE_MONITOR_PERIOD).await;
            }
        });
    let controller = NodeLifecycleController {
        nodes,
        leases,
        pods,
        recorder,
        context: context.clone(),
        health,
    };
    context.run(&queue, WORKERS, controller);
}

/// Records that a node was added or deleted.
fn record_node_added_or_removed(recorder: &EventRecorder, event: &InformerEvent<NodeView>) {
    let m = &event.object().metadata;
    let (reason, text) = match event {
        InformerEvent::Added(_) => (
            "RegisteredNode",
            format!("Registered Node {} in Controller", m.name),
        ),
        InformerEvent::Deleted(_) => (
            "RemovingNode",
            format!("Removing Node {} from Controller", m.name),
        ),
        InformerEvent::Updated { .. } => return,
    };
    let message = format!("Node {} event: {text}", m.name);
    recorder.normal(ObjectRef::new(known::nodes(), m), reason, message);
}

#[async_trait]
impl Reconciler<String> for NodeLifecycleController {
    fn name(&self) -> &'static str {
        "node-lifecycle"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.nodes.wait_for_sync(),
            self.leases.wait_for_sync(),
            self.pods.wait_for_sync()
        );
        let Some(mut node) = self.nodes.get("", key) else {
            return Ok(Action::AwaitChange);
        };
        let now = self.context.clock.now();
        let grace_left = self
            .health
            .lock()
            .heartbeats
            .remaining_grace_period(key, Instant::now());
        if grace_left.is_zero()
            && let Some(conditions) = conditions_without_heartbeat(&node, now)
        {
            if self.has_unobserved_renewal(key).await? {
                return Ok(Action::RequeueAfter(NODE_MONITOR_PERIOD));
            }
            let status = model!(core_v1::NodeStatus, {"conditions": conditions});
            self.nodes.patch_status(&node, &status).await?;
            self.recorder.normal(
                ObjectRef::new(known::nodes(), &node.metadata),
                "NodeNotReady",
                format!("Node {key} status is now: NodeNotReady"),
            );
            tracing::warn!(
                grace_period_seconds = NODE_MONITOR_GRACE_PERIOD.as_secs(),
                "the node has sent no heartbeat within the grace period"
            );
            let Some(updated) = self.nodes.get("", key) else {
                return Ok(Action::AwaitChange);
            };
            node = updated;
        }
        let may_evict = self.health.lock().may_evict(&node);
        if let Some(taints) = desired_taints(&node, may_evict, now) {
            let patch = model!(core_v1::Node, {"spec": {"taints": taints}});
            self.nodes.patch(&node, patch).await?;
        }
        if node.is_ready() {
            return Ok(Action::RequeueAfter(grace_left));
        }
        self.mark_pods_not_ready(&node).await?;
        Ok(Action::RequeueAfter(NODE_MONITOR_PERIOD))
    }
}

impl NodeLifecycleController {
    /// Whether the store has a newer Lease than the informer, which lags on a busy master.
    async fn has_unobserved_renewal(&self, node: &str) -> Result<bool, CallError> {
        let observed = self.leases.get(NODE_LEASE_NAMESPACE, node);
        let Some(stored) = self.leases.fetch(NODE_LEASE_NAMESPACE, node).await? else {
            return Ok(false);
        };
        Ok(observed.is_none_or(|l| l.renew_time() != stored.renew_time()))
    }

    /// Sets the `Ready` condition of a node's pods to false, so that Services do not route to them.
    async fn mark_pods_not_ready(&self, node: &NodeView) -> Result<(), CallError> {
        let pods = pods_on_node(&self.pods, &node.metadata.name);
        for pod in pods.iter().filter(|p| p.ready) {
            let pod_key = (pod.metadata.namespace.as_str(), pod.metadata.name.as_str());
            let client = &self.pods.client;
            let current = client.get_opt::<Value>(known::pods(), pod_key.0, pod_key.1);
            let Some(mut current) = current.await? else {
                continue;
            };
            if !core_v1::Pod::of(&current).has_condition(PodConditionType::Ready) {
                continue;
            }
            let now = object::time_text(self.context.clock.now());
            for mut c in core_v1::Pod::of_mut(&mut current)
                .status()
                .conditions()
                .items()
            {
                if c.read().type_().is(PodConditionType::Ready) {
                    c.status().set(ConditionStatus::False);
                    c.reason().set("NodeNotReady");
                    c.message().set("Node is not ready");
                    c.last_transition_time().set(&now);
                }
            }
            let current = core_v1::Pod::of(&current);
            let (uid, version) = (
                current.metadata().uid().get(),
                current.metadata().resource_version().get(),
            );
            let patch = model!(core_v1::Pod, {"metadata": {"uid": uid, "resourceVersion": version},
                "status": {"conditions": current.status().conditions().items()}});
            if if_exists(self.pods.patch_by_name(pod_key, "status", &patch).await)?.is_some() {
                let pod_ref = self.pods.object_ref(pod);
                self.recorder
                    .warning(pod_ref, "NodeNotReady", "Node is not ready");
            }
        }
        Ok(())
    }
}
