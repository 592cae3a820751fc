//! Takes snapshots periodically, writes them to the snapshot destination, and deletes old ones.
//!
//! With a local destination every master takes its own snapshots, so that they survive the loss of
//! a machine. With a bucket only the leader takes them, and writes to its own disk while the bucket
//! fails.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kontiki_backup::{
    BackupDestination, BucketOptions, SnapshotEntry, SnapshotName, retention, schedule,
};
use kontiki_base::{Metrics, Tasks, error_chain};
use kontiki_config::BackupSettings;
use kontiki_raft::Leadership;
use kontiki_raft::backup::BackupSummary;
use kontiki_reconcile::NodeEvents;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::{Result, SnapshotError};
use crate::keys::RecoveryKeys;
use crate::source::SnapshotSource;
use crate::transfer::{self, format_size, snapshot_name};
use crate::trial;

/// The source component of the Events.
pub const COMPONENT: &str = "kontiki-snapshots";
/// Delays the first snapshot, so that it does not slow down the startup of a master.
const START_DELAY: Duration = Duration::from_secs(5 * 60);
/// The delay after a failure, unless the interval is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// So many times more snapshots are kept while trial restores show damage, as an old one may be the
/// last without it.
const DAMAGE_RETENTION_FACTOR: usize = 10;
/// What snapshots leave free on the disk of the store, unless a quarter of it is less.
const STORE_FREE_BYTES: u64 = 256 << 20;

/// Where and how often snapshots are taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// `None` disables scheduled snapshots.
    pub interval: Option<Duration>,
    /// How many of the newest scheduled snapshots are kept.
    pub retention: usize,
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The default destination, which also has the snapshots that another one could not take.
    pub local_dir: PathBuf,
    /// Endpoint and region of the bucket.
    pub bucket: BucketOptions,
    /// The directory in which each snapshot is restored on trial. It exists only meanwhile.
    pub trial_dir: PathBuf,
}

impl SnapshotConfig {
    /// The schedule of a master with this data directory.
    pub fn new(settings: &BackupSettings, data_dir: &Path) -> SnapshotConfig {
        SnapshotConfig {
            interval: Some(settings.interval).filter(|interval| !interval.is_zero()),
            retention: settings.retention as usize,
            destination: settings.destination.clone(),
            local_dir: data_dir.join("snapshots"),
            bucket: BucketOptions {
                endpoint: settings.s3_endpoint.clone(),
                region: settings.s3_region.clone(),
                credentials_file: settings.s3_credentials_file.clone(),
            },
            trial_dir: data_dir.join("snapshot-trial"),
        }
    }

    /// Opens the destination.
    ///
    /// # Errors
    /// The directory or bucket cannot be opened.
    pub fn open_destination(&self) -> Result<BackupDestination> {
        Ok(BackupDestination::open(&self.destination, &self.bucket)?)
    }

    /// The directory for the snapshots that the destination could not take; `None` if it is the
    /// destination.
    pub fn fallback(&self) -> Option<BackupDestination> {
        let dir = std::path::absolute(&self.local_dir).ok();
        let dir = dir.filter(|dir| dir != Path::new(&self.destination))?;
        BackupDestination::open(&dir.to_string_lossy(), &BucketOptions::default()).ok()
    }

    /// Checks that scheduled snapshots, if there are any, have a destination.
    ///
    /// # Errors
    /// It cannot be opened.
    pub fn check(&self) -> Result<()> {
        self.interval
            .map_or(Ok(()), |_| self.open_destination().map(drop))
    }
}

/// Whether `bytes` more in `destination` would take the room that the store needs on the file
/// system of `beside_store`. Neither directory has to exist yet.
fn takes_room_of_store(destination: &Path, beside_store: &Path, bytes: u64) -> bool {
    let device = |path: &Path| {
        path.ancestors()
            .find_map(|p| Some(p.metadata().ok()?.dev()))
    };
    let disk = destination
        .ancestors()
        .find_map(|p| rustix::fs::statvfs(p).ok());
    device(destination) == device(beside_store)
        && disk.is_some_and(|disk| {
            let kept = STORE_FREE_BYTES.min(disk.f_blocks * disk.f_frsize / 4);
            (disk.f_bavail * disk.f_frsize).saturating_sub(bytes) < kept
        })
}

#[derive(Clone)]
struct SnapshotMetrics {
    last_success: Gauge<u64, AtomicU64>,
    last_restore: Gauge<u64, AtomicU64>,
    last_bytes: Gauge<u64, AtomicU64>,
    failures: Counter,
}

impl SnapshotMetrics {
    fn new(metrics: &Metrics) -> SnapshotMetrics {
        SnapshotMetrics {
            last_success: metrics.register(
                "kontiki_snapshot_last_success_timestamp_seconds",
                "When this master has taken its last scheduled snapshot, in seconds since 1970; 0 if it has not yet",
                Gauge::default(),
            ),
            last_restore: metrics.register(
                "kontiki_snapshot_last_restore_timestamp_seconds",
                "When the last snapshot was taken that this master has restored on trial with all objects readable, in seconds since 1970; 0 if there is none",
                Gauge::default(),
            ),
            last_bytes: metrics.register(
                "kontiki_snapshot_last_size_bytes",
                "How big the last scheduled snapshot of this master is",
                Gauge::default(),
            ),
            failures: metrics.register(
                "kontiki_snapshot_failures",
                "Scheduled snapshots that this master could not take",
                Counter::default(),
            ),
        }
    }
}

/// The state of a master's snapshots.
#[derive(Clone, Debug, Default)]
pub struct SnapshotStatus {
    /// The newest one in the destination, as of the last look.
    pub newest: Option<SnapshotName>,
    /// Why the last attempt failed, or why its snapshot is not proven.
    pub problem: Option<String>,
    /// Whether the destination outlives this machine, as of the last look.
    pub is_remote: bool,
}

/// Whether the retention applies to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// It is one of the scheduled snapshots.
    Scheduled,
    /// It stays until the administrator deletes it.
    Kept,
}

/// Takes the snapshots of a master.
pub struct SnapshotSchedule {
    config: watch::Sender<SnapshotConfig>,
    source: Arc<SnapshotSource>,
    metrics: SnapshotMetrics,
    events: NodeEvents,
    status: parking_lot::Mutex<SnapshotStatus>,
    /// Held while a snapshot is taken, as there is one directory for trial restores.
    turn: tokio::sync::Mutex<()>,
}

/// Starts the schedule. With the interval 0, snapshots are taken only on demand.
pub fn start(
    config: &SnapshotConfig,
    source: Arc<SnapshotSource>,
    leadership: watch::Receiver<Leadership>,
    events: NodeEvents,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Arc<SnapshotSchedule> {
    let schedule = Arc::new(SnapshotSchedule {
        config: watch::Sender::new(config.clone()),
        source,
        metrics: SnapshotMetrics::new(metrics),
        events,
        status: parking_lot::Mutex::default(),
        turn: tokio::sync::Mutex::default(),
    });
    if let Err(error) = trial::clean_up(&config.trial_dir) {
        schedule.report_failure(&error);
    }
    tasks.spawn_until_cancelled("snapshots", schedule.clone().follow_config(leadership));
    schedule
}

impl SnapshotSchedule {
    /// The newest snapshot, and the last problem.
    pub fn status(&self) -> SnapshotStatus {
        self.status.lock().clone()
    }

    /// Replaces the settings. A snapshot that is being taken is completed.
    pub fn configure(&self, new: SnapshotConfig) {
        (self.config).send_if_modified(|old| std::mem::replace(old, new) != *old);
    }

    fn config(&self) -> SnapshotConfig {
        self.config.borrow().clone()
    }

    /// Takes a snapshot now, as the schedule does.
    ///
    /// # Errors
    /// It cannot be written, or is not whole.
    pub async fn take_now(&self, lifetime: Lifetime) -> Result<SnapshotName> {
        let destination = self.config().open_destination()?;
        self.take_into_destination(&destination, lifetime).await
    }

    async fn follow_config(self: Arc<Self>, leadership: watch::Receiver<Leadership>) {
        let mut configs = self.config.subscribe();
        loop {
            let interval = configs.borrow_and_update().interval;
            if interval.is_none() {
                tracing::info!("no snapshots are scheduled: their interval is 0");
            }
            let changed = async {
                let _sender_is_in_self = configs.changed().await;
                self.turn.lock().await
            };
            tokio::select! {
                _turn = changed => *self.status.lock() = SnapshotStatus::default(),
                () = self.run(interval.unwrap_or_default(), leadership.clone()), if interval.is_some() => return,
            }
        }
    }

    async fn run(&self, interval: Duration, mut leadership: watch::Receiver<Leadership>) {
        let mut not_before = Instant::now() + START_DELAY.min(interval);
        // A restored or joined master may get the credentials for the cluster's bucket later.
        let destination = loop {
            match self.config().open_destination() {
                Ok(destination) => break destination,
                Err(error) => self.fall_back(&error, interval).await,
            }
            tokio::time::sleep(RETRY_INTERVAL.min(interval)).await;
        };
        let time_until_due = async || {
            let entries = self.observe(&destination).await?;
            Result::Ok(self.time_until_due(&entries, interval))
        };
        loop {
            // The store is closed if the leadership is no longer reported.
            if !destination.is_local() && leadership.wait_for(|l| l.is_leader).await.is_err() {
                return;
            }
            let due = match time_until_due().await {
                Ok(due) => Instant::now() + due,
                Err(error) => {
                    self.fall_back(&error, interval).await;
                    not_before = Instant::now() + RETRY_INTERVAL.min(interval);
                    not_before
                }
            };
            tokio::time::sleep_until(due.max(not_before)).await;
            // Meanwhile another master may have become the leader, or have taken the snapshot.
            let is_responsible = destination.is_local() || leadership.borrow().is_leader;
            if !is_responsible || !matches!(time_until_due().await, Ok(Duration::ZERO)) {
                continue;
            }
            let taken = self.take_into_destination(&destination, Lifetime::Scheduled);
            if let Err(error) = taken.await {
                self.fall_back(&error, interval).await;
                not_before = Instant::now() + RETRY_INTERVAL.min(interval);
            }
        }
    }

    fn time_until_due(&self, entries: &[SnapshotEntry], interval: Duration) -> Duration {
        let names = Vec::from_iter(entries.iter().map(|entry| entry.name.to_string()));
        let (cluster, now) = (self.source.cluster_id(), jiff::Timestamp::now());
        schedule::time_until_due(&names, cluster, interval, now)
    }

    /// Lists the destination, and records what it has in the status.
    async fn observe(&self, destination: &BackupDestination) -> Result<Vec<SnapshotEntry>> {
        let entries = destination.list().await?;
        let own = entries
            .iter()
            .filter(|e| e.name.cluster == self.source.cluster_id());
        let is_remote = destination.is_remote();
        let mut status = self.status.lock();
        status.newest = own.map(|e| e.name.clone()).max_by_key(|name| name.revision);
        status.is_remote = is_remote;
        Ok(entries)
    }

    /// Reports a failure of the destination, and takes a snapshot on this master's disk if one is
    /// due there.
    async fn fall_back(&self, error: &SnapshotError, interval: Duration) {
        self.report_failure(error);
        // After a failure of the retention, the snapshot is in the destination.
        let is_missing = !matches!(error, SnapshotError::Retention(_));
        let Some(local) = self.config().fallback().filter(|_| is_missing) else {
            return;
        };
        let take = async {
            if self
                .time_until_due(&local.list().await?, interval)
                .is_zero()
            {
                self.take_snapshot(&local, Lifetime::Scheduled).await?;
            }
            Ok::<_, SnapshotError>(())
        };
        let outcome = match take.await {
            Ok(()) => format!("; snapshots go to {local} meanwhile"),
            Err(error) => format!("; nor can one be taken in {local}: {}", error_chain(&error)),
        };
        if let Some(problem) = &mut self.status.lock().problem {
            problem.push_str(&outcome);
        }
    }

    async fn take_into_destination(
        &self,
        destination: &BackupDestination,
        lifetime: Lifetime,
    ) -> Result<SnapshotName> {
        let (summary, problem) = self.take_snapshot(destination, lifetime).await?;
        self.status.lock().problem = problem;
        self.metrics.last_bytes.set(summary.file_bytes);
        let created = summary.header.created_ms / 1000;
        self.metrics.last_success.set(created);
        self.observe(destination).await?;
        Ok(snapshot_name(&summary.header))
    }

    /// Gives up the history, oldest first, while a snapshot would take the room of the store.
    async fn make_room(&self, destination: &BackupDestination) -> Result<()> {
        let dir = PathBuf::from(destination.to_string());
        let is_full =
            || takes_room_of_store(&dir, &self.config().trial_dir, self.source.state_bytes());
        if !destination.is_local() || !is_full() {
            return Ok(());
        }
        let (entries, cluster) = (destination.list().await?, self.source.cluster_id());
        for old in retention::beyond_newest(&entries, cluster, self.config().retention) {
            destination.delete(&old).await?;
            tracing::warn!(name = %old, "an old snapshot was removed, as its disk is full");
            if !is_full() {
                return Ok(());
            }
        }
        Err(SnapshotError::NoRoom)
    }

    /// Takes, verifies and restores a snapshot, and only then removes old ones. Returns it, and why
    /// it is not proven.
    async fn take_snapshot(
        &self,
        destination: &BackupDestination,
        lifetime: Lifetime,
    ) -> Result<(BackupSummary, Option<String>)> {
        let _turn = self.turn.lock().await;
        self.make_room(destination).await?;
        let stream = self.source.start_snapshot()?;
        let header = stream
            .header
            .await
            .or(Err(SnapshotError::StoreUnreadable))?;
        let name = snapshot_name(&header);
        // A manual snapshot of the same second and revision has the same name.
        let exists = destination.list().await?.iter().any(|e| e.name == name);
        if lifetime == Lifetime::Kept || !exists {
            let is_scheduled = lifetime == Lifetime::Scheduled;
            destination.set_scheduled(&name, is_scheduled).await?;
        }
        let keys = RecoveryKeys::from(stream.key);
        let write = async {
            let upload = destination.begin_upload(&name).await?;
            transfer::copy(stream.chunks, upload, drop).await?;
            let verify = async {
                let written = destination.read(&name.to_string()).await?;
                transfer::verify(written, keys.clone()).await
            };
            let verified = verify.await;
            verified.map_err(|error| SnapshotError::Unverified(name.clone(), Box::new(error)))
        };
        let summary = match write.await {
            Ok(verified) => verified.summary,
            Err(error) => {
                // It would postpone the next attempt, and count as one of those that are kept.
                if !exists && let Err(error) = destination.delete(&name).await {
                    tracing::warn!(%name, %error, "a damaged snapshot cannot be removed");
                }
                return Err(error);
            }
        };
        let (retention, problem) = self
            .restore_on_trial(destination, &name, &summary, keys)
            .await;
        tracing::info!(
            %name, %destination, size = format_size(summary.file_bytes), keys = summary.records,
            "a snapshot was taken"
        );
        for old in retention::names_to_delete(&destination.list().await?, retention, &name) {
            let deleted = destination.delete(&old).await;
            deleted.map_err(SnapshotError::Retention)?;
            tracing::info!(name = %old, "an old snapshot was removed");
        }
        Ok((summary, problem))
    }

    /// Reports a trial restore. Returns how many snapshots are kept, and the trial's problem.
    async fn restore_on_trial(
        &self,
        destination: &BackupDestination,
        name: &SnapshotName,
        summary: &BackupSummary,
        keys: RecoveryKeys,
    ) -> (usize, Option<String>) {
        let config = self.config();
        let (dir, retention) = (&config.trial_dir, config.retention);
        let report = |problem: String| {
            let message = format!("the snapshot {name} is whole, but {problem}");
            tracing::warn!("{message}");
            self.events.warning("SnapshotNotProven", message.clone());
            Some(message)
        };
        if !trial::has_room(dir, summary) {
            let problem = format!(
                "the disk of {} has no room for a trial restore",
                dir.display()
            );
            return (retention, report(problem));
        }
        let restore = async {
            let written = destination.read(&name.to_string()).await?;
            trial::restore(written, keys, dir.clone()).await
        };
        let problem = match restore.await {
            Ok(trial) if trial.unreadable == 0 => {
                tracing::info!(%name, objects = trial.objects, "a snapshot was restored on trial");
                let created = summary.header.created_ms / 1000;
                self.metrics.last_restore.set(created);
                return (retention, None);
            }
            Ok(trial) => report(format!(
                "{} of its {} objects cannot be read: {}",
                trial.unreadable,
                trial.objects,
                trial.first_unreadable.join(", ")
            )),
            Err(error) => report(format!("its trial restore failed: {}", error_chain(&error))),
        };
        (retention.saturating_mul(DAMAGE_RETENTION_FACTOR), problem)
    }

    fn report_failure(&self, error: &SnapshotError) {
        let (error, destination) = (error_chain(error), &self.config().destination);
        let message = format!("a scheduled snapshot to {destination} failed: {error}");
        self.metrics.failures.inc();
        self.status.lock().problem = Some(message.clone());
        self.events.warning("SnapshotFailed", message);
        tracing::error!(error, %destination, "a scheduled snapshot failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_snapshot_on_the_disk_of_the_store_has_to_leave_room() {
        let data = std::env::temp_dir().join("not-created-yet");
        let snapshots = data.join("snapshots");
        assert!(!takes_room_of_store(&snapshots, &data, 0));
        assert!(takes_room_of_store(&snapshots, &data, u64::MAX));
        assert!(!takes_room_of_store(
            &snapshots,
            Path::new("/proc"),
            u64::MAX
        ));
    }
}
