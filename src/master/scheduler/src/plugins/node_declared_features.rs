//! The plugin `NodeDeclaredFeatures`: rejects nodes whose kubelet lacks a feature that the pod
//! needs.

use kontiki_api::pod::CERTIFICATES_KUBELET_MINOR_MIN;

use super::{NodeRejection, Plugin};
use crate::node::SchedulerNode;
use crate::pod::Pod;

const RESTART_ALL_CONTAINERS: &str = "RestartAllContainersOnContainerExits";

const UNDECLARED: &str = "node(s) didn't match Pod's required features";
const OLD_KUBELET: &str =
    "node(s) had a kubelet older than v1.37 (needed for clusterTrustBundle and podCertificate)";

/// Rejects a node that cannot run the pod as specified.
pub fn filter(pod: &Pod, node: &SchedulerNode) -> Result<(), NodeRejection> {
    let mut declared = node.declared_features.iter();
    let is_old = |minor| minor < CERTIFICATES_KUBELET_MINOR_MIN;
    let reason =
        if pod.spec.restarts_all_containers && !declared.any(|f| f == RESTART_ALL_CONTAINERS) {
            UNDECLARED
        } else if pod.spec.projects_certificates && node.kubelet_minor.is_some_and(is_old) {
            OLD_KUBELET
        } else {
            return Ok(());
        };
    Err(NodeRejection::unresolvable(
        Plugin::NodeDeclaredFeatures,
        reason,
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::{Value, json};

    use super::super::testing::{cache_with, fits_by_node, pod};
    use super::*;
    use crate::cluster_event::ClusterEvent;

    fn node(version: &str, features: &[&str]) -> SchedulerNode {
        let status = json!({"allocatable": {"pods": "1"}, "nodeInfo": {"kubeletVersion": version}, "declaredFeatures": features});
        let node = json!({"metadata": {"name": version}, "status": status});
        kontiki_json::from_value(node).expect("a node")
    }

    fn projecting(source: &str) -> Pod {
        let mut projection = json!({});
        projection[source] = json!({"signerName": "a.io/b"});
        let spec = json!({"volumes": [{"projected": {"sources": [projection]}}]});
        pod("p", &json!({}), &spec)
    }

    #[test]
    fn a_pod_fits_only_on_nodes_with_its_features() {
        let old = node("v1.36.2+kontiki0.1.0", &[RESTART_ALL_CONTAINERS]);
        let cache = cache_with(vec![old, node("v1.37.4+kontiki0.2.0", &[])], vec![]);
        for (source, fits_old) in [
            ("serviceAccountToken", true),
            ("clusterTrustBundle", false),
            ("podCertificate", false),
        ] {
            assert_eq!(fits_by_node(&projecting(source), &cache), [fits_old, true]);
        }
        for (action, fits_new) in [("Restart", true), ("RestartAllContainers", false)] {
            let spec: Value =
                json!({"initContainers": [{"restartPolicyRules": [{"action": action}]}]});
            let pod = pod("p", &json!({}), &spec);
            assert_eq!(fits_by_node(&pod, &cache), [true, fits_new]);
        }
    }

    #[test]
    fn the_upgrade_of_a_kubelet_retries_the_pod() {
        let [old, new] = ["v1.36.2", "v1.37.4"].map(|version| Arc::new(node(version, &[])));
        assert!(new.differs_for_scheduling(&old));
        let (old, pod) = (Some(old), projecting("podCertificate"));
        let event = ClusterEvent::NodeChanged { old, new };
        assert!(Plugin::NodeDeclaredFeatures.may_become_schedulable(&pod, &event));
    }
}
