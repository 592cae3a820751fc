//! [`VolumeHost`]: what the jobs need of the kubelet.

use std::path::Path;
use std::time::{Duration, Instant};

use kontiki_restic::Progress;

use crate::error::JobError;
use crate::protocol::ClaimName;

/// How long the volumes of a deleted pod may take to be unmounted. Its sandbox is removed
/// first, which takes a busy node more than half a minute.
const UNMOUNT_TIMEOUT: Duration = Duration::from_mins(3);
const UNMOUNT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the PersistentVolume says of this node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It names another node, or does not exist.
    Foreign,
    /// It names this node, and no pod may mount it anew.
    Held,
    /// Pods of this node may use it.
    Active,
}

/// When the commands that pods name are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookPhase {
    /// Before the moment of a backup.
    Pre,
    /// After it.
    Post,
}

/// The pods and the directories of a node. All calls block.
#[allow(clippy::missing_errors_doc, reason = "the API or the host fails")]
pub trait VolumeHost: Send + Sync + 'static {
    /// Reads the newest state of a volume.
    fn standing(&self, volume: &str) -> Result<Standing, JobError>;
    /// Whether the directory of a volume is there, and has not been emptied from outside. A deleted
    /// one is recovered first.
    fn has_data(&self, volume: &str) -> bool;
    /// Whether a pod has a volume, also one that was deleted by force.
    fn is_mounted(&self, volume: &str) -> bool;
    /// Whether the pods of the node have lately waited much for the CPU or for disks.
    fn are_pods_stalled(&self) -> bool;
    /// What copies leave free of the disk, so that no pod is evicted for them.
    fn reserved_bytes(&self) -> u64;
    /// Runs the hooks of the pods of these claims. Returns whether there were any.
    fn run_hooks(&self, claims: &[ClaimName], phase: HookPhase) -> Result<bool, JobError>;
    /// Runs `work` while the pods of these claims are frozen. It gets the time by which it has to
    /// end.
    fn while_frozen(
        &self,
        claims: &[ClaimName],
        work: &mut dyn FnMut(Instant) -> Result<(), JobError>,
    ) -> Result<(), JobError>;
    /// Creates an empty directory that can become a volume.
    fn create_directory(&self, path: &Path) -> Result<(), JobError>;
    /// Keeps a directory, if it exists, as a deleted copy of a volume.
    fn retire(&self, path: &Path, volume: &str) -> Result<(), JobError>;
    /// Gives a directory the name of a volume, which no other has.
    fn install(&self, path: &Path, volume: &str, claim: &ClaimName) -> Result<(), JobError>;
    /// Reports that directories have appeared or gone.
    fn directories_changed(&self);
}

/// Checks that no pod can get a volume anew, and waits until none has it.
pub(crate) fn await_release(
    host: &dyn VolumeHost,
    volume: &str,
    progress: &Progress,
) -> Result<(), JobError> {
    let start = Instant::now();
    while host.is_mounted(volume) {
        progress.check()?;
        if start.elapsed() >= UNMOUNT_TIMEOUT {
            return Err(JobError::Mounted(volume.into()));
        }
        std::thread::park_timeout(UNMOUNT_POLL_INTERVAL);
    }
    (host.standing(volume)? == Standing::Held).ok_or_else(|| JobError::NotHeld(volume.into()))
}
