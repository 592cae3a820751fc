//! Tests with many NetworkPolicies and pods, in network namespaces: a change takes effect quickly,
//! and disturbs no other connection. The pods `a`, `b` and `c` are at 10.244.0.5 to 10.244.0.7.
//! `Enforcement` runs the node's policy enforcement on a thread until it is dropped.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_api::catalogue::known;
use kontiki_json::json;

use crate::tests::node::{Enforcement, TestNode, WAIT, policy_resource, tcp_reaches, udp_reaches};

const POLICIES: usize = 1000;
const PODS: usize = 1000;
/// The default maximum number of pods on a node.
const LOCAL_PODS: usize = 110;
const CHANGES: usize = 11;

/// Measures the time until a previously blocked UDP request is answered.
fn time_to_answer(socket: &UdpSocket) -> Duration {
    let start = Instant::now();
    WAIT.until_blocking("the request is answered", || {
        socket.send(b"x").expect("it is sent");
        socket.recv(&mut [0]).is_ok()
    });
    start.elapsed()
}

#[test]
#[ignore = "needs root"]
fn changes_are_fast_and_disturb_no_connection() {
    let test_node = TestNode::new();
    for i in 0..PODS {
        let (name, node) = (format!("p{i}"), if i < LOCAL_PODS { "n1" } else { "n2" });
        let ip = format!(
            "10.244.{}.{}",
            if i < LOCAL_PODS { 0 } else { 1 + i / 250 },
            100 + i % 150
        );
        test_node.api.put(
            known::podaddresses(),
            json!({"metadata": {"name": name, "namespace": "ns", "labels": {"app": name, "group": (i % 10).to_string()}},
                "spec": {"nodeName": node}, "status": {"podIPs": [{"ip": ip}]}}),
        );
    }
    for i in 0..POLICIES {
        let from = json!({"podSelector": {"matchLabels": {"group": (i % 10).to_string()}}});
        let spec = json!({"ingress": [{"from": [from], "ports": [{"port": 1000 + i}]}]});
        test_node.put_policy_for_app(&format!("policy{i}"), &format!("p{i}"), &spec);
    }
    let _enforcement = Enforcement::start(&test_node);
    let (a, b) = (&test_node.pods[0], &test_node.pods[1]);
    test_node.put_policy_for_app(
        "b",
        "c",
        &json!({"ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "b"}}}]}]}),
    );
    test_node.wait_until_unreachable(a, "10.244.0.7:80");

    let (is_done, mut times) = (AtomicBool::new(false), Vec::new());
    std::thread::scope(|s| {
        let client = s.spawn(|| {
            let mut count = 0;
            while !is_done.load(Ordering::Relaxed) {
                // A lost SYN would only be retransmitted after a second.
                assert!(tcp_reaches(b, "10.244.0.7:80"), "a packet was lost");
                count += 1;
            }
            count
        });
        for i in 0..CHANGES {
            let socket =
                a.run_inside(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a port"));
            socket
                .set_read_timeout(Some(Duration::from_millis(1)))
                .expect("a setting");
            socket.connect("10.244.0.7:80").expect("an address");
            let port = json!([{"protocol": "UDP", "port": 80}, {"port": 2000 + i}]);
            let spec = json!({"ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "a"}}}], "ports": port}]});
            test_node.put_policy_for_app("a", "c", &spec);
            times.push(time_to_answer(&socket));
            test_node.api.remove(policy_resource(), "ns", "a");
            WAIT.until_blocking("the policy is gone", || !udp_reaches(a, "10.244.0.7:80"));
        }
        is_done.store(true, Ordering::Relaxed);
        assert!(client.join().expect("no packet was lost") > CHANGES);
    });
    times.sort();
    let median = times[CHANGES / 2];
    eprintln!(
        "{POLICIES} policies, {PODS} pods: a change is in force after {median:?}, at most {:?}",
        times[CHANGES - 1]
    );
}
