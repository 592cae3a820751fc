//! Computes the DNS records of a Service, its ports and its endpoints from the watch caches. No
//! I/O.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};
use kontiki_reconcile::views::{ServicePort, ServiceView};

use super::{DnsZone, RecordQuery, ZoneLookup, fully_qualified};
use crate::cluster_cache::{ClusterCache, EndpointHost};

/// The sum of the equal weights of a service's SRV records, up to rounding.
const WEIGHTS_SUM: usize = 100;

impl DnsZone {
    pub(super) fn service_name(&self, service: &ServiceView) -> Option<Name> {
        let prepend = |n: Name, label: &str| n.prepend_label(label).ok();
        let namespace = prepend(
            self.domain.prepend_label("svc").ok()?,
            &service.metadata.namespace,
        )?;
        prepend(namespace, &service.metadata.name)
    }

    /// Looks up a service's name or a name below it.
    pub(super) fn find_service(
        &self,
        cluster: &ClusterCache,
        service: &ServiceView,
        leading_labels: &[&str],
        query: &RecordQuery<'_>,
    ) -> ZoneLookup {
        if service.is_external_name() {
            return match (leading_labels, alias_target(&service.spec.external_name)) {
                ([], Some(target)) => ZoneLookup::Alias(target),
                _ => ZoneLookup::NotFound,
            };
        }
        let hosts = service.is_headless().then(|| cluster.hosts(service));
        if hosts.as_ref().is_some_and(|h| h.is_empty()) {
            // By the specification, a headless service without ready endpoints does not exist.
            return ZoneLookup::NotFound;
        }
        let hosts = hosts.as_deref();
        match (leading_labels, hosts) {
            ([], _) => {
                let mut data = match hosts {
                    Some(hosts) => query.addresses(hosts.iter().map(|h| h.ip)),
                    None => query.addresses(service.cluster_ips()),
                };
                if !matches!(query.record_type, RecordType::SRV | RecordType::ANY) {
                    return ZoneLookup::Data(data);
                }
                let (ports, addresses) = self.srv_records(service, hosts, query, |_| true);
                data.extend(ports);
                ZoneLookup::DataWithAdditionalAddresses(data, addresses)
            }
            ([label], _) if label.starts_with('_') => {
                let mut ports = service.spec.ports.iter();
                if ports.any(|p| uses_protocol(p, &label[1..])) {
                    ZoneLookup::Data(Vec::new())
                } else {
                    ZoneLookup::NotFound
                }
            }
            // Endpoints have names below every service, though the specification requires them only
            // below headless ones.
            ([label], _) => {
                let all_hosts = cluster.hosts(service);
                let mut labelled = all_hosts
                    .iter()
                    .filter(|h| h.dns_label == *label)
                    .peekable();
                if labelled.peek().is_none() {
                    return ZoneLookup::NotFound;
                }
                ZoneLookup::Data(query.addresses(labelled.map(|h| h.ip)))
            }
            ([port, protocol], _) if port.starts_with('_') && protocol.starts_with('_') => {
                let (port, protocol) = (&port[1..], &protocol[1..]);
                let matches = |p: &ServicePort| {
                    !port.is_empty()
                        && p.name.eq_ignore_ascii_case(port)
                        && uses_protocol(p, protocol)
                };
                let (ports, addresses) = self.srv_records(service, hosts, query, matches);
                if ports.is_empty() {
                    ZoneLookup::NotFound
                } else {
                    ZoneLookup::DataWithAdditionalAddresses(ports, addresses)
                }
            }
            _ => ZoneLookup::NotFound,
        }
    }

    /// The SRV data of the matching ports, and the addresses of their targets.
    fn srv_records(
        &self,
        service: &ServiceView,
        hosts: Option<&[EndpointHost]>,
        query: &RecordQuery<'_>,
        matches: impl Fn(&ServicePort) -> bool,
    ) -> (Vec<RData>, Vec<(Name, IpAddr)>) {
        let Some(service_name) = self.service_name(service) else {
            return (Vec::new(), Vec::new());
        };
        let matches = |p: &&ServicePort| p.port > 0 && matches(p);
        // The label of the endpoint, which is empty for the service itself, and the port.
        let mut targets: Vec<(&str, u16)> = match hosts {
            Some(hosts) => {
                let ports_of = |h: &'_ EndpointHost| -> Vec<u16> {
                    h.ports.iter().filter(matches).map(|p| p.port).collect()
                };
                let all = hosts.iter().map(|h| (h.dns_label.as_str(), ports_of(h)));
                all.flat_map(|(l, ports)| ports.into_iter().map(move |p| (l, p)))
                    .collect()
            }
            None => {
                let matching = service.spec.ports.iter().filter(matches);
                matching.map(|p| ("", p.port)).collect()
            }
        };
        targets.sort_unstable();
        targets.dedup();
        let weight = u16::try_from((WEIGHTS_SUM / targets.len().max(1)).max(1)).unwrap_or(1);
        query.rotate_and_truncate(&mut targets);
        let name = |label: &str| match label {
            "" => Some(service_name.clone()),
            label => service_name.prepend_label(label).ok(),
        };
        let srv = |(label, port): &(&str, u16)| {
            Some(RData::SRV(SRV::new(0, weight, *port, name(label)?)))
        };
        let data = targets.iter().filter_map(srv).collect();
        let addresses = match hosts {
            Some(hosts) => {
                let chosen: HashSet<&str> = targets.iter().map(|(l, _)| *l).collect();
                let hosts = hosts
                    .iter()
                    .filter(|h| chosen.contains(h.dns_label.as_str()));
                hosts
                    .filter_map(|h| Some((name(&h.dns_label)?, h.ip)))
                    .collect()
            }
            None => service
                .cluster_ips()
                .map(|ip| (service_name.clone(), ip))
                .collect(),
        };
        (data, addresses)
    }
}

impl RecordQuery<'_> {
    /// The addresses of the queried family, rotated and limited for the answer.
    fn addresses(&self, ips: impl Iterator<Item = IpAddr>) -> Vec<RData> {
        let has_queried_family = |ip: &IpAddr| match self.record_type {
            RecordType::A => ip.is_ipv4(),
            RecordType::AAAA => ip.is_ipv6(),
            RecordType::ANY => true,
            _ => false,
        };
        let mut ips: Vec<IpAddr> = ips.filter(has_queried_family).collect();
        ips.dedup();
        self.rotate_and_truncate(&mut ips);
        ips.into_iter().map(RData::from).collect()
    }

    /// Rotates the records and truncates them to the limit.
    fn rotate_and_truncate<T>(&self, records: &mut Vec<T>) {
        if !records.is_empty() {
            let first = self.round_robin_offset % records.len();
            records.rotate_left(first);
        }
        records.truncate(self.records_max);
    }
}

/// Parses an `externalName`. Addresses are ignored, although they parse as names: they would be
/// forwarded to the root.
fn alias_target(external_name: &str) -> Option<Name> {
    if external_name.is_empty() || external_name.parse::<IpAddr>().is_ok() {
        return None;
    }
    Name::from_ascii(external_name).ok().map(fully_qualified)
}

/// Whether the port has the protocol of an SRV name: `tcp` for `_tcp`.
fn uses_protocol(port: &ServicePort, protocol: &str) -> bool {
    port.protocol_and_number().0.eq_ignore_ascii_case(protocol)
}
