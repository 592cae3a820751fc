//! Volumes that are full.

use std::collections::BTreeMap;

use kontiki_model::Field;
use kontiki_model::core_v1::Volume;
use serde::Deserialize;

use crate::inquiry::{Finding, Inquiry};
use crate::objects::Pod;
use crate::text;

const SUMMARY_PATH: &str = "/stats/summary";
/// So many nodes are asked.
const NODES_MAX: usize = 4;
/// A volume with less room refuses most writes.
const FREE_BYTES_MIN: u64 = 64 << 10;
const UNCHECKED: &str = "whether volumes are full";

/// The part of a kubelet's summary that is about volumes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    pods: Vec<PodSummary>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSummary {
    pod_ref: PodReference,
    volume: Vec<VolumeUsage>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodReference {
    uid: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VolumeUsage {
    name: String,
    available_bytes: Option<u64>,
    capacity_bytes: u64,
    used_bytes: u64,
}

impl VolumeUsage {
    /// One that has more than its capacity is on a file system that does not enforce that.
    fn is_full(&self) -> bool {
        self.available_bytes
            .is_some_and(|bytes| bytes < FREE_BYTES_MIN)
            && self.capacity_bytes > FREE_BYTES_MIN
            && self.used_bytes <= self.capacity_bytes
    }
}

/// Whether the pod may write to a volume that has a size of its own.
fn can_fill(pod: &Pod, volume: Field<'_, Volume>) -> bool {
    let claim = volume.persistent_volume_claim();
    let has_size = claim.is_set() && !claim.read_only().get()
        || volume.ephemeral().is_set()
        || volume.empty_dir().medium().get() == "Memory";
    let mut mounts = pod.containers().flat_map(|c| c.volume_mounts().iter());
    has_size && mounts.any(|m| m.name().get() == volume.name().get() && !m.read_only().get())
}

/// The summaries of nodes, each read once.
#[derive(Default)]
pub(super) struct Summaries(BTreeMap<String, Summary>);

impl Summaries {
    pub(super) async fn explain(&mut self, inquiry: &mut Inquiry, pod: &Pod) -> Option<Finding> {
        let mut volumes = Vec::from_iter(pod.spec().volumes().iter().filter(|v| can_fill(pod, *v)));
        if inquiry.subject_kind() == "PersistentVolumeClaim" {
            let name = &*inquiry.chain[0].name;
            volumes.retain(|v| v.persistent_volume_claim().claim_name().get() == name);
        }
        let node = volumes.first().map(|_| pod.node_name())?;
        if !self.0.contains_key(node) {
            if self.0.len() >= NODES_MAX {
                inquiry.note_unchecked(UNCHECKED, &format!("only {NODES_MAX} nodes were asked"));
                return None;
            }
            let summary = super::ask_kubelet(inquiry, node, SUMMARY_PATH, UNCHECKED).await;
            self.0.insert(node.to_owned(), summary.unwrap_or_default());
        }
        let own = self.0[node]
            .pods
            .iter()
            .find(|p| p.pod_ref.uid == pod.metadata.uid)?;
        let (usage, volume) =
            own.volume
                .iter()
                .filter(|usage| usage.is_full())
                .find_map(|usage| {
                    Some((
                        usage,
                        volumes.iter().find(|v| v.name().get() == usage.name)?,
                    ))
                })?;
        let (what, remedy) = match volume.persistent_volume_claim().claim_name().opt() {
            Some(claim) => (
                format!("the volume of the claim {claim}"),
                "Delete files in it, or raise the claim's spec.resources.requests.storage. If it uses less than that, the disk of its node is full.",
            ),
            None => (
                format!("the volume {}", usage.name),
                "Delete files in it, or give it a larger size in the template.",
            ),
        };
        let message = format!(
            "{what} is full, with {} of {} in use, so writes of the pod {} fail",
            text::bytes(usage.used_bytes),
            text::bytes(usage.capacity_bytes),
            pod.metadata.name
        );
        let mut finding = Finding::cause(message, remedy);
        finding.evidence.is_about_disk = true;
        Some(finding)
    }
}
