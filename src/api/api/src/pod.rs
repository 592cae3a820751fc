//! Rules about pods that hold for the model and for all views.

use crate::enums::OpenEnum;
use crate::enums::core_v1::{ContainerRestartPolicy, PodPhase};

/// Older kubelets start a pod without the files of its `clusterTrustBundle` and `podCertificate`
/// sources, and report nothing. Upstream has no declared feature for them.
pub const CERTIFICATES_KUBELET_MINOR_MIN: u32 = 37;

/// An entry of `initContainers`.
pub trait InitContainer {
    /// Its `restartPolicy`, if it has a known one.
    fn own_restart_policy(&self) -> Option<ContainerRestartPolicy>;

    /// Whether it keeps running beside the regular containers.
    fn is_sidecar(&self) -> bool {
        self.own_restart_policy() == Some(ContainerRestartPolicy::Always)
    }
}

impl OpenEnum<PodPhase> {
    /// Whether the pod has succeeded or failed, so that nothing in it runs again.
    pub fn is_terminal(&self) -> bool {
        matches!(self.variant(), Some(PodPhase::Succeeded | PodPhase::Failed))
    }
}
