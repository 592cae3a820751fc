//! The metrics of volumes: how many the pods want and have, and how long it takes to mount and
//! unmount them.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use kontiki_base::Metrics;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::claims::PersistentVolumeSpec;
use crate::pod::view::Pod;
use crate::pod::view::volume::VolumeSource;

/// Upstream's histogram buckets, in seconds.
const BUCKETS: [f64; 13] = [
    0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0,
];
/// The plugin of a claim whose volume has not been read, and of a kind that the node cannot mount.
const UNKNOWN_PLUGIN: &str = "N/A";

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CountLabels {
    plugin_name: String,
    state: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ErrorLabels {
    operation_name: &'static str,
    volume_plugin: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DurationLabels {
    /// Whether a CSI driver stands in for a built-in plugin, which is never the case.
    migrated: &'static str,
    operation_name: &'static str,
    status: &'static str,
    volume_plugin: String,
}

/// A volume that a pod wants.
#[derive(Debug)]
struct CountedVolume {
    plugin: String,
    is_mounted: bool,
}

/// The metrics, under upstream's names.
#[derive(Debug)]
pub(super) struct VolumeMetrics {
    /// By the UID of the pod and the name of its volume.
    volumes: Mutex<HashMap<String, HashMap<String, CountedVolume>>>,
    counts: Family<CountLabels, Gauge>,
    errors: Family<ErrorLabels, Counter>,
    durations: Family<DurationLabels, Histogram>,
}

/// Upstream's name of the plugin of a pod's volume.
fn plugin_of_source(source: &VolumeSource) -> String {
    let name = match source {
        VolumeSource::EmptyDir(_) => "empty-dir",
        VolumeSource::HostPath(_) => "host-path",
        VolumeSource::ConfigMap(_) => "configmap",
        VolumeSource::Secret(_) => "secret",
        VolumeSource::DownwardApi(_) => "downward-api",
        VolumeSource::Projected(_) => "projected",
        VolumeSource::Image(_) => "image",
        VolumeSource::Nfs(_) => "nfs",
        VolumeSource::Iscsi(_) => "iscsi",
        VolumeSource::Csi(csi) => &format!("csi:{}", csi.driver),
        VolumeSource::Claim(_) | VolumeSource::Ephemeral | VolumeSource::Unsupported(_) => {
            return UNKNOWN_PLUGIN.to_owned();
        }
    };
    format!("kubernetes.io/{name}")
}

/// Upstream's name of the plugin of a PersistentVolume.
fn plugin_of_persistent_volume(spec: &PersistentVolumeSpec) -> String {
    let name = match &spec.csi {
        Some(csi) => &format!("csi:{}", csi.driver),
        None if spec.host_path.is_some() => "host-path",
        None if spec.local.is_some() => "local-volume",
        None if spec.nfs.is_some() => "nfs",
        None if spec.iscsi.is_some() => "iscsi",
        None => return UNKNOWN_PLUGIN.to_owned(),
    };
    format!("kubernetes.io/{name}")
}

impl VolumeMetrics {
    pub(super) fn new(metrics: &Metrics) -> VolumeMetrics {
        let counts: Family<CountLabels, Gauge> = metrics.register(
            "volume_manager_total_volumes",
            "Volumes that pods want, and that are mounted.",
            Family::default(),
        );
        // A restarted kubelet counts all volumes again.
        counts.clear();
        VolumeMetrics {
            volumes: Mutex::default(),
            counts,
            errors: metrics.register(
                "storage_operation_errors",
                "Failed storage operations.",
                Family::default(),
            ),
            durations: metrics.register(
                "storage_operation_duration_seconds",
                "Duration of storage operations.",
                Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            ),
        }
    }

    /// Counts the volumes of a pod as wanted, unless they are counted already.
    pub(super) fn add_pod(&self, pod: &Pod) {
        let mut all = self.volumes.lock();
        let known = all.entry(pod.metadata.uid.clone()).or_default();
        for volume in &pod.spec.volumes {
            known.entry(volume.name.clone()).or_insert_with(|| {
                let counted = CountedVolume {
                    plugin: plugin_of_source(&volume.source),
                    is_mounted: false,
                };
                self.count(&counted, 1);
                counted
            });
        }
    }

    /// Records the PersistentVolume behind a claim of a pod.
    pub(super) fn resolve_claim(&self, uid: &str, name: &str, spec: &PersistentVolumeSpec) {
        self.update(uid, name, |v| v.plugin = plugin_of_persistent_volume(spec));
    }

    /// Records an attempt to set up a volume of a pod.
    pub(super) fn observe_mount(&self, uid: &str, name: &str, duration: Duration, is_ok: bool) {
        self.update(uid, name, |volume| {
            volume.is_mounted |= is_ok;
            self.observe("volume_mount", &volume.plugin, duration, is_ok);
        });
    }

    /// Records an attempt to tear down the volumes of a pod, which is one step for all its plugins.
    pub(super) fn observe_unmount(&self, uid: &str, duration: Duration, is_ok: bool) {
        let mut all = self.volumes.lock();
        let volumes = all.get(uid).into_iter().flat_map(HashMap::values);
        let plugins: BTreeSet<_> = volumes
            .filter(|v| v.is_mounted)
            .map(|v| &v.plugin)
            .collect();
        for plugin in plugins {
            self.observe("volume_unmount", plugin, duration, is_ok);
        }
        if is_ok {
            for volume in all.remove(uid).unwrap_or_default().values() {
                self.count(volume, -1);
            }
        }
    }

    fn update(&self, uid: &str, name: &str, change: impl FnOnce(&mut CountedVolume)) {
        let mut all = self.volumes.lock();
        if let Some(volume) = all.get_mut(uid).and_then(|volumes| volumes.get_mut(name)) {
            self.count(volume, -1);
            change(volume);
            self.count(volume, 1);
        }
    }

    fn count(&self, volume: &CountedVolume, change: i64) {
        let mounted = if volume.is_mounted { change } else { 0 };
        for (state, change) in [
            ("desired_state_of_world", change),
            ("actual_state_of_world", mounted),
        ] {
            let plugin_name = volume.plugin.clone();
            let labels = CountLabels { plugin_name, state };
            self.counts.get_or_create(&labels).inc_by(change);
        }
    }

    fn observe(&self, operation_name: &'static str, plugin: &str, duration: Duration, is_ok: bool) {
        let labels = ErrorLabels {
            operation_name,
            volume_plugin: plugin.to_owned(),
        };
        self.errors.get_or_create(&labels).inc_by((!is_ok).into());
        let labels = DurationLabels {
            migrated: "false",
            operation_name,
            status: if is_ok { "success" } else { "fail-unknown" },
            volume_plugin: labels.volume_plugin,
        };
        let histogram = self.durations.get_or_create(&labels);
        histogram.observe(duration.as_secs_f64());
    }
}
