//! Volumes of CSI drivers.
//!
//! A driver registers through a socket in `plugins_registry` ([`registration`]). A volume is
//! attached by the control plane, staged once for the node ([`stage`]) and published to each pod
//! ([`publish`]). The steps and their order match upstream's kubelet, so that drivers with
//! upstream's sidecars run unchanged.
//!
//! Invariants: a volume is recorded on disk ([`layout`]) before a driver is called for it, so that
//! the kubelet can undo the steps after a restart. A driver that hangs delays only the pods that
//! use the same volume.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_base::Tasks;
use kontiki_host::mounts::Mounts;
use kontiki_reconcile::{Client, WorkQueue, run};
use parking_lot::Mutex;

use crate::root_dir::KubeletRootDir;
use crate::volumes::locks::PathLocks;
use crate::volumes::token::TokenCache;

mod attach_limit;
mod client;
// Reads a driver's options from its CSIDriver object.
mod driver_object;
mod layout;
// Publishes the node's drivers in the CSINode and the Node.
mod node_info;
mod other_mounts;
mod publish;
mod registration;
mod stage;
mod volume;

pub use client::DriverError;
pub(in crate::volumes) use publish::VolumeUsage;
pub(in crate::volumes) use volume::CsiVolume;

crate::generated::generated_module! {
    /// The generated messages of CSI.
    pub(crate) mod v1 = "csi.v1";
}

use layout::{Layout, StagedPaths};
use registration::RegisteredDrivers;

/// The number of concurrent unstage operations. Each can block for as long as its driver hangs.
const UNSTAGE_WORKERS: usize = 4;

/// The volumes of CSI drivers on this node.
pub(in crate::volumes) struct CsiPlugin {
    layout: Layout,
    node_name: String,
    mounts: Arc<dyn Mounts>,
    client: Client,
    tokens: Arc<TokenCache>,
    drivers: RegisteredDrivers,
    locks: PathLocks,
    /// The volumes that this kubelet has staged.
    staged_volumes: Mutex<HashSet<PathBuf>>,
    /// The volumes, by target path, whose drivers are called again periodically.
    targets_to_republish: Mutex<HashSet<PathBuf>>,
    /// `status.volumesInUse` of the node as last written.
    reported_in_use: tokio::sync::Mutex<Option<BTreeSet<String>>>,
    /// The queue of staged volumes that may no longer be used by any pod.
    unstage_queue: WorkQueue<StagedPaths>,
    /// The queue of drivers whose number of attachable volumes may be due for an update.
    attach_limit_queue: WorkQueue<String>,
}

impl CsiPlugin {
    pub(in crate::volumes) fn new(
        root: KubeletRootDir,
        node_name: String,
        mounts: Arc<dyn Mounts>,
        client: Client,
        tokens: Arc<TokenCache>,
    ) -> CsiPlugin {
        CsiPlugin {
            layout: Layout { root },
            node_name,
            mounts,
            client,
            tokens,
            drivers: RegisteredDrivers::default(),
            locks: PathLocks::default(),
            staged_volumes: Mutex::default(),
            targets_to_republish: Mutex::default(),
            reported_in_use: tokio::sync::Mutex::default(),
            unstage_queue: WorkQueue::default(),
            attach_limit_queue: WorkQueue::default(),
        }
    }

    /// Starts to create and update the CSINode, and to unstage volumes that no pod uses.
    pub(in crate::volumes) fn start(self: &Arc<Self>, tasks: &Tasks) {
        for (paths, _) in self.layout.all_staged_volumes() {
            self.unstage_queue.add(paths);
        }
        let unstage = Arc::new(stage::UnstageReconciler(self.clone()));
        run(tasks, &self.unstage_queue, UNSTAGE_WORKERS, unstage);
        attach_limit::start(self, tasks);
        // The plugin itself is the reconciler of this queue: it updates the CSINode and the Node's
        // `volumesInUse` once after startup.
        let csi_node_queue: WorkQueue<()> = WorkQueue::default();
        csi_node_queue.add(());
        run(tasks, &csi_node_queue, 1, self.clone());
    }
}
