//! [`JobHost`]: gives the jobs that copy volumes the node's pods and directories.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_api::catalogue::known;
use kontiki_base::CancellationToken;
use kontiki_config::{KubeletSettings, Signal};
use kontiki_reconcile::volumes::PersistentVolume;
use kontiki_reconcile::{CallError, Client};
use kontiki_volumejobs::protocol::ClaimName;
use kontiki_volumejobs::{HookPhase, JobError, Standing, VolumeHost};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::directories::{CopyError, Directories};
use super::{hooks, pods_using_claim};
use crate::pod::view::{Pod, resources};
use crate::runtime::cri::Runtime;
use crate::volumes::plugins::local::is_mounted_by_any_pod;
use crate::volumes::{deleted, existence_marker, file_error};

/// The part of the last ten seconds in which some pod has waited.
const STALLED_PERCENT: f64 = 25.0;
/// What copies leave free beyond the eviction threshold of their disk.
const MARGIN_PERCENT: u64 = 2;
/// How long the capture of a volume may take that no pod has.
const UNFROZEN_TIME_MAX: Duration = Duration::from_hours(24);

pub(super) struct JobHost {
    pub(super) directories: Arc<Directories>,
    pub(super) pods_dir: PathBuf,
    pub(super) node_name: String,
    pub(super) settings: KubeletSettings,
    pub(super) client: Client,
    pub(super) runtime: Runtime,
    pub(super) changed: Arc<Notify>,
    /// A hook must not delay the end of the kubelet.
    pub(super) stopping: CancellationToken,
}

fn host_error(error: impl std::error::Error + Send + Sync + 'static) -> JobError {
    JobError::Host(Box::new(error))
}

impl JobHost {
    fn pods(&self, claims: &[ClaimName]) -> Result<Vec<Pod>, JobError> {
        let mut all = Vec::new();
        for claim in claims {
            let pods = pods_using_claim(&self.client, &self.node_name, claim);
            let pods = Handle::current().block_on(pods);
            all.extend(pods.map_err(|e| host_error(CopyError::ListPods(e)))?);
        }
        all.sort_by(|a, b| a.metadata.uid.cmp(&b.metadata.uid));
        all.dedup_by(|a, b| a.metadata.uid == b.metadata.uid);
        Ok(all)
    }

    fn cgroups(&self, claims: &[ClaimName]) -> Result<Vec<String>, JobError> {
        let cgroup = |pod: &Pod| resources::pod_cgroup(self.settings.cgroup_prefix(), pod);
        Ok(self.pods(claims)?.iter().map(cgroup).collect())
    }
}

impl VolumeHost for JobHost {
    fn standing(&self, volume: &str) -> Result<Standing, JobError> {
        let read =
            (self.client).get_opt::<PersistentVolume>(known::persistentvolumes(), "", volume);
        Ok(match Handle::current().block_on(read) {
            Ok(Some(volume)) if volume.provisioned_node() == Some(&self.node_name) => {
                volume.hold().map_or(Standing::Active, |_| Standing::Held)
            }
            Ok(_) => Standing::Foreign,
            // A node may read only its own volumes.
            Err(CallError::Refused(e)) if e.0.code == 403 => Standing::Foreign,
            Err(e) => return Err(host_error(e)),
        })
    }

    fn has_data(&self, volume: &str) -> bool {
        let directory = self.directories.root.join(volume);
        // Its PersistentVolume may have been created again a moment ago.
        if deleted::is_recoverable(&directory)
            && matches!(self.standing(volume), Ok(Standing::Active))
        {
            // A failure leaves it deleted, and the periodic recovery reports it.
            let _ = deleted::recover(&self.directories.limits, &directory);
            self.changed.notify_one();
        }
        directory.is_dir() && !existence_marker::was_emptied(&directory)
    }

    fn is_mounted(&self, volume: &str) -> bool {
        is_mounted_by_any_pod(&self.pods_dir, volume, None)
    }

    fn are_pods_stalled(&self) -> bool {
        let pods = resources::kubepods_cgroup(self.settings.cgroup_prefix());
        let pressure = self
            .directories
            .cgroups
            .usage(&pods)
            .map(|usage| usage.pressure);
        let mut resources = pressure.into_iter().flat_map(|p| [p.cpu, p.io]).flatten();
        resources.any(|resource| resource.some.averages_percent[0] > STALLED_PERCENT)
    }

    fn reserved_bytes(&self) -> u64 {
        let root = &self.directories.root;
        let capacity = rustix::fs::statvfs(root).map_or(0, |disk| disk.f_blocks * disk.f_frsize);
        let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
        let signals = [Signal::NodeFsAvailable, Signal::ImageFsAvailable];
        let thresholds = signals.map(|s| self.settings.hard_threshold(s, capacity.cast_signed()));
        let threshold = thresholds
            .into_iter()
            .max()
            .filter(|_| device(root) == device(&self.pods_dir));
        threshold.map_or(0, i64::unsigned_abs) + capacity / 100 * MARGIN_PERCENT
    }

    fn run_hooks(&self, claims: &[ClaimName], phase: HookPhase) -> Result<bool, JobError> {
        let mut result: Result<bool, hooks::HookError> = Ok(false);
        for pod in self.pods(claims)? {
            if result.is_ok() || phase == HookPhase::Post {
                let hook =
                    self.stopping
                        .run_until_cancelled(hooks::run(&self.runtime, &pod, phase));
                let ran = Handle::current().block_on(hook).ok_or(JobError::Stopping)?;
                result = result.and_then(|others| Ok(ran? || others));
            }
        }
        result.map_err(host_error)
    }

    fn while_frozen(
        &self,
        claims: &[ClaimName],
        work: &mut dyn FnMut(Instant) -> Result<(), JobError>,
    ) -> Result<(), JobError> {
        let work = |end: Option<Instant>| work(end.unwrap_or(Instant::now() + UNFROZEN_TIME_MAX));
        let frozen = self.directories.while_frozen(&self.cgroups(claims)?, work);
        let (frozen, result) = frozen.map_err(host_error)?;
        result?;
        let users = self.cgroups(claims)?;
        (self.directories.check_no_new_pod(&frozen, &users)).map_err(host_error)
    }

    fn create_directory(&self, path: &Path) -> Result<(), JobError> {
        let created = fs::create_dir(path).map_err(file_error("create", path));
        let assigned = created.and_then(|()| self.directories.limits.assign_project(path));
        assigned.map_err(host_error)
    }

    fn retire(&self, path: &Path, volume: &str) -> Result<(), JobError> {
        deleted::retain_replaced(&self.directories.limits, path, volume).map_err(host_error)
    }

    fn install(&self, path: &Path, volume: &str, claim: &ClaimName) -> Result<(), JobError> {
        let directory = self.directories.root.join(volume);
        let renamed = self.directories.limits.rename_durably(path, &directory);
        renamed.map_err(host_error)?;
        existence_marker::write(&directory, Some(&format!("{}/{}", claim.0, claim.1)));
        Ok(())
    }

    fn directories_changed(&self) {
        self.changed.notify_one();
    }
}
