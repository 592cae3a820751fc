//! The plugin `TaintToleration`: filters and scores nodes by the taints that the pod does not
//! tolerate.

use kontiki_api::core_v1::TaintEffect;
use kontiki_api::taints::is_tolerated;

use super::{NodeRejection, Plugin};
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// Rejects nodes with a `NoSchedule` or `NoExecute` taint that the pod does not tolerate.
/// Preemption cannot resolve that.
pub fn filter(pod: &Pod, node: &SchedulerNode) -> Result<(), NodeRejection> {
    let forbids_scheduling = |effect| {
        matches!(
            effect,
            Some(TaintEffect::NoSchedule | TaintEffect::NoExecute)
        )
    };
    if node
        .taints
        .iter()
        .all(|t| !forbids_scheduling(t.effect.variant()) || is_tolerated(&pod.spec.tolerations, t))
    {
        return Ok(());
    }
    Err(NodeRejection::unresolvable(
        Plugin::TaintToleration,
        "node(s) had untolerated taint(s)",
    ))
}

/// The number of `PreferNoSchedule` taints that the pod does not tolerate. Fewer are better.
pub fn score(pod: &Pod, node: &SchedulerNode) -> i64 {
    let untolerated = node.taints.iter().filter(|t| {
        t.effect == TaintEffect::PreferNoSchedule && !is_tolerated(&pod.spec.tolerations, t)
    });
    i64::try_from(untolerated.count()).unwrap_or(i64::MAX)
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
    fn taints_reject_or_score_by_their_effect() {
        // `node` and `pod` take a name, labels and a spec.
        let n = |effect: &str| {
            node(
                "n",
                &json!({}),
                &json!({"taints": [{"key": "k", "effect": effect}]}),
            )
        };
        let p = pod("p", &json!({}), &json!({}));
        assert!(filter(&p, &n("NoSchedule")).is_err() && filter(&p, &n("NoExecute")).is_err());
        assert!(filter(&p, &n("PreferNoSchedule")).is_ok());
        assert_eq!(
            (
                score(&p, &n("PreferNoSchedule")),
                score(&p, &n("NoSchedule"))
            ),
            (1, 0)
        );
        let tolerating = pod(
            "p",
            &json!({}),
            &json!({"tolerations": [{"operator": "Exists"}]}),
        );
        assert!(filter(&tolerating, &n("NoSchedule")).is_ok());
    }
}
