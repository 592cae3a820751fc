//! Decides on which nodes the pods of a DaemonSet run, and adds the tolerations and node affinity
//! that pin each pod to its node. No I/O.

use std::collections::BTreeMap;

use kontiki_api::labels::Selector;
use kontiki_api::taints::{NOT_READY, Toleration, UNREACHABLE, UNSCHEDULABLE, is_tolerated};
use kontiki_api::{ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_model::core_v1::{PodTemplateSpec, TaintEffect};
use kontiki_reconcile::pod::constraints::Affinity;

use crate::views::NodeView;

/// Tolerations of all daemon pods: key and effect (upstream's `AddOrUpdateDaemonPodTolerations`).
const TOLERATIONS: [(&str, TaintEffect); 6] = [
    (NOT_READY, TaintEffect::NoExecute),
    (UNREACHABLE, TaintEffect::NoExecute),
    ("node.kubernetes.io/disk-pressure", TaintEffect::NoSchedule),
    (
        "node.kubernetes.io/memory-pressure",
        TaintEffect::NoSchedule,
    ),
    ("node.kubernetes.io/pid-pressure", TaintEffect::NoSchedule),
    (UNSCHEDULABLE, TaintEffect::NoSchedule),
];
const NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";

/// The part of a pod template that decides on which nodes its pods run.
#[view(of = core_v1::PodSpec)]
pub(super) struct Placement {
    node_name: String,
    node_selector: BTreeMap<String, String>,
    affinity: Affinity,
    tolerations: Vec<Toleration>,
}

/// Whether daemon pods run on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeFit {
    /// Daemon pods run on the node.
    ShouldRun,
    /// A `NoSchedule` taint is not tolerated: no pod is created, and existing pods stay.
    KeepExistingOnly,
    /// Daemon pods must not run on the node; existing pods are deleted.
    MustNotRun,
}

/// The template with the tolerations of daemon pods.
pub(super) fn with_daemon_tolerations(mut template: Value) -> Value {
    let mut pod = PodTemplateSpec::of_mut(&mut template);
    let is_host_network = pod.read().spec().host_network().get();
    let network = is_host_network.then_some((NETWORK_UNAVAILABLE, TaintEffect::NoSchedule));

    for (key, effect) in TOLERATIONS.into_iter().chain(network) {
        let toleration =
            model!(core_v1::Toleration, {"key": key, "operator": "Exists", "effect": effect});
        // Replaces a toleration of the same taint: its `tolerationSeconds` would get the pod
        // evicted.
        pod.spec()
            .tolerations()
            .retain(|t| t.key().get() != key || !t.effect().is(effect));
        pod.spec().tolerations().push_json(toleration);
    }
    template
}

/// Makes a pod run on this node only: its required node affinity is replaced.
pub(super) fn assign_to_node(pod: &mut Value, node: &str) {
    let field = model!(core_v1::NodeSelectorRequirement, {
        "key": "metadata.name", "operator": "In",
        "values": [node],
    });
    let required = model!(core_v1::NodeSelector, {"nodeSelectorTerms": [{"matchFields": [field]}]});
    PodTemplateSpec::of_mut(pod)
        .spec()
        .affinity()
        .node_affinity()
        .required_during_scheduling_ignored_during_execution()
        .set_json(required);
}

impl Placement {
    /// Reads a template, which has the tolerations of daemon pods.
    pub(super) fn from_template(template: &Value) -> Placement {
        let spec = PodTemplateSpec::of(template).spec().to_json();
        kontiki_json::from_value(spec).unwrap_or_default()
    }

    fn matches(&self, node: &ObjectMeta) -> bool {
        let required = &self.affinity.node_affinity.required;
        (self.node_name.is_empty() || self.node_name == node.name)
            && (self.node_selector.is_empty()
                || Selector::from_map(&self.node_selector).matches(&node.labels))
            && required.as_ref().is_none_or(|r| r.matches(node))
    }

    /// Whether the pods run on a node (upstream's `NodeShouldRunDaemonPod`).
    pub(super) fn fit(&self, node: &NodeView) -> NodeFit {
        if !self.matches(&node.metadata) {
            return NodeFit::MustNotRun;
        }
        let taints = node.spec.taints.iter();
        let untolerated = taints.filter(|t| !is_tolerated(&self.tolerations, t));
        let effects = Vec::from_iter(untolerated.filter_map(|t| t.effect.variant()));
        if effects.contains(&TaintEffect::NoExecute) {
            NodeFit::MustNotRun
        } else if effects.contains(&TaintEffect::NoSchedule) {
            NodeFit::KeepExistingOnly
        } else {
            NodeFit::ShouldRun
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn fit(spec: &Value, node: &Value) -> NodeFit {
        let node = kontiki_json::from_value(node.clone()).expect("a node");
        Placement::from_template(&with_daemon_tolerations(json!({ "spec": spec }))).fit(&node)
    }

    #[test]
    fn nodes_are_selected_by_labels_names_and_taints() {
        let node = |taints: Value| json!({"metadata": {"name": "n", "labels": {"a": "b"}}, "spec": {"taints": taints}});
        let plain = node(json!([]));
        assert_eq!(fit(&json!({}), &plain), NodeFit::ShouldRun);
        assert_eq!(
            fit(&json!({"nodeSelector": {"a": "c"}}), &plain),
            NodeFit::MustNotRun
        );
        assert_eq!(fit(&json!({"nodeName": "m"}), &plain), NodeFit::MustNotRun);
        let mut pod = json!({});
        assign_to_node(&mut pod, "m");
        assert_eq!(fit(&pod["spec"], &plain), NodeFit::MustNotRun);
        let tainted = |key: &str, effect: &str| node(json!([{"key": key, "effect": effect}]));
        assert_eq!(
            fit(&json!({}), &tainted("k", "NoSchedule")),
            NodeFit::KeepExistingOnly
        );
        assert_eq!(
            fit(&json!({}), &tainted("k", "NoExecute")),
            NodeFit::MustNotRun
        );
        assert_eq!(
            fit(&json!({}), &tainted(UNREACHABLE, "NoExecute")),
            NodeFit::ShouldRun
        );
        let network = tainted(NETWORK_UNAVAILABLE, "NoSchedule");
        assert_eq!(fit(&json!({}), &network), NodeFit::KeepExistingOnly);
        assert_eq!(
            fit(&json!({"hostNetwork": true}), &network),
            NodeFit::ShouldRun
        );
    }
}
