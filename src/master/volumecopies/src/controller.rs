//! [`VolumeController`]: starts what the planner decides for each volume, and keeps the conditions
//! of its claim.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    DIRECTORIES_ANNOTATION, STANDBYS_ANNOTATION, VolumeState, parse_directory_names,
};
use kontiki_api::{conditions as list, model};
use kontiki_base::Backoff;
use kontiki_cluster::volume_copies::{BACKED_UP, STANDBY_READY, VolumeCopies};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volume_indexes::{add_local_volume_indexer, local_volumes_of};
use kontiki_reconcile::{Action, CallError, PatchKind, Reconciler, WorkQueue};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Instrument;

use crate::cluster::{Cluster, Member, names};
use crate::conditions;
use crate::error::Result;
use crate::locks::Lane;
use crate::nodes::is_up;
use crate::planner::{Next, NodeState, Step, VolumeFacts, plan_backup, plan_placement};
use crate::progress::Reporter;

/// The index of nodes by the volumes of which they have a second copy.
const BY_SECOND_COPY: &str = "second-copy";
/// Conditions follow the time and the settings at this interval.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);
/// A longer copy shows its progress in the claim, at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// What this leader does with a volume in one lane.
struct LaneState {
    running: Option<(Instant, Arc<Reporter>)>,
    not_before: Instant,
    backoff: Backoff,
    /// Only its repetition waits for `not_before`.
    last_step: Option<Step>,
}

pub(crate) struct VolumeController {
    cluster: Arc<Cluster>,
    lanes: Arc<Mutex<HashMap<(String, Lane), LaneState>>>,
}

fn second_copies(node: &NodeView) -> Vec<String> {
    let names = parse_directory_names(node.metadata.annotations.get(STANDBYS_ANNOTATION));
    names.map(str::to_owned).collect()
}

pub(crate) fn start(cluster: &Arc<Cluster>, queue: &WorkQueue<String>) {
    let (volumes, nodes) = (
        &cluster.volumes,
        cluster.storage.nodes.handlers_until(cluster.tasks.token()),
    );
    add_local_volume_indexer(volumes);
    nodes.add_indexer(BY_SECOND_COPY, second_copies);
    let q = queue.clone();
    volumes.add_event_handler(move |event| {
        if event.object().provisioned_node().is_some() || event.object().metadata.is_deleting() {
            q.add(event.object().metadata.name.clone());
        }
    });
    let (q, all) = (queue.clone(), volumes.clone());
    cluster.claims.add_event_handler(move |event| {
        let volume = all.get("", &event.object().spec.volume_name);
        if let Some(volume) = volume.filter(|volume| volume.provisioned_node().is_some()) {
            q.add(volume.metadata.name.clone());
        }
    });
    let (q, all) = (queue.clone(), volumes.clone());
    nodes.add_event_handler(move |event| {
        let node = event.object();
        let has_changed = event.changes(|node| {
            let annotations = &node.metadata.annotations;
            let lists =
                [DIRECTORIES_ANNOTATION, STANDBYS_ANNOTATION].map(|key| annotations.get(key));
            Some((is_up(node), node.is_out_of_service(), lists))
        });
        if has_changed {
            let own = local_volumes_of(&all, &node.metadata.name).into_iter();
            let listed =
                parse_directory_names(node.metadata.annotations.get(DIRECTORIES_ANNOTATION));
            let names = own.map(|volume| volume.metadata.name.clone());
            let names = names
                .chain(listed.map(str::to_owned))
                .chain(second_copies(node));
            names.for_each(|name| q.add(name));
        }
    });
    let (q, all) = (queue.clone(), cluster.claims.clone());
    cluster.restores.add_event_handler(move |event| {
        let restore = event.object();
        if let Some(claim) = all.get(&restore.metadata.namespace, &restore.spec.claim) {
            q.add(claim.spec.volume_name.clone());
        }
    });
    // Old copies stay while a move in their namespace runs.
    let (q, all) = (queue.clone(), cluster.claims.clone());
    cluster.moves.add_event_handler(move |event| {
        if event.changes(|request| !request.status.is_finished()) {
            for claim in all.in_namespace(&event.object().metadata.namespace) {
                q.add(claim.spec.volume_name.clone());
            }
        }
    });
    let controller = VolumeController {
        cluster: cluster.clone(),
        lanes: Arc::default(),
    };
    kontiki_reconcile::run(&cluster.tasks, queue, 1, Arc::new(controller));
}

impl Cluster {
    fn is_up(&self, node: &str) -> bool {
        self.node_state(node) == NodeState::Up
    }

    fn ready_since(&self, node: &str) -> Option<Timestamp> {
        let node = self.node(node).filter(|node| is_up(node))?;
        node.condition("Ready")?
            .last_transition_time
            .as_ref()?
            .parse()
            .ok()
    }

    fn holders(&self, volume: &str) -> impl Iterator<Item = String> + use<> {
        let nodes = self
            .storage
            .nodes
            .by_index(BY_SECOND_COPY, volume)
            .into_iter();
        nodes
            .filter(|node| is_up(node))
            .map(|node| node.metadata.name.clone())
    }

    fn facts<'a>(&self, member: &Member, copies: &'a VolumeCopies) -> VolumeFacts<'a> {
        let (volume, claim, now) = (&member.volume, &member.claim.metadata, self.now());
        let config = self.storage.config();
        let mut restores = self.restores.in_namespace(&claim.namespace);
        restores.retain(|r| r.spec.claim == claim.name && !r.status.is_finished());
        let mut moves = self.moves.in_namespace(&claim.namespace).into_iter();
        let standby = copies.standby.as_ref().map(|standby| &standby.node);
        let fallback = copies.arrival.as_ref().and_then(|a| a.fallback.as_ref());
        let former = copies.former_nodes.iter().filter(|node| self.is_up(node));
        let others = self
            .holders(member.name())
            .filter(|node| Some(node) != standby);
        let created = volume.metadata.creation_timestamp.as_ref();
        let name = self
            .storage
            .repository_name(member.name(), &self.storage.keys.newest());
        let is_backup_in_place = copies.backup.as_ref().is_some_and(|last| {
            let peer = copies.backup_node.as_ref();
            let peer = peer.filter(|node| last.repository.starts_with(&format!("{node}:")));
            last.repository.ends_with(&name)
                && match peer {
                    Some(_) if config.destination.contains("://") => false,
                    Some(node) => node != member.node() && self.node(node).is_some(),
                    None => last
                        .repository
                        .starts_with(config.destination.trim_end_matches('/')),
                }
        });
        VolumeFacts {
            now,
            created: created.and_then(|time| time.parse().ok()).unwrap_or(now),
            copies,
            is_confirmed: copies.cluster == self.storage.cluster,
            node: self.node_state(member.node()),
            has_directory: self.lists_directory(member.node(), member.name()),
            is_used: VolumeState::of(&volume.metadata, &claim.uid, now) == VolumeState::Used,
            is_held: volume.hold().is_some(),
            is_held_for_restore: restores
                .iter()
                .any(|r| volume.hold() == Some(&r.metadata.uid)),
            // A move also takes the other volumes of its pods.
            has_operation: !restores.is_empty() || moves.any(|m| !m.status.is_finished()),
            is_standby_up: standby.is_some_and(|node| self.is_up(node)),
            has_new_companions: self.companions(member) != copies.companions,
            is_fallback_up: fallback.is_some_and(|node| self.is_up(node)),
            nodes_ready_since: [
                Some(member.node()),
                standby.map(|s| &**s),
                copies.backup_node.as_deref(),
            ]
            .into_iter()
            .filter_map(|node| self.ready_since(node?))
            .max(),
            node_to_clean: former.cloned().chain(others).next(),
            standby_interval: self.standby_interval(member).ok().flatten(),
            backup_interval: config.interval.filter(|_| self.wants_backups(member)),
            is_backup_in_place,
        }
    }

    async fn execute(
        &self,
        step: &Step,
        member: &Member,
        members: &[Member],
        reporter: &Reporter,
    ) -> Result<()> {
        let (name, own) = (member.name(), std::slice::from_ref(member));
        match step {
            Step::Arrive => self.arrive(name, reporter).await,
            Step::FallBack => self.fall_back(member).await,
            Step::Release => self.release(name).await,
            Step::TakeOver => self.take_over(member, members, None, reporter).await,
            Step::Recover => self.recover(member).await,
            Step::Confirm => {
                self.require_data(member).await?;
                (self.update_copies(own, |c| c.cluster.clone_from(&self.storage.cluster))).await
            }
            Step::RecordCompanions => {
                (self.update_copies(own, |c| c.companions = self.companions(member))).await
            }
            Step::Clean(node) => self.clean_node(member, node).await,
            Step::UpdateStandby => self.update_standby(members, reporter).await,
            Step::ForgetStandby => {
                (self.update_copies(own, |c| (c.standby, c.standby_problem) = (None, None))).await
            }
        }
    }
}

impl VolumeController {
    /// Starts work unless its volumes are in use, or the last attempt was a moment ago. Returns
    /// when to look again.
    fn spawn<F: Future<Output = Result<()>> + Send + 'static>(
        &self,
        (volume, lane, step): (&str, Lane, Option<Step>),
        locked: &[String],
        work: impl FnOnce(Arc<Cluster>, Arc<Reporter>) -> F,
    ) -> Duration {
        let (key, mut lanes) = ((volume.to_owned(), lane), self.lanes.lock());
        let state = lanes.entry(key.clone()).or_insert_with(|| LaneState {
            running: None,
            not_before: Instant::now(),
            backoff: Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1),
            last_step: None,
        });
        let delay = state.not_before.saturating_duration_since(Instant::now());
        if !delay.is_zero() && state.last_step == step {
            return delay;
        }
        let Some(guard) = self.cluster.locks.try_lock(lane, locked) else {
            return if locked.len() > 1 {
                Duration::from_secs(1)
            } else {
                PROGRESS_INTERVAL
            };
        };
        let (reporter, start) = (Arc::new(Reporter::default()), Instant::now());
        (state.running, state.last_step) = (Some((start, reporter.clone())), step.clone());
        let (work, lanes) = (
            Box::pin(work(self.cluster.clone(), reporter)),
            self.lanes.clone(),
        );
        let span = tracing::info_span!("volume", volume, ?step);
        let task = async move {
            let result = work.await;
            if let Some(state) = lanes.lock().get_mut(&key) {
                if result.is_ok() {
                    state.backoff.reset();
                }
                // Copies that take longer than their interval leave the pods some of the time.
                let pause = state.backoff.next_delay().max(start.elapsed() / 4);
                (state.running, state.not_before) =
                    (None, Instant::now() + pause.min(RETRY_DELAYS.1));
            }
            match result {
                Err(e) if e.is_transient() => tracing::debug!(error = e.message(), "it waits"),
                Err(e) => tracing::info!(error = e.message(), "it has failed"),
                Ok(()) => {}
            }
            drop(guard);
        };
        (self.cluster.tasks).spawn_transient_until_cancelled("volume copy", task.instrument(span));
        PROGRESS_INTERVAL
    }

    /// The volumes of the same pods that are copied with this one.
    fn copied_with(&self, member: &Member, is_copied: impl Fn(&Member) -> bool) -> Vec<Member> {
        let mut group = self.cluster.group(member);
        group.retain(|other| {
            other.name() == member.name() || is_copied(other) && self.cluster.is_readable(other)
        });
        group
    }

    fn start_step(&self, member: &Member, step: Step) -> Duration {
        let members = match step {
            Step::UpdateStandby => {
                self.copied_with(member, |other| self.cluster.wants_standby(other))
            }
            Step::TakeOver => self.cluster.group(member),
            _ => vec![member.clone()],
        };
        let (task, member) = (
            (member.name(), Lane::Placement, Some(step.clone())),
            member.clone(),
        );
        self.spawn(task, &names(&members), async move |cluster, reporter| {
            // An operation may have changed the volume just before its lock was free.
            let present = cluster.member_of_volume(member.name());
            if present.is_none_or(|present| !Arc::ptr_eq(&present.volume, &member.volume)) {
                return Ok(());
            }
            let result = cluster.execute(&step, &member, &members, &reporter).await;
            if let (Err(error), Step::Arrive | Step::TakeOver | Step::Recover) = (&result, &step) {
                (cluster.events).warning(member.reference(), "VolumeUnavailable", error.message());
            }
            result
        })
    }

    fn activity(&self, volume: &str, lane: Lane) -> Option<String> {
        let lanes = self.lanes.lock();
        let (start, reporter) = lanes.get(&(volume.to_owned(), lane))?.running.as_ref()?;
        let status = (start.elapsed() >= PROGRESS_INTERVAL).then(|| reporter.status())?;
        let percent = (status.done_bytes.saturating_mul(100)).checked_div(status.total_bytes);
        Some(format!(
            "{}, {} %",
            status.message,
            percent.unwrap_or_default()
        ))
    }

    async fn write_conditions(
        &self,
        member: &Member,
        facts: &VolumeFacts<'_>,
    ) -> std::result::Result<(), CallError> {
        let (claim, now) = (&member.claim, facts.now);
        let activity = |lane| self.activity(member.name(), lane);
        let interval = self.cluster.standby_interval(member);
        let wanted = [
            (
                BACKED_UP,
                conditions::backed_up(
                    facts.copies,
                    facts.backup_interval,
                    activity(Lane::Backup),
                    now,
                ),
            ),
            (
                STANDBY_READY,
                conditions::standby_ready(facts.copies, interval, activity(Lane::Placement), now),
            ),
        ];
        let mut all = claim.status.conditions.clone();
        for (kind, condition) in wanted {
            match condition {
                Some(c) => {
                    list::set(&mut all, model!(core_v1::PersistentVolumeClaimCondition, c));
                }
                None => list::remove(&mut all, kind),
            }
        }
        if all == claim.status.conditions {
            return Ok(());
        }
        if let Err(error) = self.cluster.standby_interval(member) {
            (self.cluster.events).warning(member.reference(), "StandbyFailed", error.to_string());
        }
        let metadata = &claim.metadata;
        let patch = model!(core_v1::PersistentVolumeClaim, {
            "metadata": {"resourceVersion": metadata.resource_version},
            "status": {"conditions": all},
        });
        let (claims, key) = (
            known::persistentvolumeclaims(),
            (&*metadata.namespace, &*metadata.name),
        );
        let written = (self.cluster.client).patch(claims, key, "status", PatchKind::Merge, &patch);
        self.cluster.claims.cache_write_response(&written.await?);
        Ok(())
    }

    /// The second copies of a deleted volume are retired like its directory.
    fn clean_deleted(&self, name: &str) -> Action {
        let Some(node) = self.cluster.holders(name).next() else {
            let mut lanes = self.lanes.lock();
            for lane in [Lane::Backup, Lane::Placement] {
                lanes.remove(&(name.to_owned(), lane));
            }
            return Action::AwaitChange;
        };
        let (task, volume) = (
            (name, Lane::Placement, Some(Step::Clean(node.clone()))),
            name.to_owned(),
        );
        Action::RequeueAfter(
            self.spawn(task, &[name.to_owned()], async move |cluster, _| {
                cluster
                    .clean(&volume, &node, &VolumeCopies::default())
                    .await
            }),
        )
    }
}

#[async_trait]
impl Reconciler<String> for VolumeController {
    fn name(&self) -> &'static str {
        "volume-copies"
    }

    async fn reconcile(&self, name: &String) -> std::result::Result<Action, CallError> {
        if self.cluster.volumes.get("", name).is_none() {
            return Ok(self.clean_deleted(name));
        }
        let Some(member) = self.cluster.member_of_volume(name) else {
            return Ok(Action::AwaitChange);
        };
        let copies = member.copies();
        let facts = self.cluster.facts(&member, &copies);
        let placement = match plan_placement(&facts) {
            Next::Now(step) => self.start_step(&member, step),
            Next::After(delay) => delay,
            Next::Nothing => RESYNC_INTERVAL,
        };
        let backup = match plan_backup(&facts) {
            Next::Now(()) => {
                let members = self.copied_with(&member, |other| self.cluster.wants_backups(other));
                self.spawn(
                    (name, Lane::Backup, None),
                    &names(&members),
                    async move |cluster, reporter| cluster.back_up(&members, None, &reporter).await,
                )
            }
            Next::After(delay) => delay,
            Next::Nothing => RESYNC_INTERVAL,
        };
        self.write_conditions(&member, &facts).await?;
        Ok(Action::RequeueAfter(
            placement.min(backup).min(RESYNC_INTERVAL),
        ))
    }
}
