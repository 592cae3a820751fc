//! Tests that NetworkPolicies stay enforced while the process is stopped, and are updated after a restart. Runs in network namespaces.

use serde_json::json;

use crate::node::{Enforcement, TestNode, policies, reaches};

#[test]
fn policies_outlive_the_process() {
    let m = TestNode::new();
    let spec = json!({"ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "a"}}}]}]});
    m.policy("c", "c", &spec);
    drop(Enforcement::start(&m));
    let is_in_force =
        || reaches(&m.pods[0], "10.244.0.7:80") && !reaches(&m.pods[1], "10.244.0.7:80");
    assert!(is_in_force());
    let enforcement = Enforcement::start(&m);
    assert!(is_in_force());
    drop(enforcement);
    // This policy is deleted while the process is stopped.
    m.api.remove(policies(), "ns", "c");
    let _enforcement = Enforcement::start(&m);
    assert!(reaches(&m.pods[1], "10.244.0.7:80"));
}
