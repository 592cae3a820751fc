//! Parsers for options that are lists or ranges.

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use kontiki_api::names;
use kontiki_api::taints::Taint;
use kontiki_base::{DualStack, HasIpFamily, ip};
use kontiki_gateway::proxy::TrustedProxies;
use kontiki_proxy::BgpConfig;

/// Parses each item of a list option. `format` is the expected syntax for the error message.
pub(super) fn parse_list<T>(
    flag: &str,
    texts: Option<Vec<String>>,
    parse_item: fn(&str) -> Option<T>,
    format: &str,
) -> Result<Vec<T>> {
    let texts = texts.unwrap_or_default();
    let invalid = |t: &str| format!("{flag} {t:?} is not valid; write it as {format}");
    let parse = |t: &String| parse_item(t).with_context(|| invalid(t));
    texts.iter().map(parse).collect()
}

/// A label, `KEY=VALUE`.
pub(super) fn label(text: &str) -> Option<(String, String)> {
    let (key, value) = text.split_once('=')?;
    let is_valid =
        names::qualified_name_errors(key).is_empty() && names::label_value_errors(value).is_empty();
    is_valid.then(|| (key.to_owned(), value.to_owned()))
}

/// A taint, `KEY=VALUE:EFFECT` or `KEY:EFFECT`.
pub(super) fn taint(text: &str) -> Option<Taint> {
    let (pair, effect) = text.rsplit_once(':')?;
    let (key, value) = if pair.contains('=') {
        label(pair)?
    } else {
        label(&format!("{pair}="))?
    };
    let is_known = ["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect);
    is_known.then(|| Taint {
        key,
        value,
        effect: effect.into(),
        time_added: None,
    })
}

/// The address pools of load balancers, which must be of the cluster's families, and not overlap
/// with its ranges.
pub(super) fn load_balancer_pool(
    pools: Option<DualStack<IpNet>>,
    other_ranges: &[DualStack<IpNet>],
) -> Result<Option<DualStack<IpNet>>> {
    let pools = pools.map(|pools| pools.map(|p| p.trunc()));
    for pool in pools.into_iter().flatten() {
        for ranges in other_ranges {
            let Some(other) = ranges.get(pool.family()) else {
                bail!(
                    "--load-balancer-pool {pool} is an {} range, and the cluster has none",
                    pool.family()
                );
            };
            if ip::overlap(pool, other) {
                bail!(
                    "--load-balancer-pool {pool} overlaps with {other}, the range of Services or of pods"
                );
            }
        }
    }
    Ok(pools)
}

/// The BGP sessions of the node; `None` without peers.
pub(super) fn bgp(peers: Option<Vec<String>>, asn: Option<u32>) -> Result<Option<BgpConfig>> {
    let peers = parse_list(
        "--bgp-peers",
        peers,
        |text| text.parse().ok(),
        "192.0.2.1=64512",
    )?;
    match (peers.is_empty(), asn) {
        (true, None) => Ok(None),
        (true, Some(_)) => bail!("--bgp-asn needs --bgp-peers, the routers of this node"),
        (false, None | Some(0)) => {
            bail!("--bgp-peers needs --bgp-asn, the AS number of this node, above 0")
        }
        (false, Some(asn)) => Ok(Some(BgpConfig { asn, peers })),
    }
}

/// The load balancers in front of the gateway, from ranges or single addresses.
pub(super) fn trusted_proxies(
    ranges: Option<Vec<String>>,
    use_proxy_protocol: Option<bool>,
) -> Result<TrustedProxies> {
    let range = |text: &str| {
        let single = text.parse::<std::net::IpAddr>().map(IpNet::from);
        single.or_else(|_| text.parse()).ok()
    };
    let proxies = TrustedProxies {
        ranges: parse_list("--gateway-trusted-proxies", ranges, range, "192.0.2.0/24")?,
        use_proxy_protocol: use_proxy_protocol.unwrap_or(false),
    };
    if proxies.use_proxy_protocol && proxies.ranges.is_empty() {
        bail!(
            "--gateway-proxy-protocol needs --gateway-trusted-proxies, the addresses of the load balancers"
        );
    }
    Ok(proxies)
}

pub(super) fn port_range(text: &str) -> Result<(u16, u16)> {
    let invalid = || {
        format!(
            "--service-node-port-range {text:?} is not a range of ports; write it as 30000-32767"
        )
    };
    let (first, last) = text.split_once('-').with_context(invalid)?;
    let (first, last): (u16, u16) = (
        first.trim().parse().ok().with_context(invalid)?,
        last.trim().parse().ok().with_context(invalid)?,
    );
    if first == 0 || first > last {
        bail!(invalid());
    }
    Ok((first, last))
}
