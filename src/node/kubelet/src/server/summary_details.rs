//! Adds the usage of disks to `/stats/summary`. Reads the pods' log and volume directories.

use std::path::Path;

use kontiki_api::object::text;
use kontiki_host::DiskUsage;
use kontiki_json::{Value, json};

use super::cgroup_usage::StatsSources;
use crate::runtime::logs::pod_log_dir_name;
use crate::volumes::VolumePlugin as _;
use crate::volumes::plugins::empty_dir::EmptyDirPlugin;
use crate::volumes::plugins::projected;

/// The items of an array in an object.
pub(super) fn items<'a>(
    v: &'a mut Value,
    key: &str,
) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    v.get_mut(key)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

/// Adds the usage of logs, volumes and local storage of pods, and of the image file system. This
/// walks whole directories.
pub(super) fn add_filesystem_stats(
    summary: &mut Value,
    sources: &StatsSources,
    images_dir: Option<&Path>,
) {
    let time = summary["node"]["memory"]["time"].clone();
    let entry = |dir: &Path, used: DiskUsage| {
        let fs = sources.host.file_system(dir).unwrap_or_default();
        json!({
            "time": time, "usedBytes": used.bytes, "inodesUsed": used.inodes, "capacityBytes": fs.capacity_bytes,
            "availableBytes": fs.available_bytes, "inodes": fs.inodes, "inodesFree": fs.inodes_free,
        })
    };
    let whole = |dir: &Path| {
        let fs = sources.host.file_system(dir)?;
        let used = DiskUsage {
            bytes: fs.capacity_bytes.saturating_sub(fs.available_bytes),
            inodes: fs.inodes.saturating_sub(fs.inodes_free),
        };
        Some(entry(dir, used))
    };
    if let Some(fs) = whole(&sources.root_dir) {
        summary["node"]["fs"] = fs;
    }
    if let Some(fs) = images_dir.and_then(whole) {
        summary["node"]["runtime"] = json!({"imageFs": fs, "containerFs": fs});
    }
    let device = |dir: &Path| sources.host.file_system(dir).map(|fs| fs.device);
    for pod in items(summary, "pods") {
        let [namespace, name, uid] =
            ["namespace", "name", "uid"].map(|k| text(pod, &["podRef", k]).to_owned());
        let dir_name = pod_log_dir_name(&namespace, &name, &uid);
        let logs = sources.pod_logs_dir.join(dir_name);
        let mut total = DiskUsage::default();
        for c in items(pod, "containers") {
            let dir = logs.join(text(c, &["name"]));
            let used = sources.host.disk_usage(&dir);
            let layer = |key: &str| c["rootfs"][key].as_u64().unwrap_or(0);
            let (bytes, inodes) = (layer("usedBytes"), layer("inodesUsed"));
            total = total + used + DiskUsage { bytes, inodes };
            c["logs"] = entry(&dir, used);
            if let Some(dir) = images_dir {
                c["rootfs"] = entry(dir, DiskUsage { bytes, inodes });
            }
        }
        let pod_dir = sources.root_dir.join("pods").join(&uid);
        let plugins = std::iter::once(EmptyDirPlugin::DIR_NAME).chain(projected::DIR_NAMES);
        let dirs = plugins.map(|plugin| std::fs::read_dir(pod_dir.join("volumes").join(plugin)));
        let mut volumes = sources.volume_claims.volume_stats(&uid);
        for found in dirs.flatten().flatten().flatten() {
            let dir = found.path();
            let used = sources.host.disk_usage(&dir);
            // A volume in memory is a file system of its own.
            if device(&dir) == device(&pod_dir) {
                total = total + used;
            }
            let mut volume = entry(&dir, used);
            volume["name"] = found.file_name().to_string_lossy().into();
            volumes.push(volume);
        }
        pod["volume"] = volumes.into();
        pod["ephemeral-storage"] = entry(&sources.root_dir, total);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_host::cgroups::FakeCgroups;

    use super::*;
    use crate::node::host_stats::FakeStats;
    use crate::node::machine_info::MachineInfo;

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
        let mut summary = json!({"node": {}, "pods": [{
            "podRef": {"namespace": "n", "name": "p", "uid": "u"},
            "containers": [{"name": "c", "rootfs": {"usedBytes": 3}}],
        }]});
        add_filesystem_stats(&mut summary, &node, Some(dir.path()));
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
