//! The controller that keeps Deployments available while Kontiki drains a node. It writes only the
//! Node's [`DrainStatus`], on which three parties act: the ReplicaSet controller starts a
//! replacement, the endpoint controllers take the old pod out of its Services, and the client that
//! drains evicts it.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::policy_v1::PodDisruptionBudgetStatus;
use kontiki_reconcile::drain::{DrainRequest, DrainStatus, REQUEST_ANNOTATION, STATUS_ANNOTATION};
use kontiki_reconcile::{
    Action, CallError, Client, EventRecorder, Informer, ListParams, ObjectRef, Reconciler,
};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::controller_utils::{
    add_controller_indexer, add_drain_indexer, add_node_indexer, controlled_by, draining_nodes,
    has_drain_annotation, pods_on_node,
};
use crate::discovery::endpointslice::plan::MANAGED_BY_VALUE;
use crate::discovery::managed_endpointslices::ManagedEndpointSlices;
use crate::views::{
    Deployment, NodeView, PersistentVolumeClaim, Pod, PodDisruptionBudget, ReplicaSet,
};

use plan::{DrainNotice, NodeDrain, ObservedDeployment};

const NAME: &str = "drain-surge-controller";
/// A plan depends on five kinds and on time, and drains are rare, so it is simply repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct DrainSurgeController {
    nodes: CachedClient<NodeView>,
    pods: Informer<Pod>,
    sets: Informer<ReplicaSet>,
    deployments: Informer<Deployment>,
    claims: Informer<PersistentVolumeClaim>,
    slices: ManagedEndpointSlices,
    recorder: EventRecorder,
    context: ControllerContext,
}

/// The next status of a Node, and the Events that follow once it is written.
struct NodeUpdate {
    status: DrainStatus,
    notices: Vec<(ObjectRef, DrainNotice)>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let controller = DrainSurgeController {
        nodes: context.cached_client(known::nodes(), NAME),
        pods: context.informer(known::pods()),
        sets: context.informer(known::replicasets()),
        deployments: context.informer(known::deployments()),
        claims: context.informer(known::persistentvolumeclaims()),
        slices: ManagedEndpointSlices::managed_by(context, MANAGED_BY_VALUE, NAME),
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    add_drain_indexer(&controller.nodes);
    add_node_indexer(&controller.pods);
    add_controller_indexer(&controller.pods);
    add_controller_indexer(&controller.sets);
    // All drains share one key, because a Deployment can have pods on several of their nodes.
    let queue = queue_of(&controller.nodes, |node| {
        has_drain_annotation(node).then_some(())
    });
    context.run(&queue, 1, controller);
}

#[async_trait]
impl Reconciler<()> for DrainSurgeController {
    fn name(&self) -> &'static str {
        "drain-surge"
    }

    async fn reconcile(&self, (): &()) -> Result<Action, CallError> {
        tokio::join!(
            self.nodes.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.sets.wait_for_sync(),
            self.deployments.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.slices.wait_for_sync()
        );
        let nodes = draining_nodes(&self.nodes);
        let mut updates = self.plan(&nodes);
        let mut result = Ok(Action::from((!updates.is_empty()).then_some(POLL_INTERVAL)));
        for node in &nodes {
            if let Err(error) = self.write(node, updates.remove(&node.metadata.name)).await {
                result = Err(error);
            }
        }
        result
    }
}

impl DrainSurgeController {
    /// The updates of the nodes that have a request, by their names.
    fn plan(&self, nodes: &[Arc<NodeView>]) -> BTreeMap<String, NodeUpdate> {
        let now = self.context.clock.now();
        let mut drains = BTreeMap::new();
        let mut updates = BTreeMap::new();
        let mut deployments = BTreeMap::new();
        for node in nodes {
            let Some(request) = DrainRequest::of(node) else {
                continue;
            };
            let name = &node.metadata.name;
            let drain = NodeDrain::new(request, DrainStatus::of(node), now);
            let status = DrainStatus {
                since: drain.status.since,
                pods: BTreeMap::new(),
            };
            let notices = Vec::new();
            updates.insert(name.clone(), NodeUpdate { status, notices });
            drains.insert(name.clone(), drain);
            let pods = pods_on_node(&self.pods, name);
            let owners = pods.iter().filter_map(|pod| self.deployment_of(pod));
            deployments.extend(owners.map(|d| (d.metadata.uid.clone(), d)));
        }
        for (uid, deployment) in &deployments {
            let namespace = &deployment.metadata.namespace;
            let mut sets = controlled_by(&self.sets, uid);
            sets.retain(|set| set.metadata.namespace == *namespace);
            let pods_of = |set: &Arc<ReplicaSet>| controlled_by(&self.pods, &set.metadata.uid);
            let mut pods = Vec::from_iter(sets.iter().flat_map(pods_of));
            pods.retain(|pod| pod.metadata.namespace == *namespace);
            let observed = ObservedDeployment {
                deployment,
                sets: &sets,
                pods: &pods,
                has_free_node: &|pod| self.nodes.list().iter().any(|n| plan::is_free_for(n, pod)),
                claim: &|name| self.claims.get(namespace, name),
                gets_connections: &|pod| self.gets_connections(pod),
            };
            for step in plan::plan(&observed, &drains, now) {
                let Some(update) = updates.get_mut(&step.pod.node_name) else {
                    continue;
                };
                let key = step.pod.metadata.key();
                update.status.pods.insert(key, step.state);
                let about = ObjectRef::new(known::deployments(), &deployment.metadata);
                update.notices.extend(step.notice.map(|n| (about, n)));
            }
        }
        updates
    }

    fn deployment_of(&self, pod: &Pod) -> Option<Arc<Deployment>> {
        let namespace = &pod.metadata.namespace;
        let set = self.sets.get(namespace, &pod.metadata.controller()?.name)?;
        let owner = set.metadata.controller()?;
        self.deployments.get(namespace, &owner.name)
    }

    /// Whether an EndpointSlice has the pod, and not as terminating.
    fn gets_connections(&self, pod: &Pod) -> bool {
        let slices = self.slices.in_namespace(&pod.metadata.namespace);
        slices.iter().flat_map(|s| &s.endpoints).any(|endpoint| {
            let target = endpoint.target_ref.as_ref();
            target.is_some_and(|t| t.uid == pod.metadata.uid)
                && endpoint.conditions.terminating != Some(true)
        })
    }

    async fn write(&self, node: &NodeView, update: Option<NodeUpdate>) -> Result<(), CallError> {
        let Some(NodeUpdate { status, notices }) = update else {
            // Otherwise the next `kubectl cordon` would revive the request.
            let patch = model!(core_v1::Node, {
                "metadata": {"annotations": {REQUEST_ANNOTATION: null, STATUS_ANNOTATION: null}},
            });
            return self.nodes.patch(node, patch).await;
        };
        if DrainStatus::of(node).as_ref() == Some(&status) {
            return Ok(());
        }
        let text = Value::serialized(&status).to_string();
        let patch = model!(core_v1::Node, {"metadata": {"annotations": {STATUS_ANNOTATION: text}}});
        self.nodes.patch(node, patch).await?;
        for (about, notice) in notices {
            match notice {
                DrainNotice::Normal(reason, text) => self.recorder.normal(about, reason, text),
                DrainNotice::Warning(reason, text) => self.recorder.warning(about, reason, text),
            }
        }
        Ok(())
    }
}

/// Whether a budget that allows no eviction now will allow one during a drain, because its only
/// healthy pod is replaced first.
///
/// # Errors
/// The API does not respond, or refuses a call.
pub async fn is_met_by_surge(
    client: &Client,
    budget: &PodDisruptionBudget,
) -> Result<bool, CallError> {
    let status = PodDisruptionBudgetStatus::of(&budget.status);
    if status.current_healthy().get() != 1 || status.desired_healthy().get() > 1 {
        return Ok(false);
    }
    let namespace = &budget.metadata.namespace;
    let in_namespace = || ListParams {
        namespace: namespace.clone(),
        ..ListParams::default()
    };
    let pods: Vec<Pod> = client.list(known::pods(), in_namespace()).await?;
    let selector = budget.selector();
    let is_healthy = |p: &&Pod| p.ready && p.is_active() && selector.matches(&p.metadata.labels);
    let healthy = pods.iter().find(is_healthy);
    let Some((pod, owner)) = healthy.and_then(|pod| Some((pod, pod.metadata.controller()?))) else {
        return Ok(false);
    };
    let set = client.get_opt::<ReplicaSet>(known::replicasets(), namespace, &owner.name);
    let set = set.await?.filter(|set| set.metadata.uid == owner.uid);
    let Some(owner) = set.as_ref().and_then(|set| set.metadata.controller()) else {
        return Ok(false);
    };
    let deployment = client.get_opt::<Deployment>(known::deployments(), namespace, &owner.name);
    let Some(deployment) = deployment.await? else {
        return Ok(false);
    };
    let claims = client.list(known::persistentvolumeclaims(), in_namespace());
    let claims: Vec<PersistentVolumeClaim> = claims.await?;
    let claim = |name: &str| {
        let found = claims.iter().find(|claim| claim.metadata.name == name);
        found.cloned().map(Arc::new)
    };
    let nodes: Vec<NodeView> = client.list(known::nodes(), ListParams::default()).await?;
    let has_free_node = nodes.iter().any(|node| plan::is_free_for(node, pod));
    Ok(plan::lasting_obstacle(&deployment, pod, has_free_node, &claim).is_none())
}
