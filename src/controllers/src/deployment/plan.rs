//! Decides the next step of a Deployment's rollout or scaling. No I/O.
//!
//! The following step is planned when the informers show the writes of this step.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::annotations::{DESIRED_REPLICAS, MAX_REPLICAS, REVISION, int_annotation};
use super::limits::{max_replicas, new_replica_set_size, proportion, rolling_limits};
use super::revision::{
    age, find_new_replica_set, hash, missing_replica_set_annotations, replica_set_name, revision,
};
use super::status::{self, PROGRESSING, condition};
use crate::conditions;
use crate::views::{Deployment, DeploymentStatus, ReplicaSet};

/// One API write of a step.
#[derive(Clone, Debug)]
pub enum Command {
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
    SyncReplicaSet {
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
    pub commands: Vec<Command>,
    /// The time until the progress deadline, in seconds.
    pub requeue_after_seconds: Option<i64>,
}

/// A Deployment with its ReplicaSets.
struct Rollout<'a> {
    d: &'a Deployment,
    all: &'a [Arc<ReplicaSet>],
    new: Option<Arc<ReplicaSet>>,
    /// The other ReplicaSets, the oldest first.
    old: Vec<Arc<ReplicaSet>>,
    now: Timestamp,
    commands: Vec<Command>,
}

/// Plans the next step. `has_old_pods` gets the new ReplicaSet, and returns whether any other ReplicaSet has pods.
pub fn plan(
    d: &Deployment,
    sets: &[Arc<ReplicaSet>],
    has_old_pods: impl Fn(Option<&ReplicaSet>) -> bool,
    now: Timestamp,
) -> DeploymentPlan {
    let new = find_new_replica_set(d, sets).cloned();
    let mut old: Vec<_> = sets
        .iter()
        .filter(|s| {
            new.as_ref()
                .is_none_or(|n| n.metadata.uid != s.metadata.uid)
        })
        .cloned()
        .collect();
    old.sort_by_key(|s| age(s));
    let rollout = Rollout {
        d,
        all: sets,
        new,
        old,
        now,
        commands: Vec::new(),
    };
    if d.metadata.is_deleting() {
        let new_status = status::calculate_status(d, sets, rollout.new.as_deref(), now);
        return rollout.finish(new_status, None);
    }
    if let Some(new_status) = rollout.pause_condition() {
        return rollout.finish(new_status, None);
    }
    if d.spec.paused || rollout.is_scaling_event() {
        return rollout.scale();
    }
    match d.spec.strategy.kind.as_str() {
        "Recreate" => rollout.recreate(has_old_pods),
        _ => rollout.rolling_update(),
    }
}

impl Rollout<'_> {
    fn total(&self) -> i32 {
        let sizes = self.all.iter().map(|s| s.replicas());
        sizes.fold(0, i32::saturating_add)
    }

    fn finish(
        mut self,
        status: DeploymentStatus,
        requeue_after_seconds: Option<i64>,
    ) -> DeploymentPlan {
        if status != self.d.status {
            self.commands.push(Command::SetStatus(status));
        }
        DeploymentPlan {
            commands: self.commands,
            requeue_after_seconds,
        }
    }

    fn finish_rollout(self) -> DeploymentPlan {
        let (new_status, remaining) =
            status::rollout(self.d, self.all, self.new.as_deref(), self.now);
        self.finish(new_status, remaining)
    }

    /// The status with the condition for a change of `paused`. While a Deployment is paused, the progress deadline does
    /// not count.
    fn pause_condition(&self) -> Option<DeploymentStatus> {
        status::deadline(self.d)?;
        let current = conditions::find(&self.d.status.conditions, PROGRESSING);
        if current.is_some_and(|c| c.reason == "ProgressDeadlineExceeded") {
            return None;
        }
        let says_paused = current.is_some_and(|c| c.reason == "DeploymentPaused");
        let (reason, text) = match (self.d.spec.paused, says_paused) {
            (true, false) => ("DeploymentPaused", "Deployment is paused"),
            (false, true) => ("DeploymentResumed", "Deployment is resumed"),
            _ => return None,
        };
        let mut new_status = self.d.status.clone();
        conditions::set(
            &mut new_status.conditions,
            condition(PROGRESSING, "Unknown", reason, text.into(), self.now),
        );
        Some(new_status)
    }

    /// Whether `spec.replicas` has changed since the ReplicaSets were last scaled.
    fn is_scaling_event(&self) -> bool {
        let desired = |s: &&Arc<ReplicaSet>| int_annotation(&s.metadata, DESIRED_REPLICAS);
        self.all
            .iter()
            .filter(|s| s.replicas() > 0)
            .filter_map(|s| desired(&s))
            .any(|n| n != i64::from(self.d.replicas()))
    }

    /// Scales a ReplicaSet, and stores the size of the Deployment in its annotations. Returns false if nothing changes.
    fn scale_to(&mut self, set: &Arc<ReplicaSet>, replicas: i32) -> bool {
        let max = max_replicas(self.d);
        let annotations: BTreeMap<String, String> =
            [(DESIRED_REPLICAS, self.d.replicas()), (MAX_REPLICAS, max)]
                .into_iter()
                .map(|(k, n)| (k.to_owned(), n.to_string()))
                .filter(|(k, n)| set.metadata.annotations.get(k) != Some(n))
                .collect();
        if set.replicas() == replicas && annotations.is_empty() {
            return false;
        }
        self.commands.push(Command::Scale {
            set: set.clone(),
            replicas,
            annotations,
        });
        true
    }

    /// Updates annotations and revision of the new ReplicaSet, or creates it if `create` is set. Returns true if the ReplicaSet is written,
    /// which completes the step.
    fn sync_new_replica_set(&mut self, create: bool) -> bool {
        let latest = self.old.iter().map(|s| revision(s)).max().unwrap_or(0);
        let revision_number = latest + 1;
        let Some(new) = self.new.clone() else {
            if create {
                self.create(revision_number);
            }
            return create;
        };
        let annotations = missing_replica_set_annotations(self.d, Some(&new), revision_number);
        if !annotations.is_empty() || new.spec.min_ready_seconds != self.d.spec.min_ready_seconds {
            self.commands.push(Command::SyncReplicaSet {
                set: new,
                annotations,
            });
            return true;
        }
        let new_revision = revision(&new).to_string();
        if self.d.metadata.annotations.get(REVISION) != Some(&new_revision) {
            self.commands.push(Command::SetRevision(new_revision));
        }
        false
    }

    fn create(&mut self, revision_number: i64) {
        let replicas = new_replica_set_size(self.d, self.total(), 0);
        let max = max_replicas(self.d);
        let mut annotations = missing_replica_set_annotations(self.d, None, revision_number);
        annotations.insert(DESIRED_REPLICAS.into(), self.d.replicas().to_string());
        annotations.insert(MAX_REPLICAS.into(), max.to_string());
        let hash = hash(&self.d.template(), self.d.status.collision_count);
        let name = replica_set_name(&self.d.metadata.name, &hash);
        self.commands.push(Command::CreateReplicaSet {
            hash,
            replicas,
            annotations,
        });
        self.commands
            .push(Command::SetRevision(revision_number.to_string()));
        if status::deadline(self.d).is_some() {
            let mut new_status = self.d.status.clone();
            let text = format!("Created new replica set {name:?}");
            conditions::set(
                &mut new_status.conditions,
                condition(PROGRESSING, "True", "NewReplicaSetCreated", text, self.now),
            );
            self.commands.push(Command::SetStatus(new_status));
        }
    }

    fn rolling_update(mut self) -> DeploymentPlan {
        if self.sync_new_replica_set(/* create */ true) {
            return DeploymentPlan {
                commands: self.commands,
                requeue_after_seconds: None,
            };
        }
        if self.reconcile_new_replica_set() || self.reconcile_old_replica_sets() {
            return self.finish_rollout();
        }
        self.clean_up_when_complete();
        self.finish_rollout()
    }

    /// Scales the new ReplicaSet up as far as the surge allows, or down.
    fn reconcile_new_replica_set(&mut self) -> bool {
        let Some(new) = self.new.clone() else {
            return false;
        };
        let desired = self.d.replicas();
        if new.replicas() == desired {
            return false;
        }
        let replicas = if new.replicas() > desired {
            desired
        } else {
            new_replica_set_size(self.d, self.total(), new.replicas())
        };
        replicas != new.replicas() && self.scale_to(&new, replicas)
    }

    /// Scales old ReplicaSets down as far as availability allows, unavailable pods first.
    fn reconcile_old_replica_sets(&mut self) -> bool {
        let Some(new) = self.new.clone() else {
            return false;
        };
        if self.old.iter().all(|s| s.replicas() == 0) {
            return false;
        }
        let min_available = self.d.replicas() - rolling_limits(self.d).unavailable;
        let new_missing = new.replicas() - new.status.available_replicas;
        let max_scaled_down = self.total() - min_available - new_missing;
        if max_scaled_down <= 0 {
            return false;
        }
        let mut sizes: Vec<(Arc<ReplicaSet>, i32)> =
            self.old.iter().map(|s| (s.clone(), s.replicas())).collect();
        let mut remaining = max_scaled_down;
        for (set, size) in &mut sizes {
            let unhealthy = (*size - set.status.available_replicas)
                .max(0)
                .min(remaining);
            *size -= unhealthy;
            remaining -= unhealthy;
        }
        // The status of a ReplicaSet that was just scaled down still counts the pods that are about to be deleted.
        let staying_pods = |s: &Arc<ReplicaSet>| s.status.available_replicas.min(s.replicas());
        let available = self
            .all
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
        if self.new.is_some() && self.sync_new_replica_set(/* create */ false) {
            return DeploymentPlan {
                commands: self.commands,
                requeue_after_seconds: None,
            };
        }
        let mut scaled = false;
        for set in self.old.clone() {
            if set.replicas() != 0 {
                scaled |= self.scale_to(&set, 0);
            }
        }
        if scaled || has_old_pods(self.new.as_deref()) {
            return self.finish_rollout();
        }
        if self.new.is_none() {
            self.sync_new_replica_set(/* create */ true);
            return DeploymentPlan {
                commands: self.commands,
                requeue_after_seconds: None,
            };
        }
        if !self.reconcile_new_replica_set() {
            self.clean_up_when_complete();
        }
        self.finish_rollout()
    }

    /// Applies a change of `spec.replicas`, also during a rollout. A paused Deployment is only scaled.
    fn scale(mut self) -> DeploymentPlan {
        if self.sync_new_replica_set(/* create */ false) {
            return DeploymentPlan {
                commands: self.commands,
                requeue_after_seconds: None,
            };
        }
        self.scale_proportionally();
        if self.d.spec.paused {
            self.clean_up_history();
        }
        let new_status = status::calculate_status(self.d, self.all, self.new.as_deref(), self.now);
        self.finish(new_status, None)
    }

    fn scale_proportionally(&mut self) {
        let (d, desired) = (self.d, self.d.replicas());
        let active: Vec<_> = self
            .all
            .iter()
            .filter(|s| s.replicas() > 0)
            .cloned()
            .collect();
        let single_set = match active.as_slice() {
            [] => self
                .new
                .clone()
                .or_else(|| self.old.iter().max_by_key(|s| revision(s)).cloned()),
            [active_set] => Some(active_set.clone()),
            _ => None,
        };
        if let Some(single_set) = single_set {
            self.scale_to(&single_set, desired);
            return;
        }
        if let Some(new) = &self.new {
            let saturated = new.replicas() == desired
                && int_annotation(&new.metadata, DESIRED_REPLICAS) == Some(i64::from(desired))
                && new.status.available_replicas == desired;
            if saturated {
                for set in self.old.clone().iter().filter(|s| s.replicas() > 0) {
                    self.scale_to(set, 0);
                }
                return;
            }
        }
        if d.spec.strategy.kind == "Recreate" {
            return;
        }
        let allowed = if desired > 0 {
            desired.saturating_add(rolling_limits(d).surge)
        } else {
            0
        };
        let to_add = allowed - self.total();
        let mut sorted = active;
        if to_add > 0 {
            sorted.sort_by_key(|s| (std::cmp::Reverse(s.replicas()), std::cmp::Reverse(age(s))));
        } else {
            sorted.sort_by_key(|s| (std::cmp::Reverse(s.replicas()), age(s)));
        }
        let mut added = 0;
        let mut sizes = Vec::new();
        for set in &sorted {
            let n = proportion(set, d, to_add, added);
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
        let new_status = status::calculate_status(self.d, self.all, self.new.as_deref(), self.now);
        if status::is_complete(self.d, &new_status) {
            self.clean_up_history();
        }
    }

    /// Deletes the oldest revisions beyond `revisionHistoryLimit`.
    fn clean_up_history(&mut self) {
        let Some(limit) = self
            .d
            .spec
            .revision_history_limit
            .filter(|l| *l != i32::MAX)
        else {
            return;
        };
        let mut old: Vec<_> = self
            .old
            .iter()
            .filter(|s| !s.metadata.is_deleting())
            .cloned()
            .collect();
        let excess = old
            .len()
            .saturating_sub(usize::try_from(limit).unwrap_or(0));
        old.sort_by_key(|s| (revision(s), age(s)));
        for set in old.into_iter().take(excess) {
            let idle = set.replicas() == 0 && set.status.replicas == 0;
            if idle && set.metadata.generation <= set.status.observed_generation {
                self.commands.push(Command::DeleteReplicaSet(set));
            }
        }
    }
}

#[cfg(test)]
mod single_step_tests;
#[cfg(test)]
mod tests;
