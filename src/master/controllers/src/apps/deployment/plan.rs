//! Decides the next step of a Deployment's rollout or scaling. No I/O.
//!
//! The following step is planned when the informers show the writes of this step.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::apps_v1::DeploymentStrategyType;
use kontiki_api::conditions;
use kontiki_api::core_v1::ConditionStatus;

use super::annotations::{DESIRED_REPLICAS, MAX_REPLICAS, REVISION, int_annotation};
use super::limits::{max_replicas, new_replica_set_size, replica_set_proportion, rolling_limits};
use super::revision::{
    creation_order, find_new_replica_set, missing_replica_set_annotations, replica_set_name,
    revision, template_hash,
};
use super::status::{self, PROGRESSING, new_condition};
use crate::controller_utils::workload_conditions;
use crate::views::{Deployment, DeploymentStatus, ReplicaSet};

/// What to do if no ReplicaSet has the current template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IfAbsent {
    Create,
    Skip,
}

/// One API write of a step.
#[derive(Clone, Debug)]
pub enum DeploymentCommand {
    /// Create the ReplicaSet for the current template.
    CreateReplicaSet {
        /// The hash of the template, for the name and the labels.
        hash: String,
        /// The size of the ReplicaSet.
        replicas: i32,
        /// The annotations of the ReplicaSet.
        annotations: BTreeMap<String, String>,
    },
    /// Change the size of a ReplicaSet.
    Scale {
        /// The ReplicaSet.
        set: Arc<ReplicaSet>,
        /// The new size.
        replicas: i32,
        /// Annotations to set in the same patch.
        annotations: BTreeMap<String, String>,
    },
    /// Update annotations and `minReadySeconds` of the new ReplicaSet.
    SetAnnotationsAndMinReadySeconds {
        /// The ReplicaSet.
        set: Arc<ReplicaSet>,
        /// Annotations to set.
        annotations: BTreeMap<String, String>,
    },
    /// Delete an old ReplicaSet beyond `revisionHistoryLimit`.
    DeleteReplicaSet(Arc<ReplicaSet>),
    /// Set the revision annotation of the Deployment.
    SetRevision(String),
    /// Set the status of the Deployment.
    SetStatus(DeploymentStatus),
}

/// The next step for one Deployment.
#[derive(Debug, Default)]
pub struct DeploymentPlan {
    /// Commands in their order of execution.
    pub commands: Vec<DeploymentCommand>,
    /// The time until the progress deadline, in seconds.
    pub requeue_after_seconds: Option<i64>,
}

/// A Deployment with its ReplicaSets.
struct Rollout<'a> {
    deployment: &'a Deployment,
    all_sets: &'a [Arc<ReplicaSet>],
    new_set: Option<Arc<ReplicaSet>>,
    /// The other ReplicaSets, the oldest first.
    old_sets: Vec<Arc<ReplicaSet>>,
    now: Timestamp,
    commands: Vec<DeploymentCommand>,
}

/// Plans the next step. `has_old_pods` gets the new ReplicaSet, and returns whether any other
/// ReplicaSet has pods.
pub fn plan(
    deployment: &Deployment,
    sets: &[Arc<ReplicaSet>],
    has_old_pods: impl Fn(Option<&ReplicaSet>) -> bool,
    now: Timestamp,
) -> DeploymentPlan {
    let new = find_new_replica_set(deployment, sets).cloned();
    let mut old: Vec<_> = sets
        .iter()
        .filter(|s| {
            new.as_ref()
                .is_none_or(|n| n.metadata.uid != s.metadata.uid)
        })
        .cloned()
        .collect();
    old.sort_by_key(|s| creation_order(s));
    let rollout = Rollout {
        deployment,
        all_sets: sets,
        new_set: new,
        old_sets: old,
        now,
        commands: Vec::new(),
    };
    if deployment.metadata.is_deleting() {
        let new_status = rollout.status_with_counts();
        return rollout.into_plan(new_status, None);
    }
    if let Some(new_status) = rollout.status_after_pause_change() {
        return rollout.into_plan(new_status, None);
    }
    if deployment.spec.paused || rollout.is_scaling_event() {
        return rollout.scale();
    }
    match deployment.spec.strategy.kind.variant() {
        Some(DeploymentStrategyType::Recreate) => rollout.recreate(has_old_pods),
        _ => rollout.rolling_update(),
    }
}

impl Rollout<'_> {
    fn total_replicas(&self) -> i32 {
        let sizes = self.all_sets.iter().map(|s| s.replicas());
        sizes.fold(0, i32::saturating_add)
    }

    fn status_with_counts(&self) -> DeploymentStatus {
        let new = self.new_set.as_deref();
        status::status_with_counts_and_availability(self.deployment, self.all_sets, new, self.now)
    }

    /// The annotations in which a ReplicaSet keeps the size of the Deployment.
    fn size_annotations(&self) -> [(String, String); 2] {
        [
            (DESIRED_REPLICAS, self.deployment.replicas()),
            (MAX_REPLICAS, max_replicas(self.deployment)),
        ]
        .map(|(name, replicas)| (name.to_owned(), replicas.to_string()))
    }

    fn into_plan_without_status(self) -> DeploymentPlan {
        DeploymentPlan {
            commands: self.commands,
            requeue_after_seconds: None,
        }
    }

    fn into_plan(
        mut self,
        status: DeploymentStatus,
        requeue_after_seconds: Option<i64>,
    ) -> DeploymentPlan {
        if status != self.deployment.status {
            self.commands.push(DeploymentCommand::SetStatus(status));
        }
        DeploymentPlan {
            commands: self.commands,
            requeue_after_seconds,
        }
    }

    fn into_plan_with_rollout_status(self) -> DeploymentPlan {
        let (new_status, remaining) = status::rollout_status(
            self.deployment,
            self.all_sets,
            self.new_set.as_deref(),
            self.now,
        );
        self.into_plan(new_status, remaining)
    }

    /// The status with the condition for a change of `paused`. While a Deployment is paused, the
    /// progress deadline does not count.
    fn status_after_pause_change(&self) -> Option<DeploymentStatus> {
        status::progress_deadline_seconds(self.deployment)?;
        let current = conditions::find(&self.deployment.status.conditions, PROGRESSING);
        if current.is_some_and(|c| c.reason == "ProgressDeadlineExceeded") {
            return None;
        }
        let says_paused = current.is_some_and(|c| c.reason == "DeploymentPaused");
        let (reason, text) = match (self.deployment.spec.paused, says_paused) {
            (true, false) => ("DeploymentPaused", "Deployment is paused"),
            (false, true) => ("DeploymentResumed", "Deployment is resumed"),
            _ => return None,
        };
        let mut new_status = self.deployment.status.clone();
        workload_conditions::set(
            &mut new_status.conditions,
            new_condition(
                PROGRESSING,
                ConditionStatus::Unknown,
                reason,
                text.into(),
                self.now,
            ),
        );
        Some(new_status)
    }

    /// Whether `spec.replicas` has changed since the ReplicaSets were last scaled.
    fn is_scaling_event(&self) -> bool {
        let desired = |s: &&Arc<ReplicaSet>| int_annotation(&s.metadata, DESIRED_REPLICAS);
        self.all_sets
            .iter()
            .filter(|s| s.replicas() > 0)
            .filter_map(|s| desired(&s))
            .any(|n| n != i64::from(self.deployment.replicas()))
    }

    /// Scales a ReplicaSet, and stores the size of the Deployment in its annotations. Returns false
    /// if nothing changes.
    fn scale_to(&mut self, set: &Arc<ReplicaSet>, replicas: i32) -> bool {
        let mut annotations = BTreeMap::from(self.size_annotations());
        annotations.retain(|name, value| set.metadata.annotations.get(name) != Some(&*value));
        if set.replicas() == replicas && annotations.is_empty() {
            return false;
        }
        self.commands.push(DeploymentCommand::Scale {
            set: set.clone(),
            replicas,
            annotations,
        });
        true
    }

    /// Updates annotations and revision of the new ReplicaSet, or acts on `if_absent`. Returns true
    /// if the ReplicaSet is written, which completes the step.
    fn sync_new_replica_set(&mut self, if_absent: IfAbsent) -> bool {
        let latest = self.old_sets.iter().map(|s| revision(s)).max().unwrap_or(0);
        let revision_number = latest.saturating_add(1);
        let Some(new) = self.new_set.clone() else {
            let create = if_absent == IfAbsent::Create;
            if create {
                self.create_new_replica_set(revision_number);
            }
            return create;
        };
        let annotations =
            missing_replica_set_annotations(self.deployment, Some(&new), revision_number);
        if !annotations.is_empty()
            || new.spec.min_ready_seconds != self.deployment.spec.min_ready_seconds
        {
            self.commands
                .push(DeploymentCommand::SetAnnotationsAndMinReadySeconds {
                    set: new,
                    annotations,
                });
            return true;
        }
        let new_revision = revision(&new).to_string();
        if self.deployment.metadata.annotations.get(REVISION) != Some(&new_revision) {
            self.commands
                .push(DeploymentCommand::SetRevision(new_revision));
        }
        false
    }

    fn create_new_replica_set(&mut self, revision_number: i64) {
        // The ReplicaSet does not exist yet, so its current size is 0.
        let replicas = new_replica_set_size(self.deployment, self.total_replicas(), 0);
        let mut annotations =
            missing_replica_set_annotations(self.deployment, None, revision_number);
        annotations.extend(self.size_annotations());
        let hash = template_hash(
            &self.deployment.template(),
            self.deployment.status.collision_count,
        );
        let name = replica_set_name(&self.deployment.metadata.name, &hash);
        self.commands.push(DeploymentCommand::CreateReplicaSet {
            hash,
            replicas,
            annotations,
        });
        self.commands
            .push(DeploymentCommand::SetRevision(revision_number.to_string()));
        if status::progress_deadline_seconds(self.deployment).is_some() {
            let mut new_status = self.deployment.status.clone();
            let text = format!("Created new replica set {name:?}");
            workload_conditions::set(
                &mut new_status.conditions,
                new_condition(
                    PROGRESSING,
                    ConditionStatus::True,
                    "NewReplicaSetCreated",
                    text,
                    self.now,
                ),
            );
            self.commands.push(DeploymentCommand::SetStatus(new_status));
        }
    }

    fn rolling_update(mut self) -> DeploymentPlan {
        if self.sync_new_replica_set(IfAbsent::Create) {
            return self.into_plan_without_status();
        }
        let has_scaled = self.reconcile_new_replica_set() || self.reconcile_old_replica_sets();
        if !has_scaled {
            self.clean_up_when_complete();
        }
        self.into_plan_with_rollout_status()
    }

    /// Scales the new ReplicaSet up as far as the surge allows, or down.
    fn reconcile_new_replica_set(&mut self) -> bool {
        let Some(new) = self.new_set.clone() else {
            return false;
        };
        let desired = self.deployment.replicas();
        if new.replicas() == desired {
            return false;
        }
        let replicas = if new.replicas() > desired {
            desired
        } else {
            new_replica_set_size(self.deployment, self.total_replicas(), new.replicas())
        };
        replicas != new.replicas() && self.scale_to(&new, replicas)
    }

    /// Scales old ReplicaSets down as far as availability allows, unavailable pods first.
    fn reconcile_old_replica_sets(&mut self) -> bool {
        let Some(new) = self.new_set.clone() else {
            return false;
        };
        if self.old_sets.iter().all(|s| s.replicas() == 0) {
            return false;
        }
        let min_available =
            self.deployment.replicas() - rolling_limits(self.deployment).unavailable;
        let new_missing = new.replicas() - new.status.available_replicas;
        let max_scaled_down = self.total_replicas() - min_available - new_missing;
        if max_scaled_down <= 0 {
            return false;
        }
        let mut sizes: Vec<(Arc<ReplicaSet>, i32)> = self
            .old_sets
            .iter()
            .map(|s| (s.clone(), s.replicas()))
            .collect();
        let mut remaining = max_scaled_down;
        for (set, size) in &mut sizes {
            let unhealthy = (*size - set.status.available_replicas)
                .max(0)
                .min(remaining);
            *size -= unhealthy;
            remaining -= unhealthy;
        }
        // The status of a ReplicaSet that was just scaled down still counts the pods that are about
        // to be deleted.
        let staying_pods = |s: &Arc<ReplicaSet>| s.status.available_replicas.min(s.replicas());
        let available = self
            .all_sets
            .iter()
            .map(staying_pods)
            .fold(0, i32::saturating_add);
        let mut remaining = (available - min_available).max(0);
        for (_, size) in &mut sizes {
            let removed = (*size).min(remaining);
            *size -= removed;
            remaining -= removed;
        }
        let mut has_scaled = false;
        for (set, size) in sizes {
            if size != set.replicas() {
                has_scaled |= self.scale_to(&set, size);
            }
        }
        has_scaled
    }

    fn recreate(mut self, has_old_pods: impl Fn(Option<&ReplicaSet>) -> bool) -> DeploymentPlan {
        if self.new_set.is_some() && self.sync_new_replica_set(IfAbsent::Skip) {
            return self.into_plan_without_status();
        }
        let mut scaled = false;
        for set in self.old_sets.clone() {
            if set.replicas() != 0 {
                scaled |= self.scale_to(&set, 0);
            }
        }
        if scaled || has_old_pods(self.new_set.as_deref()) {
            return self.into_plan_with_rollout_status();
        }
        if self.new_set.is_none() {
            self.sync_new_replica_set(IfAbsent::Create);
            return self.into_plan_without_status();
        }
        if !self.reconcile_new_replica_set() {
            self.clean_up_when_complete();
        }
        self.into_plan_with_rollout_status()
    }

    /// Applies a change of `spec.replicas`, also during a rollout. A paused Deployment is only
    /// scaled.
    fn scale(mut self) -> DeploymentPlan {
        if self.sync_new_replica_set(IfAbsent::Skip) {
            return self.into_plan_without_status();
        }
        self.scale_proportionally();
        if self.deployment.spec.paused {
            self.clean_up_history();
        }
        let new_status = self.status_with_counts();
        self.into_plan(new_status, None)
    }

    fn scale_proportionally(&mut self) {
        let (deployment, desired) = (self.deployment, self.deployment.replicas());
        let active: Vec<_> = self
            .all_sets
            .iter()
            .filter(|s| s.replicas() > 0)
            .cloned()
            .collect();
        let single_set = match active.as_slice() {
            [] => self
                .new_set
                .clone()
                .or_else(|| self.old_sets.iter().max_by_key(|s| revision(s)).cloned()),
            [active_set] => Some(active_set.clone()),
            _ => None,
        };
        if let Some(single_set) = single_set {
            self.scale_to(&single_set, desired);
            return;
        }
        if let Some(new) = &self.new_set {
            let saturated = new.replicas() == desired
                && int_annotation(&new.metadata, DESIRED_REPLICAS) == Some(i64::from(desired))
                && new.status.available_replicas == desired;
            if saturated {
                for set in self.old_sets.clone().iter().filter(|s| s.replicas() > 0) {
                    self.scale_to(set, 0);
                }
                return;
            }
        }
        if deployment.spec.strategy.kind == DeploymentStrategyType::Recreate {
            return;
        }
        let allowed = if desired > 0 {
            max_replicas(deployment)
        } else {
            0
        };
        let to_add = allowed - self.total_replicas();
        let mut sorted = active;
        if to_add > 0 {
            sorted.sort_by_key(|s| (Reverse(s.replicas()), Reverse(creation_order(s))));
        } else {
            sorted.sort_by_key(|s| (Reverse(s.replicas()), creation_order(s)));
        }
        let mut added = 0;
        let mut sizes = Vec::new();
        for set in &sorted {
            let n = replica_set_proportion(set, deployment, to_add, added);
            sizes.push(set.replicas() + n);
            added += n;
        }
        if let Some(first) = sizes.first_mut() {
            // The largest ReplicaSet gets the remainder of the rounding.
            *first = (*first + to_add - added).max(0);
        }
        for (set, size) in sorted.iter().zip(sizes) {
            self.scale_to(set, size);
        }
    }

    fn clean_up_when_complete(&mut self) {
        let new_status = self.status_with_counts();
        if status::is_complete(self.deployment, &new_status) {
            self.clean_up_history();
        }
    }

    /// Deletes the oldest revisions beyond `revisionHistoryLimit`.
    fn clean_up_history(&mut self) {
        let Some(limit) = self
            .deployment
            .spec
            .revision_history_limit
            .filter(|l| *l != i32::MAX)
        else {
            return;
        };
        let mut old: Vec<_> = self
            .old_sets
            .iter()
            .filter(|s| !s.metadata.is_deleting())
            .cloned()
            .collect();
        let excess = old
            .len()
            .saturating_sub(usize::try_from(limit).unwrap_or(0));
        old.sort_by_key(|s| (revision(s), creation_order(s)));
        for set in old.into_iter().take(excess) {
            let idle = set.replicas() == 0 && set.status.replicas == 0;
            if idle && set.metadata.generation <= set.status.observed_generation {
                self.commands.push(DeploymentCommand::DeleteReplicaSet(set));
            }
        }
    }
}

#[cfg(test)]
mod single_step_tests;
#[cfg(test)]
mod tests;
