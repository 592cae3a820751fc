//! Unit tests of the routing plan: transports, MTUs, and conflicts between the pod ranges and
//! addresses of nodes.

use super::*;

/// Nodes `n1`, `n2`, … with ranges 10.244.1.0/24, …; the odd-numbered nodes share a link with `n1`.
pub(crate) fn cluster_nodes(count: u8) -> Vec<NetworkNode> {
    let address = |n: u8| {
        IpAddr::from(if n % 2 == 1 {
            [192, 0, 2, n]
        } else {
            [198, 51, 100, n]
        })
    };
    let node = |n: u8| NetworkNode {
        name: format!("n{n}"),
        creation_timestamp: format!("2026-01-01T00:00:{n:02}Z"),
        pod_cidr: IpNet::new_assert([10, 244, n, 0].into(), 24),
        address: Some(address(n)),
        location: Some(Location::at(address(n))),
        is_unreachable: false,
        mode: None,
        mtu_bytes: None,
        wireguard_key: None,
        site_policy: SitePolicy::Refused,
        flannel_lease: None,
    };
    (1..=count).map(node).collect()
}

pub(super) fn plan_in_mode(
    mode: NetworkMode,
    nodes: &[NetworkNode],
) -> Result<NetworkPlan, ExclusionReason> {
    plan_with_masters(mode, nodes, &[])
}

fn plan_with_masters(
    mode: NetworkMode,
    nodes: &[NetworkNode],
    masters: &[IpAddr],
) -> Result<NetworkPlan, ExclusionReason> {
    let underlay = Underlay {
        link: "eth0".into(),
        address: "192.0.2.1/24".parse().expect("valid"),
        mtu_bytes: 1500,
    };
    let local = LocalNode {
        name: "n1",
        pod_cidr: nodes[0].pod_cidr,
        cluster_cidr: "10.244.0.0/16".parse().expect("valid"),
        underlay: &underlay,
        location: &Location::at(underlay.address.addr()),
        holds_external_address: false,
        masters: &Vec::from_iter(masters.iter().copied().map(Location::at)),
        mode,
        site_policy: nodes[0].site_policy,
        mtu_bytes: 1450,
    };
    plan(&local, nodes)
}

/// The routing state of the first node.
pub(crate) fn first_node_routing(nodes: &[NetworkNode]) -> RoutingState {
    let planned = plan_in_mode(NetworkMode::VxlanCrossSubnet, nodes);
    planned.expect("there is no conflict").routing
}

fn main_routes(plan: &NetworkPlan) -> Vec<String> {
    let main = plan
        .routing
        .routes
        .values()
        .filter(|r| r.table != POD_TO_NODE_ROUTE_TABLE);
    main.map(|r| {
        let gateway = r.gateway.map_or_default(|g| format!(" via {g}"));
        format!("{}{gateway} {}", r.destination, r.link)
            .trim_end()
            .to_owned()
    })
    .collect()
}

#[test]
fn nodes_on_the_same_link_are_next_hops_and_others_use_vxlan() {
    let plan = plan_in_mode(NetworkMode::VxlanCrossSubnet, &cluster_nodes(3))
        .expect("there is no conflict");
    let want = [
        "10.244.0.0/16",
        "10.244.2.0/24 via 10.244.2.0 kontiki-vxlan",
        "10.244.3.0/24 via 192.0.2.3 eth0",
    ];
    assert_eq!(main_routes(&plan), want);
    let other: IpAddr = [198, 51, 100, 2].into();
    let gateway: IpAddr = [10, 244, 2, 0].into();
    assert_eq!(
        plan.routing.neighbours,
        [(gateway, vxlan_mac(other))].into()
    );
    assert_eq!(plan.routing.fdb, [(vxlan_mac(other), other)].into());
    assert_eq!(plan.unencapsulated_node_ips, [[192, 0, 2, 3].into()].into());
    let to_node = &plan.routing.routes[&(POD_TO_NODE_ROUTE_TABLE, other.into())];
    assert_eq!((to_node.gateway, to_node.onlink), (Some(gateway), true));
    assert_eq!(plan.routing.rules[0].source, cluster_nodes(1)[0].pod_cidr);
    assert!(plan.excluded_nodes.is_empty());
}

#[test]
fn vxlan_and_host_gw_use_one_transport_for_all_nodes() {
    let plan = plan_in_mode(NetworkMode::Vxlan, &cluster_nodes(3)).expect("there is no conflict");
    assert!(main_routes(&plan).iter().all(|r| !r.contains("eth0")));
    let plan = plan_in_mode(NetworkMode::HostGw, &cluster_nodes(3)).expect("there is no conflict");
    assert_eq!(plan.vxlan, None);
    assert!(plan.routing.rules.is_empty() && plan.routing.neighbours.is_empty());
    assert_eq!(
        main_routes(&plan),
        ["10.244.0.0/16", "10.244.3.0/24 via 192.0.2.3 eth0"]
    );
    let why = plan.excluded_nodes["n2"].to_string();
    assert!(why.contains("network.mode to vxlan"), "{why}");
}

#[test]
fn packets_to_masters_do_not_use_the_pod_network() {
    let nodes = cluster_nodes(3);
    let all: Vec<IpAddr> = nodes.iter().filter_map(|m| m.address).collect();
    let mode = NetworkMode::VxlanCrossSubnet;
    let plan = plan_with_masters(mode, &nodes, &all).expect("there is no conflict");
    assert!(plan.unencapsulated_node_ips.is_empty());
    assert!(
        plan.routing
            .routes
            .keys()
            .all(|(table, _)| *table != POD_TO_NODE_ROUTE_TABLE)
    );
    let others = plan_in_mode(mode, &nodes).expect("there is no conflict");
    assert_eq!(
        main_routes(&plan),
        main_routes(&others),
        "routes to their pods do not differ"
    );
}

#[test]
fn routes_have_the_smaller_mtu_of_both_nodes() {
    let mut nodes = cluster_nodes(3);
    (nodes[1].mtu_bytes, nodes[2].mtu_bytes) = (Some(1350), Some(9000));
    let state = first_node_routing(&nodes);
    let mtu =
        |n: usize| state.routes[&(kontiki_host::links::TABLE_MAIN, nodes[n].pod_cidr)].mtu_bytes;
    assert_eq!((mtu(1), mtu(2)), (Some(1350), None));
}

#[test]
fn the_oldest_node_keeps_an_overlapping_range() {
    let mut nodes = cluster_nodes(4);
    nodes[2].pod_cidr = "10.244.2.0/25".parse().expect("valid");
    nodes[3].pod_cidr = "10.9.0.0/24".parse().expect("valid");
    let p = plan_in_mode(NetworkMode::Vxlan, &nodes).expect("the first node has no conflict");
    assert_eq!(p.excluded_nodes.keys().collect::<Vec<_>>(), ["n3", "n4"]);
    assert!(
        p.excluded_nodes["n3"]
            .to_string()
            .contains("overlaps that of node n2")
    );
    assert!(
        p.excluded_nodes["n4"]
            .to_string()
            .contains("--network-pod-cidr")
    );
    assert_eq!(main_routes(&p).len(), 2, "its own range and that of n2");

    // A wider range of a newer node does not exclude the ranges inside of it.
    nodes[3].pod_cidr = "10.244.0.0/20".parse().expect("valid");
    let p = plan_in_mode(NetworkMode::Vxlan, &nodes).expect("the first node is older");
    assert!(matches!(
        &p.excluded_nodes["n4"],
        ExclusionReason::OverlappingRange { .. }
    ));

    nodes[0].creation_timestamp = "2027-01-01T00:00:00Z".into();
    nodes[0].pod_cidr = nodes[1].pod_cidr;
    let plan = plan_in_mode(NetworkMode::Vxlan, &nodes).expect_err("it is the newer one now");
    assert!(matches!(plan, ExclusionReason::OverlappingRange { other, .. } if other == "n2"));
}

#[test]
fn a_replaced_machine_is_reached_and_a_duplicate_address_is_not() {
    let mut nodes = cluster_nodes(3);
    nodes[1].address = nodes[0].address;
    let plan = plan_in_mode(NetworkMode::Vxlan, &nodes).expect("there is no conflict");
    assert!(matches!(
        plan.excluded_nodes["n2"],
        ExclusionReason::SameAddressAsLocalNode(_)
    ));

    let before = first_node_routing(&cluster_nodes(2));
    let mut nodes = cluster_nodes(2);
    nodes[1].address = Some([198, 51, 100, 99].into());
    nodes[1].location = nodes[1].address.map(Location::at);
    let after = first_node_routing(&nodes);
    assert_ne!(before.fdb, after.fdb);
    nodes[1].address = None;
    let plan = plan_in_mode(NetworkMode::Vxlan, &nodes).expect("there is no conflict");
    assert_eq!(plan.excluded_nodes["n2"], ExclusionReason::NoAddress);
}

#[test]
fn ipv6_addresses_of_nodes_have_different_mac_addresses() {
    let addresses = (0..40).flat_map(|net| {
        (0..250).map(move |host| IpAddr::from([0x2001, 0xdb8, 0, net, 0, 0, 0, host]))
    });
    assert_eq!(
        addresses.map(vxlan_mac).collect::<BTreeSet<_>>().len(),
        10_000
    );
    // Nodes that run different versions must compute the same MAC address.
    assert_eq!(
        vxlan_mac("2001:db8::1".parse().expect("valid")).to_string(),
        "0e:b7:a3:47:6d:75"
    );
}

/// Nodes as in [`cluster_nodes`] that have published WireGuard keys.
fn wireguard_cluster(count: u8) -> Vec<NetworkNode> {
    let mut nodes = cluster_nodes(count);
    for (node, number) in nodes.iter_mut().zip(1..) {
        node.mode = Some(NetworkMode::WireGuard);
        node.wireguard_key = Some(WireGuardPublicKey([number; 32]));
    }
    nodes
}

/// The routing state of the first of `count` nodes with WireGuard.
pub(crate) fn first_node_wireguard_routing(count: u8) -> RoutingState {
    let planned = plan_in_mode(NetworkMode::WireGuard, &wireguard_cluster(count));
    planned.expect("there is no conflict").routing
}

/// Each peer with the first byte of its key, its endpoint and its allowed IPs.
fn peers(plan: &NetworkPlan) -> Vec<String> {
    let peers = plan.routing.peers.iter();
    peers
        .map(|(key, peer)| {
            format!(
                "{} {} {:?}",
                key.0[0],
                peer.endpoint.expect("planned"),
                peer.allowed_ips
            )
        })
        .collect()
}

fn routes_to_nodes(plan: &NetworkPlan) -> Vec<String> {
    let routes = plan
        .routing
        .routes
        .values()
        .filter(|r| r.table == POD_TO_NODE_ROUTE_TABLE);
    routes
        .map(|r| format!("{} {:?}", r.destination, r.kind))
        .collect()
}

#[test]
fn wireguard_peers_are_allowed_their_pods_and_their_own_address() {
    let master = IpAddr::from([192, 0, 2, 3]);
    let plan = plan_with_masters(NetworkMode::WireGuard, &wireguard_cluster(3), &[master])
        .expect("there is no conflict");
    let expected = [
        "2 198.51.100.2:8473 {10.244.2.0/24, 198.51.100.2/32}",
        "3 192.0.2.3:8473 {10.244.3.0/24, 192.0.2.3/32}",
    ];
    assert_eq!(peers(&plan), expected);
    assert_eq!(
        main_routes(&plan),
        [
            "10.244.0.0/16",
            "10.244.2.0/24 kontiki-wg",
            "10.244.3.0/24 kontiki-wg"
        ]
    );
    assert_eq!(routes_to_nodes(&plan), ["198.51.100.2/32 Unicast"]);
    assert_eq!((plan.vxlan, plan.routing.rules.len()), (None, 1));
}

#[test]
fn nodes_without_wireguard_are_unreachable_from_pods() {
    let mut nodes = wireguard_cluster(3);
    (nodes[1].mode, nodes[1].wireguard_key) = (Some(NetworkMode::Vxlan), None);
    (nodes[2].mode, nodes[2].wireguard_key) = (None, None);
    let plan = plan_in_mode(NetworkMode::WireGuard, &nodes).expect("there is no conflict");
    assert!(matches!(
        plan.excluded_nodes["n2"],
        ExclusionReason::NoTransport { .. }
    ));
    assert_eq!(plan.excluded_nodes["n3"], ExclusionReason::NoWireGuardKey);
    assert_eq!(main_routes(&plan), ["10.244.0.0/16"]);
    assert_eq!(
        routes_to_nodes(&plan),
        ["192.0.2.3/32 Unreachable", "198.51.100.2/32 Unreachable"]
    );
}

#[test]
fn keys_and_addresses_belong_to_one_peer() {
    let mut nodes = wireguard_cluster(6);
    // n3 is a copy of the machine n2, n5 has replaced the machine n4, and n6 claims the address of
    // a pod.
    nodes[2].wireguard_key = nodes[1].wireguard_key;
    (nodes[4].address, nodes[4].location) = (nodes[3].address, nodes[3].location.clone());
    nodes[5].address = Some([10, 244, 2, 7].into());
    let plan = plan_in_mode(NetworkMode::WireGuard, &nodes).expect("there is no conflict");
    assert_eq!(
        plan.excluded_nodes["n3"],
        ExclusionReason::DuplicateKey { other: "n2".into() }
    );
    let expected = [
        "2 198.51.100.2:8473 {10.244.2.0/24, 198.51.100.2/32}",
        "4 198.51.100.4:8473 {10.244.4.0/24}",
        "5 198.51.100.4:8473 {10.244.5.0/24, 198.51.100.4/32}",
        "6 198.51.100.6:8473 {10.244.6.0/24}",
    ];
    assert_eq!(peers(&plan), expected);
}

#[test]
fn only_a_cluster_with_sites_sends_the_packets_of_hosts_to_a_claimed_address() {
    let mut nodes = cluster_nodes(2);
    let claimed = IpAddr::from([10, 0, 0, 53]);
    for node in &mut nodes {
        node.site_policy = SitePolicy::Allowed;
    }
    nodes[1].address = Some(claimed);
    nodes[1].location = Some(Location {
        address: claimed,
        external_address: Some([203, 0, 113, 2].into()),
        site: Some("elsewhere".into()),
    });
    let plan = plan_in_mode(NetworkMode::Vxlan, &nodes).expect("there is no conflict");
    assert_eq!(
        Vec::from_iter(plan.routing.fdb.values().map(ToString::to_string)),
        ["203.0.113.2"]
    );
    assert!(!main_routes(&plan).concat().contains("10.0.0.53"));
}

#[test]
fn vxlan_connects_two_sites_only_if_neither_node_refuses() {
    use SitePolicy::{Allowed, Inherited, Refused};
    let mut nodes = cluster_nodes(2);
    nodes[1].location.as_mut().expect("there").site = Some("elsewhere".into());
    for (policies, is_connected) in [
        ([Refused, Refused], false),
        ([Inherited, Refused], false),
        ([Refused, Allowed], false),
        ([Inherited, Inherited], true),
        ([Allowed, Inherited], true),
    ] {
        [nodes[0].site_policy, nodes[1].site_policy] = policies;
        let plan = plan_in_mode(NetworkMode::Vxlan, &nodes).expect("there is no conflict");
        assert_eq!(!plan.routing.fdb.is_empty(), is_connected, "{policies:?}");
        let to_node = &plan.routing.routes[&(
            POD_TO_NODE_ROUTE_TABLE,
            "198.51.100.2/32".parse().expect("valid"),
        )];
        assert_eq!(to_node.kind == RouteKind::Unreachable, !is_connected);
    }
}

#[test]
fn pods_reach_a_master_in_another_site_through_wireguard() {
    let mut nodes = wireguard_cluster(2);
    let master = nodes[1].address.expect("there");
    let is_tunnelled = |nodes: &[NetworkNode]| {
        let plan =
            plan_with_masters(NetworkMode::WireGuard, nodes, &[master]).expect("no conflict");
        let route = plan
            .routing
            .routes
            .get(&(POD_TO_NODE_ROUTE_TABLE, master.into()));
        assert!(!main_routes(&plan).concat().contains(&master.to_string()));
        route.is_some_and(|route| route.link == WIREGUARD_LINK)
    };
    assert!(!is_tunnelled(&nodes));
    nodes[1].location.as_mut().expect("there").site = Some("elsewhere".into());
    assert!(is_tunnelled(&nodes));
}
