//! Tests that the service proxy recovers from failed updates, removed rules and ports in use, on a
//! fake host.

use std::time::Duration;

use crate::{LocalVip, Protocol, Proxy, ProxyConfig, ProxyFamily};
use kontiki_api::catalogue::known;
use kontiki_base::testing::Wait;
use kontiki_base::{IpFamily, Metrics, Tasks};
use kontiki_config::ProxyMode;
use kontiki_host::{HostNetwork, Nft, Sysctls, UdpFlow};
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;

fn put_service(api: &FakeApi, name: &str, ip: &str) {
    api.put(
        known::services(),
        json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"type": "ClusterIP", "clusterIP": "10.96.0.20", "externalIPs": [ip], "ports": [{"port": 80}]}}),
    );
}

fn config() -> ProxyConfig {
    ProxyConfig {
        mode: ProxyMode::Nftables,
        ..ProxyConfig::new("n1", ProxyFamily::ipv4([192, 0, 2, 1].into()).into())
    }
}

/// The clock is paused, and advances while all tasks are waiting.
const WAIT: Wait = Wait::at_most(Duration::from_secs(600));

#[tokio::test(start_paused = true)]
async fn failed_updates_are_retried_and_removed_rules_restored() {
    let (host, fakes) = HostNetwork::fake();
    let (api, tasks, metrics) = (FakeApi::default(), Tasks::default(), Metrics::default());
    put_service(&api, "a", "198.51.100.1");
    let proxy = Proxy::start(config(), &api.informers(&tasks), &host, &tasks, &metrics)
        .await
        .expect("it starts");
    // The Services have no endpoints, so programming one adds its external IP to the set of
    // addresses whose packets are rejected.
    let refused = |ip: &str| {
        let table = fakes.nft.table("ip", "kontiki-proxy");
        table.is_some_and(|t| t.sets["refused-ips"].contains(&format!("{ip} . tcp . 80")))
    };
    proxy.synced().await;
    assert!(refused("198.51.100.1"));

    fakes.nft.fail_next(3);
    put_service(&api, "b", "198.51.100.2");
    WAIT.until("the proxy has recovered", async || !proxy.is_synced())
        .await;
    WAIT.until("the proxy has recovered", async || proxy.is_synced())
        .await;
    assert!(refused("198.51.100.1") && refused("198.51.100.2"));
    assert!(
        metrics
            .encode()
            .contains("kubeproxy_sync_proxy_rules_failures_total 3"),
        "{}",
        metrics.encode()
    );

    fakes
        .nft
        .run("delete table ip kontiki-proxy")
        .await
        .expect("the table is deleted, as by another program");
    WAIT.until("the proxy has recovered", async || refused("198.51.100.2"))
        .await;
    tasks.stop().await;
    assert_eq!(tasks.failure(), None);
    assert!(
        refused("198.51.100.2"),
        "the rules stay after the proxy has stopped"
    );
}

#[tokio::test]
async fn the_proxy_does_not_start_if_it_cannot_reject_packets() {
    let (host, fakes) = HostNetwork::fake();
    let (api, tasks) = (FakeApi::default(), Tasks::default());
    fakes.nft.fail_next(1);
    let result = Proxy::start(
        config(),
        &api.informers(&tasks),
        &host,
        &tasks,
        &Metrics::default(),
    )
    .await;
    assert!(result.is_err());
    assert!(
        kontiki_host::Links::link(&*fakes.links, "kontiki-svc")
            .await
            .expect("works")
            .is_none(),
        "the Service interface and its route are not created either"
    );
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_health_check_port_in_use_is_opened_later() {
    let taken = std::net::TcpListener::bind("0.0.0.0:0").expect("a free port");
    let port = taken.local_addr().expect("a local address").port();
    let (host, _) = HostNetwork::fake();
    let (api, tasks) = (FakeApi::default(), Tasks::default());
    api.put(
        known::services(),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a", "namespace": "default"},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.20", "externalTrafficPolicy": "Local",
                 "healthCheckNodePort": port, "ports": [{"port": 80}]}}),
    );
    let proxy = Proxy::start(
        config(),
        &api.informers(&tasks),
        &host,
        &tasks,
        &Metrics::default(),
    )
    .await;
    proxy.expect("it starts").synced().await;
    drop(taken);
    WAIT.until("the proxy has recovered", async || {
        std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
    })
    .await;
    tasks.stop().await;
    assert_eq!(tasks.failure(), None);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_registers_again_does_not_keep_its_zone() {
    let (host, fakes) = HostNetwork::fake();
    let (api, tasks, metrics) = (FakeApi::default(), Tasks::default(), Metrics::default());
    let labels = json!({"topology.kubernetes.io/zone": "a"});
    api.put(
        known::nodes(),
        json!({"metadata": {"name": "n1", "labels": labels}}),
    );
    put_service(&api, "s", "198.51.100.1");
    let endpoint = |ip: &str, zone: &str| json!({"addresses": [ip], "conditions": {"ready": true}, "hints": {"forZones": [{"name": zone}]}});
    api.put(
        known::endpointslices(),
        json!({"metadata": {"name": "s", "namespace": "default", "labels": {"kubernetes.io/service-name": "s"}},
        "addressType": "IPv4", "ports": [{"name": "", "protocol": "TCP", "port": 80}],
        "endpoints": [endpoint("10.244.1.1", "a"), endpoint("10.244.2.1", "b")]}),
    );
    let proxy = Proxy::start(config(), &api.informers(&tasks), &host, &tasks, &metrics)
        .await
        .expect("it starts");
    let is_used = |ip: &str| format!("{:?}", fakes.nft.table("ip", "kontiki-proxy")).contains(ip);
    proxy.synced().await;
    assert!(is_used("10.244.1.1") && !is_used("10.244.2.1"));
    api.remove(known::nodes(), "", "n1");
    api.put(known::nodes(), json!({"metadata": {"name": "n1"}}));
    WAIT.until("the proxy has recovered", async || is_used("10.244.2.1"))
        .await;
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_start_tunes_conntrack_and_keeps_the_flows_of_waiting_dns_requests() {
    let (host, fakes) = HostNetwork::fake();
    let (api, tasks) = (FakeApi::default(), Tasks::default());
    let timeout = "net/netfilter/nf_conntrack_tcp_timeout_close_wait";
    Sysctls::set(&*fakes.sysctls, timeout, "60").expect("it is a fake");
    let flow_to = |ip: [u8; 4]| UdpFlow {
        family: IpFamily::V4,
        address: Some(ip.into()),
        port: 53,
        endpoint: Some(ip.into()),
    };
    // Flows are deleted in the order of their addresses, so the stale one comes last.
    let (dns_ip, stale_ip) = ([10, 96, 0, 10], [10, 96, 0, 99]);
    fakes.conntrack.add(flow_to(dns_ip));
    fakes.conntrack.add(flow_to(stale_ip));
    let mut config = config();
    config.local_vips.push(LocalVip {
        ip: dns_ip.into(),
        protocol: Protocol::Udp,
        port: 53,
        target_port: 10053,
    });
    Proxy::start(
        config,
        &api.informers(&tasks),
        &host,
        &tasks,
        &Metrics::default(),
    )
    .await
    .expect("it starts");
    let value = Sysctls::get(&*fakes.sysctls, timeout).expect("it is a fake");
    assert_eq!(value, "3600");
    let has_deleted = async || !fakes.conntrack.deleted().is_empty();
    WAIT.until("a flow is deleted", has_deleted).await;
    assert_eq!(fakes.conntrack.deleted(), [flow_to(stale_ip)]);
    tasks.stop().await;
}
