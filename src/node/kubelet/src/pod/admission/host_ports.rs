//! Keeps the host ports of pods off the ports of Kontiki and of the machine's other programs. The
//! rules of a host port take the traffic of any program that listens there.

use std::net::{IpAddr, SocketAddr};

use kontiki_api::reserved_ports;
use kontiki_host::Protocol;

use crate::config::KubeletConfig;
use crate::pod::view::{ContainerPort, ContainerStatusView, Pod};

/// Why a pod cannot have its host ports on this machine now. A pod that has run here keeps them,
/// and one in the host network binds its ports as any program does.
pub(crate) fn conflict(pod: &Pod, config: &KubeletConfig) -> Option<String> {
    let mut statuses = pod.all_containers().map(|c| pod.container_status(&c.name));
    let has_run = statuses.any(|status| status.is_some_and(ContainerStatusView::was_created));
    let ports = pod.all_containers().flat_map(|c| &c.ports);
    let ports = Vec::from_iter(ports.filter(|p| p.host_port.is_some_and(|port| port != 0)));
    if pod.spec.host_network || has_run || ports.is_empty() {
        return None;
    }
    let listeners = kontiki_host::conntrack::sockets::listeners();
    let mut ports = ports.into_iter();
    ports.find_map(|port| conflict_of_port(port, &config.own_tcp_ports, &listeners))
}

fn conflict_of_port(
    port: &ContainerPort,
    own_tcp_ports: &[u16],
    listeners: &[(Protocol, SocketAddr)],
) -> Option<String> {
    let (number, name) = (port.host_port?, port.protocol.as_str());
    let protocol = Protocol::parse(name)?;
    let subject = format!("hostPort {number}/{}", protocol.name());
    let is_own = protocol == Protocol::Tcp && own_tcp_ports.contains(&number);
    if let Some(owner) = reserved_ports::component(name, number).or(is_own.then_some("Kontiki")) {
        return Some(format!("{subject} is the port of {owner}; choose another"));
    }
    let ip = port.host_ip.as_deref().and_then(|ip| ip.parse().ok());
    let ip = ip.filter(|ip: &IpAddr| !ip.is_unspecified());
    let (_, taken) = listeners.iter().find(|(listening, address)| {
        (*listening, address.port()) == (protocol, number)
            && (address.ip().is_unspecified() || ip.is_none_or(|ip| ip == address.ip()))
    })?;
    let remedy = match taken.ip().is_unspecified() {
        true => "choose another port",
        false => "choose another port or hostIP",
    };
    Some(format!(
        "{subject} would take the traffic of a program that listens on {taken} of the node; {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn ports_of_kontiki_and_of_listening_programs_are_taken() {
        let listeners = [(Protocol::Tcp, "[::]:22"), (Protocol::Udp, "127.0.0.53:53")];
        let listeners = listeners.map(|(p, address)| (p, address.parse().expect("an address")));
        for (port, is_taken) in [
            (json!({"hostPort": 6443}), true),
            (json!({"hostPort": 7443, "hostIP": "192.0.2.1"}), true),
            (json!({"hostPort": 8473, "protocol": "UDP"}), true),
            (json!({"hostPort": 6443, "protocol": "UDP"}), false),
            (json!({"hostPort": 22, "hostIP": "192.0.2.1"}), true),
            (json!({"hostPort": 22, "protocol": "UDP"}), false),
            (json!({"hostPort": 53, "protocol": "UDP"}), true),
            (
                json!({"hostPort": 53, "protocol": "UDP", "hostIP": "192.0.2.1"}),
                false,
            ),
            (json!({"hostPort": 80}), false),
        ] {
            let view = kontiki_json::from_value(port.clone()).expect("a port");
            let conflict = conflict_of_port(&view, &[7443], &listeners);
            assert_eq!(conflict.is_some(), is_taken, "{port}");
        }
    }

    #[test]
    fn a_pod_that_has_run_and_one_in_the_host_network_keep_their_ports() {
        let containers = json!([{"name": "c", "ports": [{"hostPort": 10250}]}]);
        let running =
            json!([{"name": "c", "containerID": "containerd://a", "state": {"running": {}}}]);
        for (pod, is_refused) in [
            (json!({"spec": {"containers": containers}}), true),
            (
                json!({"spec": {"containers": containers, "hostNetwork": true}}),
                false,
            ),
            (
                json!({"spec": {"containers": containers}, "status": {"containerStatuses": running}}),
                false,
            ),
        ] {
            let view = kontiki_json::from_value(pod.clone()).expect("a pod");
            let conflict = conflict(&view, &crate::testing::config());
            assert_eq!(conflict.is_some(), is_refused, "{pod}");
        }
    }
}
