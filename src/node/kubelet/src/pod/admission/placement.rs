//! Checks a new pod against the labels and taints of its Node, because a pod that is created with
//! `nodeName` has not passed the scheduler. No I/O.

use std::collections::BTreeMap;

use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use kontiki_api::taints::{NO_EXECUTE, Taint, is_tolerated};
use kontiki_reconcile::View;
use serde::Deserialize;
use serde_json::Value;

use crate::config::KubeletConfig;
use crate::node::machine_info::MachineInfo;
use crate::node::status as node_status;
use crate::pod::state::StatusReason;
use crate::pod::view::{Condition, Pod};
use crate::resources::device_manager::is_extended_resource;

/// The labels, taints, pod ranges, capacity and conditions of a Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodePlacement {
    metadata: ObjectMeta,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    capacity: BTreeMap<String, Value>,
    #[serde(deserialize_with = "null_is_default")]
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NodeSpec {
    #[serde(deserialize_with = "null_is_default")]
    taints: Vec<Taint>,
    #[serde(rename = "podCIDRs", deserialize_with = "null_is_default")]
    pod_ranges: Vec<IpNet>,
}

impl View for NodePlacement {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl NodePlacement {
    /// The Node as the kubelet would register it.
    pub(crate) fn as_at_registration(
        config: &KubeletConfig,
        machine: &MachineInfo,
    ) -> NodePlacement {
        NodePlacement {
            metadata: ObjectMeta {
                name: config.node_name.clone(),
                labels: node_status::labels(config, machine).into_iter().collect(),
                ..ObjectMeta::default()
            },
            spec: NodeSpec {
                taints: config.node_taints.clone(),
                pod_ranges: Vec::new(),
            },
            status: NodeStatus::default(),
        }
    }

    /// The extended resources in the Node's capacity.
    pub(crate) fn extended_resources(&self) -> Vec<(&String, &Value)> {
        let capacity = self.status.capacity.iter();
        capacity
            .filter(|(name, _)| is_extended_resource(name))
            .collect()
    }

    /// Whether the node controller has replaced the status, because the node was silent.
    pub(crate) fn is_status_unknown(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|c| c.kind == "Ready" && c.status == "Unknown")
    }

    pub(crate) fn pod_ranges(&self) -> &[IpNet] {
        &self.spec.pod_ranges
    }

    pub(crate) fn created_at(&self) -> Option<Timestamp> {
        self.metadata.creation_timestamp.as_ref()?.parse().ok()
    }

    /// Returns the reason for rejecting a new pod, or `None` to admit it.
    pub(crate) fn rejection(&self, pod: &Pod) -> Option<StatusReason> {
        let failed = |predicate: &str, cause: &str| {
            Some(StatusReason {
                reason: predicate.to_owned(),
                message: format!("Predicate {predicate} failed: {cause}"),
            })
        };
        let mut selector = pod.spec.node_selector.iter();
        let is_selected = selector.all(|(key, value)| self.metadata.labels.get(key) == Some(value));
        if !is_selected || !pod.spec.affinity.allows(&self.metadata) {
            return failed(
                "NodeAffinity",
                "node(s) didn't match Pod's node affinity/selector",
            );
        }
        let is_untolerated =
            |t: &Taint| t.effect == NO_EXECUTE && !is_tolerated(&pod.spec.tolerations, t);
        if !pod.is_static && self.spec.taints.iter().any(is_untolerated) {
            return failed(
                "TaintToleration",
                "node(s) had taints that the pod didn't tolerate",
            );
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn selectors_required_affinity_and_no_execute_taints_are_checked() {
        let reason = |spec: Value, effect: &str, is_static: bool| {
            let node = json!({
                "metadata": {"name": "n", "labels": {"zone": "a"}}, "spec": {"taints": [{"key": "k", "effect": effect}]},
            });
            let node: NodePlacement = serde_json::from_value(node).expect("a node");
            let mut pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
            pod.is_static = is_static;
            node.rejection(&pod).map(|r| r.reason).unwrap_or_default()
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
        assert_eq!(reason(json!({}), NO_EXECUTE, false), "TaintToleration");
        assert_eq!(reason(json!({}), NO_EXECUTE, true), "");
        let tolerant = json!({"tolerations": [{"key": "k", "operator": "Exists"}]});
        assert_eq!(reason(tolerant, NO_EXECUTE, false), "");
    }
}
