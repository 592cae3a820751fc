//! Computes the conditions and taints that the node lifecycle controller sets on a node. No I/O.

use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::core_v1::{ConditionStatus, NodeConditionType, TaintEffect};
use kontiki_api::object::time_text;
use kontiki_api::taints::{NOT_READY, Taint, UNREACHABLE, UNSCHEDULABLE};

use crate::views::{Condition, NodeView};

/// A node without a heartbeat for this time gets the status `Unknown` (upstream's
/// `nodeMonitorGracePeriod`).
pub const NODE_MONITOR_GRACE_PERIOD: Duration = Duration::from_secs(50);

/// Taints by condition: type, status, taint key.
const TAINT_BY_CONDITION: [(NodeConditionType, ConditionStatus, &str); 6] = [
    (NodeConditionType::Ready, ConditionStatus::False, NOT_READY),
    (
        NodeConditionType::Ready,
        ConditionStatus::Unknown,
        UNREACHABLE,
    ),
    (
        NodeConditionType::MemoryPressure,
        ConditionStatus::True,
        "node.kubernetes.io/memory-pressure",
    ),
    (
        NodeConditionType::DiskPressure,
        ConditionStatus::True,
        "node.kubernetes.io/disk-pressure",
    ),
    (
        NodeConditionType::PIDPressure,
        ConditionStatus::True,
        "node.kubernetes.io/pid-pressure",
    ),
    (
        NodeConditionType::NetworkUnavailable,
        ConditionStatus::True,
        "node.kubernetes.io/network-unavailable",
    ),
];
/// The conditions that a kubelet reports, and that become `Unknown` without heartbeats.
const HEARTBEAT_CONDITIONS: [NodeConditionType; 4] = [
    NodeConditionType::Ready,
    NodeConditionType::MemoryPressure,
    NodeConditionType::DiskPressure,
    NodeConditionType::PIDPressure,
];

/// The conditions of a node without heartbeats. `None` if they are `Unknown` already.
pub fn conditions_without_heartbeat(node: &NodeView, now: Timestamp) -> Option<Vec<Condition>> {
    let mut conditions = node.status.conditions.clone();
    let time = Some(time_text(now));
    for kind in HEARTBEAT_CONDITIONS {
        match conditions.iter_mut().find(|c| c.is(kind)) {
            Some(c) if c.status == ConditionStatus::Unknown => {}
            Some(c) => {
                c.status = ConditionStatus::Unknown.into();
                c.reason = "NodeStatusUnknown".into();
                c.message = "Kubelet stopped posting node status.".into();
                c.last_transition_time.clone_from(&time);
            }
            None => conditions.push(Condition {
                kind: kind.as_ref().into(),
                status: ConditionStatus::Unknown.into(),
                reason: "NodeStatusNeverUpdated".into(),
                message: "Kubelet never posted node status.".into(),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                last_transition_time: time.clone(),
                ..Condition::default()
            }),
        }
    }
    (conditions != node.status.conditions).then_some(conditions)
}

/// Whether this is one of the `NoExecute` taints that this controller sets on nodes that are not
/// ready.
pub(super) fn is_eviction_taint(taint: &Taint) -> bool {
    taint.effect == TaintEffect::NoExecute && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
}

/// The taints that a node should have; `None` if it has them. A node that is not ready has a
/// `NoExecute` taint only if `may_evict` is set.
pub fn desired_taints(node: &NodeView, may_evict: bool, now: Timestamp) -> Option<Vec<Taint>> {
    let mut desired: Vec<(&str, TaintEffect)> = Vec::new();
    for (kind, bad_status, key) in TAINT_BY_CONDITION {
        if node.condition(kind).is_some_and(|c| c.status == bad_status) {
            desired.push((key, TaintEffect::NoSchedule));
            if kind == NodeConditionType::Ready && may_evict {
                desired.push((key, TaintEffect::NoExecute));
            }
        }
    }
    if node.condition(NodeConditionType::Ready).is_none() {
        // A new node has not reported its status yet.
        desired.push((NOT_READY, TaintEffect::NoSchedule));
    }
    if node.spec.unschedulable {
        desired.push((UNSCHEDULABLE, TaintEffect::NoSchedule));
    }
    let is_managed = |t: &Taint| {
        let by_condition =
            TAINT_BY_CONDITION.iter().any(|(_, _, k)| *k == t.key) || t.key == UNSCHEDULABLE;
        (by_condition && t.effect == TaintEffect::NoSchedule) || is_eviction_taint(t)
    };
    let mut updated: Vec<Taint> = node
        .spec
        .taints
        .iter()
        .filter(|t| {
            !is_managed(t)
                || desired
                    .iter()
                    .any(|(key, effect)| t.key == *key && t.effect == *effect)
        })
        .cloned()
        .collect();
    for (key, effect) in desired {
        if !updated.iter().any(|t| t.key == key && t.effect == effect) {
            let (key, effect) = (key.to_owned(), effect.into());
            updated.push(Taint {
                key,
                effect,
                value: String::new(),
                time_added: Some(time_text(now)),
            });
        }
    }
    (updated != node.spec.taints).then_some(updated)
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn node(ready: &str, spec: &Value) -> NodeView {
        let conditions = json!([{"type": "Ready", "status": ready, "extra": 1}]);
        kontiki_json::from_value(
            json!({"metadata": {"name": "n"}, "spec": spec, "status": {"conditions": conditions}}),
        )
        .expect("a node")
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn keys_and_effects(t: &[Taint]) -> Vec<(&str, &str)> {
        t.iter()
            .map(|t| (t.key.as_str(), t.effect.as_str()))
            .collect()
    }

    #[test]
    fn a_node_without_heartbeats_is_unknown_and_unknown_fields_are_kept() {
        let c = conditions_without_heartbeat(&node("True", &json!({})), at(5)).expect("changed");
        assert_eq!(
            (c[0].status.as_str(), &c[0].other["extra"]),
            ("Unknown", &json!(1))
        );
        assert_eq!(
            (c.len(), c[1].reason.as_str()),
            (4, "NodeStatusNeverUpdated")
        );
        let mut already_unknown = node("True", &json!({}));
        already_unknown.status.conditions = c;
        assert!(conditions_without_heartbeat(&already_unknown, at(9)).is_none());
    }

    #[test]
    fn taints_follow_conditions_and_other_taints_are_kept() {
        let user_taint = json!({"key": "theirs", "effect": "NoExecute"});
        let n = node(
            "Unknown",
            &json!({"taints": [user_taint], "unschedulable": true}),
        );
        let t = desired_taints(&n, true, at(5)).expect("changed");
        let want = [
            ("theirs", "NoExecute"),
            (UNREACHABLE, "NoSchedule"),
            (UNREACHABLE, "NoExecute"),
            (UNSCHEDULABLE, "NoSchedule"),
        ];
        assert_eq!(keys_and_effects(&t), want);
        let mut recovered = node("True", &json!({}));
        recovered.spec.taints = t;
        assert_eq!(
            keys_and_effects(&desired_taints(&recovered, true, at(6)).expect("changed")),
            [("theirs", "NoExecute")]
        );
        assert!(desired_taints(&node("True", &json!({})), true, at(6)).is_none());
        assert_eq!(
            keys_and_effects(
                &desired_taints(&node("False", &json!({})), false, at(6)).expect("changed")
            ),
            [(NOT_READY, "NoSchedule")]
        );
    }
}
