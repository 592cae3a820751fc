//! Tests the announcement of load balancer addresses with BGP. The router is BIRD in the namespace
//! of the external host.

use std::net::Ipv6Addr;
use std::process::{Child, Command};

use crate::{BgpConfig, ProxyConfig, ProxyFamily};
use kontiki_api::catalogue::known;
use kontiki_base::DualStack;
use kontiki_config::{BgpPeer, SettingValue};
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;

use crate::tests::netns::cluster::{
    TestProxy, config, ports_with_node_port, put_slice_of_pods, service_object,
};
use crate::tests::netns::ipv6::put_ipv6_slice;
use crate::tests::netns::node::{TIMEOUT, TestNode, WAIT, start_server, tcp_request};

/// An external session over IPv4 and an internal one over IPv6. BIRD installs the routes in the
/// kernel.
const BIRD_CONFIG: &str = "log stderr { warning, error, remote };
    router id 192.0.2.2;
    protocol device {}
    protocol kernel { ipv4 { export all; }; }
    protocol kernel { ipv6 { export all; }; }
    template bgp nodes { passive; direct; error wait time 1, 1; }
    protocol bgp from nodes { local as 64513; neighbor 192.0.2.1 as 4200000000; ipv4 { import all; export none; }; }
    protocol bgp from nodes { local as 4200000000; neighbor 2001:db8::1 as 4200000000; ipv6 { import all; export none; }; }";

/// The process of BIRD, which is killed on drop.
struct Router {
    process: Child,
    _dir: tempfile::TempDir,
}

impl Router {
    fn start(test_node: &TestNode) -> Router {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("bird.conf"), BIRD_CONFIG).expect("written");
        let process = Command::new("nsenter")
            .arg(format!("--net={}", test_node.external_host.path()))
            .args(["/usr/sbin/bird", "-f", "-c", "bird.conf", "-s", "bird.ctl"])
            .current_dir(dir.path())
            .spawn();
        Router {
            process: process.expect("nsenter starts"),
            _dir: dir,
        }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        let _already_ended = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Writes a Service with a load balancer address in each IP family. Its annotation names another
/// node, which BGP mode ignores.
fn put_service(api: &FakeApi) {
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports_with_node_port(30080), "clusterIPs": ["10.96.0.20", "fd00:10:96::20"]});
    let mut object = service_object("s", "10.96.0.20", &spec);
    object["metadata"]["annotations"] = json!({"kontiki.dev/announced-by": "n2"});
    object["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}, {"ip": "2001:db8:7::7"}]}});
    api.put(known::services(), object);
}

#[test]
#[ignore = "needs root"]
fn a_router_has_the_routes_of_a_node_while_it_has_endpoints() {
    let (test_node, api) = (TestNode::dual_stack(), FakeApi::default());
    // The server responds with its name, `a`, and the client's address.
    start_server(&test_node.pods[0], "a", Ipv6Addr::UNSPECIFIED, 8080);
    let set_endpoints = |pod_indexes: &[usize]| {
        put_slice_of_pods(&api, "s", pod_indexes);
        put_ipv6_slice(&api, pod_indexes);
    };
    let wait_for_routes = |what, count: usize| {
        WAIT.until_blocking(what, || {
            let routes = ["-4", "-6"].map(|family| {
                test_node
                    .external_host
                    .ip(&format!("{family} route show proto bird"))
            });
            routes.concat().lines().count() == count
        });
    };
    put_service(&api);
    set_endpoints(&[0]);
    let ipv6 = ProxyFamily {
        node_ip: "2001:db8::1".parse().expect("valid"),
        service_cidr: "fd00:10:96::/112".parse().expect("valid"),
        cluster_cidr: Some("fd00:10:244::/56".parse().expect("valid")),
    };
    let peers = ["192.0.2.2=64513", "2001:db8::2=4200000000"]
        .map(|peer| BgpPeer::read(&peer.into()).expect("valid"));
    let config = ProxyConfig {
        families: DualStack::new(config().families.primary(), Some(ipv6)),
        bgp: Some(BgpConfig {
            asn: 4_200_000_000,
            peers: peers.into(),
        }),
        ..config()
    };
    let router = Router::start(&test_node);
    let proxy = TestProxy::start_with(config, &test_node, &api);
    wait_for_routes("the addresses are announced", 2);
    for (to, client) in [
        ("203.0.113.7:80", "192.0.2.2"),
        ("[2001:db8:7::7]:80", "2001:db8::2"),
    ] {
        let response = tcp_request(&test_node.external_host, to, TIMEOUT).expect("answered");
        assert_eq!(response, format!("a {client}"));
    }

    set_endpoints(&[]);
    wait_for_routes("the addresses are withdrawn", 0);
    drop(router);
    set_endpoints(&[0]);
    let _router = Router::start(&test_node);
    wait_for_routes("a restarted router gets the addresses", 2);
    proxy.stop();
    wait_for_routes("the routes end with the sessions", 0);
}
