//! [`NodeHealth`]: the resource pressure and shutdown state that decide whether the node admits
//! pods. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_api::core_v1::TaintEffect;
use kontiki_api::taints::{Taint, is_tolerated};
use tokio::sync::watch;

use crate::config::threshold::Pressure;
use crate::pod::state::StatusReason;
use crate::pod::view::{Pod, Qos};

const MEMORY_PRESSURE_TAINT: &str = "node.kubernetes.io/memory-pressure";

/// The health of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeHealth {
    /// Resources that are running out.
    pub pressure: BTreeSet<Pressure>,
    /// The claims whose pods are stopped because they were filling a disk, as `NAMESPACE/NAME`.
    pub stopped_claims: Vec<String>,
    /// The machine is being switched off or rebooted.
    pub is_shutting_down: bool,
}

/// The current health, which components can watch. Clones share it.
pub(crate) type SharedNodeHealth = Arc<watch::Sender<NodeHealth>>;

impl NodeHealth {
    /// Returns the reason for rejecting a new pod in this state, if any. Reasons and messages are
    /// upstream's.
    pub fn rejection(&self, pod: &Pod) -> Option<StatusReason> {
        if self.is_shutting_down {
            let message = "Pod was rejected as the node is shutting down.";
            return Some(StatusReason::new("NodeShutdown", message));
        }
        if self.pressure.is_empty() || pod.is_critical() {
            return None;
        }
        let taint = Taint {
            key: MEMORY_PRESSURE_TAINT.to_owned(),
            effect: TaintEffect::NoSchedule.into(),
            ..Taint::default()
        };
        let is_accepted = self.pressure.iter().eq([&Pressure::Memory])
            && (Qos::of(pod) != Qos::BestEffort || is_tolerated(&pod.spec.tolerations, &taint));
        if is_accepted {
            return None;
        }
        let conditions: Vec<&str> = self.pressure.iter().map(|p| p.condition()).collect();
        let message = format!("The node had condition: [{}]. ", conditions.join(" "));
        Some(StatusReason::new("Evicted", message))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    #[test]
    fn under_pressure_only_some_pods_are_accepted() {
        let pod = |spec: &Value| -> Pod {
            kontiki_json::from_value(json!({"spec": spec})).expect("a pod")
        };
        let simple = json!({"containers": [{"name": "c"}]});
        let requests =
            json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]});
        let tolerant = json!({
            "containers": [{"name": "c"}],
            "tolerations": [{"key": MEMORY_PRESSURE_TAINT, "operator": "Exists"}],
        });
        let critical = json!({"containers": [{"name": "c"}], "priority": 2_000_000_000_i64});
        let accepts = |pressure: &[Pressure], spec: &Value| {
            let health = NodeHealth {
                pressure: pressure.iter().copied().collect(),
                ..NodeHealth::default()
            };
            health.rejection(&pod(spec)).is_none()
        };
        let memory = [Pressure::Memory];
        let disk = [Pressure::Memory, Pressure::Disk];
        for (spec, under_memory, under_disk) in [
            (&simple, false, false),
            (&requests, true, false),
            (&tolerant, true, false),
            (&critical, true, true),
        ] {
            assert!(accepts(&[], spec));
            assert_eq!(accepts(&memory, spec), under_memory, "{spec}");
            assert_eq!(accepts(&disk, spec), under_disk, "{spec}");
        }
        let health = NodeHealth {
            pressure: disk.into(),
            ..NodeHealth::default()
        };
        let message = health.rejection(&pod(&simple)).map(|r| r.message);
        let want = "The node had condition: [MemoryPressure DiskPressure]. ";
        assert_eq!(message.as_deref(), Some(want));
        let stopping = NodeHealth {
            is_shutting_down: true,
            ..NodeHealth::default()
        };
        let reason = stopping.rejection(&pod(&critical)).map(|r| r.reason);
        assert_eq!(reason.as_deref(), Some("NodeShutdown"));
    }
}
