//! The RBAC rules of a node's agent, beyond what the Node authorizer grants to a kubelet.
//!
//! Kubelet, service proxy, DNS and pod network are one process with the identity of the node.
//! `NodeRestriction` limits its writes to its own node.

use kontiki_api::model;
use kontiki_api::well_known::NODES_GROUP;
use kontiki_model::rbac_v1::PolicyRule;

use crate::bootstrap_object::{ApplyMode, BootstrapObject};
use crate::rbac::{binding, role, rule, subject};

/// The name of the roles and their bindings.
const NAME: &str = "kontiki:node-agent";
/// Namespace and name of the ConfigMap that configures the cluster's DNS.
const DNS_CONFIG: (&str, &str) = ("kube-system", "kube-dns");
/// The ConfigMap in `kube-system` whose `ca.crt` has the CAs of the kubelets' serving certificates.
pub const KUBELET_CA_CONFIG_MAP: &str = "kubelet-serving-ca.crt";

/// The roles, and their bindings to all nodes.
pub fn objects() -> Vec<BootstrapObject> {
    let read = ["get", "list", "watch"];
    let cluster_wide = model!(
        List<rbac_v1::PolicyRule>,
        [
            // The pod network needs routes to all nodes.
            rule("", "nodes", &read),
            // Service proxy and DNS serve every Service; the masters are the endpoints of
            // `kubernetes`.
            rule("discovery.k8s.io", "endpointslices", &read),
            rule("", "namespaces", &read),
            // Policies select the pods of all nodes by their labels.
            rule("networking.k8s.io", "networkpolicies", &read),
            rule("", "podaddresses", &["list", "watch"]),
            // The built-in gateway, which implements Ingresses and the Gateway API, serves routes
            // on every node.
            rule("networking.k8s.io", "ingresses", &read),
            rule("networking.k8s.io", "ingressclasses", &read),
            rule("gateway.networking.k8s.io", "*", &read),
            // The kubelet and the machine API refuse revoked certificates.
            rule(kontiki_api::own_kinds::GROUP, "revocations", &read),
        ]
    );
    let (dns_namespace, dns_name) = DNS_CONFIG;
    let mut dns = rule("", "configmaps", &read);
    PolicyRule::of_mut(&mut dns)
        .resource_names()
        .push_json(dns_name);
    // For fencing, nodes ask each other's kubelets.
    let mut kubelet_ca = rule("", "configmaps", &["get"]);
    PolicyRule::of_mut(&mut kubelet_ca)
        .resource_names()
        .push_json(KUBELET_CA_CONFIG_MAP);
    let nodes = model!(List<rbac_v1::Subject>, [subject("Group", NODES_GROUP)]);
    // Such an object is created whenever it is missing, and its top-level `field` is reset to the
    // value given here. The namespace `""` makes a ClusterRole or ClusterRoleBinding.
    let reconciled = |object: BootstrapObject, field| BootstrapObject {
        mode: ApplyMode::ReconcileField(field),
        ..object
    };
    vec![
        reconciled(role("", NAME, &cluster_wide), "rules"),
        reconciled(binding("", NAME, NAME, &nodes), "subjects"),
        reconciled(
            role(
                dns_namespace,
                NAME,
                &model!(List<rbac_v1::PolicyRule>, [dns, kubelet_ca]),
            ),
            "rules",
        ),
        reconciled(binding(dns_namespace, NAME, NAME, &nodes), "subjects"),
    ]
}
