//! Selects the endpoints of a Service port by readiness, traffic policy and topology hints. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_api::OpenEnum;
use kontiki_api::well_known::HEADLESS_SERVICE_LABEL;
use kontiki_base::HasIpFamily;

use super::{NodeTopology, PacketTarget, PlannedEndpoint, Protocol};
use crate::views::{EndpointSliceView, EndpointView, ServicePort};

/// The maximum number of endpoints per port; upstream supports 250. Further endpoints, in address
/// order, are ignored.
const ENDPOINTS_MAX: usize = 10_000;

/// An endpoint of a slice, before traffic policies are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EndpointCandidate {
    endpoint: PlannedEndpoint,
    ready: bool,
    /// Terminating, but still serving: used if no endpoint is ready.
    serving_terminating: bool,
    hints: HintTargets,
}

/// The hints of an endpoint in relation to this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct HintTargets {
    has_node_hints: bool,
    names_this_node: bool,
    has_zone_hints: bool,
    names_this_zone: bool,
}

/// The internal or external traffic policy of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrafficPolicy {
    /// Endpoints on all nodes.
    Cluster,
    /// Only endpoints on this node.
    Local,
}

/// The endpoints of a Service port for each traffic policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CategorizedEndpoints {
    cluster: Option<Arc<[PlannedEndpoint]>>,
    local: Option<Arc<[PlannedEndpoint]>>,
    /// The number of ready endpoints on this node, for health checks of load balancers.
    pub(super) local_ready_count: usize,
}

impl CategorizedEndpoints {
    pub(super) fn new(
        slices: &[Arc<EndpointSliceView>],
        port: &ServicePort,
        protocol: Protocol,
        node: &NodeTopology,
    ) -> CategorizedEndpoints {
        let all = candidates(slices, port, protocol, node);
        let local: Vec<EndpointCandidate> =
            all.iter().filter(|c| c.endpoint.local).copied().collect();
        CategorizedEndpoints {
            cluster: non_empty(ready_or_terminating(&apply_hints(&all))),
            local_ready_count: local.iter().filter(|c| c.ready).count(),
            local: non_empty(ready_or_terminating(&local)),
        }
    }

    /// The target for a traffic policy.
    pub(super) fn target(&self, policy: TrafficPolicy) -> PacketTarget {
        let selected = match policy {
            TrafficPolicy::Cluster => &self.cluster,
            TrafficPolicy::Local => &self.local,
        };
        match (selected, &self.cluster) {
            (Some(endpoints), _) => PacketTarget::Endpoints(endpoints.clone()),
            (None, Some(_)) => PacketTarget::Drop,
            (None, None) => PacketTarget::Reject,
        }
    }
}

fn non_empty(endpoints: Vec<PlannedEndpoint>) -> Option<Arc<[PlannedEndpoint]>> {
    (!endpoints.is_empty()).then(|| endpoints.into())
}

/// The ready endpoints; if there are none, the terminating endpoints that are still serving.
fn ready_or_terminating(candidates: &[EndpointCandidate]) -> Vec<PlannedEndpoint> {
    let select = |condition: fn(&EndpointCandidate) -> bool| -> Vec<PlannedEndpoint> {
        let selected = candidates.iter().filter(|c| condition(c));
        selected.map(|c| c.endpoint).collect()
    };
    let ready = select(|c| c.ready);
    if ready.is_empty() {
        select(|c| c.serving_terminating)
    } else {
        ready
    }
}

/// Selects the endpoints with a hint for this node, else the endpoints with a hint for its zone.
/// Hints are ignored unless all ready endpoints have them, and one matches.
/// (<https://kubernetes.io/docs/reference/networking/virtual-ips/#traffic-distribution>)
fn apply_hints(endpoints: &[EndpointCandidate]) -> Vec<EndpointCandidate> {
    let ready = || endpoints.iter().filter(|c| c.ready);
    let select = |has_hint: fn(&HintTargets) -> bool, matches: fn(&HintTargets) -> bool| {
        let is_usable = ready().all(|c| has_hint(&c.hints)) && ready().any(|c| matches(&c.hints));
        is_usable.then(|| {
            let selected = endpoints.iter().filter(|c| !c.ready || matches(&c.hints));
            selected.copied().collect::<Vec<_>>()
        })
    };
    select(|h| h.has_node_hints, |h| h.names_this_node)
        .or_else(|| select(|h| h.has_zone_hints, |h| h.names_this_zone))
        .unwrap_or_else(|| endpoints.to_vec())
}

fn candidates(
    slices: &[Arc<EndpointSliceView>],
    port: &ServicePort,
    protocol: Protocol,
    node: &NodeTopology,
) -> Vec<EndpointCandidate> {
    // An endpoint can be in two slices while controllers move it. The ready one is used.
    let mut found: BTreeMap<(IpAddr, u16), EndpointCandidate> = BTreeMap::new();
    let relevant = slices.iter().filter(|s| {
        s.address_type.as_str() == node.service_cidr.family().name()
            && !s.metadata.labels.contains_key(HEADLESS_SERVICE_LABEL)
    });
    for slice in relevant {
        let matching_ports = slice.ports.iter().filter(|p| {
            p.name.as_deref().unwrap_or_default() == port.name
                && Protocol::parse(p.protocol.as_ref().map_or("", OpenEnum::as_str))
                    == Some(protocol)
        });
        for port_number in matching_ports.filter_map(|p| p.port).filter(|n| *n > 0) {
            for c in slice
                .endpoints
                .iter()
                .filter_map(|e| candidate(e, port_number, node))
            {
                let existing = found.entry((c.endpoint.ip, port_number)).or_insert(c);
                if !existing.ready && (c.ready || c.serving_terminating) {
                    *existing = c;
                }
            }
        }
    }
    found.into_values().take(ENDPOINTS_MAX).collect()
}

fn candidate(view: &EndpointView, port: u16, node: &NodeTopology) -> Option<EndpointCandidate> {
    let ip: IpAddr = node
        .service_cidr
        .family()
        .parse_in_family(view.addresses.first()?)?;
    if !is_valid_endpoint(ip, node) {
        return None;
    }
    let ready = view.conditions.ready.unwrap_or(true);
    let serving = view.conditions.serving.unwrap_or(true);
    let (nodes, zones) = (&view.hints.for_nodes, &view.hints.for_zones);
    let zone = node.zone.as_deref();
    Some(EndpointCandidate {
        endpoint: PlannedEndpoint {
            ip,
            port,
            local: view.node_name.as_deref() == Some(&*node.node_name),
        },
        ready,
        serving_terminating: !ready && serving && view.conditions.terminating == Some(true),
        hints: HintTargets {
            has_node_hints: !nodes.is_empty(),
            names_this_node: nodes.iter().any(|n| n.name == node.node_name),
            has_zone_hints: !zones.is_empty(),
            names_this_zone: zones.iter().any(|z| Some(&*z.name) == zone),
        },
    })
}

/// Rejects addresses in slices that would send packets to the node itself, to a whole network, or
/// to another Service.
fn is_valid_endpoint(ip: IpAddr, node: &NodeTopology) -> bool {
    // Special are the unspecified, loopback, multicast, broadcast, IPv4-mapped and link-local
    // addresses.
    let is_special = super::is_special_address(ip) || ip.family().link_local().contains(&ip);
    !is_special && !node.service_cidr.contains(&ip)
}
