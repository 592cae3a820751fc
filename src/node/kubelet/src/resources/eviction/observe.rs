//! Reads the node's eviction signals from the kernel: memory, file systems, PIDs and the cgroup of
//! all pods.

use std::path::Path;

use super::signed;
use super::tracker::{Observation, Observations};
use crate::node::host_stats::HostStats;
use crate::pod::view::resources::kubepods_cgroup;
use crate::pod::workers::WorkerContext;
use kontiki_config::Signal;

/// The observed signals, and whether the node has a dedicated image file system.
pub(super) struct NodeSignals {
    pub(super) observations: Observations,
    /// Whether images and writable layers have a file system of their own.
    pub(super) has_dedicated_image_fs: bool,
}

/// Reads the signals. `image_dir` is the directory of the images, if the runtime has reported it.
/// This can block on a failing disk.
pub(super) fn read_signals(
    context: &WorkerContext,
    host: &dyn HostStats,
    image_dir: Option<&Path>,
) -> NodeSignals {
    let config = &context.config;
    let mut out = Observations::new();
    let mut add = |signal, available: i64, capacity: i64| {
        let observation = Observation {
            available,
            capacity,
        };
        out.insert(signal, observation);
    };
    let memory = host.memory();
    if memory.total_bytes > 0 {
        let (available, total) = (memory.available_bytes, memory.total_bytes);
        add(Signal::MemoryAvailable, signed(available), signed(total));
    }
    let group = kubepods_cgroup(config.settings.cgroup_prefix());
    let pods = context.cgroups.usage(&group);
    if let Some(pods) = &pods {
        let limit = context.machine.memory_bytes - config.reserved().memory_bytes;
        let available = limit - signed(pods.unreclaimable_bytes());
        add(Signal::AllocatableMemoryAvailable, available, limit);
    }
    let node_fs = host.file_system(&config.root_dir);
    let image_fs = image_dir.and_then(|d| host.file_system(d));
    for (fs, space, inodes) in [
        (node_fs, Signal::NodeFsAvailable, Signal::NodeFsInodesFree),
        (
            image_fs,
            Signal::ImageFsAvailable,
            Signal::ImageFsInodesFree,
        ),
    ] {
        let Some(fs) = fs else { continue };
        add(space, signed(fs.available_bytes), signed(fs.capacity_bytes));
        // Some file systems, such as btrfs, have no limit of inodes.
        if fs.inodes > 0 {
            add(inodes, signed(fs.inodes_free), signed(fs.inodes));
        }
    }
    let processes = host.processes();
    if processes.max > 0 {
        let for_pods = config.reserved().pids + pods.map_or(0, |pods| signed(pods.tasks));
        let available = signed(processes.max) - signed(processes.running).max(for_pods);
        add(Signal::PidAvailable, available, signed(processes.max));
    }
    let device = |fs: Option<crate::node::host_stats::FileSystemStats>| fs.map(|fs| fs.device);
    NodeSignals {
        observations: out,
        has_dedicated_image_fs: image_fs.is_some() && device(image_fs) != device(node_fs),
    }
}
