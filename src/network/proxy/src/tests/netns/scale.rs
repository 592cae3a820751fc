//! Regression tests for upstream's problems with many Services and endpoints. `make bench` measures
//! the time.
//!
//! They run in network namespaces. The node has the pods `a` and `b`, with the indexes 0 and 1,
//! which respond with their name. Its name is `n1`; endpoints on `n2` are remote. `scaled_count`
//! reduces a number on slow machines.

use kontiki_json::json;

use crate::tests::netns::cluster::{
    TestProxy, endpoint, node_with_pods, put_service_with_ip, put_slice, put_slice_of_pods,
};
use crate::tests::netns::node::{
    TIMEOUT, WAIT, is_refused, pod_ip, repeat_while_running, scaled_count, tcp_request,
};

/// kubernetes#133773: on a new node in a cluster with 2,000 Services, the masquerading rules were
/// programmed last, and the address of the API server timed out until then.
#[test]
#[ignore = "needs root"]
fn clients_do_not_time_out_while_many_services_are_programmed() {
    let (test_node, api) = node_with_pods();
    // Packets to unknown Services are rejected from now on.
    TestProxy::start(&test_node, &api).stop();
    let address = |i: usize| format!("10.97.{}.{}", i / 250, i % 250 + 1);
    let last = scaled_count(2000) - 1;
    for i in 0..=last {
        let name = format!("s{i}");
        put_service_with_ip(&api, &name, &address(i), &json!({}));
        put_slice_of_pods(&api, &name, &[0, 1]);
    }
    let request = || match tcp_request(&test_node.node, "10.97.0.1:80", TIMEOUT) {
        Err(e) => assert!(is_refused(Err(e)), "neither answered nor refused"),
        Ok(_answer) => {}
    };
    repeat_while_running(|| TestProxy::start(&test_node, &api).stop(), request);
    let to = format!("{}:80", address(last));
    assert!(tcp_request(&test_node.node, &to, TIMEOUT).is_ok());
    let _proxy = TestProxy::start(&test_node, &api);
    put_slice_of_pods(&api, &format!("s{last}"), &[1]);
    WAIT.until_blocking("the change is programmed", || {
        tcp_request(&test_node.node, &to, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
}

/// kubernetes#84906: 1,500 external addresses took 12 s, because each was assigned to the node, and
/// all were listed each time.
#[test]
#[ignore = "needs root"]
fn external_addresses_are_not_assigned_to_the_node() {
    let (test_node, api) = node_with_pods();
    let services = scaled_count(150);
    for i in 0..services {
        let ips: Vec<String> = (0..10).map(|k| format!("198.51.{i}.{}", k + 1)).collect();
        let ip = format!("10.97.0.{}", i + 1);
        let external = json!({"externalIPs": ips});
        put_service_with_ip(&api, &format!("s{i}"), &ip, &external);
        put_slice_of_pods(&api, &format!("s{i}"), &[0]);
    }
    let _proxy = TestProxy::start(&test_node, &api);
    let to = format!("198.51.{}.10:80", services - 1);
    assert!(tcp_request(&test_node.pods[0], &to, TIMEOUT).is_ok());
    assert!(!test_node.node.ip("-br addr").contains("198.51."));
}

/// kubernetes#73382: 4,000 endpoints took 20 s.
#[test]
#[ignore = "needs root"]
fn a_service_with_many_endpoints_does_not_disturb_others() {
    let (test_node, api) = node_with_pods();
    put_service_with_ip(&api, "big", "10.96.0.20", &json!({}));
    put_service_with_ip(&api, "small", "10.96.0.21", &json!({}));
    put_slice_of_pods(&api, "small", &[0]);
    let address = |i: usize| format!("10.250.{}.{}", i / 250, i % 250 + 1);
    let last = scaled_count(5000) - 1;
    let set_endpoints_up_to = |last: usize| {
        let others = (0..=last).map(|i| endpoint(address(i), "n2"));
        put_slice(&api, "big", &others.collect::<Vec<_>>());
    };
    let _proxy = TestProxy::start(&test_node, &api);
    let request =
        || drop(tcp_request(&test_node.node, "10.96.0.21:80", TIMEOUT).expect("an answer"));
    let change = || {
        set_endpoints_up_to(last);
        WAIT.until_blocking("all are programmed", || {
            test_node.rules_contain_ip(&address(last))
        });
        set_endpoints_up_to(last - 1);
        WAIT.until_blocking("the last one is gone", || {
            !test_node.rules_contain_ip(&address(last))
        });
    };
    repeat_while_running(change, request);
    put_slice(&api, "big", &[endpoint(pod_ip(1), "n1")]);
    WAIT.until_blocking("the remaining endpoint responds", || {
        tcp_request(&test_node.node, "10.96.0.20:80", TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
}
