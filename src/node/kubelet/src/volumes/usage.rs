//! Periodically measures the usage of the volumes of PersistentVolumeClaims, for upstream's
//! `kubelet_volume_stats_*` metrics and for `/stats/summary`.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::object::time_text;
use kontiki_base::{Metrics, Tasks, error_chain};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::VolumeError;
use crate::blocking;
use crate::stats_api::{FsStats, PvcReference, VolumeStats};
use crate::volumes::plugins::csi::{CsiPlugin, CsiVolume, VolumeUsage};

/// How often the usage is measured (upstream's `volumeStatsAggPeriod`).
const INTERVAL: Duration = Duration::from_secs(60);
/// The longest wait for the usage of one directory. After it, the measurement continues with the
/// other volumes.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The labels of the metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, EncodeLabelSet)]
pub(super) struct ClaimLabels {
    pub(super) namespace: String,
    pub(super) persistentvolumeclaim: String,
}

/// A volume that a pod uses through a claim.
#[derive(Clone)]
pub(super) struct UsedClaim {
    pub(super) labels: ClaimLabels,
    pub(super) path: PathBuf,
    /// Set if a CSI driver reports the usage.
    pub(super) csi: Option<CsiVolume>,
    /// The capacity, for a volume that is a directory on a shared file system.
    pub(super) size_bytes: Option<u64>,
}

/// The claims that the pods of the node use, and their usage.
#[derive(Default)]
pub struct UsedClaims {
    /// By the uid of the pod and the name of its volume.
    claims: Mutex<BTreeMap<(String, String), UsedClaim>>,
    /// The last measurement, and when it ended.
    last_measurement: Mutex<(BTreeMap<ClaimLabels, VolumeUsage>, Timestamp)>,
    /// The paths that a thread still reads. A file system on the network can block it forever.
    paths_being_read: Arc<Mutex<HashSet<PathBuf>>>,
}

impl UsedClaims {
    pub(super) fn insert(&self, pod_uid: &str, volume: &str, claim: UsedClaim) {
        let key = (pod_uid.to_owned(), volume.to_owned());
        self.claims.lock().insert(key, claim);
    }

    pub(super) fn remove(&self, pod_uid: &str) {
        self.claims.lock().retain(|(uid, _), _| uid != pod_uid);
    }

    fn by_claim(&self) -> BTreeMap<ClaimLabels, UsedClaim> {
        let all = self.claims.lock();
        let claims = all.values().map(|c| (c.labels.clone(), c.clone()));
        claims.collect()
    }

    /// The `VolumeStats` of the stats API for the measured claims of a pod.
    pub(crate) fn volume_stats(&self, pod_uid: &str) -> Vec<VolumeStats> {
        let (claims, measured) = (self.claims.lock(), self.last_measurement.lock());
        let pod_claims = claims.iter().filter(|((uid, _), _)| uid == pod_uid);
        let stats = pod_claims.filter_map(|((_, volume), UsedClaim { labels, .. })| {
            let u = measured.0.get(labels)?;
            Some(VolumeStats {
                name: volume.clone(),
                pvc_ref: Some(PvcReference {
                    namespace: labels.namespace.clone(),
                    name: labels.persistentvolumeclaim.clone(),
                }),
                fs: FsStats {
                    time: time_text(measured.1),
                    available_bytes: u.available_bytes.try_into().ok(),
                    capacity_bytes: u.capacity_bytes.try_into().ok(),
                    used_bytes: u.used_bytes.try_into().ok(),
                    inodes: u.inodes.try_into().ok(),
                    inodes_free: u.inodes_free.try_into().ok(),
                    inodes_used: u.inodes_used.try_into().ok(),
                },
            })
        });
        stats.collect()
    }

    /// Starts to measure the usage.
    pub(super) fn start(self: &Arc<Self>, csi: &Arc<CsiPlugin>, metrics: &Metrics, tasks: &Tasks) {
        let metrics = UsageMetrics::new(metrics);
        let token = tasks.token().clone();
        let (claims, csi) = (self.clone(), csi.clone());
        tasks.spawn_restarting("volume-stats", move || {
            let (claims, csi, token) = (claims.clone(), csi.clone(), token.clone());
            let metrics = metrics.clone();
            let measure = async move {
                loop {
                    tokio::time::sleep(INTERVAL).await;
                    metrics.set(&claims.measure(&csi).await);
                }
            };
            async move {
                token.run_until_cancelled(measure).await;
            }
        });
    }

    /// Measures all claims, and keeps the result for [`UsedClaims::volume_stats`].
    pub(super) async fn measure(&self, csi: &CsiPlugin) -> Vec<(ClaimLabels, VolumeUsage)> {
        let mut usages = Vec::new();
        for (labels, claim) in self.by_claim() {
            match self.usage(csi, &claim).await {
                Ok(usage) => usages.extend(usage.map(|usage| (labels, usage))),
                Err(e) => {
                    let claim = labels.persistentvolumeclaim;
                    tracing::debug!(
                        claim,
                        error = error_chain(&e),
                        "cannot measure the usage of a volume"
                    );
                }
            }
        }
        *self.last_measurement.lock() = (usages.iter().cloned().collect(), Timestamp::now());
        usages
    }

    async fn usage(
        &self,
        csi: &CsiPlugin,
        claim: &UsedClaim,
    ) -> Result<Option<VolumeUsage>, VolumeError> {
        if let Some(volume) = &claim.csi {
            return csi.usage(volume, &claim.path).await;
        }
        let (path, size_bytes) = (claim.path.clone(), claim.size_bytes);
        if !self.paths_being_read.lock().insert(path.clone()) {
            return Ok(None);
        }
        let reading = self.paths_being_read.clone();
        let read = blocking::run(move || {
            let usage = usage_of_directory(&path, size_bytes);
            reading.lock().remove(&path);
            usage
        });
        let usage = match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(usage) => usage,
            Err(elapsed) => Err(elapsed.into()),
        };
        let failed = super::file_error("read the usage of", &claim.path);
        usage.map(Some).map_err(failed)
    }
}

/// Measures a directory. Without a quota the kernel reports only the whole disk, so a directory
/// with a capacity is walked instead.
fn usage_of_directory(path: &Path, size_bytes: Option<u64>) -> std::io::Result<VolumeUsage> {
    let usage = usage_of_file_system(path)?;
    let Some((size_bytes, parent)) = size_bytes.zip(path.parent()) else {
        return Ok(usage);
    };
    // A capacity other than the parent's means that the directory has a quota or a file system of
    // its own.
    if usage.capacity_bytes != usage_of_file_system(parent)?.capacity_bytes {
        return Ok(usage);
    }
    let counted = kontiki_host::disk_usage(path)?;
    let count = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    Ok(VolumeUsage {
        capacity_bytes: count(size_bytes),
        available_bytes: count(size_bytes.saturating_sub(counted.bytes)).min(usage.available_bytes),
        used_bytes: count(counted.bytes),
        inodes_used: count(counted.inodes),
        ..usage
    })
}

/// The usage of the file system of a directory. For a directory with a project quota (XFS, ext4),
/// the kernel reports that quota instead.
fn usage_of_file_system(path: &Path) -> std::io::Result<VolumeUsage> {
    let fs = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(fs.f_frsize)).unwrap_or(i64::MAX);
    let count = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    Ok(VolumeUsage {
        capacity_bytes: bytes(fs.f_blocks),
        available_bytes: bytes(fs.f_bavail),
        used_bytes: bytes(fs.f_blocks.saturating_sub(fs.f_bfree)),
        inodes: count(fs.f_files),
        inodes_free: count(fs.f_ffree),
        inodes_used: count(fs.f_files.saturating_sub(fs.f_ffree)),
    })
}

/// Reads the value of a metric.
type VolumeMetricReader = fn(&VolumeUsage) -> i64;

/// The metrics, under upstream's names.
const METRICS: [(&str, &str, VolumeMetricReader); 6] = [
    ("capacity_bytes", "Capacity in bytes of the volume", |u| {
        u.capacity_bytes
    }),
    (
        "available_bytes",
        "Number of available bytes in the volume",
        |u| u.available_bytes,
    ),
    ("used_bytes", "Number of used bytes in the volume", |u| {
        u.used_bytes
    }),
    ("inodes", "Maximum number of inodes in the volume", |u| {
        u.inodes
    }),
    ("inodes_free", "Number of free inodes in the volume", |u| {
        u.inodes_free
    }),
    ("inodes_used", "Number of used inodes in the volume", |u| {
        u.inodes_used
    }),
];

#[derive(Clone)]
struct UsageMetrics(Vec<(Family<ClaimLabels, Gauge>, VolumeMetricReader)>);

impl UsageMetrics {
    fn new(metrics: &Metrics) -> UsageMetrics {
        let register = |(name, help, value): (&str, &str, VolumeMetricReader)| {
            let name = format!("kubelet_volume_stats_{name}");
            (metrics.register(&name, help, Family::default()), value)
        };
        UsageMetrics(METRICS.map(register).into())
    }

    /// Replaces all metric series with the usage of these claims.
    fn set(&self, usages: &[(ClaimLabels, VolumeUsage)]) {
        for (family, value) in &self.0 {
            family.clear();
            for (labels, usage) in usages {
                family.get_or_create(labels).set(value(usage));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_have_upstreams_names_and_are_removed_with_the_claim() {
        let registry = Metrics::default();
        let metrics = UsageMetrics::new(&registry);
        let labels = ClaimLabels {
            namespace: "n".into(),
            persistentvolumeclaim: "data".into(),
        };
        let usage = usage_of_file_system(Path::new("/")).expect("it is mounted");
        assert!(usage.capacity_bytes >= usage.available_bytes && usage.capacity_bytes > 0);
        metrics.set(&[(labels, usage)]);
        let line = format!(
            "kubelet_volume_stats_used_bytes{{namespace=\"n\",persistentvolumeclaim=\"data\"}} {}\n",
            usage.used_bytes
        );
        assert!(registry.encode().contains(&line), "{}", registry.encode());
        metrics.set(&[]);
        assert!(!registry.encode().contains("data"));
    }

    #[test]
    fn a_directory_without_a_quota_has_the_size_of_its_volume_and_its_own_usage() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("file"), vec![1; 1 << 20]).expect("written");
        let usage = usage_of_directory(dir.path(), Some(4 << 20)).expect("it exists");
        assert_eq!((usage.capacity_bytes, usage.used_bytes >> 20), (4 << 20, 1));
        assert_eq!(
            usage.available_bytes,
            usage.capacity_bytes - usage.used_bytes
        );
    }
}
