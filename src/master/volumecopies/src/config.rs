//! [`BackupConfig`]: the settings of the copies.

use std::time::Duration;

use kontiki_backup::BucketOptions;

/// The settings of backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// `None` disables scheduled backups.
    pub interval: Option<Duration>,
    /// How many of the newest backups of a volume are kept.
    pub retention: usize,
    /// That of the snapshots. Volumes use it if it outlives the masters.
    pub destination: String,
    /// Endpoint and region of the bucket.
    pub bucket: BucketOptions,
    /// The share of its disk that a node gives to backups otherwise.
    pub disk_percent: u32,
    /// The bytes per second of all copies for which no pod waits; 0 for no limit.
    pub bandwidth: u64,
    /// For how long the backups of a deleted volume are kept.
    pub deleted_retention: Duration,
}
