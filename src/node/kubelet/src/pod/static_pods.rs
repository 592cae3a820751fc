//! Static pods: pods that the kubelet runs from manifests in a directory of the node, even without
//! an API server.
//!
//! [`ManifestFiles`] reads the manifests, and [`StaticPods`] holds the pods that they define.
//! [`crate::pod::workers`] runs them, and creates a mirror pod in the API for each.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kontiki_api::ObjectMeta;
use kontiki_json::Value;
use parking_lot::Mutex;
use tokio::sync::watch;

mod manifest;
mod manifest_files;

pub(crate) use manifest::StaticPod;
pub(crate) use manifest_files::ManifestFiles;

/// Namespace and name.
pub(crate) type PodKey = (String, String);

pub(crate) fn key_of(metadata: &ObjectMeta) -> PodKey {
    (metadata.namespace.clone(), metadata.name.clone())
}

/// The pods that the manifests define, and the statuses of their mirror pods.
#[derive(Default)]
pub(crate) struct StaticPods {
    /// The pods that should run. The lock is held while one of them is started, terminated or
    /// changed.
    pub(crate) desired_pods: Mutex<BTreeMap<PodKey, Arc<StaticPod>>>,
    /// The UID and the last written status of each mirror pod.
    pub(crate) mirror_statuses: Mutex<HashMap<PodKey, (String, Value)>>,
    /// The progress of the kubelet's startup.
    pub(crate) start_progress: watch::Sender<StartProgress>,
}

/// The progress of the kubelet's startup. Static pods start once both the manifests and the running
/// pods are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartProgress {
    /// Whether the manifests have been read. Until then, their running pods would be mistaken for
    /// orphans.
    pub(crate) has_read_manifests: bool,
    /// Whether any manifest defines a pod.
    pub(crate) has_static_pods: bool,
    /// Whether the pods from before the kubelet's restart are known. One of them can have the name
    /// and the ports of a static pod.
    pub(crate) has_listed_runtime_pods: bool,
}

impl StaticPods {
    /// See [`StartProgress::has_listed_runtime_pods`].
    pub(crate) fn has_listed_runtime_pods(&self) -> bool {
        self.start_progress.borrow().has_listed_runtime_pods
    }

    /// Whether a manifest defines the pod with this UID.
    pub(crate) fn has_pod(&self, uid: &str) -> bool {
        self.desired_pods.lock().values().any(|w| w.uid() == uid)
    }

    /// Whether a manifest defines a different pod with the same namespace and name.
    pub(crate) fn has_other_pod_with_same_name(&self, metadata: &ObjectMeta) -> bool {
        let wanted = self.desired_pods.lock();
        wanted
            .get(&key_of(metadata))
            .is_some_and(|w| w.uid() != metadata.uid)
    }

    /// Waits until the manifests were read for the first time.
    pub(crate) async fn wait_for_manifests(&self) {
        // This cannot fail: the sender is a field of `self`.
        let _ = self
            .start_progress
            .subscribe()
            .wait_for(|s| s.has_read_manifests)
            .await;
    }

    /// Waits until any manifest defines a pod.
    pub(crate) async fn wait_for_any_pod(&self) {
        let _ = self
            .start_progress
            .subscribe()
            .wait_for(|s| s.has_static_pods)
            .await;
    }
}
