//! Reads the state of the disk with the local volumes, and measures the volumes on it. Calls block.

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_config::Signal;
use kontiki_host::DiskUsage;

use super::offenders::{Space, VolumeUse};
use super::signed;
use crate::config::KubeletConfig;
use crate::config::threshold::{StarvedResource, Threshold};
use crate::node::host_stats::HostStats;
use crate::volumes::claimed_directories::ClaimedDirectory;

/// The inodes to which the smallest claim is entitled.
const CLAIMED_INODES_MIN: i64 = 1000;

/// The disk with the local volumes.
#[derive(Clone, Debug)]
pub(super) struct VolumeDisk {
    device: u64,
    pub(super) bytes: Space,
    /// `None` if the file system has no limit.
    pub(super) inodes: Option<Space>,
    /// Whether it has the kubelet's directory too, and with it the files of pods.
    pub(super) is_node_fs: bool,
    pub(super) has_images: bool,
}

impl VolumeDisk {
    pub(super) fn read(
        config: &KubeletConfig,
        host: &dyn HostStats,
        image_dir: Option<&Path>,
        thresholds: &[Threshold],
    ) -> Option<VolumeDisk> {
        let disk = host.file_system(&config.local_volumes_dir())?;
        let has = |dir: &Path| {
            host.file_system(dir)
                .is_some_and(|d| d.device == disk.device)
        };
        let (is_node_fs, has_images) = (has(&config.root_dir), image_dir.is_some_and(has));
        let space = |resource, capacity, available| {
            let own = thresholds.iter().filter(|t| match t.signal {
                _ if StarvedResource::of(t.signal) != resource => false,
                Signal::NodeFsAvailable | Signal::NodeFsInodesFree => is_node_fs,
                _ => has_images,
            });
            let levels = own.map(|t| t.value.amount_for_capacity(signed(capacity)));
            Space {
                resource,
                capacity: signed(capacity),
                available: signed(available),
                threshold: levels.max().unwrap_or(0),
            }
        };
        let inodes = space(StarvedResource::Inodes, disk.inodes, disk.inodes_free);
        Some(VolumeDisk {
            device: disk.device,
            bytes: space(
                StarvedResource::Storage,
                disk.capacity_bytes,
                disk.available_bytes,
            ),
            inodes: (disk.inodes > 0).then_some(inodes),
            is_node_fs,
            has_images,
        })
    }

    pub(super) fn spaces(&self) -> impl Iterator<Item = Space> + use<> {
        [Some(self.bytes), self.inodes].into_iter().flatten()
    }

    pub(super) fn is_short(&self) -> bool {
        self.spaces().any(|space| space.is_short())
    }

    /// What the disk has lost of a resource since an earlier reading.
    pub(super) fn lost_since(&self, earlier: &VolumeDisk, space: &Space) -> i64 {
        let before = earlier.spaces().find(|s| s.resource == space.resource);
        before.map_or(0, |before| before.available - space.available)
    }

    /// What a claim is entitled to. Its share of the inodes is its share of the bytes.
    pub(super) fn claimed(&self, space: &Space, directory: &ClaimedDirectory) -> i64 {
        let bytes = signed(directory.size_bytes);
        if space.resource != StarvedResource::Inodes {
            return bytes;
        }
        let share = bytes as f64 / self.bytes.capacity.max(1) as f64;
        ((space.capacity as f64 * share) as i64).max(CLAIMED_INODES_MIN.min(space.capacity / 100))
    }
}

/// The usage of the directories that exist on a disk, by the names of their volumes.
#[derive(Clone, Debug)]
pub(super) struct Measurement {
    /// The disk when the measurement began.
    pub(super) disk: VolumeDisk,
    pub(super) usage: BTreeMap<String, DiskUsage>,
}

impl Measurement {
    pub(super) fn take(
        host: &dyn HostStats,
        disk: VolumeDisk,
        directories: &[ClaimedDirectory],
    ) -> Measurement {
        let is_on_disk = |d: &&ClaimedDirectory| {
            let found = host.file_system(&d.path);
            d.path.is_dir() && found.is_some_and(|found| found.device == disk.device)
        };
        let on_disk = directories.iter().filter(is_on_disk);
        let usage = on_disk.map(|d| (d.volume.clone(), host.disk_usage(&d.path)));
        Measurement {
            usage: usage.collect(),
            disk,
        }
    }

    pub(super) fn used(&self, space: &Space, directory: &ClaimedDirectory) -> i64 {
        let usage = self
            .usage
            .get(&directory.volume)
            .copied()
            .unwrap_or_default();
        signed(match space.resource {
            StarvedResource::Inodes => usage.inodes,
            _ => usage.bytes,
        })
    }

    pub(super) fn uses(
        &self,
        space: &Space,
        directories: &[ClaimedDirectory],
        baseline: Option<&Measurement>,
    ) -> Vec<VolumeUse> {
        let of = |d: &ClaimedDirectory| VolumeUse {
            used: self.used(space, d),
            claimed: self.disk.claimed(space, d),
            grown: baseline.map_or(0, |b| self.used(space, d) - b.used(space, d)),
            is_stopped: d.stop.is_some(),
        };
        directories.iter().map(of).collect()
    }
}
