//! Notices that the watched Node has lost the kubelet's last report, as it does in a restore.

use std::time::Duration;

use kontiki_reconcile::views::NodeView;
use tokio::time::Instant;

/// How long a Node stays missing, so that the removal of its machine can finish first.
const MISSING_GRACE: Duration = Duration::from_secs(30);
const CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

#[derive(Default)]
pub(super) struct StatusDrift {
    /// The response to the last report, which includes the changes of admission.
    reported: Option<NodeView>,
    /// The last version that differed. A stalled watch thus causes only one report.
    corrected_version: Option<String>,
    missing_since: Option<Instant>,
}

impl StatusDrift {
    pub(super) fn record_report(&mut self, response: Option<NodeView>) {
        self.reported = response;
        self.missing_since = None;
    }

    pub(super) fn needs_report(&mut self, watched: Option<&NodeView>, now: Instant) -> bool {
        let Some(watched) = watched else {
            return now.duration_since(*self.missing_since.get_or_insert(now)) >= MISSING_GRACE;
        };
        self.missing_since = None;
        if self
            .reported
            .as_ref()
            .is_none_or(|reported| has_same_status(reported, watched))
        {
            self.corrected_version = None;
            return false;
        }
        let version = &watched.metadata.resource_version;
        self.corrected_version.replace(version.clone()).as_ref() != Some(version)
    }
}

fn has_same_status(a: &NodeView, b: &NodeView) -> bool {
    let is_same =
        |kind: &str| a.condition(kind).map(|c| &c.status) == b.condition(kind).map(|c| &c.status);
    CONDITIONS.into_iter().all(is_same)
        && a.status.capacity == b.status.capacity
        && a.status.allocatable == b.status.allocatable
        && a.status.addresses == b.status.addresses
        && a.status.node_info.kubelet_version == b.status.node_info.kubelet_version
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn node(version: &str, pressure: &str) -> NodeView {
        let status = json!({"conditions": [{"type": "DiskPressure", "status": pressure}]});
        let node = json!({"metadata": {"resourceVersion": version}, "status": status});
        kontiki_json::from_value(node).expect("a node")
    }

    #[test]
    fn a_rewound_status_is_corrected_once() {
        let (mut drift, now) = (StatusDrift::default(), Instant::now());
        drift.record_report(Some(node("5", "True")));
        assert!(!drift.needs_report(Some(&node("6", "True")), now));
        assert!(drift.needs_report(Some(&node("2", "False")), now));
        assert!(!drift.needs_report(Some(&node("2", "False")), now));
    }

    #[test]
    fn a_missing_node_is_registered_after_a_grace_period() {
        let (mut drift, now) = (StatusDrift::default(), Instant::now());
        assert!(!drift.needs_report(None, now));
        assert!(drift.needs_report(None, now + MISSING_GRACE));
    }
}
