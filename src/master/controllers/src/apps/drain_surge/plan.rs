//! Decides which pods of a Deployment wait for a replacement before a drain evicts them.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::apps_v1::ReplicaSetConditionType;
use kontiki_api::conditions;
use kontiki_api::core_v1::{PodConditionType, TaintEffect};
use kontiki_api::labels::Selector;
use kontiki_api::taints::is_tolerated;
use kontiki_reconcile::drain::{DrainRequest, DrainStatus, PodDrainState};
use kontiki_reconcile::volumes::is_for_many_nodes;

use crate::apps::deployment::max_replicas;
use crate::views::{Deployment, NodeView, PersistentVolumeClaim, Pod, ReplicaSet};

use PodDrainState::{Overdue, Replaced, Surging, Unreplaceable, Waiting, Withdrawing, Withdrawn};

/// How long proxies and gateways get to follow the EndpointSlices. A process that ends at SIGTERM
/// would refuse the connections that they send meanwhile.
const PROPAGATION_TIME: SignedDuration = SignedDuration::from_secs(3);
/// How long a replacement may fit no node. Pods that end at the same time can still make room.
const UNSCHEDULABLE_SECONDS_MAX: i64 = 15;

/// The drain of one node.
pub(super) struct NodeDrain {
    pub(super) status: DrainStatus,
    wait_seconds: u32,
}

impl NodeDrain {
    pub(super) fn new(request: DrainRequest, status: Option<DrainStatus>, now: Timestamp) -> Self {
        NodeDrain {
            status: status.unwrap_or_else(|| DrainStatus {
                since: now,
                pods: BTreeMap::new(),
            }),
            wait_seconds: request.wait_seconds,
        }
    }

    fn timeout(&self, now: Timestamp) -> Option<Obstacle> {
        let seconds = self.wait_seconds;
        let has_passed = now.duration_since(self.status.since).as_secs() >= seconds.into();
        has_passed.then_some(Obstacle::Timeout { seconds })
    }
}

/// Finds a claim in the namespace of the Deployment.
type FindClaim<'a> = &'a dyn Fn(&str) -> Option<Arc<PersistentVolumeClaim>>;

/// A Deployment that has a pod on a node that is drained.
pub(super) struct ObservedDeployment<'a> {
    pub(super) deployment: &'a Deployment,
    pub(super) sets: &'a [Arc<ReplicaSet>],
    pub(super) pods: &'a [Arc<Pod>],
    /// Whether [`is_free_for`] is true for any node.
    pub(super) has_free_node: &'a dyn Fn(&Pod) -> bool,
    pub(super) claim: FindClaim<'a>,
    /// Whether a Service still sends new connections to a pod.
    pub(super) gets_connections: &'a dyn Fn(&Pod) -> bool,
}

/// Why a pod is evicted before a replacement is available.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the strategy allows no surge")]
    NoSurge,
    #[error("no other node accepts the pod")]
    NoFreeNode,
    #[error("only one node at a time can use the claim {0}")]
    ExclusiveClaim(String),
    #[error("only one node at a time can use its disk")]
    ExclusiveDisk,
    #[error("the replacement cannot be created: {0}")]
    NotCreated(String),
    #[error("the replacement fits no node: {0}")]
    Unschedulable(String),
    #[error("no replacement became available within {seconds} s")]
    Timeout { seconds: u32 },
}

/// The reason and the message of an Event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DrainNotice {
    Normal(&'static str, String),
    Warning(&'static str, String),
}

/// The next state of a pod. Pods without one are evicted at once.
#[derive(Debug)]
pub(super) struct PodStep<'a> {
    pub(super) pod: &'a Pod,
    pub(super) state: PodDrainState,
    pub(super) notice: Option<DrainNotice>,
}

/// Whether a replacement of a pod may run on a node, if there is room.
pub(super) fn is_free_for(node: &NodeView, pod: &Pod) -> bool {
    let spec = &pod.spec;
    let mut taints = node.spec.taints.iter();
    let required = spec.affinity.node_affinity.required.as_ref();
    node.metadata.name != pod.node_name
        && !node.spec.unschedulable
        && node.is_ready()
        && taints.all(|t| {
            t.effect == TaintEffect::PreferNoSchedule || is_tolerated(&spec.tolerations, t)
        })
        && (spec.node_selector.is_empty()
            || Selector::from_map(&spec.node_selector).matches(&node.metadata.labels))
        && required.is_none_or(|required| required.matches(&node.metadata))
}

/// The obstacle that is known without trying a replacement.
pub(super) fn lasting_obstacle(
    deployment: &Deployment,
    pod: &Pod,
    has_free_node: bool,
    claim: FindClaim<'_>,
) -> Option<Obstacle> {
    let is_exclusive = |name: &str| {
        claim(name).is_some_and(|claim| !claim.spec.access_modes.iter().any(is_for_many_nodes))
    };
    let mut claims = pod.spec.pvcs.iter();
    let mut disks = pod.spec.inline_network_disks.iter();
    if max_replicas(deployment) <= deployment.replicas() {
        Some(Obstacle::NoSurge)
    } else if let Some(claim) = claims.find(|c| !c.is_ephemeral && is_exclusive(&c.name)) {
        Some(Obstacle::ExclusiveClaim(claim.name.clone()))
    } else if disks.any(|disk| disk.conflicts(disk)) {
        Some(Obstacle::ExclusiveDisk)
    } else {
        (!has_free_node).then_some(Obstacle::NoFreeNode)
    }
}

/// A pod on a node that is drained.
struct LeavingPod<'a> {
    pod: &'a Pod,
    drain: &'a NodeDrain,
    before: Option<PodDrainState>,
}

impl LeavingPod<'_> {
    fn has_replacement(&self) -> bool {
        self.before.is_some_and(PodDrainState::has_replacement)
    }
}

/// Plans the pods of a Deployment on the nodes in `drains`. They are held if no available pod is on
/// another node, and are then replaced one at a time.
pub(super) fn plan<'a>(
    observed: &ObservedDeployment<'a>,
    drains: &'a BTreeMap<String, NodeDrain>,
    now: Timestamp,
) -> Vec<PodStep<'a>> {
    let deployment = observed.deployment;
    if deployment.metadata.is_deleting() || deployment.replicas() == 0 {
        return Vec::new();
    }
    let is_available = |pod: &Pod| pod.is_available(deployment.spec.min_ready_seconds.into(), now);
    let mut leaving = Vec::new();
    let mut staying = None;
    for pod in observed.pods.iter().filter(|pod| pod.is_active()) {
        match drains.get(&pod.node_name) {
            Some(drain) => leaving.push(LeavingPod {
                pod,
                drain,
                before: drain.status.pods.get(&pod.metadata.key()).copied(),
            }),
            None if is_available(pod) => staying = Some(&**pod),
            None => {}
        }
    }
    leaving.sort_by_key(|l| &l.pod.metadata.name);
    // A held pod can serve too. Otherwise two pods would wait for one another when the node of the
    // replacement is drained as well.
    let is_held = |l: &&LeavingPod<'_>| l.before == Some(Waiting) && is_available(l.pod);
    let successor = staying.or(leaving.iter().find(is_held).map(|l| l.pod));
    let sizes = observed.sets.iter().map(|set| set.replicas());
    let rollout_uses_surge = sizes.fold(0, i32::saturating_add) >= max_replicas(deployment);
    let mut drain_uses_surge = leaving.iter().any(LeavingPod::has_replacement);
    let mut steps = Vec::new();
    for leaving in &leaving {
        let LeavingPod { pod, drain, before } = *leaving;
        let (state, obstacle) = match (before, staying) {
            (Some(Unreplaceable), _) => (Unreplaceable, None),
            (Some(state), _) if state.has_replacement() => match successor {
                Some(_) => (withdraw(observed, leaving, state, now), None),
                None => await_replacement(observed, leaving, now),
            },
            _ if !pod.ready => continue,
            (None, Some(_)) => continue,
            (Some(_), Some(_)) if rollout_uses_surge || drain.timeout(now).is_some() => continue,
            _ => {
                let has_free_node = (observed.has_free_node)(pod);
                let lasting = lasting_obstacle(deployment, pod, has_free_node, observed.claim);
                match lasting.or_else(|| drain.timeout(now)) {
                    Some(obstacle) => (Unreplaceable, Some(obstacle)),
                    None if rollout_uses_surge || drain_uses_surge => (Waiting, None),
                    None => (Surging, None),
                }
            }
        };
        drain_uses_surge |= state.has_replacement();
        let notice = notice(pod, state, obstacle, successor).filter(|_| before != Some(state));
        steps.push(PodStep { pod, state, notice });
    }
    steps
}

/// The next state of a pod whose Deployment has another available pod.
fn withdraw(
    observed: &ObservedDeployment<'_>,
    leaving: &LeavingPod<'_>,
    state: PodDrainState,
    now: Timestamp,
) -> PodDrainState {
    let may_wait = leaving.drain.timeout(now).is_none();
    match state {
        Withdrawing if may_wait && (observed.gets_connections)(leaving.pod) => Withdrawing,
        Withdrawing => Withdrawn(now),
        Withdrawn(since) if now.duration_since(since).abs() < PROPAGATION_TIME => state,
        Withdrawn(_) | Replaced => Replaced,
        _ => Withdrawing,
    }
}

/// The next state of a pod whose replacement is not available.
fn await_replacement(
    observed: &ObservedDeployment<'_>,
    leaving: &LeavingPod<'_>,
    now: Timestamp,
) -> (PodDrainState, Option<Obstacle>) {
    let owner = leaving.pod.metadata.controller().map(|owner| &owner.uid);
    let mut sets = observed.sets.iter();
    let set = sets.find(|set| Some(&set.metadata.uid) == owner);
    let failure = ReplicaSetConditionType::ReplicaFailure;
    // Further attempts would raise the ReplicaSet's backoff, and so prolong the outage.
    if let Some(failure) = set.and_then(|set| conditions::find(&set.status.conditions, failure)) {
        let obstacle = Obstacle::NotCreated(failure.message.clone());
        return (Unreplaceable, Some(obstacle));
    }
    let siblings = observed.pods.iter();
    let mut siblings = siblings.filter(|p| p.metadata.controller().map(|o| &o.uid) == owner);
    let unschedulable = siblings.find_map(|pod| unschedulable(pod, now));
    match unschedulable.or_else(|| leaving.drain.timeout(now)) {
        None if leaving.before != Some(Overdue) => (Surging, None),
        obstacle => (Overdue, obstacle),
    }
}

fn unschedulable(pod: &Pod, now: Timestamp) -> Option<Obstacle> {
    let condition = conditions::find(&pod.conditions, PodConditionType::PodScheduled)?;
    let since: Timestamp = condition.last_transition_time.as_deref()?.parse().ok()?;
    let is_stuck = pod.is_active()
        && condition.reason == "Unschedulable"
        && pod.nominated_node_name.is_empty()
        && now.duration_since(since).as_secs() >= UNSCHEDULABLE_SECONDS_MAX;
    is_stuck.then(|| Obstacle::Unschedulable(condition.message.clone()))
}

/// The Event for a pod that enters a state.
fn notice(
    pod: &Pod,
    state: PodDrainState,
    obstacle: Option<Obstacle>,
    successor: Option<&Pod>,
) -> Option<DrainNotice> {
    let name = &pod.metadata.name;
    let node = &pod.node_name;
    Some(match (state, obstacle, successor) {
        (_, Some(obstacle), _) => DrainNotice::Warning(
            "DrainWithoutReplacement",
            format!("The drain of node {node} evicts pod {name} without a replacement: {obstacle}"),
        ),
        (Surging, _, _) => DrainNotice::Normal(
            "SurgingForDrain",
            format!("Starting a replacement for pod {name} before node {node} is drained"),
        ),
        (Replaced, _, Some(successor)) => DrainNotice::Normal(
            "ReplacedForDrain",
            format!(
                "Pod {} is available, so the drain of node {node} can evict pod {name}",
                successor.metadata.name
            ),
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
