//! Tests that the service proxy blocks pods from the cloud's metadata service and from the ports
//! between machines, in network namespaces.

use std::io::ErrorKind;
use std::net::Ipv4Addr;

use crate::ProxyConfig;
use kontiki_reconcile::fake::FakeApi;

use crate::tests::netns::cluster::{TestProxy, config};
use crate::tests::netns::node::{
    TIMEOUT, TestNode, WAIT, pod_ip, start_server, tcp_request, udp_request,
};

const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

#[test]
#[ignore = "needs root"]
fn the_metadata_service_is_blocked_for_pods_by_default() {
    let (test_node, api) = (TestNode::new(), FakeApi::default());
    test_node
        .external_host
        .ip("addr add 169.254.169.254/32 dev eth0");
    test_node
        .external_host
        .ip("route add 10.244.0.0/24 via 192.0.2.1");
    // "cloud" is the name that the server puts in its responses.
    for port in [53, 80] {
        start_server(&test_node.external_host, "cloud", METADATA, port);
    }
    let request =
        |port: u16| tcp_request(&test_node.pods[0], &format!("{METADATA}:{port}"), TIMEOUT);

    let proxy = TestProxy::start(&test_node, &api);
    let refused = request(80).expect_err("pods are blocked from the metadata service");
    assert_eq!(refused.kind(), ErrorKind::HostUnreachable);
    assert!(tcp_request(&test_node.node, "169.254.169.254:80", TIMEOUT).is_ok());
    // On some clouds the DNS server has the same address.
    assert!(request(53).is_ok());
    assert!(udp_request(&test_node.pods[0], "169.254.169.254:53", TIMEOUT).is_ok());
    for table in ["inet kontiki-metadata", "arp kontiki-proxy"] {
        let nft = |verb: &str| {
            let mut command = std::process::Command::new("nft");
            command.arg(format!("{verb} table {table}"));
            let output = test_node.node.run_inside(move || command.output());
            output.expect("nft runs").status.success()
        };
        assert!(nft("delete"));
        WAIT.until_blocking("the table is restored", || nft("list"));
    }
    proxy.stop();
    assert!(
        request(80).is_err(),
        "the rule stays after the proxy has stopped"
    );

    let with_access = ProxyConfig {
        allows_metadata_access: true,
        ..config()
    };
    let _proxy = TestProxy::start_with(with_access, &test_node, &api);
    assert!(request(80).is_ok());
}

#[test]
#[ignore = "needs root"]
fn pods_do_not_reach_the_ports_of_raft_peers_and_the_machine_api() {
    let (test_node, api) = (TestNode::new(), FakeApi::default());
    test_node
        .external_host
        .ip("addr add 192.0.2.77/24 dev eth0");
    test_node
        .external_host
        .ip("route add 10.244.0.0/24 via 192.0.2.1");
    let _proxy = TestProxy::start(&test_node, &api);
    for port in [2380, 10240, 6443] {
        start_server(
            &test_node.external_host,
            "master",
            Ipv4Addr::UNSPECIFIED,
            port,
        );
        start_server(&test_node.node, "node", Ipv4Addr::UNSPECIFIED, port);
        start_server(&test_node.pods[1], "etcd", Ipv4Addr::UNSPECIFIED, port);
        let reaches =
            |from, host: &str| tcp_request(from, &format!("{host}:{port}"), TIMEOUT).is_ok();
        for host in ["192.0.2.77", "192.0.2.1", "10.244.0.1"] {
            assert_eq!(
                reaches(&test_node.pods[0], host),
                port == 6443,
                "{host}:{port}"
            );
            assert!(reaches(&test_node.node, host), "{host}:{port}");
        }
        assert!(reaches(&test_node.pods[0], &pod_ip(1).to_string()));
    }
}
