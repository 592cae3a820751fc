//! Decides which pods and claims of a StatefulSet to create, update and delete, and computes its
//! status (upstream's `updateStatefulSet`). No I/O.
//!
//! With the policy `OrderedReady` a plan stops at the first pod that is not available. With
//! `Parallel` it has a command for each pod, but creates at most [`BURST_REPLICAS`] pods. The cost
//! of planning depends on the existing pods, not on `spec.replicas`.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::apps_v1::{PodManagementPolicyType, StatefulSetUpdateStrategyType};
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PodPhase;
use kontiki_api::{ObjectMeta, object};
use kontiki_json::Value;

use super::identity::{
    self, claim_names, has_identity_labels, new_claims, new_pod, ordinal, revision_of, statefulsets,
};
use super::retention::{self, ClaimOwnerChange, OrdinalPosition};
use crate::controller_utils::{BURST_REPLICAS, Owner, Rounding, scaled_value, to_i32};
use crate::views::{
    ClaimRetentionPolicy, ControllerRevision, PersistentVolumeClaim, Pod, StatefulSet,
    StatefulSetStatus,
};

/// The cluster state that the plan for a StatefulSet depends on.
pub struct ObservedStatefulSet<'a> {
    /// The pods that the StatefulSet controls.
    pub pods: &'a [Arc<Pod>],
    /// Uids of deleted pods that the informer still shows as running.
    pub expected_deletions: &'a HashSet<String>,
    /// Returns the claim with a name.
    pub get_claim: &'a dyn Fn(&str) -> Option<Arc<PersistentVolumeClaim>>,
    /// The revision that pods had before the update.
    pub current_revision: &'a ControllerRevision,
    /// The revision of the current template.
    pub update_revision: &'a ControllerRevision,
    /// The number of name collisions of revisions.
    pub collision_count: i32,
}

/// One step of a plan. The steps of a `Parallel` plan are independent of each other.
#[derive(Clone, Debug)]
pub enum StatefulSetCommand {
    /// Create the missing claims of a pod and then the pod.
    CreatePod {
        /// The pod.
        pod: Value,
        /// The claims.
        claims: Vec<Value>,
    },
    /// Create the missing claims of an existing pod.
    CreateClaims {
        /// The name of the pod.
        pod: String,
        /// The claims.
        claims: Vec<Value>,
    },
    /// Change the owners of a claim.
    SetClaimOwners(Arc<PersistentVolumeClaim>, ClaimOwnerChange),
    /// Set the labels of a pod's identity.
    SetIdentityLabels(Arc<Pod>, BTreeMap<&'static str, String>),
    /// Delete a pod.
    DeletePod(Arc<Pod>),
}

/// The writes for one StatefulSet.
#[derive(Debug, Default)]
pub struct StatefulSetPlan {
    /// Commands in their order of execution.
    pub commands: Vec<StatefulSetCommand>,
    /// The new status.
    pub status: StatefulSetStatus,
}

/// The JSON of a pod with its claims that counts as one creation.
const CREATION_BYTES: usize = 8192;

/// `Break` ends a plan with the policy `OrderedReady`.
type PlanControlFlow = std::ops::ControlFlow<()>;
const CONTINUE: PlanControlFlow = PlanControlFlow::Continue(());
const BLOCKED: PlanControlFlow = PlanControlFlow::Break(());

struct StatefulSetPlanner<'a> {
    set: &'a StatefulSet,
    observed: &'a ObservedStatefulSet<'a>,
    now: Timestamp,
    /// Whether pods are created and deleted one after the other.
    is_monotonic: bool,
    /// The size of the objects that the commands create, in units of [`CREATION_BYTES`].
    creations: usize,
    commands: Vec<StatefulSetCommand>,
}

/// Whether pods are created and deleted without waiting for others.
pub fn is_parallel(set: &StatefulSet) -> bool {
    set.spec.pod_management_policy == PodManagementPolicyType::Parallel
}

/// Plans the next commands and the status of a StatefulSet.
pub fn plan(
    set: &StatefulSet,
    observed: &ObservedStatefulSet<'_>,
    now: Timestamp,
) -> StatefulSetPlan {
    let mut planner = StatefulSetPlanner {
        set,
        observed,
        now,
        is_monotonic: !is_parallel(set),
        creations: 0,
        commands: Vec::new(),
    };
    let mut status = planner.status();
    if !set.metadata.is_deleting() {
        let deleted_for_update = planner.plan_commands();
        status.current_replicas -= deleted_for_update;
    }
    complete_rolling_update(set, &mut status);
    StatefulSetPlan {
        commands: planner.commands,
        status,
    }
}

/// After a complete update, the updated revision becomes the current one.
fn complete_rolling_update(set: &StatefulSet, status: &mut StatefulSetStatus) {
    let counts = [
        status.updated_replicas,
        status.ready_replicas,
        status.replicas,
    ];
    if counts == [set.replicas(); 3] {
        status.current_replicas = status.updated_replicas;
        status.current_revision.clone_from(&status.update_revision);
    }
}

impl StatefulSetPlanner<'_> {
    fn is_terminating(&self, pod: &Pod) -> bool {
        pod.metadata.is_deleting() || self.observed.expected_deletions.contains(&pod.metadata.uid)
    }

    fn is_ready(pod: &Pod) -> bool {
        pod.phase == PodPhase::Running && pod.ready
    }

    fn is_available(&self, pod: &Pod) -> bool {
        let min_ready_seconds = i64::from(self.set.spec.min_ready_seconds);
        !self.is_terminating(pod) && pod.is_available(min_ready_seconds, self.now)
    }

    fn status(&self) -> StatefulSetStatus {
        let (current, update) = (
            self.observed.current_revision,
            self.observed.update_revision,
        );
        let count = |is_counted: &dyn Fn(&Pod) -> bool| {
            let counted = self.observed.pods.iter().filter(|p| is_counted(p));
            to_i32(counted.count())
        };
        let has_revision = |p: &Pod, revision: &ControllerRevision| {
            !self.is_terminating(p) && revision_of(p) == revision.metadata.name
        };
        let min_ready_seconds = i64::from(self.set.spec.min_ready_seconds);
        StatefulSetStatus {
            observed_generation: self.set.metadata.generation,
            replicas: count(&|_| true),
            ready_replicas: count(&Self::is_ready),
            available_replicas: count(&|p| {
                Self::is_ready(p) && p.is_available(min_ready_seconds, self.now)
            }),
            current_replicas: count(&|p| has_revision(p, current)),
            updated_replicas: count(&|p| has_revision(p, update)),
            current_revision: current.metadata.name.clone(),
            update_revision: update.metadata.name.clone(),
            collision_count: Some(self.observed.collision_count),
        }
    }

    /// Plans the stages in order until one is blocked. Returns the number of pods that are deleted
    /// for the update.
    fn plan_commands(&mut self) -> i32 {
        let start = i64::from(self.set.spec.ordinals.start);
        let end = start + i64::from(self.set.replicas());
        let mut replicas: BTreeMap<i64, Arc<Pod>> = BTreeMap::new();
        // Upstream's word for the pods whose ordinals are out of range, which a scale-down deletes.
        let mut condemned: BTreeMap<i64, Arc<Pod>> = BTreeMap::new();
        for pod in self.observed.pods {
            if let Some(ordinal) = ordinal(&self.set.metadata, &pod.metadata) {
                let pods = if (start..end).contains(&ordinal) {
                    &mut replicas
                } else {
                    &mut condemned
                };
                pods.insert(ordinal, pod.clone());
            }
        }
        let mut next = Some(start).filter(|o| *o < end);
        while let Some(ordinal) = next {
            let flow = match replicas.get(&ordinal) {
                Some(pod) => self.plan_replica(ordinal, &pod.clone()),
                None => self.plan_missing_pod(ordinal),
            };
            if self.is_monotonic && flow.is_break() {
                return 0;
            }
            next = if self.creations < BURST_REPLICAS {
                Some(ordinal + 1).filter(|o| *o < end)
            } else {
                replicas.range(ordinal + 1..).next().map(|(o, _)| *o)
            };
        }
        for (ordinal, pod) in &condemned {
            self.sync_claim_owners(*ordinal, &pod.metadata, OrdinalPosition::ScaledDown);
        }
        let is_available = |p: &&Arc<Pod>| self.is_available(p);
        let first_unavailable = (start..end)
            .map(|ordinal| replicas.get(&ordinal))
            .find(|pod| pod.as_ref().is_none_or(|p| !is_available(p)))
            .unwrap_or_else(|| condemned.values().find(|p| !is_available(p)))
            .map(|p| p.metadata.uid.clone());
        for pod in condemned.values().rev() {
            let flow = self.plan_condemned(pod, first_unavailable.as_deref());
            if self.is_monotonic && flow.is_break() {
                return 0;
            }
        }
        match self.set.spec.update_strategy.kind.variant() {
            Some(StatefulSetUpdateStrategyType::OnDelete) => 0,
            _ => self.plan_update(start..end, &replicas),
        }
    }

    /// Creates a missing pod. Without a partition, pods below `currentReplicas` still get the
    /// current revision during an update.
    fn plan_missing_pod(&mut self, ordinal: i64) -> PlanControlFlow {
        let claim_names = claim_names(self.set, ordinal);
        let name = identity::pod_name(&self.set.metadata, ordinal);
        let pod_metadata = ObjectMeta {
            name,
            ..ObjectMeta::default()
        };
        let pod = Owner::new(known::pods(), &pod_metadata);
        let is_unusable = |c: &PersistentVolumeClaim| {
            c.metadata.is_deleting() || retention::is_owned_by_earlier_pod(&c.metadata, &pod)
        };
        let mut existing = claim_names
            .iter()
            .filter_map(|n| (self.observed.get_claim)(n));
        if existing.any(|c| is_unusable(&c)) {
            // The claim is being deleted, or will be deleted with an earlier pod. The new pod needs
            // a new claim.
            return BLOCKED;
        }
        let strategy = &self.set.spec.update_strategy;
        let with_current_revision = match &strategy.rolling_update {
            Some(rolling) => rolling.partition,
            None if strategy.kind == StatefulSetUpdateStrategyType::RollingUpdate => {
                self.set.status.current_replicas
            }
            None => 0,
        };
        let start = i64::from(self.set.spec.ordinals.start);
        let revision = if ordinal < start + i64::from(with_current_revision) {
            self.observed.current_revision
        } else {
            self.observed.update_revision
        };
        let pod = new_pod(self.set, revision, ordinal);
        let claims = self.missing_claims(ordinal);
        self.count_creation(claims.iter().chain([&pod]));
        self.commands
            .push(StatefulSetCommand::CreatePod { pod, claims });
        BLOCKED
    }

    /// Large objects count as several creations, which bounds the memory of a plan.
    fn count_creation<'v>(&mut self, objects: impl Iterator<Item = &'v Value>) {
        let bytes: usize = objects.map(|object| object.to_string().len()).sum();
        self.creations += bytes.div_ceil(CREATION_BYTES);
    }

    fn plan_replica(&mut self, ordinal: i64, pod: &Arc<Pod>) -> PlanControlFlow {
        let is_terminating = self.is_terminating(pod);
        if pod.is_terminated() {
            // Pods are restarted whatever their exit code was: it may be due to an eviction or a
            // reboot.
            if !is_terminating {
                self.commands
                    .push(StatefulSetCommand::DeletePod(pod.clone()));
            }
            return BLOCKED;
        }
        let is_pending = pod.phase.or(PodPhase::Pending) == PodPhase::Pending;
        if is_pending {
            let has_room = self.creations < BURST_REPLICAS;
            let claims = if has_room {
                self.missing_claims(ordinal)
            } else {
                Vec::new()
            };
            if !claims.is_empty() {
                self.count_creation(claims.iter());
                let pod = pod.metadata.name.clone();
                self.commands
                    .push(StatefulSetCommand::CreateClaims { pod, claims });
            }
            self.sync_claim_owners(ordinal, &pod.metadata, OrdinalPosition::InRange);
        }
        if self.is_monotonic && !(Self::is_ready(pod) && self.is_available(pod)) {
            return BLOCKED;
        }
        if !has_identity_labels(pod) {
            let labels = identity::identity_labels(&pod.metadata.name, ordinal);
            self.commands
                .push(StatefulSetCommand::SetIdentityLabels(pod.clone(), labels));
        }
        if !is_pending {
            self.sync_claim_owners(ordinal, &pod.metadata, OrdinalPosition::InRange);
        }
        CONTINUE
    }

    /// Deletes a pod whose ordinal is out of range. With `OrderedReady` all other pods must be
    /// available first.
    fn plan_condemned(
        &mut self,
        pod: &Arc<Pod>,
        first_unavailable: Option<&str>,
    ) -> PlanControlFlow {
        if self.is_terminating(pod) {
            return BLOCKED;
        }
        let is_first_unavailable = first_unavailable == Some(pod.metadata.uid.as_str());
        let is_available = Self::is_ready(pod) && self.is_available(pod);
        if self.is_monotonic && !is_available && !is_first_unavailable {
            return BLOCKED;
        }
        self.commands
            .push(StatefulSetCommand::DeletePod(pod.clone()));
        BLOCKED
    }

    /// Deletes pods with an old revision, the highest ordinal first. Returns their number.
    fn plan_update(
        &mut self,
        ordinals: std::ops::Range<i64>,
        replicas: &BTreeMap<i64, Arc<Pod>>,
    ) -> i32 {
        let rolling = self
            .set
            .spec
            .update_strategy
            .rolling_update
            .clone()
            .unwrap_or_default();
        let first_updated = ordinals.start + i64::from(rolling.partition.max(0));
        let is_available = |p: &Arc<Pod>| self.is_available(p);
        let is_outdated = |p: &Arc<Pod>| {
            revision_of(p) != self.observed.update_revision.metadata.name && !self.is_terminating(p)
        };
        let mut deleted = Vec::new();
        if rolling.max_unavailable.is_some() {
            // `false`: a percentage is rounded down.
            let max = scaled_value(
                rolling.max_unavailable.as_ref(),
                self.set.replicas(),
                Rounding::Down,
            );
            let available = replicas.values().filter(|p| is_available(p)).count();
            let desired = usize::try_from(self.set.replicas()).unwrap_or(0);
            let unavailable = desired.saturating_sub(available);
            let max = usize::try_from(max.max(1)).unwrap_or(1);
            let candidates = replicas.range(first_updated..).rev().map(|(_, pod)| pod);
            // Pods that have ended are deleted already.
            let outdated = candidates.filter(|p| is_outdated(p) && !p.is_terminated());
            let (working, broken): (Vec<_>, Vec<_>) = outdated.partition(|p| is_available(p));
            // Replacing a broken pod costs no availability, and the update may be its repair.
            let repairs = max.saturating_sub(unavailable.saturating_sub(broken.len()));
            deleted.extend(broken.into_iter().take(repairs).cloned());
            let allowed = max.saturating_sub(unavailable);
            deleted.extend(working.into_iter().take(allowed).cloned());
        } else {
            for ordinal in (first_updated..ordinals.end).rev() {
                match replicas.get(&ordinal) {
                    Some(pod) if is_outdated(pod) => {
                        deleted.push(pod.clone());
                        break;
                    }
                    Some(pod) if is_available(pod) => {}
                    _ => break,
                }
            }
        }
        let count = to_i32(deleted.len());
        self.commands
            .extend(deleted.into_iter().map(StatefulSetCommand::DeletePod));
        count
    }

    fn retention_policy(&self) -> &ClaimRetentionPolicy {
        &self.set.spec.persistent_volume_claim_retention_policy
    }

    fn missing_claims(&self, ordinal: i64) -> Vec<Value> {
        let mut claims = new_claims(self.set, ordinal);
        claims.retain(|c| (self.observed.get_claim)(object::name(c)).is_none());
        claims
    }

    /// Updates the owner references of a pod's claims according to the retention policy.
    fn sync_claim_owners(&mut self, ordinal: i64, pod: &ObjectMeta, position: OrdinalPosition) {
        let set = Owner::new(statefulsets(), &self.set.metadata);
        let pod = Owner::new(known::pods(), pod);
        for name in claim_names(self.set, ordinal) {
            let Some(claim) = (self.observed.get_claim)(&name) else {
                continue;
            };
            let change =
                retention::plan(&claim.metadata, self.retention_policy(), set, pod, position);
            if let Some(change) = change {
                self.commands
                    .push(StatefulSetCommand::SetClaimOwners(claim, change));
            }
        }
    }
}

#[cfg(test)]
mod tests;
