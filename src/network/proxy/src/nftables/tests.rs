//! Unit and property tests of the service proxy's nftables backend, against an in-memory nftables.
//! A frontend is an address and port of a Service, a route is its forwarding rule, and a plan is
//! the set of all routes.
//!
//! The 0 passed to `set_routes` is the Service's creation time in seconds; the empty set passed to
//! `replace` is the load balancer IPs.

use kontiki_host::FakeNft;
use kontiki_host::nft::FakeTable;
use proptest::prelude::*;

use super::*;
use crate::plan::{Frontend, Masquerade, PacketTarget, PlannedEndpoint, Protocol, ServiceName};

fn config() -> NftablesConfig {
    NftablesConfig {
        service_cidr: "10.96.0.0/12".parse().expect("valid"),
        cluster_cidr: Some("10.244.0.0/16".parse().expect("valid")),
        node_ip: [192, 0, 2, 1].into(),
        local_vips: vec![LocalVip {
            ip: [10, 96, 0, 10].into(),
            protocol: Protocol::Udp,
            port: 53,
            target_port: 10053,
        }],
        host_ports: vec![6443, 10250],
        allows_cloud_metadata: false,
        ipvs_balances_cluster_ips: false,
        has_other_proxy: false,
    }
}

fn any_target() -> impl Strategy<Value = PacketTarget> {
    let endpoint = (1u8..20, any::<bool>()).prop_map(|(n, local)| PlannedEndpoint {
        ip: [10, 244, 0, n].into(),
        port: 80,
        local,
    });
    let endpoints = proptest::collection::btree_set(endpoint, 1..12);
    prop_oneof![
        1 => Just(PacketTarget::Reject),
        1 => Just(PacketTarget::Drop),
        5 => endpoints.prop_map(|e| PacketTarget::Endpoints(e.into_iter().collect())),
    ]
}

/// Few addresses and ports, so that Services often conflict.
fn any_frontend() -> impl Strategy<Value = Frontend> {
    let address = prop_oneof![
        Just(None),
        Just(Some([10, 96, 0, 20].into())),
        Just(Some([198, 51, 100, 1].into())),
    ];
    let protocol = prop_oneof![Just(Protocol::Tcp), Just(Protocol::Udp)];
    (address, protocol, 80u16..82).prop_map(|(address, protocol, port)| Frontend {
        address,
        protocol,
        port,
    })
}

fn any_route() -> impl Strategy<Value = ServiceRoute> {
    let scheduler = prop_oneof![Just(Scheduler::Default), Just(Scheduler::Sh)];
    (
        (
            any::<bool>(),
            any_target(),
            proptest::option::of(any_target()),
            any::<bool>(),
        ),
        (any::<bool>(), proptest::option::of(1u32..3), scheduler),
    )
        .prop_map(
            |(
                (internal, target, external_target, masquerade_all),
                (has_source_ranges, affinity_seconds, scheduler),
            )| {
                ServiceRoute {
                    service: Arc::new(ServiceName::default()),
                    is_cluster_ip_in_service_cidr: internal,
                    target,
                    masquerade: if masquerade_all {
                        Masquerade::All
                    } else {
                        Masquerade::NonPodClients
                    },
                    external_clients_target: external_target,
                    source_ranges: if has_source_ranges {
                        vec!["192.0.2.0/24".parse().expect("valid")]
                    } else {
                        Vec::new()
                    },
                    affinity_seconds,
                    scheduler,
                    cluster_address_for_scheduler: None,
                }
            },
        )
}

type Routes = Vec<(Frontend, Arc<ServiceRoute>)>;

fn any_routes() -> impl Strategy<Value = Routes> {
    proptest::collection::vec((any_frontend(), any_route().prop_map(Arc::new)), 0..6)
}

fn block_on<F: Future>(f: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a runtime")
        .block_on(f)
}

fn plan_of(routes: &Routes) -> ProxyPlan {
    let mut plan = ProxyPlan::default();
    let service = Arc::new(ServiceName::default());
    plan.set_routes(&service, 0, routes.clone(), &mut RouteChanges::new());
    plan
}

fn table(nft: &FakeNft) -> FakeTable {
    nft.table("ip", TABLE_NAME).expect("the table exists")
}

/// The table after a plan was programmed without an existing table.
async fn table_from_scratch(plan: &ProxyPlan) -> FakeTable {
    let nft = Arc::new(FakeNft::default());
    let mut backend = NftablesBackend::new(config(), nft.clone());
    backend.prepare().await.expect("works");
    backend
        .replace(plan, &BTreeSet::new())
        .await
        .expect("works");
    table(&nft)
}

/// The table without unused endpoint chains.
fn without_unused_chains(mut table: FakeTable) -> FakeTable {
    let used: BTreeSet<String> = table
        .maps
        .values()
        .flat_map(BTreeMap::values)
        .filter_map(|v| v.strip_prefix("goto ").map(str::to_owned))
        .collect();
    let is_endpoint_chain = |n: &str| n.contains("-random-") || n.contains("-hash-");
    table
        .chains
        .retain(|n, _| !is_endpoint_chain(n) || used.contains(n));
    table
}

#[tokio::test]
async fn hairpin_masquerading_outlasts_its_endpoint_by_a_whole_drain_interval() {
    let nft = Arc::new(FakeNft::default());
    let mut backend = NftablesBackend::new(config(), nft.clone());
    let mut plan = ProxyPlan::default();
    let replaced = backend.replace(&plan, &BTreeSet::new()).await;
    replaced.expect("works");
    let mut set_endpoint = async |backend: &mut NftablesBackend, local: bool| {
        let frontend = Frontend {
            address: Some([10, 96, 0, 20].into()),
            protocol: Protocol::Tcp,
            port: 80,
        };
        let endpoint = PlannedEndpoint {
            ip: [10, 244, u8::from(!local), 5].into(),
            port: 80,
            local,
        };
        let route = ServiceRoute::with_target(PacketTarget::Endpoints([endpoint].into()));
        let routes = vec![(frontend, Arc::new(route))];
        let mut changes = RouteChanges::new();
        plan.set_routes(&Arc::default(), 0, routes, &mut changes);
        backend.apply_changes(&changes).await.expect("works");
    };
    let is_masqueraded = || format!("{:?}", table(&nft)).contains("10.244.0.5 . 10.244.0.5");
    // In the second round the endpoint returns while its address is expiring.
    for _ in 0..2 {
        set_endpoint(&mut backend, true).await;
        assert!(is_masqueraded() && !backend.is_draining());
        set_endpoint(&mut backend, false).await;
        backend.drain().await.expect("works");
        assert!(is_masqueraded() && backend.is_draining());
    }
    backend.drain().await.expect("works");
    assert!(!is_masqueraded() && !backend.is_draining());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// After any sequence of changes, the table depends only on the last plan.
    #[test]
    fn changes_and_replacement_lead_to_the_same_table(plans in proptest::collection::vec(any_routes(), 1..6)) {
        block_on(async {
            let nft = Arc::new(FakeNft::default());
            let mut backend = NftablesBackend::new(config(), nft.clone());
            let mut plan = ProxyPlan::default();
            backend.replace(&plan, &BTreeSet::new()).await.expect("works");
            let service = Arc::new(ServiceName::default());
            for routes in plans {
                let mut changes = RouteChanges::new();
                plan.set_routes(&service, 0, routes, &mut changes);
                if let Err(e) = backend.apply_changes(&changes).await {
                    return Err(TestCaseError::fail(kontiki_base::error_chain(&e)));
                }
                while backend.is_draining() {
                    backend.drain().await.expect("works");
                }
                prop_assert_eq!(without_unused_chains(table(&nft)), table_from_scratch(&plan).await);
            }
            Ok(())
        })?;
    }

    /// The table also depends only on the last plan if the proxy restarts in between.
    #[test]
    fn a_restart_leads_to_the_same_table(before in any_routes(), after in any_routes()) {
        block_on(async {
            let (before, after) = (plan_of(&before), plan_of(&after));
            let nft = Arc::new(FakeNft::default());
            NftablesBackend::new(config(), nft.clone()).replace(&before, &BTreeSet::new()).await.expect("works");
            let table_before = table(&nft);
            let mut next = NftablesBackend::new(config(), nft.clone());
            next.prepare().await.expect("works");
            prop_assert_eq!(table(&nft), table_before, "preparing changes no service");
            if let Err(e) = next.replace(&after, &BTreeSet::new()).await {
                return Err(TestCaseError::fail(kontiki_base::error_chain(&e)));
            }
            prop_assert_eq!(table(&nft), table_from_scratch(&after).await);
            Ok(())
        })?;
    }
}

fn routes_to(endpoints: &[[u8; 4]]) -> Routes {
    let endpoint = |ip: &[u8; 4]| PlannedEndpoint {
        ip: (*ip).into(),
        port: 8080,
        local: false,
    };
    let frontend = Frontend {
        address: Some([10, 96, 1, 1].into()),
        protocol: Protocol::Tcp,
        port: 80,
    };
    let target = PacketTarget::Endpoints(endpoints.iter().map(endpoint).collect());
    let route = ServiceRoute::with_target(target);
    vec![(frontend, Arc::new(route))]
}

#[tokio::test]
async fn a_change_of_endpoints_changes_elements_only() {
    let nft = Arc::new(FakeNft::default());
    let mut backend = NftablesBackend::new(config(), nft.clone());
    let (a, b, c) = ([10, 244, 0, 1], [10, 244, 0, 2], [10, 244, 0, 3]);
    let mut plan = plan_of(&routes_to(&[a, b]));
    backend
        .replace(&plan, &BTreeSet::new())
        .await
        .expect("works");
    let service = Arc::new(ServiceName::default());
    let mut changes = RouteChanges::new();
    plan.set_routes(&service, 0, routes_to(&[a, c]), &mut changes);
    backend.apply_changes(&changes).await.expect("works");
    let want = "delete element ip kontiki-proxy tcp-endpoints { 10.96.1.1 . 80 . 196609 }\n\
                add element ip kontiki-proxy tcp-endpoints { 10.96.1.1 . 80 . 196609 : 10.244.0.3 . 8080 }\n";
    assert_eq!(nft.transactions().last().map(String::as_str), Some(want));
    backend
        .apply_changes(&RouteChanges::new())
        .await
        .expect("works");
    let count = nft.transactions().len();
    assert_eq!(count, 2, "nothing changed, nothing was run");
}

#[tokio::test]
async fn only_many_endpoints_need_a_verdict_and_the_number_zero_always_exists() {
    for count in 1..=10 {
        let endpoints = Vec::from_iter((1..=count).map(|n| [10, 244, 0, n]));
        let table = table_from_scratch(&plan_of(&routes_to(&endpoints))).await;
        assert_eq!(table.maps["service-ips"].is_empty(), count <= 8, "{count}");
        assert_eq!(table.sets["cluster-ips"].len(), 1);
        assert!(table.maps["tcp-endpoints"].contains_key("10.96.1.1 . 80 . 0"));
    }
}

/// Packets find it there while the change of its scheduler adds or removes its verdict.
#[tokio::test]
async fn a_cluster_ip_that_hashes_sources_stays_in_the_set_of_cluster_ips() {
    let mut routes = routes_to(&[[10, 244, 0, 1], [10, 244, 0, 2]]);
    Arc::make_mut(&mut routes[0].1).scheduler = Scheduler::Sh;
    let table = table_from_scratch(&plan_of(&routes)).await;
    assert_eq!(table.maps["service-ips"].len(), 1);
    assert_eq!(table.sets["cluster-ips"].len(), 1);
}

#[test]
fn schedulers_that_count_connections_are_not_supported() {
    for (name, supported) in [("sh", true), ("mh", true), ("wlc", false), ("rr", false)] {
        let scheduler = Scheduler::parse(name).expect("a known scheduler");
        assert_eq!(endpoint_chain::supports(scheduler), supported, "{name}");
    }
}

#[tokio::test]
async fn both_backends_serve_node_ports_on_localhost_unless_another_proxy_runs() {
    for (has_ipvs, has_other_proxy) in [(false, false), (true, false), (false, true)] {
        let nft = Arc::new(FakeNft::default());
        let config = NftablesConfig {
            ipvs_balances_cluster_ips: has_ipvs,
            has_other_proxy,
            ..config()
        };
        let mut backend = NftablesBackend::new(config, nft.clone());
        backend.prepare().await.expect("works");
        let script = nft.transactions().concat();
        for rule in [
            "nat-output ip daddr 127.0.0.1 ip saddr 127.0.0.1 jump localhost\n",
            "localhost-node-ports meta l4proto . th dport vmap @node-ports\n",
        ] {
            assert_eq!(script.contains(rule), !has_other_proxy, "{rule}");
        }
        assert!(!script.contains("nat-prerouting ip daddr 127."));
    }
}
