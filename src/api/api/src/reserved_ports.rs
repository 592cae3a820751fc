//! The ports on the addresses of machines that Services and Gateways cannot take. Admission, the
//! load balancer controller, the service proxy and the gateway all use this list.

use std::collections::BTreeSet;

use crate::meta::ObjectMeta;

/// The reserved ports that a Service of type LoadBalancer may have on the addresses of nodes, such
/// as `80,443`. Setting it needs the verb `use` on `services/grantedports`.
pub const GRANTED_PORTS_ANNOTATION: &str = "kontiki.dev/granted-ports";
/// The ports that the gateway of a Node serves, such as `53/udp,80,443`.
pub const GATEWAY_PORTS_ANNOTATION: &str = "kontiki.dev/gateway-ports";
/// The ports on which other programs of a Node's machine listen, such as `22,9100`.
pub const LISTENING_PORTS_ANNOTATION: &str = "kontiki.dev/listening-ports";
/// The annotations with the ports that a Node uses.
pub const NODE_PORTS_ANNOTATIONS: [&str; 2] =
    [GATEWAY_PORTS_ANNOTATION, LISTENING_PORTS_ANNOTATION];
/// The TCP port of SSH. It needs a grant.
pub const SSH_PORT: u16 = 22;
/// The TCP ports of Ingresses. They need a grant even before the first Ingress exists.
pub const INGRESS_PORTS: [u16; 2] = [80, 443];

/// The TCP ports of Raft peers and of the machine API, which pods never need.
pub const CLOSED_TO_PODS: [u16; 2] = [2380, 10240];

/// The component that has this port by default, if there is one. No grant gives such a port away.
/// `protocol` is that of a Service port, and empty for TCP.
pub fn component(protocol: &str, port: u16) -> Option<&'static str> {
    Some(match (protocol, port) {
        ("TCP" | "", 2380) => "the masters' Raft peers",
        ("TCP" | "", 6443) => "the API server",
        ("TCP" | "", 10240) => "the machine API",
        ("TCP" | "", 10250) => "the kubelet",
        ("TCP" | "", 10249 | 10256) => "the service proxy",
        ("UDP", 8473) => "the pod network",
        _ => return None,
    })
}

/// Whether this is a port of SSH or of Ingresses.
pub fn is_well_known(protocol: &str, port: u16) -> bool {
    matches!(protocol, "TCP" | "") && (port == SSH_PORT || INGRESS_PORTS.contains(&port))
}

/// Whether a Service needs a grant for this port on the addresses of nodes, whose gateways and
/// other programs have `used_ports`. `node_ports` are the first and the last node port.
pub fn needs_grant(
    protocol: &str,
    port: u16,
    used_ports: &BTreeSet<u16>,
    node_ports: (u16, u16),
) -> bool {
    match protocol {
        _ if (node_ports.0..=node_ports.1).contains(&port) => true,
        _ if is_well_known("TCP", port) => is_well_known(protocol, port),
        "TCP" | "" | "UDP" => used_ports.contains(&port),
        _ => false,
    }
}

/// Follows the number of a UDP port in [`GATEWAY_PORTS_ANNOTATION`].
pub const UDP_SUFFIX: &str = "/udp";

/// The numbers of the ports in the value of one of this module's annotations.
pub fn parse(annotation: &str) -> BTreeSet<u16> {
    let items = annotation.split(',');
    let numbers = items.map(|port| port.trim().trim_end_matches(UDP_SUFFIX));
    numbers.filter_map(|number| number.parse().ok()).collect()
}

/// The ports in an object's `annotation`, which is one of this module's; empty if it is not set.
pub fn in_annotation(metadata: &ObjectMeta, annotation: &str) -> BTreeSet<u16> {
    let value = metadata.annotations.get(annotation);
    value.map_or_default(|value| parse(value))
}

/// The value of one of this module's annotations.
pub fn format(ports: impl IntoIterator<Item = impl ToString>) -> String {
    let ports: Vec<String> = ports.into_iter().map(|port| port.to_string()).collect();
    ports.join(",")
}
