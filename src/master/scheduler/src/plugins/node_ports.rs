//! The plugin `NodePorts`: two pods cannot use the same host port of a node.

use super::{NodeRejection, Plugin};
use crate::cache::NodeInfo;
use crate::cluster_event::ClusterEvent;
use crate::pod::Pod;

/// Rejects nodes on which a host port of the pod is in use.
pub fn filter(pod: &Pod, info: &NodeInfo) -> Result<(), NodeRejection> {
    let mut wanted = pod.spec.host_ports.iter();
    if !wanted.any(|a| info.host_ports.iter().any(|b| a.conflicts(b))) {
        return Ok(());
    }
    Err(NodeRejection::unschedulable(
        Plugin::NodePorts,
        "node(s) didn't have free ports for the requested pod ports",
    ))
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    let (mut wanted, freed) = match event {
        ClusterEvent::PodRemoved(removed) => (pod.spec.host_ports.iter(), &removed.spec.host_ports),
        _ => return event.is_new_node(),
    };
    wanted.any(|a| freed.iter().any(|b| a.conflicts(b)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::{Value, json};

    use super::super::testing::{node, node_without_pods, pod};
    use super::*;

    // The JSON arguments of `pod` and `node` are the labels and the spec.
    fn pod_with_port(port: &Value) -> Pod {
        pod("p", &json!({}), &json!({"containers": [{"ports": [port]}]}))
    }

    #[test]
    fn ports_conflict_by_address_protocol_and_number() {
        let (_, mut info) = node_without_pods(node("n", &json!({}), &json!({})));
        info.add(Arc::new(pod_with_port(
            &json!({"hostPort": 80, "hostIP": "10.0.0.1"}),
        )));
        for (port, free) in [
            (json!({"hostPort": 80}), false),
            (json!({"hostPort": 80, "hostIP": "0.0.0.0"}), false),
            (json!({"hostPort": 80, "hostIP": "10.0.0.1"}), false),
            (json!({"hostPort": 80, "hostIP": "10.0.0.2"}), true),
            (json!({"hostPort": 80, "protocol": "UDP"}), true),
            (json!({"hostPort": 81}), true),
            (json!({"containerPort": 80}), true),
        ] {
            assert_eq!(filter(&pod_with_port(&port), &info).is_ok(), free, "{port}");
        }
    }
}
