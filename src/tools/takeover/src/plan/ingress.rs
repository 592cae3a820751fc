//! Keeps the old ingress controller, and names what a change to the built-in gateway would break.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::labels::LabelSelector;

use super::Plan;
use super::inventory::{Inventory, Peer, Policy};
use crate::finding::{Outcome, names};
use crate::pods::Pod;

/// Parts of the names of the images of ingress controllers.
const CONTROLLER_IMAGES: [&str; 7] = [
    "traefik", "ingress", "contour", "envoy", "kong", "apisix", "gateway",
];

fn is_controller(pod: &Pod) -> bool {
    let mut images = pod.spec.containers.iter().map(|container| &container.image);
    images.any(|image| CONTROLLER_IMAGES.iter().any(|part| image.contains(part)))
}

fn selects(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
    selector
        .to_selector()
        .is_ok_and(|selector| selector.matches(labels))
}

/// Whether a peer of a policy admits a pod, and does not admit the gateway as well.
fn admits_only(cluster: &Inventory, policy: &Policy, peer: &Peer, pod: &Pod) -> bool {
    let mut namespaces = cluster.namespaces.iter().map(|n| &n.metadata);
    let namespace = namespaces.find(|namespace| namespace.name == pod.metadata.namespace);
    let has_namespace = match (&peer.namespace_selector, &peer.pod_selector) {
        (Some(selector), _) => namespace.is_some_and(|n| selects(selector, &n.labels)),
        (None, pods) => pods.is_some() && policy.metadata.namespace == pod.metadata.namespace,
    };
    let has_labels = |labels| {
        peer.pod_selector
            .as_ref()
            .is_none_or(|s| selects(s, labels))
    };
    // To policies, the gateway is a pod without labels in a namespace of its own.
    let none = BTreeMap::new();
    let of_all_namespaces = peer
        .namespace_selector
        .as_ref()
        .is_some_and(|s| selects(s, &none));
    has_namespace && has_labels(&pod.metadata.labels) && !(of_all_namespaces && has_labels(&none))
}

impl Plan {
    pub(super) fn decide_ingress(&mut self, cluster: &Inventory) {
        let controllers = Vec::from_iter(cluster.pods.iter().filter(|pod| is_controller(pod)));
        if cluster.route_count + cluster.ingress_classes.len() + controllers.len() == 0 {
            return;
        }
        // The gateway would also publish Ingresses that no controller has served so far.
        self.add_defaults("network: {gateway: 'off'}");
        let classes = match names(cluster.ingress_classes.iter().map(|c| &c.metadata.name)) {
            none if none.is_empty() => "the ingress controller".to_owned(),
            classes => format!("ingress class {classes}"),
        };
        let text = "the built-in gateway is off; `kontiki check-ingress` says what it would refuse";
        self.findings.add(Outcome::KeepsRunning, classes, text);
        let admits_controller = |policy: &&Policy| {
            let mut peers = policy.spec.ingress.iter().flat_map(|rule| &rule.from);
            peers
                .any(|peer| (controllers.iter()).any(|pod| admits_only(cluster, policy, peer, pod)))
        };
        let policies = cluster.policies.iter().filter(admits_controller);
        for policy in BTreeSet::from_iter(policies.map(|policy| policy.metadata.key())) {
            let text = "it admits the old ingress controller; before you change to the built-in \
                        gateway, also admit the namespace gateway.kontiki.dev";
            (self.findings).add(
                Outcome::CarriedOver,
                format!("NetworkPolicy {policy}"),
                text,
            );
        }
    }
}
