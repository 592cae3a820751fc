//! Stops and resumes volumes, and reports both.

use std::time::Duration;

use kontiki_api::Quantity;
use kontiki_api::local_volumes::{VOLUME_RESUMED_REASON, VOLUME_STOPPED_REASON};
use kontiki_base::error_chain;
use kontiki_config::Signal;
use kontiki_reconcile::ObjectRef;
use tokio::time::Instant;

use super::{GuardState, VolumeGuard};
use crate::blocking;
use crate::config::threshold::StarvedResource;
use crate::pod::state::ForcedTermination;
use crate::pod::view::resources::{pod_cgroup, storage_request_bytes};
use crate::resources::eviction::offenders::{Space, VolumeUse};
use crate::resources::eviction::usage::{PodUsageReader, WritableLayerUsage};
use crate::resources::eviction::volume_disk::{Measurement, VolumeDisk};
use crate::runtime::teardown::kill_cgroup;
use crate::volumes::claimed_directories::{ClaimedDirectory, VolumeStop};

/// The first delay before the warning of a stop is repeated, which then doubles. A store whose disk
/// is full refuses Events.
const STOP_WARNING_DELAY_INITIAL: Duration = Duration::from_secs(5);
/// How often a warning is repeated while its cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// What a volume uses and what it may use, as in `uses 300Mi of 10Mi`.
fn usage_text(space: &Space, volume: &VolumeUse) -> String {
    match space.resource {
        StarvedResource::Inodes => format!(
            "has {} files, and its share is {}",
            volume.used, volume.claimed
        ),
        _ => {
            let used = Quantity::from_bytes((volume.used + (1 << 20) - 1) >> 20 << 20);
            let claimed = Quantity::from_bytes(volume.claimed);
            format!("uses {used}, and its size is {claimed}")
        }
    }
}

impl VolumeGuard {
    fn node_ref(&self) -> ObjectRef {
        ObjectRef::node(&self.workers.context.config.node_name)
    }

    pub(super) fn stop(&self, directory: &ClaimedDirectory, space: &Space, volume: &VolumeUse) {
        let context = &self.workers.context;
        let ClaimedDirectory {
            namespace, claim, ..
        } = directory;
        let message = format!(
            "The claim {namespace}/{claim} was filling the disk of node {}: it {}. Its pods wait until the disk has room: \
             delete files from a pod that has no controller and tolerates node.kubernetes.io/disk-pressure, \
             or delete the claim, or free other space and enlarge the claim.",
            context.config.node_name,
            usage_text(space, volume)
        );
        tracing::warn!(namespace, claim, "stopping a volume that fills the disk");
        let pods = context.pods.list().into_iter();
        let pods = pods.filter(|pod| directory.is_used_by(pod));
        let stop = VolumeStop {
            message,
            pods: pods.map(|pod| pod.metadata.uid.clone()).collect(),
        };
        self.claimed().set_stop(&directory.volume, Some(stop));
    }

    pub(super) fn resume(&self, directory: &ClaimedDirectory) {
        let context = &self.workers.context;
        self.claimed().set_stop(&directory.volume, None);
        let ClaimedDirectory {
            namespace, claim, ..
        } = directory;
        let message = format!("The claim {namespace}/{claim} no longer fills the disk.");
        for object in [directory.claim_ref(), self.node_ref()] {
            let recorder = &context.recorder;
            recorder.normal(object, VOLUME_RESUMED_REASON, message.as_str());
        }
        for pod in context
            .pods
            .list()
            .iter()
            .filter(|p| directory.is_used_by(p))
        {
            self.workers.retry_set_up(&pod.metadata.uid);
        }
    }

    /// Even critical pods are evicted, and none gets a grace period, in which it would write on.
    pub(super) async fn evict_pods_of_stopped_volumes(&self) {
        let (context, stopped) = (&self.workers.context, self.claimed().stopped());
        if stopped.is_empty() {
            return;
        }
        let mut groups = Vec::new();
        for active in self.workers.active_pods() {
            let pod = &active.pod;
            let stop = stopped.iter().find_map(|directory| directory.stop_for(pod));
            // A replacement waits for its volume instead. A pod that the stop names can have lost
            // its sandbox to an eviction that a restart has interrupted.
            let has_sandbox = !active.runtime_status.sandboxes.is_empty();
            let stop = stop.filter(|stop| has_sandbox || stop.pods.contains(&pod.metadata.uid));
            let Some(stop) = stop else {
                continue;
            };
            let termination = ForcedTermination {
                grace_seconds_max: 0,
                sets_disruption_target: false,
            };
            let signal = Signal::NodeFsAvailable.name();
            context.evict(pod, signal, stop.message.clone(), termination);
            groups.push(pod_cgroup(context.config.settings.cgroup_prefix(), pod));
        }
        // The runtime may need free space to stop a container.
        for group in groups {
            if let Err(e) = kill_cgroup(&*context.cgroups, &group).await {
                tracing::warn!(error = error_chain(&e), "cannot kill an evicted pod");
            }
        }
    }

    /// Purges a stopped volume that was deleted, before other deleted volumes make room for it.
    pub(super) async fn purge(&self, directory: &ClaimedDirectory) {
        let deleted = self.deleted_volumes.clone();
        deleted.recover_needed(&self.workers.context.client).await;
        let path = directory.path.clone();
        blocking::run(move || deleted.purge_selected(|name| path.ends_with(name), |_| true)).await;
    }

    /// The most that one pod's own files take of the disk beyond its request.
    pub(super) async fn largest_pod_usage(&self, disk: &VolumeDisk, space: &Space) -> i64 {
        if !disk.is_node_fs {
            return 0;
        }
        let (context, pods) = (&self.workers.context, self.workers.active_pods());
        let reader = PodUsageReader {
            context: context.clone(),
            host: self.host.clone(),
            layers: WritableLayerUsage::from_runtime_stats(&context.runtime, None).await,
            has_dedicated_image_fs: !disk.has_images,
        };
        let resource = space.resource;
        blocking::run(move || {
            let excesses = pods.iter().filter_map(|active| match resource {
                StarvedResource::Inodes => reader.pod_usage(active, Signal::NodeFsInodesFree),
                _ => {
                    let usage = reader.pod_usage(active, Signal::NodeFsAvailable)?;
                    Some(usage - storage_request_bytes(&active.pod))
                }
            });
            excesses.max().unwrap_or(0)
        })
        .await
    }

    /// Warns the claims that are stopped, and those that exceed their size.
    pub(super) fn warn_claims(
        &self,
        state: &mut GuardState,
        measured: &Measurement,
        directories: &[ClaimedDirectory],
    ) {
        let (context, space) = (&self.workers.context, &measured.disk.bytes);
        let exists = |volume: &String| directories.iter().any(|d| d.volume == *volume);
        state.warnings.retain(|volume, _| exists(volume));
        for (directory, volume) in directories
            .iter()
            .zip(measured.uses(space, directories, None))
        {
            let last = state.warnings.get(&directory.volume).copied();
            let (reason, message) = match &directory.stop {
                _ if last.is_some_and(|(at, delay)| at.elapsed() < delay) => continue,
                Some(stop) => (VOLUME_STOPPED_REASON, stop.message.clone()),
                None if volume.excess() == 0 => continue,
                None => (
                    "VolumeExceedsClaim",
                    format!(
                        "The claim {}. Its pods are evicted if it fills the disk of node {}: enlarge the claim, or delete files.",
                        usage_text(space, &volume),
                        context.config.node_name
                    ),
                ),
            };
            let mut delay = WARNING_INTERVAL;
            if directory.stop.is_some() {
                delay = delay.min(last.map_or(STOP_WARNING_DELAY_INITIAL, |(_, delay)| delay * 2));
                context
                    .recorder
                    .warning(self.node_ref(), reason, message.as_str());
            }
            context
                .recorder
                .warning(directory.claim_ref(), reason, message);
            let volume = directory.volume.clone();
            state.warnings.insert(volume, (Instant::now(), delay));
        }
    }
}
