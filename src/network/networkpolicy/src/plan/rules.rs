//! Generates the rules of the NetworkPolicy table in nft syntax. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_base::IpFamily;
use kontiki_host::Protocol;
use kontiki_host::nft::{self, NEIGHBOUR_DISCOVERY, delete_table_commands};

use super::TableOptions;

use crate::policy::{Direction, MergedRules, PodPeer, Ports};

/// The name of the table.
pub const TABLE_NAME: &str = "kontiki-network-policy";

/// The content of a chain. Two pods share a chain if their specs are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChainSpec {
    pub(crate) direction: Direction,
    /// The policies, as a comment in the table.
    pub(crate) comment: String,
    /// Whether it has a part of a pod's rules, and another chain decides about the other packets.
    pub(crate) is_segment: bool,
    /// The names of its segments.
    pub(crate) segments: Vec<Arc<str>>,
    pub(crate) rules: MergedRules,
}

impl ChainSpec {
    pub(crate) fn rule_count(&self, family: IpFamily) -> usize {
        allowing_rules(family, self, |_| Arc::default(), |_| Arc::default()).len()
    }
}

/// The maximum number of rules in a chain. Traffic that further rules would allow is dropped.
pub(crate) const RULES_MAX: usize = 2000;
/// The maximum length of a comment.
const COMMENT_BYTES_MAX: usize = 120;
/// The maximum number of dropped connections that are listed per direction.
const DROPPED_CONNECTIONS_MAX: usize = 1024;

/// The hook. Packets have the addresses of pods here: after the translation of Service addresses,
/// and before masquerading at 100. Packets that IPVS balances pass no earlier hook after their
/// translation.
pub(super) const HOOK_CHAIN: &str = "postrouting";
/// Each direction has its own chain at the hook, with these priorities, so that `accept` in a
/// segment ends only the check of that direction.
const HOOKS: [(&str, Direction, u8); 2] = [
    (HOOK_CHAIN, Direction::Egress, 90),
    ("postrouting-ingress", Direction::Ingress, 91),
];
const FORWARD_HOOK: &str = "type filter hook forward priority 0; policy accept;";
const SOURCE_HOOK: &str = "type filter hook prerouting priority raw; policy accept;";
/// The chain of pods that no policy restricts.
pub(super) const UNRESTRICTED_CHAIN: &str = "open";
/// Pairs of equal source and destination address, for pods that connect to themselves through a
/// Service.
pub(super) const HAIRPIN_SET: &str = "self";
/// The source addresses of the built-in gateways of all nodes.
pub(super) const GATEWAYS_SET: &str = "gateways";

/// The map from the addresses of this node's pods to their chains.
pub(super) fn pods_map(direction: Direction) -> &'static str {
    match direction {
        Direction::Egress => "egress-pods",
        Direction::Ingress => "ingress-pods",
    }
}

/// A comment for a declaration, without characters that have a meaning in nft; empty without text.
pub(super) fn comment(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || " -_./:=!(),".contains(c);
    let sanitized = text.chars().map(|c| if is_plain(c) { c } else { '_' });
    let short: String = sanitized.take(COMMENT_BYTES_MAX).collect();
    if short.is_empty() {
        return short;
    }
    format!("comment \"{short}\"; ")
}

/// Returns the packet's address field for the local pod, and the field for the peer.
fn address_fields(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Egress => ("saddr", "daddr"),
        Direction::Ingress => ("daddr", "saddr"),
    }
}

/// The commands that replace the table of an address family that the cluster does not use. Pods
/// still have link-local addresses in that family, which no policy covers, and could use them to
/// bypass all policies.
pub(crate) fn block_unused_family_commands(family: IpFamily, bridge: &str) -> String {
    let (table, rule) = (
        nft::qualified_table_name(family, TABLE_NAME),
        format!("iifname \"{bridge}\" drop"),
    );
    format!(
        "{}add table {table}\nadd chain {table} forward {{ {FORWARD_HOOK} }}\nadd rule {table} forward {rule}\n",
        delete_table_commands(&table)
    )
}

/// The commands for the part of the table that does not depend on policies, without the hook.
pub(super) fn base_table_commands(family: IpFamily, options: &TableOptions) -> String {
    let table = nft::qualified_table_name(family, TABLE_NAME);
    let (ip, address) = (nft::family_name(family), nft::address_type(family));
    let mut out = delete_table_commands(&table);
    let mut add = |kind: &str, rest: &str| out.push_str(&format!("add {kind} {table} {rest}\n"));
    add("table", "");
    add("chain", UNRESTRICTED_CHAIN);
    let pair = format!("{HAIRPIN_SET} {{ type {address} . {address}; }}");
    add("set", &pair);
    let gateways = format!("{GATEWAYS_SET} {{ type {address}; }}");
    add("set", &gateways);
    for direction in Direction::BOTH {
        let (name, (pod_field, _)) = (direction.name(), address_fields(direction));
        let pods = pods_map(direction);
        add("map", &format!("{pods} {{ type {address} : verdict; }}"));
        let connection = format!("{address} . {address} . inet_proto . inet_service");
        add(
            "set",
            &format!(
                "dropped-{name} {{ type {connection}; size {DROPPED_CONNECTIONS_MAX}; flags dynamic,timeout; timeout 10m; }}"
            ),
        );
        let (drop, check) = (format!("drop-{name}"), format!("check-{name}"));
        add("chain", &drop);
        add("chain", &check);
        let mut rules = vec![
            "ct state related accept".to_owned(),
            format!("{ip} saddr . {ip} daddr @{HAIRPIN_SET} accept"),
            format!(
                "meta l4proto {{ tcp, udp, sctp }} update @dropped-{name} {{ {ip} saddr . {ip} daddr . meta l4proto . th dport counter }}"
            ),
        ];
        if options.log_dropped {
            rules.push(format!(
                "limit rate 10/second burst 20 packets log prefix \"NetworkPolicy {name}: \""
            ));
        }
        rules.push("counter drop".into());
        if direction == Direction::Ingress {
            rules.insert(0, "fib saddr type local accept".into());
        }
        for rule in rules {
            add("rule", &format!("{drop} {rule}"));
        }
        add("rule", &format!("{check} {ip} {pod_field} vmap @{pods}"));
        if let Some(range) = options.node_pod_cidr {
            // The node has addresses in the range, too.
            add(
                "rule",
                &format!(
                    "{check} {ip} {pod_field} {range} fib {pod_field} type != local goto {drop}"
                ),
            );
        }
        if (family, direction) == (IpFamily::V4, Direction::Ingress) {
            // The bridge floods these packets to all pods, whatever their policies allow. IPv6 has
            // its own rules in `hook_commands`.
            let flooded = format!("ip daddr {{ {}, 255.255.255.255 }}", family.multicast());
            let bridge = &options.bridge;
            add(
                "rule",
                &format!("{check} {flooded} oifname \"{bridge}\" goto {drop}"),
            );
        }
    }
    out
}

/// The commands that add the hooks.
pub(super) fn hook_commands(family: IpFamily, options: &TableOptions) -> String {
    let table = nft::qualified_table_name(family, TABLE_NAME);
    let mut out = String::new();
    for (chain, direction, priority) in HOOKS {
        let hook = format!("type filter hook postrouting priority {priority}; policy accept;");
        out += &format!("add chain {table} {chain} {{ {hook} }}\n");
        if family == IpFamily::V6 {
            out += &format!("add rule {table} {chain} {NEIGHBOUR_DISCOVERY} accept\n");
        }
        // The client's packets are checked for the whole life of a connection, so that a new policy
        // also blocks existing connections.
        out +=
            &format!("add rule {table} {chain} ct direction reply ct state established accept\n");
        out += &format!("add rule {table} {chain} jump check-{}\n", direction.name());
    }
    // Packets of the node itself are not checked, so pods must not spoof its addresses. The kernel
    // only refuses such sources when it routes a packet, and not on a bridge.
    let spoofed = format!("iifname \"{}\" fib saddr type local drop", options.bridge);
    out += &format!(
        "add chain {table} prerouting {{ {SOURCE_HOOK} }}\nadd rule {table} prerouting {spoofed}\n"
    );
    if family == IpFamily::V6 {
        out += &format!("add chain {table} forward {{ {FORWARD_HOOK} }}\n");
        // No policy covers link-local and multicast addresses, so pods could use them to bypass all
        // policies.
        let (bridge, local, multicast) = (&options.bridge, family.link_local(), family.multicast());
        for rule in [
            format!("{NEIGHBOUR_DISCOVERY} accept"),
            format!("iifname \"{bridge}\" ip6 saddr {{ ::, {local} }} drop"),
            format!("iifname \"{bridge}\" ip6 daddr {{ {local}, {multicast} }} drop"),
        ] {
            out += &format!("add rule {table} forward {rule}\n");
        }
    }
    out
}

/// The rules of a chain.
pub(super) fn chain_rules(
    family: IpFamily,
    spec: &ChainSpec,
    peer_set: impl Fn(&BTreeSet<Arc<PodPeer>>) -> Arc<str>,
    port_set: impl Fn(&(Protocol, String)) -> Arc<str>,
) -> Vec<String> {
    let mut out = allowing_rules(family, spec, peer_set, port_set);
    if out.len() > RULES_MAX {
        tracing::warn!(
            policies = spec.comment,
            rules = out.len(),
            rules_max = RULES_MAX,
            "network policies have too many rules for one pod; traffic that only the excess rules allow is dropped"
        );
        out.truncate(RULES_MAX);
    }
    out.extend(spec.segments.iter().map(|name| format!("jump {name}")));
    if !spec.is_segment {
        out.push(format!("goto drop-{}", spec.direction.name()));
    }
    out
}

fn allowing_rules(
    family: IpFamily,
    spec: &ChainSpec,
    peer_set: impl Fn(&BTreeSet<Arc<PodPeer>>) -> Arc<str>,
    port_set: impl Fn(&(Protocol, String)) -> Arc<str>,
) -> Vec<String> {
    let ip = nft::family_name(family);
    let (_, peer_field) = address_fields(spec.direction);
    let mut out = Vec::new();
    for (ports, peers) in &spec.rules.0 {
        let peers: Vec<String> = match peers {
            None => vec![String::new()],
            Some(peers) => {
                let pods = (!peers.pods.is_empty()).then(|| format!("@{}", peer_set(&peers.pods)));
                let blocks = peers
                    .ip_blocks
                    .to_nft_elements(|n| family.address_from_integer(n).to_string());
                let blocks = (!blocks.is_empty()).then(|| format!("{{ {} }}", blocks.join(", ")));
                // As a destination, the address of a gateway would open all ports of its node.
                let has_gateways = spec.direction == Direction::Ingress
                    && peers.pods.iter().any(|peer| peer.matches_gateway());
                let gateways = has_gateways.then(|| format!("@{GATEWAYS_SET}"));
                let all = pods.into_iter().chain(gateways).chain(blocks);
                all.map(|set| format!("{ip} {peer_field} {set} ")).collect()
            }
        };
        let ports = match ports {
            None => vec![String::new()],
            Some(ports) => port_matches(ip, ports, &port_set),
        };
        for peers in &peers {
            out.extend(ports.iter().map(|ports| format!("{peers}{ports}accept")));
        }
    }
    out
}

fn port_matches(
    ip: &str,
    ports: &Ports,
    port_set: impl Fn(&(Protocol, String)) -> Arc<str>,
) -> Vec<String> {
    let mut numbers = Vec::new();
    for (protocol, ranges) in &ports.numbers {
        let ranges = ranges.to_nft_elements(|n| n.to_string());
        numbers.extend(ranges.iter().map(|r| format!("{} . {r}", protocol.name())));
    }
    // Avoids `meta l4proto`: in an interval set's key, nft 1.0.6 emits a byte-order conversion for
    // that single byte, which newer kernels refuse.
    let numbers = match &numbers[..] {
        [] => None,
        // An anonymous set would slow down every later change of the table.
        [one] => Some(format!("ct protocol {} ", one.replace(" . ", " th dport "))),
        many => Some(format!("ct protocol . th dport {{ {} }} ", many.join(", "))),
    };
    let names = ports.names.iter().map(|port| {
        let set = port_set(port);
        format!("{ip} daddr . meta l4proto . th dport @{set} ")
    });
    numbers.into_iter().chain(names).collect()
}
