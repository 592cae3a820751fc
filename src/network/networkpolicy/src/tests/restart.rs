//! Tests that NetworkPolicies stay enforced while the process is stopped, and are updated after a
//! restart. Runs in network namespaces, with the pods `a`, `b` and `c` at 10.244.0.5 to 10.244.0.7.

use kontiki_json::json;

use crate::tests::node::{Enforcement, TestNode, policy_resource, tcp_reaches};

#[test]
#[ignore = "needs root"]
fn policies_outlive_the_process() {
    let test_node = TestNode::new();
    let spec = json!({"ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "a"}}}]}]});
    test_node.put_policy_for_app("c", "c", &spec);
    drop(Enforcement::start(&test_node));
    let is_in_force = || {
        tcp_reaches(&test_node.pods[0], "10.244.0.7:80")
            && !tcp_reaches(&test_node.pods[1], "10.244.0.7:80")
    };
    assert!(is_in_force());
    let enforcement = Enforcement::start(&test_node);
    assert!(is_in_force());
    drop(enforcement);
    // This policy is deleted while the process is stopped.
    test_node.api.remove(policy_resource(), "ns", "c");
    let _enforcement = Enforcement::start(&test_node);
    assert!(tcp_reaches(&test_node.pods[1], "10.244.0.7:80"));
}
