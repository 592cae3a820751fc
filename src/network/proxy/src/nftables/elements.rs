//! Computes the nftables set and map elements that implement one frontend (an address and port of a
//! Service). No I/O.
//!
//! The *static part* of the table holds the hooks and declares the sets and maps. The `OUTSIDE_*`
//! maps are for clients outside of the cluster with `externalTrafficPolicy: Local`.

use std::collections::BTreeSet;

use kontiki_host::nft::elements::{Element, ElementField, ElementValue};

use super::NftablesConfig;
use super::affinity::chain_name;
use super::endpoint_chain::{EndpointChain, OUTSIDE_ENDPOINT_OFFSET, hashes_source_address};
use super::static_rules::{
    self, ALLOWED_SOURCES, CLUSTER_IPS, ClientScope, FEW_ENDPOINTS_MAX, IPVS_SERVICES, NODE_PORTS,
    OUTSIDE_IPS, OUTSIDE_NODE_PORTS, REFUSED_IPS, REFUSED_NODE_PORTS, SERVICE_IPS,
    SOURCE_RESTRICTED_IPS, few_endpoints_offset,
};
use crate::plan::{Frontend, PacketTarget, ServiceRoute};

/// The elements of a frontend in the sets and maps of the static part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FrontendElements {
    pub(super) all: BTreeSet<Element>,
    /// The endpoint chains that the elements refer to.
    pub(super) endpoint_chains: Vec<EndpointChain>,
}

fn key(frontend: &Frontend) -> Vec<ElementField> {
    let address = frontend.address.map(ElementField::Ip);
    let rest = [
        ElementField::Protocol(frontend.protocol.number()),
        ElementField::Port(frontend.port),
    ];
    address.into_iter().chain(rest).collect()
}

/// Computes the elements of a frontend.
pub(super) fn frontend_elements(
    config: &NftablesConfig,
    frontend: &Frontend,
    route: &ServiceRoute,
) -> FrontendElements {
    let mut out = FrontendElements::default();
    if config.uses_ipvs(route) {
        out.add(IPVS_SERVICES, key(frontend), ElementValue::None);
        return out;
    }
    // With IPVS, a Service with a scheduler annotation gets its cluster IP as the only endpoint
    // here, so that IPVS balances it there.
    let route = &*config.effective_route(route);
    let is_node_port = frontend.address.is_none();
    let set_for = |addresses, node_ports| if is_node_port { node_ports } else { addresses };
    let clients = ClientScope::from(route.masquerade);
    let set = set_for(SERVICE_IPS, NODE_PORTS);
    add_target(frontend, route, &route.target, clients, set, &mut out);
    if let Some(external_target) = &route.external_clients_target {
        let clients = ClientScope::OutsideUnmasqueraded;
        let set = set_for(OUTSIDE_IPS, OUTSIDE_NODE_PORTS);
        add_target(frontend, route, external_target, clients, set, &mut out);
    }
    let is_in_service_range = frontend
        .address
        .is_some_and(|ip| config.service_cidr.contains(&ip));
    if route.target == PacketTarget::Reject && !is_in_service_range {
        let set = set_for(REFUSED_IPS, REFUSED_NODE_PORTS);
        out.add(set, key(frontend), ElementValue::None);
    }
    if !route.source_ranges.is_empty() && !is_node_port {
        out.add(SOURCE_RESTRICTED_IPS, key(frontend), ElementValue::None);
        for range in &route.source_ranges {
            let mut key = key(frontend);
            key.push(ElementField::Range(*range));
            out.add(ALLOWED_SOURCES, key, ElementValue::None);
        }
    }
    out
}

/// Adds the elements that forward packets to a target.
fn add_target(
    frontend: &Frontend,
    route: &ServiceRoute,
    target: &PacketTarget,
    clients: ClientScope,
    set: &'static str,
    out: &mut FrontendElements,
) {
    let endpoints = match target {
        PacketTarget::Endpoints(endpoints) => endpoints,
        PacketTarget::Drop => return out.add(set, key(frontend), ElementValue::Drop),
        // Packets without an element are rejected.
        PacketTarget::Reject => return,
    };
    if route.affinity_seconds.is_some() {
        let chain = chain_name(frontend, clients);
        return out.add(set, key(frontend), ElementValue::Goto(chain));
    }
    let is_node_port = frontend.address.is_none();
    let endpoint_chain = EndpointChain {
        clients,
        protocol: frontend.protocol,
        hashes_source: hashes_source_address(route.scheduler),
        is_node_port,
        endpoint_count: endpoints.len(),
    };
    let is_cluster_ip = set == SERVICE_IPS && clients == ClientScope::AllWithNonPodsMasqueraded;
    if is_cluster_ip {
        // Also beside a verdict, so that a packet finds its frontend while that gains or loses
        // it.
        out.add(CLUSTER_IPS, key(frontend), ElementValue::None);
    }
    // The endpoints of a frontend are numbered in one map. Those for outside clients start at an
    // offset, so that the numbers do not collide.
    let (first, fallback) = match u32::try_from(endpoints.len()) {
        Ok(count @ ..=FEW_ENDPOINTS_MAX) if is_cluster_ip && !endpoint_chain.hashes_source => {
            (few_endpoints_offset(count), endpoints.first())
        }
        _ => {
            let chain = ElementValue::Goto(endpoint_chain.to_string());
            out.add(set, key(frontend), chain);
            out.endpoint_chains.push(endpoint_chain);
            let is_outside = clients == ClientScope::OutsideUnmasqueraded;
            (u32::from(is_outside) * OUTSIDE_ENDPOINT_OFFSET, None)
        }
    };
    let set = static_rules::endpoints_map_name(frontend.protocol, is_node_port);
    for (number, e) in (first..).zip(endpoints.iter()).chain((0..).zip(fallback)) {
        let address = frontend.address.map(ElementField::Ip);
        let rest = [
            ElementField::Port(frontend.port),
            ElementField::Number(number),
        ];
        let key = address.into_iter().chain(rest).collect();
        let to = vec![ElementField::Ip(e.ip), ElementField::Port(e.port)];
        out.add(set, key, ElementValue::Fields(to));
    }
}

impl FrontendElements {
    fn add(&mut self, set: &'static str, key: Vec<ElementField>, value: ElementValue) {
        let set = set.into();
        self.all.insert(Element { set, key, value });
    }
}
