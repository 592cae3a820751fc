//! Checks the ranges of the cluster and the addresses of the node against each other.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily, ip};

use crate::field_error::FieldErrors;
use crate::sections::{ApiSettings, Config, NetworkSettings, NodeSettings, StoreSettings};
use crate::setting::Setting;

pub(super) fn check(config: &Config, errors: &mut FieldErrors) {
    let (services, pods) = (config.network.service_cidr, config.network.pod_cidr);
    let (service_key, pod_key) = (NetworkSettings::service_cidr, NetworkSettings::pod_cidr);
    if services.families() != pods.families() {
        let why = format!(
            "{pods} has other families than {services} in {service_key}; give both a range of \
             each family, in the same order"
        );
        return errors.add(pod_key, why);
    }
    for (services, pods) in services.into_iter().zip(pods) {
        if ip::overlap(services, pods) {
            let why = format!("{pods} and {services} in {service_key} overlap; change one");
            errors.add(pod_key, why);
        }
        // Each node gets a /24 or /64. An IPv6 range has at most 65,536 of them, as upstream.
        let (service_prefixes, pod_prefixes) = match services.family() {
            IpFamily::V4 => ((0, 28), (0, 24)),
            IpFamily::V6 => ((48, 124), (48, 64)),
        };
        check_range(&service_key, services, service_prefixes, errors);
        check_range(&pod_key, pods, pod_prefixes, errors);
    }
    let unreachable = "is not an address at which other nodes reach this one";
    for ip in config.node.ip {
        let is_local = ip.is_unspecified() || ip.family().link_local().contains(&ip);
        if ip.is_ipv6() && (is_local || ip.to_canonical() != ip) {
            errors.add(NodeSettings::ip, format!("{ip} {unreachable}"));
        } else if services.into_iter().chain(pods).any(|r| r.contains(&ip)) {
            let why = "is in the Service or pod range; choose other ranges, or another address";
            errors.add(NodeSettings::ip, format!("{ip} {why}"));
        }
    }
    for ip in config.node.external_ip.into_iter().flatten() {
        let family = ip.family();
        let is_local = ip.is_unspecified() || ip.is_loopback() || family.link_local().contains(&ip);
        let why = if is_local || ip.is_multicast() || ip.to_canonical() != ip {
            unreachable.to_owned()
        } else if services.into_iter().chain(pods).any(|r| r.contains(&ip)) {
            "is in the Service or pod range; give the public address of this node".to_owned()
        } else if !config.node.ip.has_family(family) {
            format!("is an {family} address, and the node has none that it could lead to")
        } else {
            continue;
        };
        errors.add(NodeSettings::external_ip, format!("{ip} {why}"));
    }
    let peer = config.store.peer_address;
    if peer.is_unspecified() {
        errors.add(StoreSettings::peer_address, format!("{peer} {unreachable}"));
    }
    let (dns, primary) = (config.network.dns_address, services.primary());
    if !primary.contains(&dns) {
        let why = format!("{dns} is not in the Service range {primary}");
        errors.add(NetworkSettings::dns_address, why);
    }
    for pool in config.network.load_balancer_pool.into_iter().flatten() {
        let mut ranges = services.into_iter().chain(pods);
        let why = match ranges.find(|range| ip::overlap(*range, pool)) {
            Some(other) => format!("overlaps with {other}, the range of Services or of pods"),
            None if services.has_family(pool.family()) => continue,
            None => format!("is an {} range, and the cluster has none", pool.family()),
        };
        errors.add(NetworkSettings::load_balancer_pool, format!("{pool} {why}"));
    }
    if let Some(ip) = config.api.virtual_ip
        && let Some(why) = virtual_ip_problem(config, ip)
    {
        errors.add(ApiSettings::virtual_ip, format!("{ip} {why}"));
    }
}

fn check_range(key: &Setting, range: IpNet, (min, max): (u8, u8), errors: &mut FieldErrors) {
    let family = range.family();
    // The first IPv6 /8 contains the loopback address and the IPv4-mapped addresses.
    let first = IpNet::new_assert(family.unspecified(), 8);
    let reserved = [first, family.link_local(), family.multicast()];
    let why = if range.prefix_len() > max {
        format!("is too small; the prefix length must be at most /{max}")
    } else if range.prefix_len() < min {
        format!("is too large; the prefix length must be at least /{min}")
    } else if family == IpFamily::V6 && reserved.iter().any(|r| r.contains(&range)) {
        "cannot be routed; choose global addresses, or unique local ones in fd00::/8".to_owned()
    } else {
        return;
    };
    errors.add(key, format!("{range} {why}"));
}

/// Why a master cannot hold a virtual IP.
fn virtual_ip_problem(config: &Config, ip: IpAddr) -> Option<String> {
    let (network, node_ip) = (&config.network, config.node.ip.primary());
    let own = [
        node_ip,
        config.api.advertise_address,
        config.store.peer_address,
    ];
    let (services, pods) = (network.service_cidr.primary(), network.pod_cidr.primary());
    let mut pools = network.load_balancer_pool.into_iter().flatten();
    let bound = config.node.bind_address;
    let why = if ip.is_loopback() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
        "is a loopback, multicast or broadcast address".to_owned()
    } else if own.contains(&ip) {
        "is the address of this node".to_owned()
    } else if ip.family() != node_ip.family() {
        format!(
            "is an {} address, and the node's address {node_ip} is not",
            ip.family()
        )
    } else if services.contains(&ip) {
        format!("is in {services}, the range of Services")
    } else if pods.contains(&ip) {
        format!("is in {pods}, the range of pods")
    } else if let Some(pool) = pools.find(|pool| pool.contains(&ip)) {
        let key = NetworkSettings::load_balancer_pool;
        format!("is in {pool} of {key}, so a Service could get it")
    } else if !bound.is_unspecified() || bound.is_ipv4() && ip.is_ipv6() {
        let (key, any) = (NodeSettings::bind_address, ip.family().unspecified());
        return Some(format!(
            "is not served, as the API listens on {bound}; set {key} to {any}"
        ));
    } else {
        return None;
    };
    Some(format!(
        "{why}; choose a free address in the network of the masters"
    ))
}
