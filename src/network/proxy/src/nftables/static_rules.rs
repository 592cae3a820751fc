//! Generates the static part of the service proxy's nftables table: hooks, rejection of packets
//! that no Service accepts, masquerading, and the declarations of the sets and maps for Services.
//! No I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kontiki_api::reserved_ports::CLOSED_TO_PODS;
use kontiki_base::IpFamily;
use kontiki_host::nft::elements::{Element, ElementField, ElementValue};
use kontiki_host::nft::{self, NEIGHBOUR_DISCOVERY};

use super::{NftScript, NftablesConfig, cloud_metadata};
use crate::plan::{Masquerade, Protocol};

/// The table that suppresses ARP for Service addresses.
pub(super) const ARP_SUPPRESSION_TABLE: &str = "arp kontiki-proxy";
/// The bit of the packet mark for masquerading, as in upstream.
const MASQUERADE_MARK: &str = "0x00004000";
/// The chain that sets this bit.
pub(super) const MARK_MASQUERADE_CHAIN: &str = "mark-masquerade";

/// The map of Service addresses to the chain that chooses an endpoint.
pub(super) const SERVICE_IPS: &str = "service-ips";
/// The Service addresses that go to [`FEW_ENDPOINTS_CHAIN`], unless they are in [`SERVICE_IPS`].
pub(super) const CLUSTER_IPS: &str = "cluster-ips";
/// The chain that chooses among up to [`FEW_ENDPOINTS_MAX`] endpoints at random. It needs no
/// element of a verdict map, for each of which the kernel would validate all others.
const FEW_ENDPOINTS_CHAIN: &str = "few-endpoints";
pub(super) const FEW_ENDPOINTS_MAX: u32 = 8;

/// The first endpoint number of a frontend with few endpoints. The ranges of the counts are
/// disjoint, so that only the rule for its count finds an element.
pub(super) fn few_endpoints_offset(count: u32) -> u32 {
    if count == 1 { 0 } else { (count + 1) << 16 }
}

/// Like [`SERVICE_IPS`], for node ports.
pub(super) const NODE_PORTS: &str = "node-ports";
/// The map for clients outside of the cluster with `externalTrafficPolicy: Local`.
pub(super) const OUTSIDE_IPS: &str = "outside-ips";
/// Like [`OUTSIDE_IPS`], for node ports.
pub(super) const OUTSIDE_NODE_PORTS: &str = "outside-node-ports";
/// Addresses outside of the Service range without endpoints. Packets to unknown addresses in the
/// range are always rejected.
pub(super) const REFUSED_IPS: &str = "refused-ips";
/// Like [`REFUSED_IPS`], for node ports.
pub(super) const REFUSED_NODE_PORTS: &str = "refused-node-ports";
/// The map from Service address, port and endpoint number to an endpoint. Each protocol has its own
/// map, because nft 1.0 cannot parse the declaration of a shared map. The maps for node ports have
/// no address in their keys.
pub(super) fn endpoints_map_name(protocol: Protocol, is_node_port: bool) -> &'static str {
    match (protocol, is_node_port) {
        (Protocol::Tcp, false) => "tcp-endpoints",
        (Protocol::Udp, false) => "udp-endpoints",
        (Protocol::Sctp, false) => "sctp-endpoints",
        (Protocol::Tcp, true) => "tcp-node-port-endpoints",
        (Protocol::Udp, true) => "udp-node-port-endpoints",
        (Protocol::Sctp, true) => "sctp-node-port-endpoints",
    }
}

/// Service addresses with `loadBalancerSourceRanges`.
pub(super) const SOURCE_RESTRICTED_IPS: &str = "limited-ips";
/// The allowed source ranges of the addresses in [`SOURCE_RESTRICTED_IPS`].
pub(super) const ALLOWED_SOURCES: &str = "sources";
/// The load balancer addresses that are assigned to the node. Host ports are not reachable on them.
pub(super) const ASSIGNED_LB_IPS: &str = "held-ips";
/// Service addresses that IPVS balances.
pub(super) const IPVS_SERVICES: &str = "ipvs-services";
/// The chain for packets that IPVS handles.
pub(super) const IPVS_CHAIN: &str = "by-ipvs";
/// Pairs of equal source and destination address, for pods that connect to themselves through a
/// Service.
pub(super) const HAIRPIN: &str = "hairpin";
/// Service addresses and ports that the node itself listens on.
const LOCAL_VIPS: &str = "local-vips";
/// TCP ports of the node's components (not `hostPort`s of pods), which Services cannot use.
const HOST_PORTS: &str = "host-ports";

/// The chain for the node's own connections to localhost.
const LOCALHOST_CHAIN: &str = "localhost";

const PORT_KEY: &str = "meta l4proto . th dport";
/// The type of [`PORT_KEY`].
const PORT_KEY_TYPE: &str = "inet_proto . inet_service";

fn address_key(config: &NftablesConfig) -> String {
    format!("{} daddr . {PORT_KEY}", config.nft_family())
}

/// The declaration of a set or map for Services.
pub(super) struct ElementSet {
    pub(super) kind: &'static str,
    pub(super) name: &'static str,
    declaration: String,
}

/// All sets and maps for Services.
pub(super) fn element_sets(config: &NftablesConfig) -> Vec<ElementSet> {
    let (ip, address) = (config.nft_family(), nft::address_type(config.family()));
    let frontend = format!("{address} . {PORT_KEY_TYPE}");
    let declare = |kind, name, declaration| ElementSet {
        kind,
        name,
        declaration,
    };
    let set = |name, key: &str| declare("set", name, format!("type {key};"));
    let verdicts = |name, key: &str| declare("map", name, format!("type {key} : verdict;"));
    let mut sets = vec![
        verdicts(SERVICE_IPS, &frontend),
        verdicts(NODE_PORTS, PORT_KEY_TYPE),
        verdicts(OUTSIDE_IPS, &frontend),
        verdicts(OUTSIDE_NODE_PORTS, PORT_KEY_TYPE),
        set(CLUSTER_IPS, &frontend),
        set(REFUSED_IPS, &frontend),
        set(REFUSED_NODE_PORTS, PORT_KEY_TYPE),
        set(SOURCE_RESTRICTED_IPS, &frontend),
        set(
            ALLOWED_SOURCES,
            &format!("{frontend} . {address}; flags interval"),
        ),
        set(IPVS_SERVICES, &frontend),
        set(HAIRPIN, &format!("{address} . {address}")),
        set(ASSIGNED_LB_IPS, address),
    ];
    for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
        let port = format!("{} dport", protocol.name());
        let number = "numgen random mod 2";
        for (is_node_port, key) in [(false, &format!("{ip} daddr . {port}")), (true, &port)] {
            let name = endpoints_map_name(protocol, is_node_port);
            let declaration = format!("typeof {key} . {number} : {ip} daddr . {port};");
            sets.push(declare("map", name, declaration));
        }
    }
    sets
}

/// The empty chain that identifies the layout of the table. Increment the number when an existing
/// hook or declaration changes; the next agent then deletes the table at its start.
pub(super) fn layout_version_chain(config: &NftablesConfig) -> &'static str {
    if config.ipvs_balances_cluster_ips {
        "layout-2-ipvs"
    } else {
        "layout-2"
    }
}

/// A chain of the static part.
struct Chain {
    name: &'static str,
    /// The hook of a base chain; empty for regular chains.
    hook: &'static str,
    rules: Vec<String>,
}

fn regular_chain(name: &'static str, rules: Vec<String>) -> Chain {
    Chain {
        name,
        hook: "",
        rules,
    }
}

fn base_chain(name: &'static str, hook: &'static str, rules: &[&str]) -> Chain {
    let rules = rules.iter().map(|&r| r.to_owned()).collect();
    Chain { name, hook, rules }
}

/// Matches packets to the addresses that serve node ports to all clients: the node's addresses,
/// except loopback and Service addresses.
fn node_port_address_match(config: &NftablesConfig) -> String {
    let (ip, cidr) = (config.nft_family(), config.service_cidr);
    let loopback = config.family().loopback();
    format!(
        "fib daddr type local {ip} daddr != {{ {loopback}, {cidr} }} {ip} daddr != @{ASSIGNED_LB_IPS}"
    )
}

fn chains(config: &NftablesConfig) -> Vec<Chain> {
    let (ip, cidr, by_address) = (
        config.nft_family(),
        config.service_cidr,
        address_key(config),
    );
    let node_port_address = node_port_address_match(config);
    // With `meta l4proto` in the key of an interval set, nft 1.0.6 emits a byte-order conversion
    // for a single byte, which newer kernels refuse.
    let by_address_and_source = format!("{ip} daddr . ct protocol . th dport . {ip} saddr");
    // The ports of the node's own components and the Service addresses that the node itself listens
    // on take precedence over all Services.
    let exceptions = [
        format!("{by_address} @{LOCAL_VIPS} accept"),
        format!(
            "{PORT_KEY} @{HOST_PORTS} {ip} daddr != {cidr} {ip} daddr != @{ASSIGNED_LB_IPS} fib daddr type local accept"
        ),
        format!(
            "{by_address} @{SOURCE_RESTRICTED_IPS} {by_address_and_source} != @{ALLOWED_SOURCES} drop"
        ),
    ];
    let redirects = config.local_vips.iter().map(|vip| {
        let (address, protocol, port) = (vip.ip, vip.protocol.name(), vip.port);
        let target = std::net::SocketAddr::new(address, vip.target_port);
        format!("{ip} daddr {address} {protocol} dport {port} dnat to {target}")
    });
    let exceptions: Vec<String> = redirects.chain(exceptions).collect();
    let nat = |name, hook, jumps: &[String]| Chain {
        name,
        hook,
        rules: exceptions.iter().chain(jumps).cloned().collect(),
    };
    let from_outside = match config.cluster_cidr {
        Some(pods) => format!("{ip} saddr != {pods} jump outside"),
        None => "jump outside".to_owned(),
    };
    let icmp = match config.family() {
        IpFamily::V4 => "icmp",
        IpFamily::V6 => "icmpv6",
    };
    let original_destination =
        format!("ct original {ip} daddr . ct protocol . ct original proto-dst");
    let jump_services = "jump services".to_owned();
    let mut from_node = vec![jump_services.clone()];
    if !config.has_other_proxy {
        let localhost = localhost(config.family());
        from_node.push(format!(
            "{ip} daddr {localhost} {ip} saddr {localhost} jump {LOCALHOST_CHAIN}"
        ));
    }
    let mut static_chains = vec![
        regular_chain(layout_version_chain(config), Vec::new()),
        regular_chain(
            MARK_MASQUERADE_CHAIN,
            vec![format!("meta mark set meta mark or {MASQUERADE_MARK}")],
        ),
        regular_chain(
            "refuse",
            vec![
                "meta l4proto tcp reject with tcp reset".to_owned(),
                format!("reject with {icmp} type port-unreachable"),
            ],
        ),
        regular_chain(
            "outside",
            vec![
                format!("{by_address} vmap @{OUTSIDE_IPS}"),
                format!("{node_port_address} {PORT_KEY} vmap @{OUTSIDE_NODE_PORTS}"),
            ],
        ),
        regular_chain("services", service_rules(config, &node_port_address)),
        regular_chain(FEW_ENDPOINTS_CHAIN, few_endpoints_rules(config)),
        regular_chain("unserved", rejection_rules(config, &node_port_address)),
        nat(
            "nat-prerouting",
            "nat hook prerouting priority -100",
            &[from_outside, jump_services],
        ),
        nat("nat-output", "nat hook output priority -100", &from_node),
        base_chain(
            "nat-postrouting",
            "nat hook postrouting priority 100",
            &[
                // A pod that connects to itself through a Service would otherwise answer directly.
                &format!("{ip} saddr . {ip} daddr @{HAIRPIN} masquerade fully-random"),
                &format!("meta mark & {MASQUERADE_MARK} == 0 return"),
                &format!("meta mark set meta mark xor {MASQUERADE_MARK}"),
                "masquerade fully-random",
            ],
        ),
        base_chain(
            "filter-input",
            "filter hook input priority -10",
            &["jump unserved"],
        ),
        base_chain(
            "filter-forward",
            "filter hook forward priority -10",
            &["jump unserved"],
        ),
        base_chain(
            "filter-output",
            "filter hook output priority -10",
            &[
                // Applies while the DNS server restarts: clients retry if there is no response, but
                // give up after a rejection.
                &format!(
                    "{icmp} type destination-unreachable {icmp} code port-unreachable {original_destination} @{LOCAL_VIPS} drop"
                ),
                "jump unserved",
            ],
        ),
    ];
    if !config.has_other_proxy {
        static_chains.extend(localhost_chains(config));
    }
    if config.ipvs_balances_cluster_ips {
        let mark = ClientScope::AllWithNonPodsMasqueraded.masquerade_mark_rule(config);
        static_chains.push(regular_chain(IPVS_CHAIN, Vec::from_iter(mark)));
        // IPVS consumes its packets at priority 99, so the packets that remain belong to no virtual
        // service.
        let unknown = format!(
            "ct direction original {ip} daddr {cidr} {by_address} != @{LOCAL_VIPS} goto refuse"
        );
        static_chains.push(base_chain(
            "left-by-ipvs",
            "filter hook input priority 101",
            &[&unknown],
        ));
    }
    static_chains
}

/// The only loopback address with node ports. Resolvers listen on others.
fn localhost(family: IpFamily) -> IpAddr {
    match family {
        IpFamily::V4 => Ipv4Addr::LOCALHOST.into(),
        IpFamily::V6 => Ipv6Addr::LOCALHOST.into(),
    }
}

/// The chains that serve node ports on localhost.
///
/// The kernel and IPVS route no packet with a loopback address through another link. The sysctl
/// `route_localnet` would allow that, and open all loopback sockets to other hosts whenever its
/// guarding rule is missing (CVE-2020-8558). Instead, packets have the node's address while they
/// are routed. Connection tracking sees the loopback address, and masquerading replaces either.
fn localhost_chains(config: &NftablesConfig) -> [Chain; 5] {
    const LOOKUP_CHAIN: &str = "localhost-node-ports";
    const TRANSLATED: &str = "ct status & (snat | dnat) == snat | dnat";
    let (ip, node, localhost) = (
        config.nft_family(),
        config.node_ip,
        localhost(config.family()),
    );
    let reply = format!("ct direction reply {TRANSLATED}");
    [
        // The first packet gets its source back if it is for no node port.
        regular_chain(
            LOCALHOST_CHAIN,
            vec![
                format!("{ip} saddr set {node} jump {LOOKUP_CHAIN}"),
                format!("{ip} saddr set {localhost}"),
            ],
        ),
        regular_chain(LOOKUP_CHAIN, vec![format!("{PORT_KEY} vmap @{NODE_PORTS}")]),
        base_chain(
            "localhost-output",
            "filter hook output priority -110",
            &[&format!(
                "{ip} saddr {localhost} ct direction original {TRANSLATED} {ip} saddr set {node}"
            )],
        ),
        base_chain(
            "localhost-prerouting",
            "filter hook prerouting priority -90",
            &[&format!(
                "{ip} daddr {localhost} {reply} {ip} daddr set {node}"
            )],
        ),
        // IPVS translates replies at priority 98, and knows the client by the node's address.
        base_chain(
            "localhost-input",
            "filter hook input priority 110",
            &[&format!(
                "ct original {ip} saddr {localhost} {reply} {ip} daddr set {localhost}"
            )],
        ),
    ]
}

/// The rules that find the chain of a frontend.
fn service_rules(config: &NftablesConfig, node_port_address: &str) -> Vec<String> {
    let by_address = address_key(config);
    let mut rules = vec![
        format!("{by_address} vmap @{SERVICE_IPS}"),
        format!("{by_address} @{CLUSTER_IPS} goto {FEW_ENDPOINTS_CHAIN}"),
    ];
    if config.ipvs_balances_cluster_ips {
        rules.push(format!("{by_address} @{IPVS_SERVICES} goto {IPVS_CHAIN}"));
    }
    rules.push(format!("{node_port_address} {PORT_KEY} vmap @{NODE_PORTS}"));
    rules
}

/// The rule that translates a packet to the endpoint of its frontend that has the number which the
/// expression `number` yields.
pub(super) fn dnat_rule(
    config: &NftablesConfig,
    protocol: Protocol,
    is_node_port: bool,
    number: &str,
) -> String {
    let (ip, port) = (config.nft_family(), protocol.name());
    let map = endpoints_map_name(protocol, is_node_port);
    let address = if is_node_port {
        String::new()
    } else {
        format!("{ip} daddr . ")
    };
    format!("dnat to {address}{port} dport . {number} map @{map}")
}

/// Tries each count of endpoints. The rule for one endpoint comes last: every frontend has the
/// number 0, which serves a packet that passes the rules while the count changes.
fn few_endpoints_rules(config: &NftablesConfig) -> Vec<String> {
    let mark = ClientScope::AllWithNonPodsMasqueraded.masquerade_mark_rule(config);
    let mut rules = Vec::from_iter(mark);
    for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
        rules.extend((2..=FEW_ENDPOINTS_MAX).chain([1]).map(|count| {
            let offset = few_endpoints_offset(count);
            let number = format!("numgen random mod {count} offset {offset}");
            dnat_rule(config, protocol, false, &number)
        }));
    }
    rules
}

/// The rules that reject packets without a Service. At this point, all other packets have been
/// translated, or are handled by IPVS.
fn rejection_rules(config: &NftablesConfig, node_port_address: &str) -> Vec<String> {
    let (ip, cidr, by_address) = (
        config.nft_family(),
        config.service_cidr,
        address_key(config),
    );
    let mut rules = vec![
        // Responses to the node's local Service addresses have such an address as destination.
        "ct direction reply return".to_owned(),
        format!("{by_address} @{REFUSED_IPS} goto refuse"),
        format!("{PORT_KEY} @{REFUSED_NODE_PORTS} {node_port_address} goto refuse"),
        format!("{ip} daddr @{ASSIGNED_LB_IPS} goto refuse"),
    ];
    if let Some(pods) = config.cluster_cidr {
        let [peers, machine] = CLOSED_TO_PODS;
        let from_pod =
            format!("tcp dport {{ {peers}, {machine} }} {ip} saddr {pods} {ip} daddr != {cidr}");
        // Each node also has an address in the pod range.
        rules.push(format!("{from_pod} {ip} daddr != {pods} goto refuse"));
        rules.push(format!(
            "{from_pod} fib daddr type local fib saddr type != local goto refuse"
        ));
    }
    if config.family() == IpFamily::V6 {
        // Neighbours must be able to check that load balancer addresses are still reachable.
        rules.insert(0, format!("{NEIGHBOUR_DISCOVERY} return"));
    }
    let mut unknown = format!("{ip} daddr {cidr} {by_address} != @{LOCAL_VIPS}");
    if config.ipvs_balances_cluster_ips {
        // Established connections continue after their Service was removed.
        unknown += &format!(" ct state != established {by_address} != @{IPVS_SERVICES}");
    }
    if config.has_other_proxy {
        // kube-proxy's IPVS mode makes the addresses local, and translates packets after this rule.
        unknown += " fib daddr type != local";
    }
    rules.push(unknown + " goto refuse");
    rules
}

/// Suppresses ARP responses for Service addresses, and ARP requests with them as source. The kernel
/// answers for all local addresses on every link, and with IPVS all Service addresses are local.
fn write_arp(config: &NftablesConfig, out: &mut NftScript) {
    let cidr = config.service_cidr;
    for verb in ["add", "delete", "add"] {
        out.push_line(&format!("{verb} table {ARP_SUPPRESSION_TABLE}"));
    }
    for (hook, rule) in [
        (
            "input",
            format!("arp operation request arp daddr ip {cidr} drop"),
        ),
        (
            "output",
            format!("arp saddr ip {cidr} arp saddr ip set 0.0.0.0"),
        ),
    ] {
        out.push_line(&format!(
            "add chain {ARP_SUPPRESSION_TABLE} {hook} {{ type filter hook {hook} priority 0; policy accept; }}"
        ));
        out.push_line(&format!("add rule {ARP_SUPPRESSION_TABLE} {hook} {rule}"));
    }
}

/// The names of all chains, sets and maps of the static part.
pub(super) fn static_object_names(config: &NftablesConfig) -> BTreeSet<&'static str> {
    let chains = chains(config);
    let chains = chains.iter().map(|c| c.name);
    let element_sets = element_sets(config).into_iter().map(|h| h.name);
    chains
        .chain(element_sets)
        .chain([LOCAL_VIPS, HOST_PORTS])
        .collect()
}

/// Writes the static part of the table. With `is_new` an existing table is deleted first.
pub(super) fn write(config: &NftablesConfig, is_new: bool, out: &mut NftScript) {
    if is_new {
        // `delete` fails if the table does not exist, so it is added first.
        for verb in ["add", "delete", "add"] {
            let command = format!("{verb} table {}", out.table);
            out.push_line(&command);
        }
    }
    // IPv6 needs no ARP table: it answers only for the addresses of the link that receives the
    // solicitation.
    if config.family() == IpFamily::V4 {
        write_arp(config, out);
    }
    // A separate table blocks pods from the metadata services of clouds.
    cloud_metadata::write(config, out);
    for set in element_sets(config) {
        let (name, declaration) = (set.name, set.declaration);
        out.push_command("add", set.kind, &format!("{name} {{ {declaration} }}"));
    }
    let address = nft::address_type(config.family());
    let frontend = format!("{address} . {PORT_KEY_TYPE}");
    for (name, key) in [(LOCAL_VIPS, frontend.as_str()), (HOST_PORTS, PORT_KEY_TYPE)] {
        out.push_command("add", "set", &format!("{name} {{ type {key}; }}"));
        out.push_command("flush", "set", name);
    }
    out.add_elements(&static_elements(config));
    let chains = chains(config);
    for chain in &chains {
        let declaration = if chain.hook.is_empty() {
            chain.name.to_owned()
        } else {
            format!("{} {{ type {}; policy accept; }}", chain.name, chain.hook)
        };
        out.push_command("add", "chain", &declaration);
        out.push_command("flush", "chain", chain.name);
    }
    for chain in &chains {
        out.add_rules(chain.name, &chain.rules);
    }
}

fn static_elements(config: &NftablesConfig) -> Vec<Element> {
    let field = |p: Protocol| ElementField::Protocol(p.number());
    let vips = config
        .local_vips
        .iter()
        .flat_map(|v| [(v, v.port), (v, v.target_port)]);
    let vips = vips.map(|(v, port)| Element {
        set: LOCAL_VIPS.into(),
        key: vec![
            ElementField::Ip(v.ip),
            field(v.protocol),
            ElementField::Port(port),
        ],
        value: ElementValue::None,
    });
    let ports = config.host_ports.iter().map(|port| Element {
        set: HOST_PORTS.into(),
        key: vec![field(Protocol::Tcp), ElementField::Port(*port)],
        value: ElementValue::None,
    });
    vips.chain(ports).collect()
}

/// The clients of a chain, and whether they are masqueraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ClientScope {
    /// All clients; clients outside the pod range are masqueraded.
    AllWithNonPodsMasqueraded,
    /// All clients; all are masqueraded.
    AllMasqueraded,
    /// Clients outside of the cluster that connect to local endpoints; they are not masqueraded.
    OutsideUnmasqueraded,
}

impl From<Masquerade> for ClientScope {
    fn from(masquerade: Masquerade) -> Self {
        match masquerade {
            Masquerade::NonPodClients => ClientScope::AllWithNonPodsMasqueraded,
            Masquerade::All => ClientScope::AllMasqueraded,
        }
    }
}

impl ClientScope {
    /// The rule that marks packets for masquerading, if any.
    pub(super) fn masquerade_mark_rule(self, config: &NftablesConfig) -> Option<String> {
        match (self, config.cluster_cidr) {
            (ClientScope::OutsideUnmasqueraded, _) => None,
            (ClientScope::AllWithNonPodsMasqueraded, Some(pods)) => Some(format!(
                "{} saddr != {pods} jump {MARK_MASQUERADE_CHAIN}",
                config.nft_family()
            )),
            _ => Some(format!("jump {MARK_MASQUERADE_CHAIN}")),
        }
    }
}
