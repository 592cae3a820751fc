//! The eviction manager: protects the node when memory, disk space or PIDs run out.
//!
//! Every ten seconds it reads the signals ([`Signal`]), which takes microseconds. It
//! measures pods only when a threshold is met: it first stops the local volumes that fill the disk
//! ([`VolumeGuard`]), then removes deleted volumes, dead containers and unused images, and then
//! evicts one pod at a time ([`rank`]). Pods that exceed a limit of their own local storage are
//! evicted too ([`local_storage`]).
//!
//! Thresholds, order, reasons and messages are upstream's. Invariants: a critical pod is evicted
//! only with a volume that fills the disk. No pod is evicted for a disk if that frees next to
//! nothing.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::Tasks;
use kontiki_reconcile::ObjectRef;
use tokio::time::Instant;

use crate::blocking;
use crate::config::threshold::{Pressure, StarvedResource, Threshold};
use crate::images::gc::ImageGc;
use crate::node::host_stats::HostStats;
use crate::pod::state::ForcedTermination;
use crate::pod::view::Pod;
use crate::pod::view::resources::{memory_request_bytes, storage_request_bytes};
use crate::pod::workers::PodWorkers;
use crate::pod::workers::forced_termination::ActivePod;
use crate::volumes::deleted::{self, DeletedVolumes};
use kontiki_config::Signal;

pub mod ballast;
pub mod local_storage;
pub mod message;
mod observe;
mod offenders;
pub mod rank;
pub mod tracker;
mod usage;
mod volume_disk;
mod volume_guard;

use local_storage::StorageLimitViolation;
use message::ContainerResourceUsage;
use observe::{NodeSignals, read_signals};
use offenders::Space;
use rank::EvictionCandidate;
use tracker::{ThresholdTracker, thresholds_met, thresholds_not_reclaimed};
use usage::{PodUsageReader, WritableLayerUsage};
use volume_guard::Verdict;
pub(crate) use volume_guard::VolumeGuard;

/// How often the signals are read.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often the directories of deleted volumes are compared with the PersistentVolumes.
const VOLUME_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// For this long, a threshold that is met from the start removes no deleted volume: it may be a
/// mistaken setting, which a rollout undoes.
const NEW_THRESHOLD_TIME: Duration = Duration::from_mins(15);
/// How long the next eviction waits for the previous pod to release its resources.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CLEAN_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The grace period of a pod that must be terminated immediately.
const IMMEDIATE_GRACE_SECONDS: i64 = 1;
/// The pause between measurements of a pod's local storage, as a multiple of the time that a
/// measurement takes.
const MEASUREMENT_PAUSE_FACTOR: u32 = 100;

fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// The space that a threshold watches, if that is a disk's.
fn disk_space(threshold: &Threshold, node: &NodeSignals) -> Option<Space> {
    let observed = node.observations.get(&threshold.signal)?;
    (Pressure::of(threshold.signal) == Pressure::Disk).then(|| Space {
        resource: StarvedResource::of(threshold.signal),
        capacity: observed.capacity,
        available: observed.available,
        threshold: threshold.value.amount_for_capacity(observed.capacity),
    })
}

pub(crate) struct EvictionManager {
    workers: PodWorkers,
    host: Arc<dyn HostStats>,
    images: Arc<ImageGc>,
    deleted_volumes: Arc<DeletedVolumes>,
    pub(crate) volume_guard: Arc<VolumeGuard>,
    /// Whether a pod was evicted for its own files during this `DiskPressure`. Its replacement
    /// would come straight back without the transition period.
    has_evicted_for_disk: bool,
    /// Whether a volume was stopped during this `DiskPressure`.
    has_stopped_volume: bool,
    tracker: ThresholdTracker,
    started: Instant,
    /// The thresholds that every observation has met.
    met_from_start: Vec<Threshold>,
    /// When the local storage of a pod with limits is measured next, by uid.
    next_measurements: HashMap<String, Instant>,
}

impl EvictionManager {
    pub(crate) fn new(
        workers: PodWorkers,
        host: Arc<dyn HostStats>,
        images: Arc<ImageGc>,
    ) -> EvictionManager {
        let context = &workers.context;
        let deleted_volumes = Arc::new(DeletedVolumes::new(
            context.config.local_volumes_dir(),
            context.volumes.size_limits(),
        ));
        let guard = VolumeGuard::new(workers.clone(), host.clone(), deleted_volumes.clone());
        EvictionManager {
            volume_guard: Arc::new(guard),
            has_evicted_for_disk: false,
            has_stopped_volume: false,
            started: Instant::now(),
            met_from_start: Threshold::all(&context.config.settings),
            workers,
            host,
            images,
            deleted_volumes,
            tracker: ThresholdTracker::default(),
            next_measurements: HashMap::new(),
        }
    }

    /// Starts the manager.
    pub(crate) fn start(mut self, tasks: &Tasks) {
        // Removing a large volume takes long, and must not delay an eviction for memory.
        let (deleted, host) = (self.deleted_volumes.clone(), self.host.clone());
        let (client, guard) = (
            self.workers.context.client.clone(),
            self.volume_guard.clone(),
        );
        tasks.spawn_until_cancelled("volume-guard", guard.clone().run());
        tasks.spawn_until_cancelled("deleted-volumes", async move {
            let mut next_check = Instant::now();
            loop {
                let (volumes, stats) = (deleted.clone(), host.clone());
                let is_full = blocking::run(move || volumes.is_disk_needed(&*stats)).await;
                let is_full = is_full && !guard.check().await.spares_deleted;
                if is_full || Instant::now() >= next_check {
                    next_check = Instant::now() + VOLUME_CHECK_INTERVAL;
                    // A full disk does not wait for the API server, which may need the space.
                    if deleted.recover_needed(&client).await || is_full {
                        let (deleted, host) = (deleted.clone(), host.clone());
                        blocking::run(move || match is_full {
                            true => deleted.purge_expired(&*host, jiff::Timestamp::now()),
                            false => deleted.purge_only_expired(jiff::Timestamp::now()),
                        })
                        .await;
                    }
                }
                tokio::time::sleep(INTERVAL).await;
            }
        });
        self.report_orphaned_volumes(tasks);
        tasks.spawn_until_cancelled("eviction", async move {
            loop {
                let evicted = self.synchronize().await;
                self.wait_for_clean_up(&evicted).await;
                // containerd frees the space of a removed container with a delay, so the next
                // pod must not be evicted immediately.
                let is_only_disk =
                    self.workers.context.node_health.borrow().pressure == [Pressure::Disk].into();
                if evicted.is_empty() {
                    let changed = self.volume_guard.changed.notified();
                    let _unchanged = tokio::time::timeout(INTERVAL, changed).await;
                } else if is_only_disk {
                    tokio::time::sleep(INTERVAL).await;
                }
            }
        });
    }

    fn report_orphaned_volumes(&self, tasks: &Tasks) {
        let (volumes, context) = (self.deleted_volumes.clone(), self.workers.context.clone());
        tasks.spawn_until_cancelled("orphaned-volumes", async move {
            loop {
                tokio::time::sleep(ORPHAN_CHECK_INTERVAL).await;
                for dir in volumes.orphans(&context.client).await {
                    deleted::report_orphan(
                        &dir,
                        &context.config.node_name,
                        &context.client,
                        &context.recorder,
                    )
                    .await;
                }
            }
        });
    }

    async fn wait_for_clean_up(&self, uids: &[String]) {
        let cleaned_up = async {
            while !uids.iter().all(|u| self.workers.is_fully_reclaimed(u)) {
                tokio::time::sleep(CLEAN_UP_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(CLEAN_UP_TIMEOUT, cleaned_up)
            .await
            .is_err()
        {
            tracing::warn!(?uids, "evicted pods still hold resources of the node");
        }
    }

    /// Reads the signals.
    async fn observe(&self) -> NodeSignals {
        let (context, host) = (self.workers.context.clone(), self.host.clone());
        let image_dir = self.images.directory().await;
        blocking::run(move || read_signals(&context, &*host, image_dir.as_deref())).await
    }

    /// Reads the signals after deleted volumes have made room, so that these never cause
    /// `DiskPressure`, which keeps new pods away for minutes.
    async fn purge_and_observe(&self) -> (NodeSignals, Verdict) {
        let (node, needs_room) = self.observe_room(None).await;
        let all = Threshold::all(&self.workers.context.config.settings);
        let met = thresholds_met(&all, &node.observations);
        let enforced = self.tracker.enforced();
        self.volume_guard
            .set_inputs(self.images.directory().await, enforced);
        if !met.iter().any(|t| Pressure::of(t.signal) == Pressure::Disk) {
            return (node, Verdict::default());
        }
        let verdict = self.volume_guard.check().await;
        if !needs_room || verdict.spares_deleted {
            return (self.observe().await, verdict);
        }
        let deleted = self.deleted_volumes.clone();
        deleted.recover_needed(&self.workers.context.client).await;
        (self.observe_room(Some(deleted)).await.0, verdict)
    }

    /// Whether `DiskPressure` ends with its thresholds, without the transition period: the cause
    /// was a volume, or the disks have plenty of room again.
    fn may_end_disk_pressure(&self, thresholds: &[Threshold], node: &NodeSignals) -> bool {
        let mut spaces = thresholds.iter().filter_map(|t| disk_space(t, node));
        !self.has_evicted_for_disk && (self.has_stopped_volume || spaces.all(|s| s.has_room()))
    }

    /// Reads the signals, and whether the disk of the volumes needed room, which `deleted` makes.
    async fn observe_room(&self, deleted: Option<Arc<DeletedVolumes>>) -> (NodeSignals, bool) {
        let (context, host) = (self.workers.context.clone(), self.host.clone());
        let image_dir = self.images.directory().await;
        let mut thresholds = Threshold::all(&context.config.settings);
        if self.started.elapsed() < NEW_THRESHOLD_TIME {
            thresholds.retain(|threshold| !self.met_from_start.contains(threshold));
        }
        blocking::run(move || {
            let config = &context.config;
            let device = |dir: &Path| host.file_system(dir).map(|fs| fs.device);
            let has_volumes = |dir: &Path| device(dir) == device(&config.local_volumes_dir());
            let needs_room = |node: &NodeSignals| {
                let met = thresholds_met(&thresholds, &node.observations);
                met.iter().any(|threshold| match threshold.signal {
                    Signal::NodeFsAvailable | Signal::NodeFsInodesFree => {
                        has_volumes(&config.root_dir)
                    }
                    Signal::ImageFsAvailable | Signal::ImageFsInodesFree => {
                        image_dir.as_deref().is_some_and(has_volumes)
                    }
                    _ => false,
                })
            };
            let read = || read_signals(&context, &*host, image_dir.as_deref());
            let node = read();
            let is_needed = needs_room(&node);
            let Some(deleted) = deleted.filter(|_| is_needed) else {
                return (node, is_needed);
            };
            deleted.purge_while(|_| needs_room(&read()));
            (read(), true)
        })
        .await
    }

    /// Runs one pass that handles the current shortages. Returns the UIDs of evicted pods.
    pub(crate) async fn synchronize(&mut self) -> Vec<String> {
        let (node, verdict) = self.purge_and_observe().await;
        self.met_from_start = thresholds_met(&self.met_from_start, &node.observations);
        let settings = &self.workers.context.config.settings;
        let thresholds = Threshold::all(settings);
        let period = settings.eviction_pressure_transition_period;
        let now = Instant::now();
        let stopped = self.workers.context.volumes.claimed.stopped();
        self.has_stopped_volume |= !stopped.is_empty();
        if self.may_end_disk_pressure(&thresholds, &node) {
            self.tracker.skip_transition_period(Pressure::Disk);
        }
        let assessment = self
            .tracker
            .observe(&thresholds, period, &node.observations, now);
        if !assessment.pressure.contains(&Pressure::Disk) {
            (self.has_evicted_for_disk, self.has_stopped_volume) = (false, false);
        }
        let stopped = Vec::from_iter(
            stopped
                .iter()
                .map(|d| format!("{}/{}", d.namespace, d.claim)),
        );
        self.workers.context.node_health.send_if_modified(|h| {
            let is_changed = h.pressure != assessment.pressure || h.stopped_claims != stopped;
            h.pressure.clone_from(&assessment.pressure);
            h.stopped_claims = stopped;
            is_changed
        });
        let active = self.workers.active_pods();
        let evicted = self
            .evict_for_local_storage_limits(&active, node.has_dedicated_image_fs)
            .await;
        if !evicted.is_empty() {
            return evicted;
        }
        let is_disk = |t: &Threshold| Pressure::of(t.signal) == Pressure::Disk;
        // A disk can stay short for long, and must not hide a shortage of processes.
        let enforced = assessment.thresholds_to_enforce.iter().copied();
        let Some(threshold) = enforced.min_by_key(is_disk) else {
            return Vec::new();
        };
        let resource = StarvedResource::of(threshold.signal);
        tracing::warn!(
            signal = threshold.signal.name(),
            "the node is low on a resource"
        );
        let context = &self.workers.context;
        let node_ref = ObjectRef::node(&context.config.node_name);
        let message = format!("Attempting to reclaim {resource}");
        // The limit of Events about the node would soon drop those that name the volume.
        if !verdict.is_contained {
            context
                .recorder
                .warning(node_ref, "EvictionThresholdMet", message);
        }
        if self
            .reclaim(threshold.signal, node.has_dedicated_image_fs)
            .await
        {
            return Vec::new();
        }
        if !is_disk(&threshold) {
            return self.evict_one(active, threshold, &node).await;
        }
        // Each disk and resource that is short may have another pod to evict.
        for threshold in assessment.thresholds_to_enforce {
            if verdict.is_contained && self.volume_guard.covers(threshold.signal).await {
                continue;
            }
            let evicted = self.evict_one(active.clone(), threshold, &node).await;
            if !evicted.is_empty() {
                self.has_evicted_for_disk = true;
                return evicted;
            }
        }
        Vec::new()
    }

    /// Removes dead containers and unused images, if that can help. Returns whether no threshold is
    /// met any more.
    async fn reclaim(&self, signal: Signal, has_dedicated_image_fs: bool) -> bool {
        let can_help = match signal {
            Signal::NodeFsAvailable | Signal::NodeFsInodesFree => !has_dedicated_image_fs,
            Signal::ImageFsAvailable | Signal::ImageFsInodesFree => true,
            _ => false,
        };
        if !can_help {
            return false;
        }
        self.workers.remove_dead_containers().await;
        if let Err(e) = self.images.remove_unused().await {
            let error = kontiki_base::error_chain(&e);
            tracing::warn!(error, "cannot remove unused images");
        }
        let thresholds = &Threshold::all(&self.workers.context.config.settings);
        let observations = self.observe().await.observations;
        thresholds_not_reclaimed(thresholds, &observations).is_empty()
    }

    /// Evicts the pod that ranks first for a resource.
    async fn evict_one(
        &self,
        active: Vec<ActivePod>,
        threshold: Threshold,
        node: &NodeSignals,
    ) -> Vec<String> {
        let resource = StarvedResource::of(threshold.signal);
        let config = &self.workers.context.config;
        let mut usage_reader = self.usage_reader(node.has_dedicated_image_fs);
        if matches!(resource, StarvedResource::Storage | StarvedResource::Inodes) {
            usage_reader.layers =
                WritableLayerUsage::measure_now(&self.workers.context.runtime, &active).await;
        }
        let (signal, space) = (threshold.signal, disk_space(&threshold, node));
        let measured = blocking::run(move || {
            let candidate = |p: &ActivePod| EvictionCandidate {
                pod: p.pod.clone(),
                usage: usage_reader.pod_usage(p, signal),
                request: match resource {
                    StarvedResource::Memory => memory_request_bytes(&p.pod),
                    StarvedResource::Storage => storage_request_bytes(&p.pod),
                    StarvedResource::Inodes | StarvedResource::Pids => 0,
                },
            };
            let mut candidates: Vec<EvictionCandidate> = active.iter().map(candidate).collect();
            candidates.retain(|c| !c.pod.is_critical());
            if let Some(space) = space {
                let usages = Vec::from_iter(candidates.iter().filter_map(|c| c.usage));
                let matters = space.usage_that_matters(&usages);
                candidates.retain(|c| c.usage >= Some(matters));
            }
            rank::rank(resource, &mut candidates);
            let first = candidates.into_iter().next()?;
            let pod = active
                .into_iter()
                .find(|p| Arc::ptr_eq(&p.pod, &first.pod))?;
            let containers: Vec<ContainerResourceUsage> =
                usage_reader.container_usages(&pod, resource);
            Some((pod.pod, containers))
        });
        let Some((pod, containers)) = measured.await else {
            tracing::warn!(%resource, "found no pod to evict");
            return Vec::new();
        };
        let observed = node.observations.get(&signal);
        let observed =
            observed.map(|o| (threshold.value.amount_for_capacity(o.capacity), o.available));
        let grace_seconds = if threshold.is_hard() {
            IMMEDIATE_GRACE_SECONDS
        } else {
            i64::from(config.settings.eviction_max_pod_grace_period)
        };
        let message = message::node_low_on_resource(resource, observed, &containers);
        let is_disruption = true;
        self.evict(&pod, signal.name(), message, grace_seconds, is_disruption);
        vec![pod.metadata.uid.clone()]
    }

    fn usage_reader(&self, has_dedicated_image_fs: bool) -> PodUsageReader {
        PodUsageReader {
            context: self.workers.context.clone(),
            host: self.host.clone(),
            layers: WritableLayerUsage::default(),
            has_dedicated_image_fs,
        }
    }

    /// Evicts the pods that exceed a limit of their own local storage.
    async fn evict_for_local_storage_limits(
        &mut self,
        active: &[ActivePod],
        has_dedicated_image_fs: bool,
    ) -> Vec<String> {
        let has_storage_limits =
            |active_pod: &&ActivePod| local_storage::has_storage_limits(&active_pod.pod);
        let limited: Vec<&ActivePod> = active.iter().filter(has_storage_limits).collect();
        self.next_measurements.retain(|uid, _| {
            limited
                .iter()
                .any(|active_pod| active_pod.pod.metadata.uid == *uid)
        });
        let mut evicted = Vec::new();
        for active_pod in limited {
            let uid = &active_pod.pod.metadata.uid;
            let started = Instant::now();
            let next = self.next_measurements.get(uid);
            if next.is_some_and(|at| *at > started) || active_pod.pod.is_critical() {
                continue;
            }
            let mut usage_reader = self.usage_reader(has_dedicated_image_fs);
            if crate::pod::view::resources::storage_limit(&active_pod.pod).is_some() {
                let sandbox = active_pod
                    .runtime_status
                    .ready_sandbox()
                    .map(|s| s.id.clone());
                usage_reader.layers =
                    WritableLayerUsage::from_runtime_stats(&self.workers.context.runtime, sandbox)
                        .await;
            }
            let active = active_pod.clone();
            let measured = blocking::run(move || {
                local_storage::violation(
                    &active.pod,
                    &usage_reader.storage_usage(&active),
                    has_dedicated_image_fs,
                )
            });
            let violation = measured.await;
            let pause = started.elapsed() * MEASUREMENT_PAUSE_FACTOR;
            self.next_measurements
                .insert(uid.clone(), Instant::now() + pause);
            if let Some(StorageLimitViolation { signal, message }) = violation {
                let is_disruption = false;
                self.evict(
                    &active_pod.pod,
                    signal,
                    message,
                    IMMEDIATE_GRACE_SECONDS,
                    is_disruption,
                );
                evicted.push(uid.clone());
            }
        }
        evicted
    }

    fn evict(
        &self,
        pod: &Pod,
        eviction_signal: &'static str,
        message: String,
        grace_seconds: i64,
        is_disruption: bool,
    ) {
        let termination = ForcedTermination {
            grace_seconds_max: grace_seconds,
            sets_disruption_target: is_disruption,
        };
        let context = &self.workers.context;
        context.evict(pod, eviction_signal, message, termination);
    }
}

#[cfg(test)]
mod tests;
