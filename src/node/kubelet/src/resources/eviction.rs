//! The eviction manager: protects the node when memory, disk space or PIDs run out.
//!
//! Every ten seconds it reads the signals ([`Signal`]), which takes microseconds. It
//! measures pods only when a threshold is met: it first removes deleted local volumes, dead
//! containers and unused images, and then evicts one pod at a time ([`rank`]). Pods that exceed a
//! limit of their own local storage are evicted too ([`local_storage`]).
//!
//! Thresholds, order, reasons and messages are upstream's. Invariant: a critical pod is never
//! evicted.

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
use crate::metrics::SignalLabel;
use crate::node::host_stats::HostStats;
use crate::pod::state::{ForcedTermination, StatusReason};
use crate::pod::view::Pod;
use crate::pod::view::resources::{memory_request_bytes, storage_request_bytes};
use crate::pod::workers::PodWorkers;
use crate::pod::workers::forced_termination::ActivePod;
use crate::volumes::deleted::DeletedVolumes;
use kontiki_config::Signal;

pub mod local_storage;
pub mod message;
mod observe;
pub mod rank;
pub mod tracker;
mod usage;

use local_storage::StorageLimitViolation;
use message::ContainerResourceUsage;
use observe::{NodeSignals, read_signals};
use rank::EvictionCandidate;
use tracker::{ThresholdTracker, thresholds_met, thresholds_not_reclaimed};
use usage::{PodUsageReader, WritableLayerUsage};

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

pub(crate) struct EvictionManager {
    workers: PodWorkers,
    host: Arc<dyn HostStats>,
    images: Arc<ImageGc>,
    deleted_volumes: Arc<DeletedVolumes>,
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
        EvictionManager {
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
        let client = self.workers.context.client.clone();
        tasks.spawn_until_cancelled("deleted-volumes", async move {
            let mut next_check = Instant::now();
            loop {
                let (volumes, stats) = (deleted.clone(), host.clone());
                let is_full = blocking::run(move || volumes.is_disk_needed(&*stats)).await;
                if is_full || Instant::now() >= next_check {
                    next_check = Instant::now() + VOLUME_CHECK_INTERVAL;
                    // A full disk does not wait for the API server, which may need the space.
                    if deleted.recover_needed(&client).await || is_full {
                        let (deleted, host) = (deleted.clone(), host.clone());
                        blocking::run(move || {
                            deleted.purge_expired(&*host, jiff::Timestamp::now());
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
                if evicted.is_empty() || is_only_disk {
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
                    let remedy = "create it to use the data, or remove the directory";
                    let message = format!("{} has no PersistentVolume: {remedy}", dir.display());
                    let node = ObjectRef::node(&context.config.node_name);
                    context.recorder.warning(node, "OrphanedVolume", message);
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
    async fn purge_and_observe(&self) -> NodeSignals {
        let (node, needs_room) = self.observe_room(None).await;
        if !needs_room {
            return node;
        }
        let deleted = self.deleted_volumes.clone();
        deleted.recover_needed(&self.workers.context.client).await;
        self.observe_room(Some(deleted)).await.0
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
        let node = self.purge_and_observe().await;
        self.met_from_start = thresholds_met(&self.met_from_start, &node.observations);
        let settings = &self.workers.context.config.settings;
        let thresholds = Threshold::all(settings);
        let period = settings.eviction_pressure_transition_period;
        let now = Instant::now();
        let assessment = self
            .tracker
            .observe(&thresholds, period, &node.observations, now);
        self.workers.context.node_health.send_if_modified(|h| {
            let is_changed = h.pressure != assessment.pressure;
            h.pressure.clone_from(&assessment.pressure);
            is_changed
        });
        let active = self.workers.active_pods();
        let evicted = self
            .evict_for_local_storage_limits(&active, node.has_dedicated_image_fs)
            .await;
        if !evicted.is_empty() {
            return evicted;
        }
        let Some(threshold) = assessment.thresholds_to_enforce.first().copied() else {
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
        context
            .recorder
            .warning(node_ref, "EvictionThresholdMet", message);
        if self
            .reclaim(threshold.signal, node.has_dedicated_image_fs)
            .await
        {
            return Vec::new();
        }
        self.evict_one(active, threshold, &node).await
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
        let signal = threshold.signal;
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
            rank::rank(resource, &mut candidates);
            let first = candidates.into_iter().find(|c| !c.pod.is_critical())?;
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
        tracing::warn!(pod = pod.key(), eviction_signal, "evicting a pod");
        let (context, reason) = (&self.workers.context, "Evicted");
        context.record_warning(pod, reason, message.clone());
        let label = SignalLabel { eviction_signal };
        context.metrics.evictions.get_or_create(&label).inc();
        let status_reason = StatusReason::new(reason, message);
        let termination = ForcedTermination {
            grace_seconds_max: grace_seconds,
            sets_disruption_target: is_disruption,
        };
        context.terminate(&pod.metadata.uid, status_reason, termination);
    }
}

#[cfg(test)]
mod tests;
