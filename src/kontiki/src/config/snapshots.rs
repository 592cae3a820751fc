//! Resolves the options for scheduled snapshots (backups of the cluster's store).

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_backup::BucketOptions;
use kontiki_cli::duration;
use kontiki_machine::Options;
use kontiki_snapshot::SnapshotConfig;

const INTERVAL_DEFAULT: &str = "12h";
const RETENTION_DEFAULT: usize = 5;

pub(super) fn resolve(options: &Options, data_dir: &Path) -> Result<SnapshotConfig> {
    let retention = options.snapshot_retention.unwrap_or(RETENTION_DEFAULT);
    if retention == 0 {
        bail!(
            "--snapshot-retention 0 would keep no snapshots; to disable snapshots, use --snapshot-interval 0"
        );
    }
    let destination = options.snapshot_destination.clone();
    let destination =
        destination.unwrap_or_else(|| default_destination(data_dir).to_string_lossy().into_owned());
    let bucket = BucketOptions {
        endpoint: options.snapshot_s3_endpoint.clone(),
        region: options.snapshot_s3_region.clone(),
        credentials_file: options.snapshot_s3_credentials_file.clone(),
    };
    if bucket.endpoint.is_some() && !destination.starts_with("s3://") {
        bail!(
            "--snapshot-s3-endpoint requires --snapshot-destination s3://BUCKET/PREFIX, not {destination:?}"
        );
    }
    let interval = options
        .snapshot_interval
        .as_deref()
        .unwrap_or(INTERVAL_DEFAULT);
    let interval = duration::parse(interval).with_context(|| {
            format!(
                "--snapshot-interval {interval:?} is not a duration; write it as 12h or 90m, or 0 for no snapshots"
            )
        })?;
    Ok(SnapshotConfig {
        interval: (!interval.is_zero()).then_some(interval),
        retention,
        destination,
        bucket,
        trial_dir: data_dir.join("snapshot-trial"),
    })
}

fn default_destination(data_dir: &Path) -> PathBuf {
    data_dir.join("snapshots")
}
