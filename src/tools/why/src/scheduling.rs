//! Why the scheduler finds no node for a pod. The reasons are the scheduler's; the nodes are named
//! where their number equals its count.

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::TaintEffect;
use kontiki_api::labels::Selector;
use kontiki_api::taints::{Taint, is_tolerated};
use kontiki_reconcile::pod::PodSpec;
use kontiki_reconcile::views::NodeView;

use crate::inquiry::{Finding, Inquiry};
use crate::objects::{Pod, labels_text};

const NAMES_MAX: usize = 5;
/// A part of each reason, and its remedy.
const REMEDIES: [(&str, &str); 14] = [
    (
        "cannot allocate all claims",
        "Devices that fit are missing, in use or tainted: see `kubectl get resourceslices,resourceclaims -A` and `kubectl get devicetaintrules`.",
    ),
    (
        "had a kubelet older than",
        "Upgrade these nodes; `kubectl get nodes` shows their versions.",
    ),
    (
        "CSI driver is not installed",
        "Start the driver's node plugin on these nodes; `kubectl get csinodes` counts their drivers.",
    ),
    (
        "Insufficient",
        "Lower the pod's requests, or add a node that has room; `kubectl describe nodes` shows what is taken.",
    ),
    ("Too many pods", "Add a node, or raise kubelet.maxPods."),
    (
        "free ports",
        "Remove the hostPort, or run no more such pods than there are nodes. A rollout needs maxSurge: 0, as the old pod has the port.",
    ),
    (
        "PersistentVolume's node affinity",
        "Its volume is tied to a node: remove what keeps the pod from that one, or move a local volume with `kontiki volume move`.",
    ),
    (
        "persistent volumes to bind",
        "Create a PersistentVolume that fits the claim, or give the claim a class that provisions one.",
    ),
    (
        "anti-affinity",
        "Add nodes, or make the anti-affinity a preference.",
    ),
    (
        "pod affinity",
        "Start the pods that the affinity selects, or correct it.",
    ),
    (
        "topology spread",
        "Give the nodes the label of the topologyKey, or relax the constraint.",
    ),
    (
        "node affinity/selector",
        "Label a node, or correct the pod's nodeSelector and node affinity.",
    ),
    (
        "untolerated taint",
        "Give the pod a toleration, or remove the taint; `kontiki why node/NAME` explains those of the node itself.",
    ),
    ("were unschedulable", "`kubectl uncordon NODE`"),
];

/// The counts and reasons in `0/3 nodes are available: 1 Insufficient cpu, 2 Too many pods.`
fn parse(message: &str) -> Option<Vec<(usize, &str)>> {
    // Decides by text: a scheduler reports its filters only in this message.
    let (_, rest) = message.split_once(" nodes are available: ")?;
    let summary = rest
        .split_once(". ")
        .map_or(rest.trim_end_matches('.'), |(first, _)| first);
    let part = |part| {
        str::split_once(part, ' ').and_then(|(count, reason)| Some((count.parse().ok()?, reason)))
    };
    summary.split(", ").map(part).collect()
}

fn untolerated<'a>(spec: &PodSpec, node: &'a NodeView) -> Option<&'a Taint> {
    node.spec
        .taints
        .iter()
        .find(|t| t.effect != TaintEffect::PreferNoSchedule && !is_tolerated(&spec.tolerations, t))
}

/// The first of the scheduler's simple filters that rejects a node, as a part of its reason.
fn simple_filter(spec: &PodSpec, node: &NodeView) -> Option<&'static str> {
    let affinity = &spec.affinity.node_affinity.required;
    let is_selected = Selector::from_map(&spec.node_selector).matches(&node.metadata.labels)
        && affinity.as_ref().is_none_or(|a| a.matches(&node.metadata));
    let filters = [
        (node.spec.unschedulable, "were unschedulable"),
        (untolerated(spec, node).is_some(), "untolerated taint"),
        (!is_selected, "Pod's node affinity/selector"),
    ];
    filters
        .into_iter()
        .find_map(|(rejects, reason)| rejects.then_some(reason))
}

fn describe(pod: &Pod, nodes: &[NodeView], (count, reason): (usize, &str)) -> String {
    let spec = &*pod.for_scheduler().spec;
    let with_filter = |is_wanted: &dyn Fn(Option<&str>) -> bool| {
        Vec::from_iter(nodes.iter().filter(|n| is_wanted(simple_filter(spec, n))))
    };
    let mut rejected = with_filter(&|filter| filter.is_some_and(|f| reason.contains(f)));
    if rejected.is_empty() {
        rejected = with_filter(&|filter| filter.is_none());
    }
    let name = |node: &&NodeView| match untolerated(spec, node).filter(|_| reason.contains("taint"))
    {
        Some(taint) => format!(
            "{} with {}={}:{}",
            node.metadata.name, taint.key, taint.value, taint.effect
        ),
        None => node.metadata.name.clone(),
    };
    let named = rejected.iter().filter(|_| rejected.len() == count);
    let mut details = Vec::from_iter(named.take(NAMES_MAX).map(name));
    if !details.is_empty() && count > NAMES_MAX {
        details.push("…".into());
    }
    if let Some(resource) = reason.strip_prefix("Insufficient ") {
        let requests = Vec::from_iter(
            pod.containers()
                .filter_map(|c| c.resources().requests().entry(resource).json()?.as_str()),
        );
        details.push(format!("the pod requests {}", requests.join(" and ")));
    } else if reason.contains("affinity/selector") && !spec.node_selector.is_empty() {
        details.push(format!(
            "the pod selects {}",
            labels_text(&spec.node_selector)
        ));
    }
    match details.is_empty() {
        true => format!("{count} {reason}"),
        false => format!("{count} {reason} ({})", details.join(", ")),
    }
}

/// `message` is that of the pod's condition `PodScheduled`.
pub(crate) async fn explain(inquiry: &Inquiry, pod: &Pod, message: &str) -> Finding {
    let nodes = inquiry.list(known::nodes(), "", "").await;
    conclude(pod, &nodes.unwrap_or_default(), message)
}

fn conclude(pod: &Pod, nodes: &[NodeView], message: &str) -> Finding {
    let remedy = REMEDIES
        .iter()
        .find(|(part, _)| message.contains(part))
        .map_or("", |(_, remedy)| remedy);
    let Some(reasons) = parse(message) else {
        return Finding::cause(format!("no node fits: {message}"), remedy);
    };
    let parts = Vec::from_iter(reasons.into_iter().map(|r| describe(pod, nodes, r)));
    let message = format!("no node fits: {}", parts.join("; "));
    // The scheduler does not say whether the pod would fit on a node that is down.
    match nodes.iter().find(|node| !node.is_ready()) {
        Some(NodeView { metadata, .. }) => Finding::cause(
            format!("{message}; the node {} is not ready", metadata.name),
            format!(
                "First bring that node back: `kontiki why node/{}`. If the pod does not need it: {remedy}",
                metadata.name
            ),
        ),
        None => Finding::cause(message, remedy),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn nodes_are_named_only_if_their_number_is_the_schedulers() {
        let taint = json!({"key": "gpu", "effect": "NoSchedule"});
        let nodes = json!([{"metadata": {"name": "a"}, "spec": {"taints": [taint]}}, {"metadata": {"name": "b"}}, {"metadata": {"name": "c"}}]);
        let nodes: Vec<NodeView> = kontiki_json::from_value(nodes).expect("nodes");
        let message = "0/3 nodes are available: 1 Too many pods, 1 node(s) had untolerated taint(s), 2 node(s) had no volume. preemption: 0/3.";
        let parts = parse(message)
            .expect("a summary")
            .into_iter()
            .map(|reason| describe(&Pod::default(), &nodes, reason));
        let expected = [
            "1 Too many pods",
            "1 node(s) had untolerated taint(s) (a with gpu=:NoSchedule)",
            "2 node(s) had no volume (b, c)",
        ];
        assert_eq!(Vec::from_iter(parts), expected);
        assert_eq!(
            parse("0/3 nodes are available: persistentvolumeclaim \"d\" not found."),
            None
        );
    }

    #[test]
    fn a_node_that_is_down_comes_before_other_remedies() {
        let message = "0/2 nodes are available: 1 node(s) didn't match PersistentVolume's node affinity, 1 node(s) had untolerated taint(s).";
        let remedy = |ready: &str| {
            let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            let node = kontiki_json::from_value(node).expect("a node");
            conclude(&Pod::default(), &[node], message).remedy
        };
        assert!(remedy("Unknown").starts_with("First bring that node back"));
        assert!(remedy("True").starts_with("Its volume"));
    }
}
