//! The addresses at which clients reach a Gateway, or why they cannot. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_api::model;
use kontiki_json::Value;

use crate::gateway_api::condition::Condition;
use crate::gateway_api::listeners::Listener;
use crate::node::NodeGatewayAddress;
use crate::views::ServiceView;
use crate::views::gateway_api::GatewayView;

/// The maximum number of addresses that the schema allows in the status of a Gateway.
const ADDRESSES_MAX: usize = 16;

pub(super) struct Reachability {
    /// The value of `status.addresses`.
    pub(super) addresses: Vec<Value>,
    /// The false condition `Programmed`.
    pub(super) obstacle: Option<Condition>,
}

fn not_assigned(message: impl Into<String>) -> Condition {
    Condition::new_false("Programmed", "AddressNotAssigned", message)
}

fn requested(gateway: &GatewayView) -> BTreeSet<IpAddr> {
    let all = gateway.spec.addresses.iter();
    all.filter_map(|address| address.value.parse().ok())
        .collect()
}

/// The condition for a Gateway that has asked for an address which it does not have.
fn not_usable(gateway: &GatewayView, assigned: &BTreeSet<IpAddr>, why: &str) -> Option<Condition> {
    let missing = *requested(gateway).difference(assigned).next()?;
    let message = format!("the Gateway does not have the address {missing}: {why}");
    Some(Condition::new_false(
        "Programmed",
        "AddressNotUsable",
        message,
    ))
}

fn ip_address(ip: IpAddr) -> Value {
    model!("Gateway.status.addresses", {"type": "IPAddress", "value": ip.to_string()})
}

/// The addresses of the nodes that serve all valid listeners.
fn serving_nodes(
    listeners: &[&Listener],
    nodes: &[NodeGatewayAddress],
) -> Result<BTreeSet<IpAddr>, Condition> {
    let mut nodes = Vec::from_iter(nodes);
    let mut valid = listeners
        .iter()
        .filter(|listener| listener.is_valid())
        .peekable();
    valid
        .peek()
        .ok_or_else(|| not_assigned("no listener is valid"))?;
    for listener in valid {
        let socket = listener.socket();
        nodes.retain(|node| socket.is_some_and(|(port, _)| node.ports.contains(&port)));
        if nodes.is_empty() {
            return Err(not_assigned(format!(
                "no node serves port {} yet; another process may be using it",
                listener.port
            )));
        }
    }
    Ok(nodes.into_iter().map(|node| node.ip).collect())
}

impl Reachability {
    /// For a Gateway at the addresses of the nodes.
    pub(super) fn by_nodes(
        gateway: &GatewayView,
        listeners: &[&Listener],
        nodes: &[NodeGatewayAddress],
    ) -> Reachability {
        let (mut ips, obstacle) = match serving_nodes(listeners, nodes) {
            Ok(ips) => (ips, None),
            Err(obstacle) => (BTreeSet::new(), Some(obstacle)),
        };
        let why = "no node that serves it has that one. For other addresses, set network.loadBalancerPool in the ClusterConfig";
        let obstacle = obstacle.or_else(|| not_usable(gateway, &ips, why));
        let requested = requested(gateway);
        ips.retain(|ip| requested.is_empty() || requested.contains(ip));
        let addresses = ips
            .into_iter()
            .take(ADDRESSES_MAX)
            .map(ip_address)
            .collect();
        Reachability {
            addresses,
            obstacle,
        }
    }

    /// For a Gateway with its own address. `write_error` is why its Service is not up to date.
    pub(super) fn by_service(
        gateway: &GatewayView,
        listeners: &[&Listener],
        nodes: &[NodeGatewayAddress],
        service: Option<&ServiceView>,
        write_error: Option<String>,
    ) -> Reachability {
        let ingress = service.map_or(&[][..], |s| &s.status.load_balancer.ingress);
        let ips: BTreeSet<IpAddr> = ingress.iter().filter_map(|i| i.ip.parse().ok()).collect();
        let hostnames = ingress.iter().filter(|i| !i.hostname.is_empty());
        let hostnames = hostnames
            .map(|i| model!("Gateway.status.addresses", {"type": "Hostname", "value": i.hostname}));
        let addresses = ips.iter().copied().map(ip_address).chain(hostnames);
        let addresses = Vec::from_iter(addresses.take(ADDRESSES_MAX));
        let why = match service.map(|service| &service.metadata) {
            None => "its Service does not exist yet".to_owned(),
            Some(_) if !addresses.is_empty() => "its Service can ask for one address".to_owned(),
            Some(metadata) => format!(
                "its Service has no address; see `kubectl describe -n {} service {}`",
                metadata.namespace, metadata.name
            ),
        };
        let obstacle = (write_error.map(not_assigned))
            .or_else(|| not_usable(gateway, &ips, &why))
            .or_else(|| addresses.is_empty().then(|| not_assigned(why)))
            .or_else(|| serving_nodes(listeners, nodes).err());
        Reachability {
            addresses,
            obstacle,
        }
    }
}
