//! [`VolumeGuard`]: stops the local volumes that fill their disk, and lets them run again.
//!
//! A stopped volume's pods are evicted, and their replacements wait, until the disk is no longer
//! short and either the volume fits its claim or the disk has room. It reads the disk's free space
//! far more often than the eviction manager, because a master's store may be on the same disk.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::error_chain;
use kontiki_config::Signal;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ballast::{self, Ballast};
use super::offenders::{self, Blame, Space, VolumeUse};
use super::volume_disk::{Measurement, VolumeDisk};
use crate::blocking;
use crate::config::threshold::Threshold;
use crate::node::host_stats::HostStats;
use crate::pod::workers::PodWorkers;
use crate::volumes::claimed_directories::{ClaimedDirectories, ClaimedDirectory};
use crate::volumes::deleted::DeletedVolumes;

mod actions;

/// The bounds of the time between two readings of the free space.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The speed of writes at which the disk is read again before it is short.
const BYTES_PER_MILLISECOND_MAX: i64 = 2 << 20;
/// The least time between two measurements of the volumes, and the least as a multiple of the time
/// that one takes. A disk that is short and changes is measured at once.
const MEASUREMENT_PAUSE: (Duration, u32) = (Duration::from_secs(30), 100);
const MEASUREMENT_PAUSE_WITH_STOPS: (Duration, u32) = (Duration::from_secs(5), 10);
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// What the rest of the node has to do about the disk of the volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Stopped volumes are the cause of the shortage, so no other pod is evicted for it.
    pub(super) is_contained: bool,
    /// Deleted volumes are not purged to make room for volumes that exceed their claims.
    pub(super) spares_deleted: bool,
}

#[derive(Default)]
struct GuardState {
    last: Option<Measurement>,
    next_measurement: Option<Instant>,
    /// The last measurement without a shortage, or that after the last stop.
    baseline: Option<Measurement>,
    /// The volumes that the baseline was extended by.
    seen: HashSet<String>,
    /// `None` until the ballast was first taken or released.
    has_ballast: Option<bool>,
    has_unsaved_stops: bool,
    /// When each volume was last warned of, and the time until the warning is repeated.
    warnings: HashMap<String, (Instant, Duration)>,
    verdict: Verdict,
}

pub(crate) struct VolumeGuard {
    workers: PodWorkers,
    host: Arc<dyn HostStats>,
    deleted_volumes: Arc<DeletedVolumes>,
    /// The directory of the images, and the thresholds that are enforced now.
    inputs: parking_lot::Mutex<(Option<PathBuf>, Vec<Threshold>)>,
    state: tokio::sync::Mutex<GuardState>,
    /// Notified when the disk has become short or is no longer, and when a stop begins or ends.
    pub(super) changed: Notify,
}

impl VolumeGuard {
    pub(super) fn new(
        workers: PodWorkers,
        host: Arc<dyn HostStats>,
        deleted_volumes: Arc<DeletedVolumes>,
    ) -> VolumeGuard {
        let guard = VolumeGuard {
            workers,
            host,
            deleted_volumes,
            inputs: parking_lot::Mutex::default(),
            state: tokio::sync::Mutex::default(),
            changed: Notify::new(),
        };
        guard.set_inputs(None, &[]);
        guard
    }

    /// Soft thresholds count once they are among `enforced`.
    pub(super) fn set_inputs(&self, image_dir: Option<PathBuf>, enforced: &[Threshold]) {
        let mut thresholds = Threshold::all(&self.workers.context.config.settings);
        thresholds.retain(|t| t.is_hard() || enforced.contains(t));
        *self.inputs.lock() = (image_dir, thresholds);
    }

    fn claimed(&self) -> &ClaimedDirectories {
        &self.workers.context.volumes.claimed
    }

    /// Checks the disk for as long as the node has volumes. It never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let mut was_short = false;
        loop {
            let disk = self.check_disk().await.1;
            let is_short = disk.as_ref().is_some_and(VolumeDisk::is_short);
            if std::mem::replace(&mut was_short, is_short) != is_short {
                self.changed.notify_one();
            }
            let millis = disk.map_or(0, |d| -d.bytes.deficit() / BYTES_PER_MILLISECOND_MAX);
            let interval = Duration::from_millis(u64::try_from(millis).unwrap_or(0));
            let interval = match self.claimed().list().is_empty() {
                true => Duration::MAX,
                false => interval.clamp(INTERVAL_MIN, INTERVAL_MAX),
            };
            let _none_added = tokio::time::timeout(interval, self.claimed().added.notified()).await;
        }
    }

    /// Stops the volumes that fill the disk now. It needs no other task of the kubelet.
    pub(crate) async fn stop_offenders(&self) {
        self.check().await;
    }

    /// As [`VolumeGuard::stop_offenders`].
    pub(super) async fn check(&self) -> Verdict {
        self.check_disk().await.0
    }

    /// Whether a signal is about the disk of the volumes.
    pub(super) async fn covers(&self, signal: Signal) -> bool {
        self.read_disk().await.is_some_and(|disk| match signal {
            Signal::NodeFsAvailable | Signal::NodeFsInodesFree => disk.is_node_fs,
            _ => disk.has_images,
        })
    }

    async fn check_disk(&self) -> (Verdict, Option<VolumeDisk>) {
        let state = &mut *self.state.lock().await;
        let Some(disk) = self.read_disk().await else {
            return (Verdict::default(), None);
        };
        if self.is_measurement_due(state, &disk) {
            self.measure_and_act(state, disk.clone()).await;
        }
        self.evict_pods_of_stopped_volumes().await;
        self.extend_baseline(state, &disk).await;
        self.adjust_ballast(state, &disk).await;
        if state.has_unsaved_stops {
            let context = self.workers.context.clone();
            let saved = blocking::run(move || context.volumes.claimed.save()).await;
            state.has_unsaved_stops = saved.is_err();
        }
        (state.verdict, Some(disk))
    }

    async fn read_disk(&self) -> Option<VolumeDisk> {
        let (context, host) = (self.workers.context.clone(), self.host.clone());
        let (image_dir, thresholds) = self.inputs.lock().clone();
        let read =
            move || VolumeDisk::read(&context.config, &*host, image_dir.as_deref(), &thresholds);
        blocking::run(read).await
    }

    /// Measures the volumes that pods have just got, so that what they already have is no growth.
    async fn extend_baseline(&self, state: &mut GuardState, disk: &VolumeDisk) {
        let mut new = self.claimed().list();
        let all = new.iter().map(|d| d.volume.clone()).collect();
        let seen = std::mem::replace(&mut state.seen, all);
        new.retain(|d| !seen.contains(&d.volume));
        if new.is_empty() {
            return;
        }
        let (host, disk) = (self.host.clone(), disk.clone());
        let measured = blocking::run(move || Measurement::take(&*host, disk, &new)).await;
        match &mut state.baseline {
            Some(baseline) => baseline.usage.extend(measured.usage),
            None => state.baseline = Some(measured),
        }
    }

    fn is_measurement_due(&self, state: &GuardState, disk: &VolumeDisk) -> bool {
        let Some(last) = &state.last else {
            return true;
        };
        let has_changed = |space: Space| {
            let was_calm = !last.disk.is_short();
            let is_tight = space.missing_to_a_tenth() > 0;
            let was_tight = last.disk.spaces().any(|s| s.missing_to_a_tenth() > 0);
            let change = disk.lost_since(&last.disk, &space).abs();
            (is_tight && !was_tight)
                || (space.is_short() && (was_calm || change >= space.noticeable()))
        };
        state.next_measurement.is_none_or(|at| at <= Instant::now())
            || (last.disk.is_short() && !disk.is_short())
            || disk.spaces().any(has_changed)
    }

    async fn measure(&self, state: &mut GuardState, disk: VolumeDisk) -> Measurement {
        let (host, directories) = (self.host.clone(), self.claimed().list());
        let (pause, factor) = match disk.is_short() || !self.claimed().stopped().is_empty() {
            true => MEASUREMENT_PAUSE_WITH_STOPS,
            false => MEASUREMENT_PAUSE,
        };
        let started = Instant::now();
        let measured = blocking::run(move || Measurement::take(&*host, disk, &directories)).await;
        state.next_measurement = Some(Instant::now() + pause.max(started.elapsed() * factor));
        state.last = Some(measured.clone());
        measured
    }

    async fn measure_and_act(&self, state: &mut GuardState, disk: VolumeDisk) {
        let mut measured = self.measure(state, disk).await;
        if self.stop_blamed_volumes(state, &measured).await {
            let disk = self.read_disk().await.unwrap_or(measured.disk);
            measured = self.measure(state, disk).await;
            state.baseline = Some(measured.clone());
        }
        // A disk that is short ends no stop, and must not wait for the API server.
        for directory in self
            .claimed()
            .stopped()
            .iter()
            .filter(|_| !measured.disk.is_short())
        {
            let client = &self.workers.context.client;
            let read = self.claimed().refresh_size(client, &directory.volume);
            let _unreachable = tokio::time::timeout(READ_TIMEOUT, read).await;
        }
        self.end_stops(state, &measured).await;
        let directories = self.claimed().list();
        self.warn_claims(state, &measured, &directories);
        state.verdict = verdict(&measured, &directories, state.baseline.as_ref());
        // A volume that has filled the disk during the measurement must not count as unchanged.
        if !measured.disk.is_short() && self.read_disk().await.is_some_and(|d| !d.is_short()) {
            let pods = self.workers.context.pods.list();
            let is_used = |d: &ClaimedDirectory| pods.iter().any(|pod| d.is_used_by(pod));
            self.claimed().retain(|d| d.stop.is_some() || is_used(d));
            state.baseline = Some(measured);
        }
    }

    /// Returns whether it has stopped any.
    async fn stop_blamed_volumes(&self, state: &mut GuardState, measured: &Measurement) -> bool {
        let (disk, directories) = (&measured.disk, self.claimed().list());
        for space in disk.spaces().filter(Space::is_short) {
            let baseline = state.baseline.as_ref();
            let uses = measured.uses(&space, &directories, baseline);
            let lost = baseline.map(|baseline| disk.lost_since(&baseline.disk, &space));
            let mut blamed = match offenders::blame(&space, &uses, lost) {
                Blame::NoVolume => Vec::new(),
                Blame::Growing(indexes) => indexes,
                Blame::Largest(index) => {
                    let largest_pod = self.largest_pod_usage(disk, &space).await;
                    Vec::from_iter((uses[index].excess() >= largest_pod).then_some(index))
                }
            };
            // The pod that should clean up writes instead.
            let regrown = |i: &usize| uses[*i].is_stopped && uses[*i].grown >= space.noticeable();
            blamed.extend((0..uses.len()).filter(regrown));
            for index in &blamed {
                self.stop(&directories[*index], &space, &uses[*index]);
                state.warnings.remove(&directories[*index].volume);
            }
            if !blamed.is_empty() {
                state.has_unsaved_stops = true;
                self.evict_pods_of_stopped_volumes().await;
                self.changed.notify_one();
                return true;
            }
        }
        false
    }

    async fn end_stops(&self, state: &mut GuardState, measured: &Measurement) {
        let disk = &measured.disk;
        for directory in self.claimed().stopped() {
            let is_gone = !measured.usage.contains_key(&directory.volume);
            let may_run = |space: Space| {
                let fits = measured.used(&space, &directory) <= disk.claimed(&space, &directory);
                !space.is_short() && (fits || space.has_room())
            };
            if is_gone && disk.is_short() {
                self.purge(&directory).await;
            }
            if is_gone || disk.spaces().all(may_run) {
                self.resume(&directory);
                state.has_unsaved_stops = true;
                self.changed.notify_one();
            }
        }
    }

    async fn adjust_ballast(&self, state: &mut GuardState, disk: &VolumeDisk) {
        let capacity = disk.bytes.capacity;
        let is_exhausted = disk.bytes.available < Ballast::needed_below(capacity)
            || disk.inodes.is_some_and(|i| i.available < ballast::INODES);
        let with_ballast = Space {
            available: disk.bytes.available - Ballast::bytes(capacity),
            ..disk.bytes
        };
        let has_volumes = disk.is_node_fs && !self.claimed().list().is_empty();
        let is_wanted = match state.has_ballast {
            _ if !has_volumes || (is_exhausted && disk.is_short()) => false,
            _ if with_ballast.has_room() && disk.inodes.is_none_or(|i| i.has_room()) => true,
            _ => return,
        };
        // At the start, pods have not named their volumes yet.
        let is_unknown = state.has_ballast.is_none() && !is_wanted && !is_exhausted;
        if is_unknown || state.has_ballast.replace(is_wanted) == Some(is_wanted) {
            return;
        }
        let ballast = Ballast::in_dir(&self.workers.context.config.root_dir);
        let adjusted = blocking::run(move || match is_wanted {
            true => ballast.take(capacity),
            false => ballast.release(),
        });
        if let Err(e) = adjusted.await {
            let error = error_chain(&e);
            tracing::warn!(error, "cannot keep disk space back from local volumes");
        }
        // The change is no volume's.
        if let (Some(baseline), Some(now)) = (&mut state.baseline, self.read_disk().await) {
            baseline.disk.bytes.available += now.bytes.available - disk.bytes.available;
        }
    }
}

fn verdict(
    measured: &Measurement,
    directories: &[ClaimedDirectory],
    baseline: Option<&Measurement>,
) -> Verdict {
    let disk = &measured.disk;
    let uses = |space: &Space| measured.uses(space, directories, baseline);
    let is_contained = |space: Space| {
        let lost = baseline.map_or(0, |baseline| disk.lost_since(&baseline.disk, &space));
        let is_still_filling = space.is_critical() && lost >= space.significant();
        offenders::is_explained(&space, &uses(&space)) && !is_still_filling
    };
    let is_contained = disk.is_short() && disk.spaces().filter(Space::is_short).all(is_contained);
    let is_due_to_excess = |space: Space| {
        let excess: i64 = uses(&space).iter().map(VolumeUse::excess).sum();
        excess >= space.missing_to_a_tenth().max(space.noticeable())
    };
    let is_critical = disk.spaces().any(|space| space.is_critical());
    Verdict {
        is_contained,
        spares_deleted: match disk.is_short() {
            true => is_contained && !is_critical,
            false => disk.spaces().any(is_due_to_excess),
        },
    }
}
