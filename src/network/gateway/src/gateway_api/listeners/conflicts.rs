//! Finds the listeners that cannot share their port with an earlier one. No I/O.

use std::collections::BTreeMap;

use super::{Listener, ListenerMode, refused};
use crate::config::{ProxyListener, SocketPort};
use crate::gateway_api::condition::Condition;
use crate::gateway_api::hostname_intersection;

const PROTOCOL_CONFLICT: &str = "ProtocolConflict";
const HOSTNAME_CONFLICT: &str = "HostnameConflict";
/// The reasons for which a listener is `Conflicted`.
pub(super) const REASONS: [&str; 2] = [PROTOCOL_CONFLICT, HOSTNAME_CONFLICT];

fn has_other_protocol(a: &Listener, b: &Listener) -> bool {
    a.mode.map(ListenerMode::protocol) != b.mode.map(ListenerMode::protocol)
}

fn hostnames_overlap(a: &Listener, b: &Listener) -> bool {
    hostname_intersection(&a.hostname, &b.hostname).is_some()
}

/// Refuses each listener that `conflict` finds in conflict with an earlier one of the same key.
/// Returns the others, by key.
fn refuse_later<K: Ord>(
    all: &mut [Listener],
    order: Vec<usize>,
    key: impl Fn(&Listener) -> Option<K>,
    conflict: impl Fn(&Listener, &Listener) -> Option<Condition>,
) -> BTreeMap<K, Vec<usize>> {
    let mut accepted: BTreeMap<K, Vec<usize>> = BTreeMap::new();
    for i in order {
        let Some(key) = key(&all[i]).filter(|_| all[i].has_claim()) else {
            continue;
        };
        let earlier = accepted.entry(key).or_default();
        match earlier.iter().find_map(|j| conflict(&all[*j], &all[i])) {
            Some(refusal) => all[i].refusal = Some(refusal),
            None => earlier.push(i),
        }
    }
    accepted
}

/// Within a Gateway the most specific hostname gets a connection, so only equal ones conflict.
fn conflict_in_gateway(earlier: &Listener, later: &Listener) -> Option<Condition> {
    let (reason, what) = if has_other_protocol(earlier, later) {
        (PROTOCOL_CONFLICT, "another protocol")
    } else if earlier.hostname == later.hostname {
        (HOSTNAME_CONFLICT, "the same hostname")
    } else {
        return None;
    };
    let message = format!(
        "an earlier listener of the Gateway has port {} with {what}",
        later.port
    );
    Some(refused(reason, message))
}

/// Gateways share a port of the nodes only if no connection could be meant for both.
fn conflict_on_nodes(earlier: &Listener, later: &Listener) -> Option<Condition> {
    let (reason, what) = if earlier.gateway == later.gateway {
        return None;
    } else if earlier.has_own_address || has_other_protocol(earlier, later) {
        (PROTOCOL_CONFLICT, "for another protocol")
    } else if !hostnames_overlap(earlier, later) {
        return None;
    } else if earlier.hostname.is_empty() {
        (HOSTNAME_CONFLICT, "for all hostnames")
    } else {
        (HOSTNAME_CONFLICT, "for some of these hostnames")
    };
    // The objects of other namespaces are not revealed.
    let other = if earlier.gateway.namespace == later.parent.1.namespace {
        format!("the Gateway {}", earlier.gateway.name)
    } else {
        "a Gateway of another namespace".to_owned()
    };
    let message = format!(
        "{other} had port {} of the nodes first, {what}. Attach the routes to that Gateway, use other ports or hostnames, or give each Gateway its own address with network.loadBalancerPool in the ClusterConfig",
        later.port
    );
    Some(refused(reason, message))
}

fn socket_port(listener: &Listener) -> Option<SocketPort> {
    Some(listener.mode?.protocol().port(listener.socket_port?))
}

/// Refuses the listeners that conflict with Ingresses, with an earlier listener of their Gateway,
/// or with an older one of another Gateway.
pub(super) fn refuse_conflicting(
    all: &mut [Listener],
    ingress_ports: &BTreeMap<SocketPort, ProxyListener>,
) {
    for listener in all.iter_mut().filter(|listener| listener.has_claim()) {
        let protocol = listener.mode.map(ListenerMode::protocol);
        let of_ingresses =
            socket_port(listener).and_then(|port| ingress_ports.get_key_value(&port));
        if let Some((port, ingresses)) = of_ingresses
            && (listener.has_own_address || Some(ingresses.protocol) != protocol)
        {
            let message = format!("Ingresses have port {port} of the nodes for another protocol");
            listener.refusal = Some(refused(PROTOCOL_CONFLICT, message));
        }
    }
    let mut order = Vec::from_iter(0..all.len());
    let key = |listener: &Listener| Some((listener.gateway.clone(), listener.public_port()?));
    for mut of_port in refuse_later(all, order.clone(), key, conflict_in_gateway).into_values() {
        of_port.retain(|i| all[*i].mode.is_some_and(ListenerMode::terminates_tls));
        for i in &of_port {
            let mut others = of_port.iter().filter(|j| *j != i);
            all[*i].has_overlapping_hostname =
                others.any(|j| hostnames_overlap(&all[*i], &all[*j]));
        }
    }
    // The service proxy gives a node port to its Service in any case.
    order.sort_by_key(|i| (!all[*i].has_own_address, &all[*i].since));
    refuse_later(all, order, socket_port, conflict_on_nodes);
}
