//! Tests the Service annotation that selects an IPVS scheduler, in network namespaces. The node's
//! pods 0 and 1 run servers that answer with their names, `a` and `b`.

use kontiki_api::catalogue::known;
use kontiki_json::json;

use crate::tests::netns::cluster::{
    TestProxy, node_with_pods, ports_with_node_port, put_slice_of_pods, service_object,
};
use crate::tests::netns::node::{TIMEOUT, sample_servers_and_client_ips, string_set, tcp_request};

#[test]
#[ignore = "needs root"]
fn source_hashing_selects_the_endpoint_by_client_address() {
    let (test_node, api) = node_with_pods();
    let more = json!({"type": "NodePort", "ports": ports_with_node_port(30080)});
    let mut object = service_object("s", "10.96.0.20", &more);
    object["metadata"]["annotations"] = json!({"kontiki.dev/ipvs-scheduler": "sh"});
    api.put(known::services(), object);
    put_slice_of_pods(&api, "s", &[0, 1]);
    let _proxy = TestProxy::start(&test_node, &api);
    for (from, to) in [
        (&test_node.node, "10.96.0.20:80"),
        (&test_node.pods[0], "10.96.0.20:80"),
        (&test_node.external_host, "192.0.2.1:30080"),
    ] {
        let (servers, _) = sample_servers_and_client_ips(|| tcp_request(from, to, TIMEOUT));
        assert_eq!(servers.len(), 1, "{to}");
    }
}

#[test]
#[ignore = "needs root"]
fn unsupported_schedulers_use_the_default() {
    let (test_node, api) = node_with_pods();
    for (i, scheduler) in ["wlc", "fastest"].into_iter().enumerate() {
        let ip = format!("10.96.0.{}", 20 + i);
        let more = json!({"type": "NodePort", "ports": ports_with_node_port(30080 + u16::try_from(i).expect("two"))});
        let mut object = service_object(scheduler, &ip, &more);
        object["metadata"]["annotations"] = json!({"kontiki.dev/ipvs-scheduler": scheduler});
        api.put(known::services(), object);
        put_slice_of_pods(&api, scheduler, &[0, 1]);
    }
    let _proxy = TestProxy::start(&test_node, &api);
    for (from, to) in [
        (&test_node.node, "10.96.0.20:80"),
        (&test_node.external_host, "192.0.2.1:30080"),
        (&test_node.node, "10.96.0.21:80"),
        (&test_node.external_host, "192.0.2.1:30081"),
    ] {
        let (servers, _) = sample_servers_and_client_ips(|| tcp_request(from, to, TIMEOUT));
        assert_eq!(servers, string_set(&["a", "b"]), "{to}");
    }
}
