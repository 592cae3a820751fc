//! Decides which policies drop a connection, with the rules from which the kernel's are made.

use std::collections::{BTreeMap, HashMap};

use kontiki_base::{HasIpFamily, IpFamily, ip};
use kontiki_host::Protocol;

use crate::policy::{Direction, ParsedNetworkPolicy, TrafficRule};
use crate::views::{PodView, PolicyView};

/// A connection to a pod.
#[derive(Clone, Copy, Debug)]
pub struct PodConnection<'a> {
    /// The pod that opens it.
    pub source: ConnectionSource<'a>,
    /// The pod that accepts it.
    pub destination: &'a PodView,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: &'a str,
    /// The port of the destination.
    pub port: u16,
    /// The labels of the namespaces of both pods.
    pub namespaces: &'a HashMap<String, BTreeMap<String, String>>,
}

/// Where a connection comes from.
#[derive(Clone, Copy, Debug)]
pub enum ConnectionSource<'a> {
    /// A pod with addresses of its own.
    Pod(&'a PodView),
    /// The built-in gateway of another node. Every `ipBlock` counts as if it had that node.
    Gateway,
    /// Whatever a rule may allow.
    Any,
}

impl PodConnection<'_> {
    /// The policies that isolate the destination, if none of them allows the connection.
    pub fn dropped_at_ingress<'p>(&self, policies: &'p [PolicyView]) -> Vec<&'p PolicyView> {
        self.dropped(policies, Direction::Ingress, self.destination, self.source)
    }

    /// The policies that isolate the source, if none of them allows the connection.
    pub fn dropped_at_egress<'p>(&self, policies: &'p [PolicyView]) -> Vec<&'p PolicyView> {
        match self.source {
            ConnectionSource::Pod(source) => self.dropped(
                policies,
                Direction::Egress,
                source,
                ConnectionSource::Pod(self.destination),
            ),
            _ => Vec::new(),
        }
    }

    fn dropped<'p>(
        &self,
        policies: &'p [PolicyView],
        direction: Direction,
        pod: &PodView,
        peer: ConnectionSource<'_>,
    ) -> Vec<&'p PolicyView> {
        let family = self
            .destination
            .addresses
            .first()
            .map_or(IpFamily::V4, HasIpFamily::family);
        let allows = |r: &TrafficRule| self.has_port(r) && self.has_peer(r, peer, family);
        let mut isolating = Vec::new();
        for policy in policies
            .iter()
            .filter(|p| pod.has_own_addresses && p.metadata.namespace == pod.metadata.namespace)
        {
            let parsed =
                ParsedNetworkPolicy::new(family, &policy.metadata.namespace, &policy.spec, 0);
            let is_selected = parsed.pod_selector.matches(&pod.metadata.labels);
            let Some(rules) = parsed.rules(direction).filter(|_| is_selected) else {
                continue;
            };
            if rules.iter().any(allows) {
                return Vec::new();
            }
            isolating.push(policy);
        }
        isolating
    }

    fn has_port(&self, rule: &TrafficRule) -> bool {
        let (Some(ports), Some(protocol)) = (&rule.ports, Protocol::parse(self.protocol)) else {
            return true;
        };
        let mut named = self
            .destination
            .ports
            .iter()
            .filter(|p| (p.protocol, p.port) == (protocol, self.port));
        ports
            .numbers
            .get(&protocol)
            .is_some_and(|numbers| numbers.contains(self.port.into()))
            || named.any(|p| ports.names.contains(&(protocol, p.name.clone())))
    }

    fn has_peer(&self, rule: &TrafficRule, peer: ConnectionSource<'_>, family: IpFamily) -> bool {
        match (&rule.peers, peer) {
            (None, _) | (_, ConnectionSource::Any) => true,
            (Some(peers), ConnectionSource::Gateway) => {
                !peers.ip_blocks.is_empty() || peers.pods.iter().any(|p| p.matches_gateway())
            }
            (Some(peers), ConnectionSource::Pod(pod)) => {
                let mut addresses = pod
                    .addresses
                    .iter()
                    .filter(|address| address.family() == family);
                peers.pods.iter().any(|p| p.matches(pod, self.namespaces))
                    || addresses.any(|address| peers.ip_blocks.contains(ip::to_integer(*address)))
            }
        }
    }
}
