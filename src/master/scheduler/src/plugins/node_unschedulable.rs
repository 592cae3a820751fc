//! The plugin `NodeUnschedulable`: cordoned nodes only accept pods that tolerate the taint
//! `node.kubernetes.io/unschedulable`.

use kontiki_api::core_v1::TaintEffect;
use kontiki_api::taints::{Taint, UNSCHEDULABLE, is_tolerated};

use super::{NodeRejection, Plugin};
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// Rejects a cordoned node if the pod does not tolerate it.
pub fn filter(pod: &Pod, node: &SchedulerNode) -> Result<(), NodeRejection> {
    if !node.unschedulable {
        return Ok(());
    }
    let taint = Taint {
        key: UNSCHEDULABLE.into(),
        effect: TaintEffect::NoSchedule.into(),
        ..Taint::default()
    };
    if is_tolerated(&pod.spec.tolerations, &taint) {
        return Ok(());
    }
    Err(NodeRejection::unresolvable(
        Plugin::NodeUnschedulable,
        "node(s) were unschedulable",
    ))
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    event.node_newly_satisfies(|n| filter(pod, n).is_ok())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::super::testing::{node, pod};
    use super::*;

    #[test]
    fn a_cordoned_node_only_accepts_tolerant_pods() {
        // `node` and `pod` take a name, labels and a spec.
        let n = node("n", &json!({}), &json!({"unschedulable": true}));
        assert!(filter(&pod("p", &json!({}), &json!({})), &n).is_err());
        let tolerating = json!({"tolerations": [{"key": UNSCHEDULABLE, "operator": "Exists"}]});
        assert!(filter(&pod("p", &json!({}), &tolerating), &n).is_ok());
    }
}
