//! Tests that the service proxy blocks pods from the cloud's metadata service, in network namespaces.

use std::io::ErrorKind;
use std::net::Ipv4Addr;

use kontiki_proxy::ProxyConfig;
use kontiki_reconcile::fake::FakeApi;

use crate::cluster::{TestProxy, config};
use crate::node::{TIMEOUT, TestNode, serve, tcp, udp};

const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

#[test]
fn the_metadata_service_is_blocked_for_pods_by_default() {
    let (m, api) = (TestNode::new(), FakeApi::default());
    m.external.ip("addr add 169.254.169.254/32 dev eth0");
    m.external.ip("route add 10.244.0.0/24 via 192.0.2.1");
    for port in [53, 80] {
        serve(&m.external, "cloud", METADATA, port);
    }
    let request = |port: u16| tcp(&m.pods[0], &format!("{METADATA}:{port}"), TIMEOUT);

    let proxy = TestProxy::start(&m, &api);
    let refused = request(80).expect_err("pods are blocked from the metadata service");
    assert_eq!(refused.kind(), ErrorKind::HostUnreachable);
    assert!(tcp(&m.node, "169.254.169.254:80", TIMEOUT).is_ok());
    // On some clouds the DNS server has the same address.
    assert!(request(53).is_ok());
    assert!(udp(&m.pods[0], "169.254.169.254:53", TIMEOUT).is_ok());
    proxy.stop();
    assert!(
        request(80).is_err(),
        "the rule stays after the proxy has stopped"
    );

    let open = ProxyConfig {
        metadata_access: true,
        ..config()
    };
    let _proxy = TestProxy::start_with(open, &m, &api);
    assert!(request(80).is_ok());
}
