//! Takes snapshots periodically, writes them to the snapshot destination, and deletes old ones.
//!
//! With a local destination every master takes its own snapshots, so that they survive the loss of
//! a machine. With a bucket only the leader takes them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kontiki_backup::{BackupDestination, BucketOptions, SnapshotName, retention, schedule};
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
    /// How many snapshots of this cluster are kept.
    pub retention: usize,
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub destination: String,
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
}

/// Takes the snapshots of a master.
pub struct SnapshotSchedule {
    config: SnapshotConfig,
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
        config: config.clone(),
        source,
        metrics: SnapshotMetrics::new(metrics),
        events,
        status: parking_lot::Mutex::default(),
        turn: tokio::sync::Mutex::default(),
    });
    if let Err(error) = trial::clean_up(&config.trial_dir) {
        schedule.report_failure(&error);
    }
    match config.interval {
        Some(interval) => {
            tasks.spawn_until_cancelled("snapshots", schedule.clone().run(interval, leadership));
        }
        None => tracing::info!("no snapshots are scheduled: their interval is 0"),
    }
    schedule
}

impl SnapshotSchedule {
    /// The newest snapshot, and the last problem.
    pub fn status(&self) -> SnapshotStatus {
        self.status.lock().clone()
    }

    /// Takes a snapshot now, as the schedule does.
    ///
    /// # Errors
    /// It cannot be written, or is not whole.
    pub async fn take_now(&self) -> Result<SnapshotName> {
        self.take_snapshot(&self.config.open_destination()?).await
    }

    async fn run(self: Arc<Self>, interval: Duration, mut leadership: watch::Receiver<Leadership>) {
        let mut not_before = Instant::now() + START_DELAY.min(interval);
        // A restored or joined master may get the credentials for the cluster's bucket later.
        let destination = loop {
            match self.config.open_destination() {
                Ok(destination) => break destination,
                Err(error) => self.report_failure(&error),
            }
            tokio::time::sleep(RETRY_INTERVAL.min(interval)).await;
        };
        let time_until_due = async || {
            let (names, now) = (self.names(&destination).await?, jiff::Timestamp::now());
            Result::Ok(schedule::time_until_due(
                &names,
                self.source.cluster_id(),
                interval,
                now,
            ))
        };
        loop {
            // The store is closed if the leadership is no longer reported.
            if !destination.is_local() && leadership.wait_for(|l| l.is_leader).await.is_err() {
                return;
            }
            let due = match time_until_due().await {
                Ok(due) => Instant::now() + due,
                Err(error) => {
                    self.report_failure(&error);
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
            if let Err(error) = self.take_snapshot(&destination).await {
                self.report_failure(&error);
                not_before = Instant::now() + RETRY_INTERVAL.min(interval);
            }
        }
    }

    async fn names(&self, destination: &BackupDestination) -> Result<Vec<String>> {
        let entries = destination.list().await?;
        let own = entries
            .iter()
            .filter(|e| e.name.cluster == self.source.cluster_id());
        self.status.lock().newest = own.map(|e| e.name.clone()).max_by_key(|name| name.revision);
        Ok(entries.iter().map(|e| e.name.to_string()).collect())
    }

    /// Takes, verifies and restores a snapshot, and only then removes old ones.
    async fn take_snapshot(&self, destination: &BackupDestination) -> Result<SnapshotName> {
        let _turn = self.turn.lock().await;
        let dir = Path::new(&self.config.destination);
        if destination.is_local()
            && takes_room_of_store(dir, &self.config.trial_dir, self.source.state_bytes())
        {
            return Err(SnapshotError::NoRoom);
        }
        let stream = self.source.start_snapshot()?;
        let header = stream
            .header
            .await
            .or(Err(SnapshotError::StoreUnreadable))?;
        let name = snapshot_name(&header);
        let upload = destination.begin_upload(&name).await?;
        transfer::copy(stream.chunks, upload, drop).await?;
        let keys = RecoveryKeys::from(stream.key);
        let verify = async {
            let written = destination.read(&name.to_string()).await?;
            transfer::verify(written, keys.clone()).await
        };
        let summary = match verify.await {
            Ok(verified) => verified.summary,
            Err(error) => {
                // It would postpone the next attempt, and count as one of those that are kept.
                if let Err(error) = destination.delete(&name).await {
                    tracing::warn!(%name, %error, "a damaged snapshot cannot be removed");
                }
                return Err(SnapshotError::Unverified(name, Box::new(error)));
            }
        };
        self.status.lock().problem = None;
        let retention = self
            .restore_on_trial(destination, &name, &summary, keys)
            .await;
        tracing::info!(
            %name, %destination, size = format_size(summary.file_bytes), keys = summary.records,
            "a snapshot was taken"
        );
        self.metrics.last_bytes.set(summary.file_bytes);
        self.metrics.last_success.set(header.created_ms / 1000);
        self.remove_old(destination, &name, retention).await?;
        Ok(name)
    }

    /// Reports the result of a trial restore, and returns how many snapshots are kept.
    async fn restore_on_trial(
        &self,
        destination: &BackupDestination,
        name: &SnapshotName,
        summary: &BackupSummary,
        keys: RecoveryKeys,
    ) -> usize {
        let (dir, retention) = (&self.config.trial_dir, self.config.retention);
        let report = |problem: String| {
            let message = format!("the snapshot {name} is whole, but {problem}");
            tracing::warn!("{message}");
            self.status.lock().problem = Some(message.clone());
            self.events.warning("SnapshotNotProven", message);
        };
        if !trial::has_room(dir, summary) {
            report(format!(
                "the disk of {} has no room for a trial restore",
                dir.display()
            ));
            return retention;
        }
        let restore = async {
            let written = destination.read(&name.to_string()).await?;
            trial::restore(written, keys, dir.clone()).await
        };
        match restore.await {
            Ok(trial) if trial.unreadable == 0 => {
                tracing::info!(%name, objects = trial.objects, "a snapshot was restored on trial");
                let created = summary.header.created_ms / 1000;
                self.metrics.last_restore.set(created);
                return retention;
            }
            Ok(trial) => report(format!(
                "{} of its {} objects cannot be read: {}",
                trial.unreadable,
                trial.objects,
                trial.first_unreadable.join(", ")
            )),
            Err(error) => report(format!("its trial restore failed: {}", error_chain(&error))),
        }
        retention.saturating_mul(DAMAGE_RETENTION_FACTOR)
    }

    /// Removes the snapshots beyond the retention count, but never `verified`.
    async fn remove_old(
        &self,
        destination: &BackupDestination,
        verified: &SnapshotName,
        retention: usize,
    ) -> Result<()> {
        let names = self.names(destination).await?;
        let cluster = self.source.cluster_id();
        for old in retention::names_to_delete(&names, cluster, retention, verified) {
            let old: SnapshotName = old.parse().expect("a name of the list");
            destination
                .delete(&old)
                .await
                .map_err(SnapshotError::Retention)?;
            tracing::info!(name = %old, "an old snapshot was removed");
        }
        Ok(())
    }

    fn report_failure(&self, error: &SnapshotError) {
        let (error, destination) = (error_chain(error), &self.config.destination);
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
