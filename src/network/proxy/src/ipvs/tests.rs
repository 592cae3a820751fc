//! Unit tests of the service proxy's IPVS backend, against an in-memory kernel.
//!
//! `replace` programs a whole plan. Its second argument, the node's load balancer addresses, is
//! empty in these tests.

use ipvs_rs::fake::Kernel;
use ipvs_rs::{IpvsDestination, VirtualService};
use kontiki_host::{FakeNft, FakeSysctls, Nft};

use super::*;
use crate::nftables::NftablesConfig;
use crate::plan::{Frontend, PacketTarget, PlannedEndpoint, Protocol, ServiceName};

/// The pod range of the node under test.
const LOCAL_POD_PREFIX: [u8; 3] = [10, 244, 200];

fn service_cidr() -> IpNet {
    "10.96.0.0/12".parse().expect("valid")
}

async fn backend(kernel: &Kernel, nft: &Arc<FakeNft>) -> IpvsBackend {
    let config = NftablesConfig {
        service_cidr: service_cidr(),
        cluster_cidr: Some("10.244.0.0/16".parse().expect("valid")),
        node_ip: [192, 0, 2, 1].into(),
        local_vips: Vec::new(),
        host_ports: Vec::new(),
        allows_cloud_metadata: false,
        ipvs_balances_cluster_ips: true,
        has_other_proxy: false,
    };
    let ipvs = kernel.connect().await.expect("it has IPVS");
    let nftables = NftablesBackend::new(config, nft.clone());
    let mut backend = IpvsBackend::new(
        ipvs,
        Arc::new(FakeSysctls::default()),
        nftables,
        service_cidr(),
    );
    backend.prepare().await.expect("works");
    backend
}

/// Sets a Service with this cluster IP and these endpoints.
fn set_service(
    plan: &mut ProxyPlan,
    name: &str,
    ip: [u8; 4],
    endpoints: &[[u8; 4]],
) -> RouteChanges {
    let service = Arc::new(ServiceName {
        namespace: "default".into(),
        name: name.into(),
    });
    let endpoint = |ip: &[u8; 4]| PlannedEndpoint {
        ip: (*ip).into(),
        port: 8080,
        local: ip.starts_with(&LOCAL_POD_PREFIX),
    };
    let route = ServiceRoute {
        service: service.clone(),
        ..ServiceRoute::with_target(PacketTarget::Endpoints(
            endpoints.iter().map(endpoint).collect(),
        ))
    };
    let frontend = Frontend {
        address: Some(ip.into()),
        protocol: Protocol::Tcp,
        port: 80,
    };
    let routes = if endpoints.is_empty() {
        Vec::new()
    } else {
        vec![(frontend, Arc::new(route))]
    };
    let mut changes = RouteChanges::new();
    // 0 is the Service's creation time, in seconds.
    plan.set_routes(&service, 0, routes, &mut changes);
    changes
}

/// The virtual services of the kernel, as `address: destinations`.
async fn virtual_services(kernel: &Kernel) -> Vec<String> {
    let ipvs = kernel.connect().await.expect("it has IPVS");
    let table = ipvs.services_with_destinations().await.expect("works");
    let line = |(entry, destinations): (ipvs_rs::ServiceEntry, Vec<ipvs_rs::DestinationEntry>)| {
        let all = destinations.iter();
        let all = all.map(|d| format!("{}={}", d.destination.address.ip(), d.destination.weight));
        format!(
            "{}: {}",
            entry.service.key,
            all.collect::<Vec<_>>().join(" ")
        )
    };
    let mut lines: Vec<String> = table.into_iter().map(line).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn virtual_services_that_another_program_removes_are_missed() {
    let (kernel, nft) = (Kernel::default(), Arc::new(FakeNft::default()));
    let ipvs = kernel.connect().await.expect("it has IPVS");
    let mut plan = ProxyPlan::default();
    set_service(&mut plan, "a", [10, 96, 0, 20], &[[10, 244, 0, 1]]);
    set_service(&mut plan, "b", [10, 96, 0, 21], &[[10, 244, 0, 2]]);
    let mut backend = backend(&kernel, &nft).await;
    backend
        .replace(&plan, &BTreeSet::new())
        .await
        .expect("works");
    let last = *backend.programmed.last().expect("there are two");
    for (command, is_cleared) in [
        (IpvsCommand::DeleteService(last), false),
        (IpvsCommand::Flush, true),
    ] {
        assert!(backend.rules_exist().await.expect("works"));
        ipvs.run(&command).await.expect("works");
        assert_eq!(backend.is_cleared().await, is_cleared);
        assert!(!backend.rules_exist().await.expect("works"));
        backend
            .replace(&plan, &BTreeSet::new())
            .await
            .expect("works");
    }
    let changes = set_service(&mut plan, "a", [10, 96, 0, 20], &[]);
    backend.apply_changes(&changes).await.expect("works");
    backend.drain().await.expect("works");
    assert!(!backend.is_cleared().await);
    assert!(backend.rules_exist().await.expect("works"));
}

#[tokio::test]
async fn virtual_services_outside_of_the_service_range_are_kept() {
    let (kernel, nft) = (Kernel::default(), Arc::new(FakeNft::default()));
    let ipvs = kernel.connect().await.expect("it has IPVS");
    let address = "192.0.2.7:80".parse().expect("valid");
    let foreign = VirtualService::new((ipvs_rs::Protocol::Tcp, address), ipvs_rs::Scheduler::WLC);
    let server = IpvsDestination::new("10.0.0.9:80".parse().expect("valid"));
    let commands = [
        IpvsCommand::SetService(foreign.clone()),
        IpvsCommand::SetDestination(foreign.key, server),
    ];
    ipvs.run_all(&commands).await.expect("works");
    let before = virtual_services(&kernel).await;

    let mut plan = ProxyPlan::default();
    set_service(&mut plan, "a", [10, 96, 0, 20], &[[10, 244, 0, 1]]);
    let mut first = backend(&kernel, &nft).await;
    first.replace(&plan, &BTreeSet::new()).await.expect("works");
    assert_eq!(virtual_services(&kernel).await.len(), 2);
    set_service(&mut plan, "a", [10, 96, 0, 20], &[]);
    let mut next = backend(&kernel, &nft).await;
    next.replace(&plan, &BTreeSet::new()).await.expect("works");
    assert!(next.is_draining());
    next.drain().await.expect("works");
    assert!(!next.is_draining());
    assert_eq!(virtual_services(&kernel).await, before);
}

#[tokio::test]
async fn a_restart_does_not_change_current_services() {
    let (kernel, nft) = (Kernel::default(), Arc::new(FakeNft::default()));
    let mut plan = ProxyPlan::default();
    set_service(
        &mut plan,
        "a",
        [10, 96, 0, 20],
        &[[10, 244, 0, 1], [10, 244, 0, 2]],
    );
    let mut first = backend(&kernel, &nft).await;
    first.replace(&plan, &BTreeSet::new()).await.expect("works");
    let mut next = backend(&kernel, &nft).await;
    let before = kernel.change_count();
    next.replace(&plan, &BTreeSet::new()).await.expect("works");
    assert_eq!(kernel.change_count(), before);
    let changes = set_service(
        &mut plan,
        "a",
        [10, 96, 0, 20],
        &[[10, 244, 0, 2], [10, 244, 0, 3]],
    );
    next.apply_changes(&changes).await.expect("works");
    let services = virtual_services(&kernel).await.join("\n");
    for part in ["10.244.0.1=0", "10.244.0.2=1", "10.244.0.3=1"] {
        assert!(services.contains(part), "{services}");
    }
}

/// Regression test for kubernetes#73382, where every change read and wrote all endpoints.
#[tokio::test]
async fn a_changed_endpoint_is_a_single_message() {
    let (kernel, nft) = (Kernel::default(), Arc::new(FakeNft::default()));
    let all: Vec<[u8; 4]> = (0..20u8)
        .flat_map(|a| (0..250).map(move |b| [10, 244, a, b]))
        .collect();
    let mut plan = ProxyPlan::default();
    set_service(&mut plan, "a", [10, 96, 0, 20], &all);
    let mut backend = backend(&kernel, &nft).await;
    let programmed = backend.replace(&plan, &BTreeSet::new()).await;
    programmed.expect("works");
    let before = kernel.change_count();
    let changes = set_service(&mut plan, "a", [10, 96, 0, 20], &all[1..]);
    backend.apply_changes(&changes).await.expect("works");
    assert_eq!(kernel.change_count() - before, 1);
}

#[tokio::test]
async fn a_new_local_endpoint_does_not_prevent_the_repair_of_a_removed_table() {
    let (kernel, nft) = (Kernel::default(), Arc::new(FakeNft::default()));
    let mut backend = backend(&kernel, &nft).await;
    let removed = nft.run("delete table ip kontiki-proxy").await;
    removed.expect("the table is deleted, as by another program");
    let mut plan = ProxyPlan::default();
    let changes = set_service(&mut plan, "a", [10, 96, 0, 20], &[[10, 244, 200, 1]]);
    assert!(backend.apply_changes(&changes).await.is_err());
    let repaired = backend.replace(&plan, &BTreeSet::new()).await;
    repaired.expect("works");
    assert_eq!(virtual_services(&kernel).await.len(), 1);
}

#[tokio::test]
async fn the_timeouts_follow_those_that_connection_tracking_gets_after_the_start() {
    let kernel = Kernel::default();
    let mut backend = backend(&kernel, &Arc::new(FakeNft::default())).await;
    let established = CONNTRACK_TIMEOUTS[0];
    backend.sysctls.set(established, "86400").expect("works");
    let (plan, no_ips) = (ProxyPlan::default(), BTreeSet::new());
    backend.replace(&plan, &no_ips).await.expect("works");
    let timeouts = backend.ipvs.timeouts().await.expect("works");
    assert_eq!(timeouts.tcp, Duration::from_hours(24));
}
