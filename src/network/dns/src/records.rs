//! Computes the DNS records of the cluster's zone from the watch caches. No I/O.

// The records of a Service, its ports and its endpoints.
mod service;

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use ipnet::IpNet;

use crate::cluster_cache::{ClusterCache, ip_from_dashed_label};
use kontiki_reconcile::views::ServiceView;

/// The version of the Kubernetes DNS specification.
const SCHEMA_VERSION: &str = "1.1.0";
/// The TTL of negative answers: short, because clients often look up a service that is about to be
/// created.
const NEGATIVE_TTL_SECONDS: u32 = 5;
/// The longest chain of aliases within the cluster. A longer one is most likely a loop.
const ALIASES_MAX: usize = 8;

/// The cluster's domain, and the other settings that records depend on.
#[derive(Clone, Debug)]
pub(crate) struct DnsZone {
    /// The domain, fully qualified and in lower case.
    pub(crate) domain: Name,
    pub(crate) ttl_seconds: u32,
    /// The addresses of the DNS server.
    pub(crate) server_ips: Vec<IpAddr>,
    /// The address ranges of pods and services, whose reverse zones belong to the cluster.
    pub(crate) cluster_cidrs: Vec<IpNet>,
}

/// A question and the order and limit of its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordQuery<'a> {
    pub(crate) name: &'a Name,
    pub(crate) record_type: RecordType,
    /// By how many places the records are rotated. Clients take the first one, so it should vary.
    pub(crate) round_robin_offset: usize,
    /// The maximum number of records in the answer.
    pub(crate) records_max: usize,
}

/// The answer to one question.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ZoneAnswer {
    pub(crate) code: ResponseCode,
    pub(crate) answers: Vec<Record>,
    pub(crate) authorities: Vec<Record>,
    pub(crate) additionals: Vec<Record>,
    /// The target of an alias, outside of the cluster and not resolved yet.
    pub(crate) unresolved_alias_target: Option<Name>,
}

/// The result of a lookup in the cluster's zone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LookupResult {
    /// The cluster is authoritative for the name.
    Authoritative(ZoneAnswer),
    /// The name has to be forwarded.
    NotInZone,
}

/// The records of a name, before they are filtered by type.
enum ZoneLookup {
    /// The name does not exist.
    NotFound,
    /// The name exists, and has this data of any type.
    Data(Vec<RData>),
    /// The data, and the addresses of names in it.
    DataWithAdditionalAddresses(Vec<RData>, Vec<(Name, IpAddr)>),
    /// An alias.
    Alias(Name),
}

impl DnsZone {
    /// Whether the cluster is authoritative for the name.
    pub(crate) fn is_authoritative_for(&self, name: &Name) -> bool {
        self.domain.zone_of(name)
            || ip_of_reverse_name(name).is_some_and(|ip| self.is_in_cluster_cidrs(ip))
    }

    fn is_in_cluster_cidrs(&self, ip: IpAddr) -> bool {
        self.cluster_cidrs.iter().any(|r| r.contains(&ip))
    }

    /// Answers a question from the caches.
    pub(crate) fn answer(&self, cluster: &ClusterCache, query: &RecordQuery<'_>) -> LookupResult {
        if self.domain.zone_of(query.name) {
            return LookupResult::Authoritative(self.answer_forward_lookup(cluster, query));
        }
        let Some(ip) = ip_of_reverse_name(query.name) else {
            return LookupResult::NotInZone;
        };
        let names = self.ptr_names(cluster, ip);
        let found = match names.is_empty() {
            true if self.is_in_cluster_cidrs(ip) => ZoneLookup::NotFound,
            true => return LookupResult::NotInZone,
            false => ZoneLookup::Data(names.into_iter().map(|n| RData::PTR(PTR(n))).collect()),
        };
        // The last two labels: `in-addr.arpa` or `ip6.arpa`.
        LookupResult::Authoritative(self.build_answer(
            query.name,
            &query.name.trim_to(2),
            query,
            found,
        ))
    }

    /// Answers a forward lookup (a name at or below the domain, as opposed to a reverse name),
    /// following aliases within the cluster.
    fn answer_forward_lookup(&self, cluster: &ClusterCache, query: &RecordQuery<'_>) -> ZoneAnswer {
        let mut aliases = Vec::new();
        let mut name = query.name.clone();
        while aliases.len() < ALIASES_MAX {
            let target = match self.find(cluster, &name, query) {
                ZoneLookup::Alias(target) => target,
                found => {
                    let mut answer = self.build_answer(&name, &self.domain, query, found);
                    answer.answers.splice(0..0, aliases);
                    return answer;
                }
            };
            aliases.push(self.record(&name, RData::CNAME(CNAME(target.clone()))));
            let wants_alias = matches!(query.record_type, RecordType::CNAME | RecordType::ANY);
            if wants_alias || !self.domain.zone_of(&target) {
                return ZoneAnswer {
                    answers: aliases,
                    unresolved_alias_target: (!wants_alias).then_some(target),
                    ..ZoneAnswer::default()
                };
            }
            name = target;
        }
        ZoneAnswer {
            code: ResponseCode::ServFail,
            ..ZoneAnswer::default()
        }
    }

    /// Looks up a name at or below the domain.
    fn find(&self, cluster: &ClusterCache, name: &Name, query: &RecordQuery<'_>) -> ZoneLookup {
        let name = name.to_lowercase();
        let Some(labels) = labels_below(&name, &self.domain) else {
            return ZoneLookup::NotFound;
        };
        match &labels[..] {
            [] => self.apex(),
            ["dns-version"] => {
                let text = TXT::try_new([SCHEMA_VERSION.as_bytes()].into_iter());
                ZoneLookup::Data(vec![RData::TXT(text.expect("the version is short"))])
            }
            ["svc" | "pod" | "dns"] => ZoneLookup::Data(Vec::new()),
            ["ns", "dns"] => {
                ZoneLookup::Data(self.server_ips.iter().map(|ip| RData::from(*ip)).collect())
            }
            [ns, "svc" | "pod"] if cluster.has_namespace(ns) => ZoneLookup::Data(Vec::new()),
            [address, ns, "pod"] if cluster.has_namespace(ns) => {
                match ip_from_dashed_label(address) {
                    Some(ip) => ZoneLookup::Data(vec![RData::from(ip)]),
                    None => ZoneLookup::NotFound,
                }
            }
            [below @ .., service, ns, "svc"] => match cluster.services.get(ns, service) {
                Some(s) => self.find_service(cluster, &s, below, query),
                None => ZoneLookup::NotFound,
            },
            _ => ZoneLookup::NotFound,
        }
    }

    fn apex(&self) -> ZoneLookup {
        let server = self.server_name();
        let addresses = self.server_ips.iter().map(|ip| (server.clone(), *ip));
        let addresses = addresses.collect();
        ZoneLookup::DataWithAdditionalAddresses(vec![self.soa(), RData::NS(NS(server))], addresses)
    }

    fn ptr_names(&self, cluster: &ClusterCache, ip: IpAddr) -> Vec<Name> {
        if let Some(s) = cluster.service_by_ip(ip) {
            return self.service_name(&s).into_iter().collect();
        }
        let endpoint_name = |(s, label): (Arc<ServiceView>, String)| {
            let service = self.service_name(&s)?;
            service.prepend_label(label.as_str()).ok()
        };
        let hosts = cluster.endpoint_hosts_by_ip(ip);
        let mut names: Vec<Name> = hosts.into_iter().filter_map(endpoint_name).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    fn server_name(&self) -> Name {
        let prepend = |n: &Name, label| {
            n.prepend_label(label)
                .expect("the domain is short enough for two more labels")
        };
        prepend(&prepend(&self.domain, "dns"), "ns")
    }

    fn soa(&self) -> RData {
        let mail = self
            .domain
            .prepend_label("hostmaster")
            .expect("the domain is short enough for another label");
        // The numbers are the serial, and the refresh, retry and expire times in seconds. No
        // secondary server reads them.
        RData::SOA(SOA::new(
            self.server_name(),
            mail,
            1,
            7200,
            1800,
            86400,
            NEGATIVE_TTL_SECONDS,
        ))
    }

    fn record(&self, name: &Name, data: RData) -> Record {
        Record::from_rdata(name.clone(), self.ttl_seconds, data)
    }

    /// Filters the data by the queried type. A negative answer gets the SOA record with its TTL.
    fn build_answer(
        &self,
        name: &Name,
        origin: &Name,
        query: &RecordQuery<'_>,
        found: ZoneLookup,
    ) -> ZoneAnswer {
        let (code, data, addresses) = match found {
            ZoneLookup::NotFound => (ResponseCode::NXDomain, Vec::new(), Vec::new()),
            ZoneLookup::Data(data) => (ResponseCode::NoError, data, Vec::new()),
            ZoneLookup::DataWithAdditionalAddresses(data, addresses) => {
                (ResponseCode::NoError, data, addresses)
            }
            ZoneLookup::Alias(target) => {
                let data = vec![RData::CNAME(CNAME(target))];
                (ResponseCode::NoError, data, Vec::new())
            }
        };
        let has_queried_type = |d: &RData| {
            query.record_type == RecordType::ANY || d.record_type() == query.record_type
        };
        let data = data.into_iter().filter(has_queried_type);
        let mut answer = ZoneAnswer {
            code,
            answers: data.map(|d| self.record(name, d)).collect(),
            ..ZoneAnswer::default()
        };
        if answer.answers.is_empty() {
            let soa = Record::from_rdata(origin.clone(), NEGATIVE_TTL_SECONDS, self.soa());
            answer.authorities.push(soa);
        } else if matches!(query.record_type, RecordType::SRV | RecordType::NS) {
            let pairs = addresses.into_iter();
            answer.additionals = pairs
                .map(|(n, ip)| self.record(&n, RData::from(ip)))
                .collect();
        }
        answer
    }
}

pub(crate) fn fully_qualified(mut name: Name) -> Name {
    name.set_fqdn(true);
    name
}

/// The labels of the name before the domain; `None` if one of them is not UTF-8.
fn labels_below<'a>(name: &'a Name, domain: &Name) -> Option<Vec<&'a str>> {
    // `num_labels` would not count a leading `*`.
    let count = name.iter().count().checked_sub(domain.iter().count())?;
    let labels = name.iter().take(count);
    labels.map(|l| std::str::from_utf8(l).ok()).collect()
}

/// The address of a reverse name, such as `1.2.0.192.in-addr.arpa.`.
pub(crate) fn ip_of_reverse_name(name: &Name) -> Option<IpAddr> {
    let net = name.parse_arpa_name().ok()?;
    (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_asterisk_is_a_label() {
        let [name, domain] = ["*.svc.cluster.local.", "cluster.local."]
            .map(|text| Name::from_ascii(text).expect("valid"));
        assert_eq!(labels_below(&name, &domain), Some(vec!["*", "svc"]));
    }
}
