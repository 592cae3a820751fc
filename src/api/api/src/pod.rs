//! Rules about pods that hold for the model and for all views.

use crate::enums::OpenEnum;
use crate::enums::core_v1::{ContainerRestartPolicy, PodPhase};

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
