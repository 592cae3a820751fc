//! [`Host`]: the kernel interfaces that the kubelet uses, as traits that tests can replace with
//! fakes.

use std::sync::Arc;

use kontiki_host::cgroups::{Cgroups, KernelCgroups};
use kontiki_host::mounts::{KernelMounts, Mounts};

use crate::node::host_stats::{HostStats, KernelStats};

/// The kernel of a node, or a fake.
pub struct Host {
    pub(crate) mounts: Arc<dyn Mounts>,
    pub(crate) cgroups: Arc<dyn Cgroups>,
    pub(crate) stats: Arc<dyn HostStats>,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

impl Host {
    /// Returns the real kernel interfaces of this machine.
    pub fn with_real_kernel() -> Host {
        Host {
            mounts: Arc::new(KernelMounts),
            cgroups: Arc::new(KernelCgroups::default()),
            stats: Arc::new(KernelStats),
        }
    }

    /// Returns in-memory fakes of a node without resource pressure.
    #[cfg(test)]
    pub(crate) fn fake() -> Host {
        Host {
            mounts: Arc::new(kontiki_host::mounts::FakeMounts::default()),
            cgroups: Arc::new(kontiki_host::cgroups::FakeCgroups::default()),
            stats: Arc::new(super::host_stats::FakeStats::without_pressure()),
        }
    }
}
