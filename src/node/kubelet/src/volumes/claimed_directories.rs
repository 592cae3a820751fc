//! [`ClaimedDirectories`]: the directories on this node that pods write to through claims, and
//! which of them the node has stopped because they were filling its disk.
//!
//! The stopped ones survive a restart in a file, as no pod may be left that names them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_base::files;
use kontiki_reconcile::ObjectRef;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::claim_volumes::uses_claim;
use super::claims::{BoundClaim, PersistentVolume};
use crate::pod::view::Pod;

/// The name of the file in the kubelet's directory.
const FILE: &str = "stopped-volumes.json";
const VERSION: u32 = 1;

/// The directory of a PersistentVolume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClaimedDirectory {
    /// The name of the PersistentVolume.
    pub(crate) volume: String,
    pub(crate) namespace: String,
    pub(crate) claim: String,
    claim_uid: String,
    pub(crate) path: PathBuf,
    pub(crate) size_bytes: u64,
    pub(crate) stop: Option<VolumeStop>,
}

/// Why pods may not use a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeStop {
    /// What has happened, and the remedy.
    pub(crate) message: String,
    /// The UIDs of the pods that were using it.
    pub(crate) pods: Vec<String>,
}

impl ClaimedDirectory {
    pub(crate) fn is_used_by(&self, pod: &Pod) -> bool {
        pod.metadata.namespace == self.namespace && uses_claim(pod, &self.claim)
    }

    /// The stop that keeps a pod from the directory. A new pod without a controller passes: someone
    /// has created it by hand, to clean up.
    pub(crate) fn stop_for(&self, pod: &Pod) -> Option<&VolumeStop> {
        let metadata = &pod.metadata;
        let stop = self.stop.as_ref().filter(|_| self.is_used_by(pod));
        stop.filter(|stop| metadata.controller().is_some() || stop.pods.contains(&metadata.uid))
    }

    pub(crate) fn claim_ref(&self) -> ObjectRef {
        let metadata = ObjectMeta {
            namespace: self.namespace.clone(),
            name: self.claim.clone(),
            uid: self.claim_uid.clone(),
            ..ObjectMeta::default()
        };
        ObjectRef::new(known::persistentvolumeclaims(), &metadata)
    }
}

#[derive(Serialize, Deserialize)]
struct StoppedVolumes {
    version: u32,
    volumes: Vec<ClaimedDirectory>,
}

/// The directories, by the names of their volumes.
pub(crate) struct ClaimedDirectories {
    root_dir: PathBuf,
    by_volume: Mutex<BTreeMap<String, ClaimedDirectory>>,
    /// Notified when a pod has got a directory.
    pub(crate) added: Notify,
}

impl ClaimedDirectories {
    /// Reads the stopped directories of an earlier run.
    pub(crate) fn open(root_dir: &Path) -> ClaimedDirectories {
        let text = std::fs::read(root_dir.join(FILE)).unwrap_or_default();
        let saved = serde_json::from_slice::<StoppedVolumes>(&text).ok();
        let saved = saved.filter(|saved| saved.version == VERSION);
        let volumes = saved.into_iter().flat_map(|saved| saved.volumes);
        ClaimedDirectories {
            root_dir: root_dir.to_owned(),
            by_volume: Mutex::new(volumes.map(|d| (d.volume.clone(), d)).collect()),
            added: Notify::new(),
        }
    }

    /// Writes the stopped directories. It blocks.
    pub(crate) fn save(&self) -> std::io::Result<()> {
        let saved = StoppedVolumes {
            version: VERSION,
            volumes: self.stopped(),
        };
        let file = self.root_dir.join(FILE);
        if saved.volumes.is_empty() {
            return files::ignore_not_found(std::fs::remove_file(file));
        }
        files::replace(&file, serde_json::to_vec(&saved)?, 0o600)
    }

    /// Records the volume of a claim, if it is a directory of its own.
    pub(super) fn insert(&self, BoundClaim { claim, volume }: &BoundClaim) {
        let host_path = volume.spec.host_path.as_ref().map(|s| Path::new(&s.path));
        let path = volume.spec.local.as_ref().map(|s| &*s.path).or(host_path);
        let Some(path) = path.filter(|p| !volume.is_block() && !self.root_dir.starts_with(p))
        else {
            return;
        };
        let (name, mut all) = (&volume.metadata.name, self.by_volume.lock());
        let directory = ClaimedDirectory {
            volume: name.clone(),
            namespace: claim.metadata.namespace.clone(),
            claim: claim.metadata.name.clone(),
            claim_uid: claim.metadata.uid.clone(),
            path: path.to_owned(),
            size_bytes: volume.size_bytes(),
            stop: all.remove(name).and_then(|earlier| earlier.stop),
        };
        all.insert(name.clone(), directory);
        self.added.notify_one();
    }

    pub(super) fn set_size(&self, volume: &str, size_bytes: u64) {
        if let Some(directory) = self.by_volume.lock().get_mut(volume) {
            directory.size_bytes = size_bytes;
        }
    }

    /// Reads the size of a volume that no pod has mounted, which may have been enlarged.
    pub(crate) async fn refresh_size(&self, client: &kontiki_reconcile::Client, volume: &str) {
        let read = client.get::<PersistentVolume>(known::persistentvolumes(), "", volume);
        if let Ok(read) = read.await {
            self.set_size(volume, read.size_bytes());
        }
    }

    pub(crate) fn set_stop(&self, volume: &str, stop: Option<VolumeStop>) {
        if let Some(directory) = self.by_volume.lock().get_mut(volume) {
            directory.stop = stop;
        }
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(&ClaimedDirectory) -> bool) {
        self.by_volume.lock().retain(|_, d| is_kept(d));
    }

    pub(crate) fn list(&self) -> Vec<ClaimedDirectory> {
        self.by_volume.lock().values().cloned().collect()
    }

    pub(crate) fn stopped(&self) -> Vec<ClaimedDirectory> {
        let all = self.by_volume.lock();
        all.values().filter(|d| d.stop.is_some()).cloned().collect()
    }

    /// Whether a pod has the claim of a stopped directory.
    pub(crate) fn is_any_stopped(&self, pod: &Pod) -> bool {
        self.stopped().iter().any(|d| d.is_used_by(pod))
    }

    /// Why a pod may not mount a volume now.
    pub(super) fn refusal(&self, pod: &Pod, volume: &str) -> Option<String> {
        let all = self.by_volume.lock();
        Some(all.get(volume)?.stop_for(pod)?.message.clone())
    }
}
