//! Checks a new pod against the labels and taints of its Node, because a pod that is created with
//! `nodeName` has not passed the scheduler. No I/O.

use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_api::ObjectMeta;
use kontiki_api::core_v1::{ConditionStatus, NodeConditionType, TaintEffect};
use kontiki_api::taints::{Taint, is_tolerated};
use kontiki_json::Value;
use kontiki_reconcile::views::{NodeSpec, NodeStatus, NodeView};

use crate::config::KubeletConfig;
use crate::node::machine_info::MachineInfo;
use crate::pod::state::StatusReason;
use crate::pod::view::Pod;
use crate::resources::device_manager::is_extended_resource;

/// The Node as the kubelet would register it.
pub(crate) fn as_at_registration(config: &KubeletConfig, machine: &MachineInfo) -> NodeView {
    NodeView {
        metadata: ObjectMeta {
            name: config.node_name.clone(),
            labels: machine.node_labels(config).into_iter().collect(),
            ..ObjectMeta::default()
        },
        spec: NodeSpec {
            taints: config.node_taints.clone(),
            ..NodeSpec::default()
        },
        status: NodeStatus::default(),
    }
}

/// The extended resources in the Node's capacity.
pub(crate) fn extended_resources(node: &NodeView) -> Vec<(&String, &Value)> {
    let capacity = node.status.capacity.iter();
    capacity
        .filter(|(name, _)| is_extended_resource(name))
        .collect()
}

/// Whether the node controller has replaced the status, because the node was silent.
pub(crate) fn is_status_unknown(node: &NodeView) -> bool {
    node.condition(NodeConditionType::Ready)
        .is_some_and(|c| c.status == ConditionStatus::Unknown)
}

pub(crate) fn pod_ranges(node: &NodeView) -> Vec<IpNet> {
    node.spec
        .pod_cidrs
        .iter()
        .filter_map(|range| range.parse().ok())
        .collect()
}

pub(crate) fn created_at(node: &NodeView) -> Option<Timestamp> {
    node.metadata.creation_timestamp.as_ref()?.parse().ok()
}

/// Returns the reason for rejecting a new pod, or `None` to admit it.
pub(crate) fn rejection(node: &NodeView, pod: &Pod) -> Option<StatusReason> {
    let failed = |predicate: &str, cause: &str| {
        let message = format!("Predicate {predicate} failed: {cause}");
        Some(StatusReason::new(predicate, message))
    };
    let mut selector = pod.spec.node_selector.iter();
    let is_selected = selector.all(|(key, value)| node.metadata.labels.get(key) == Some(value));
    if !is_selected || !pod.spec.affinity.allows(&node.metadata) {
        return failed(
            "NodeAffinity",
            "node(s) didn't match Pod's node affinity/selector",
        );
    }
    let is_untolerated =
        |t: &Taint| t.effect == TaintEffect::NoExecute && !is_tolerated(&pod.spec.tolerations, t);
    if !pod.is_static && node.spec.taints.iter().any(is_untolerated) {
        return failed(
            "TaintToleration",
            "node(s) had taints that the pod didn't tolerate",
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    #[test]
    fn selectors_required_affinity_and_no_execute_taints_are_checked() {
        let reason = |spec: Value, effect: &str, is_static: bool| {
            let node = json!({
                "metadata": {"name": "n", "labels": {"zone": "a"}}, "spec": {"taints": [{"key": "k", "effect": effect}]},
            });
            let node: NodeView = kontiki_json::from_value(node).expect("a node");
            let mut pod: Pod = kontiki_json::from_value(json!({"spec": spec})).expect("a pod");
            pod.is_static = is_static;
            rejection(&node, &pod).map_or_default(|r| r.reason)
        };
        for (zone, expected) in [("a", ""), ("b", "NodeAffinity")] {
            let term =
                json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]});
            let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
            let affinity = json!({"affinity": {"nodeAffinity": required}});
            assert_eq!(reason(affinity, "NoSchedule", false), expected);
            assert_eq!(
                reason(json!({"nodeSelector": {"zone": zone}}), "NoSchedule", true),
                expected
            );
        }
        assert_eq!(reason(json!({}), "NoExecute", false), "TaintToleration");
        assert_eq!(reason(json!({}), "NoExecute", true), "");
        let tolerant = json!({"tolerations": [{"key": "k", "operator": "Exists"}]});
        assert_eq!(reason(tolerant, "NoExecute", false), "");
    }
}
