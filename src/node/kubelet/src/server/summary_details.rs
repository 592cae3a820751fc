//! Adds the usage of disks to `/stats/summary`. Reads the pods' log and volume directories.

use std::path::Path;

use kontiki_host::DiskUsage;

use super::cgroup_usage::StatsSources;
use crate::runtime::logs::pod_log_dir_name;
use crate::stats_api::{FsStats, RuntimeStats, Summary, VolumeStats};
use crate::volumes::VolumePlugin as _;
use crate::volumes::plugins::empty_dir::EmptyDirPlugin;
use crate::volumes::plugins::projected;

/// Adds the usage of logs, volumes and local storage of pods, and of the image file system. This
/// walks whole directories.
pub(super) fn add_filesystem_stats(
    summary: &mut Summary,
    sources: &StatsSources,
    images_dir: Option<&Path>,
) {
    let time = summary.node.usage.memory.time.clone();
    let entry = |dir: &Path, used: DiskUsage| {
        let fs = sources.host.file_system(dir).unwrap_or_default();
        FsStats {
            time: time.clone(),
            available_bytes: Some(fs.available_bytes),
            capacity_bytes: Some(fs.capacity_bytes),
            used_bytes: Some(used.bytes),
            inodes: Some(fs.inodes),
            inodes_free: Some(fs.inodes_free),
            inodes_used: Some(used.inodes),
        }
    };
    let whole = |dir: &Path| {
        let fs = sources.host.file_system(dir)?;
        let used = DiskUsage {
            bytes: fs.capacity_bytes.saturating_sub(fs.available_bytes),
            inodes: fs.inodes.saturating_sub(fs.inodes_free),
        };
        Some(entry(dir, used))
    };
    summary.node.runtime = images_dir.and_then(whole).map(|fs| RuntimeStats {
        image_fs: fs.clone(),
        container_fs: fs,
    });
    summary.node.fs = whole(&sources.root_dir);
    let device = |dir: &Path| sources.host.file_system(dir).map(|fs| fs.device);
    for pod in &mut summary.pods {
        let uid = &pod.pod_ref.uid;
        let dir_name = pod_log_dir_name(&pod.pod_ref.namespace, &pod.pod_ref.name, uid);
        let logs = sources.pod_logs_dir.join(dir_name);
        let mut total = DiskUsage::default();
        for c in &mut pod.containers {
            let dir = logs.join(&c.name);
            let used = sources.host.disk_usage(&dir);
            let rootfs = c.rootfs.as_ref();
            let layer = DiskUsage {
                bytes: rootfs.and_then(|fs| fs.used_bytes).unwrap_or(0),
                inodes: rootfs.and_then(|fs| fs.inodes_used).unwrap_or(0),
            };
            total = total + used + layer;
            c.logs = Some(entry(&dir, used));
            if let Some(dir) = images_dir {
                c.rootfs = Some(entry(dir, layer));
            }
        }
        let pod_dir = sources.root_dir.join("pods").join(uid);
        let plugins = std::iter::once(EmptyDirPlugin::DIR_NAME).chain(projected::DIR_NAMES);
        let dirs = plugins.map(|plugin| std::fs::read_dir(pod_dir.join("volumes").join(plugin)));
        let mut volumes = sources.volume_claims.volume_stats(uid);
        for found in dirs.flatten().flatten().flatten() {
            let dir = found.path();
            let used = sources.host.disk_usage(&dir);
            // A volume in memory is a file system of its own.
            if device(&dir) == device(&pod_dir) {
                total = total + used;
            }
            volumes.push(VolumeStats {
                name: found.file_name().to_string_lossy().into(),
                fs: entry(&dir, used),
                pvc_ref: None,
            });
        }
        pod.volume = Some(volumes);
        pod.ephemeral_storage = Some(entry(&sources.root_dir, total));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_host::cgroups::FakeCgroups;
    use kontiki_json::json;

    use super::*;
    use crate::node::host_stats::FakeStats;
    use crate::node::machine_info::MachineInfo;
    use crate::stats_api::{ContainerStats, PodStats};

    #[test]
    fn the_summary_has_the_disk_usage_of_a_pod() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir
            .path()
            .join("pods/u/volumes/kubernetes.io~empty-dir/cache");
        std::fs::create_dir_all(volume).expect("created");
        let host = FakeStats::without_pressure();
        let used = |bytes| DiskUsage { bytes, inodes: 1 };
        host.node.lock().usage_by_directory_name =
            [("cache".into(), used(100)), ("c".into(), used(20))].into();
        let node = StatsSources {
            volume_claims: Arc::default(),
            cgroups: Arc::new(FakeCgroups::default()),
            host: Arc::new(host),
            machine: MachineInfo::default(),
            cgroup_root: String::new(),
            root_dir: dir.path().to_owned(),
            pod_logs_dir: dir.path().join("logs"),
        };
        let mut pod = PodStats::default();
        pod.pod_ref.uid = "u".into();
        pod.containers.push(ContainerStats {
            name: "c".into(),
            rootfs: Some(FsStats {
                used_bytes: Some(3),
                ..FsStats::default()
            }),
            ..ContainerStats::default()
        });
        let mut summary = Summary {
            pods: vec![pod],
            ..Summary::default()
        };
        add_filesystem_stats(&mut summary, &node, Some(dir.path()));
        let summary = json!(summary);
        let pod = &summary["pods"][0];
        assert_eq!(
            pod["containers"][0]["rootfs"]["capacityBytes"],
            100_u64 << 30
        );
        assert_eq!(summary["node"]["fs"]["usedBytes"], 10_u64 << 30);
        assert_eq!(pod["volume"][0]["name"], "cache");
        assert_eq!(pod["ephemeral-storage"]["usedBytes"], 123);
    }
}
