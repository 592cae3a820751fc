//! Decides which names and addresses a kubelet's serving certificate may have. No I/O.
//!
//! Clients of kubelets trust a certificate for any address that it lists. Kubelets report the
//! addresses of their nodes themselves, so a reported address only counts if no other node and no
//! API server has it.

use std::sync::Arc;

use kontiki_api::well_known::NODES_GROUP;
use kontiki_pki::ca::SubjectAltNames;
use kontiki_pki::csr::Pkcs10Request;
use kontiki_pki::{MACHINE_API_DNS_NAME, MASTER_API_DNS_NAME};

use crate::certificates::signers::Signer;
use crate::views::{CertificateSigningRequest, EndpointSlice, NodeView};

/// The decision about a CertificateSigningRequest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServingDecision {
    /// All names and addresses belong to the node alone.
    Approve,
    /// The kubelet has not reported the addresses of the node yet.
    AwaitAddresses,
    /// An administrator has to decide, for this reason.
    LeavePending(String),
}

/// Decides on a node's request for a serving certificate. `masters` is the EndpointSlice of the
/// `kubernetes` Service, with the addresses of all API servers. The `reserved` names and addresses
/// also belong to the API server.
pub fn decide(
    csr: &CertificateSigningRequest,
    request: &Pkcs10Request,
    node: Option<&NodeView>,
    nodes: &[Arc<NodeView>],
    masters: Option<&EndpointSlice>,
    reserved: &SubjectAltNames,
) -> ServingDecision {
    if let Err(why) = Signer::KubeletServing.validate_request(csr, request) {
        return ServingDecision::LeavePending(why);
    }
    if csr.spec.username != request.common_name || !csr.spec.groups.iter().any(|g| g == NODES_GROUP)
    {
        let (user, name) = (&csr.spec.username, &request.common_name);
        return ServingDecision::LeavePending(format!("{user} requests the certificate of {name}"));
    }
    let Some(node) = node.filter(|n| !n.status.addresses.is_empty()) else {
        return ServingDecision::AwaitAddresses;
    };
    let node_name = &node.metadata.name;
    // Administrators connect to every machine by this name; no DNS server resolves it.
    let dns_names = request
        .dns_names
        .iter()
        .filter(|n| *n != MACHINE_API_DNS_NAME);
    for name in dns_names {
        if name != node_name
            || name == MASTER_API_DNS_NAME
            || is_service_dns_name(name)
            || reserved.dns_names.contains(name)
        {
            return ServingDecision::LeavePending(format!(
                "the name {name} does not belong exclusively to node {node_name}"
            ));
        }
    }
    for address in &request.addresses {
        // Go clients accept an IPv4-mapped address in a certificate for the IPv4 address, which
        // would bypass the checks below.
        if address.to_canonical() != *address {
            return ServingDecision::LeavePending(format!("{address} is an IPv4-mapped address"));
        }
        let has_address = |n: &NodeView| {
            let mut reported = n.status.addresses.iter();
            reported.any(|a| a.address.parse() == Ok(*address))
        };
        if !has_address(node) {
            return ServingDecision::LeavePending(format!(
                "{address} is not an address of node {node_name}"
            ));
        }
        if address.is_loopback() || address.is_unspecified() || address.is_multicast() {
            return ServingDecision::LeavePending(format!("{address} does not belong to any node"));
        }
        let mut master_endpoints = masters.iter().flat_map(|m| &m.endpoints);
        let is_api_server =
            master_endpoints.any(|e| e.addresses.iter().any(|a| a.parse() == Ok(*address)));
        if is_api_server || reserved.addresses.contains(address) {
            return ServingDecision::LeavePending(format!(
                "{address} is the address of an API server"
            ));
        }
        let other = nodes
            .iter()
            .find(|n| n.metadata.name != *node_name && has_address(n));
        if let Some(other) = other {
            let other = &other.metadata.name;
            return ServingDecision::LeavePending(format!(
                "{address} is also an address of node {other}"
            ));
        }
    }
    ServingDecision::Approve
}

/// Whether this is the DNS name of a Service, such as that of a webhook.
fn is_service_dns_name(name: &str) -> bool {
    name.ends_with(".svc") || name.contains(".svc.")
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use kontiki_json::json;
    use kontiki_pki::CertificateProfile;

    use super::*;
    use crate::views::csr::tests::csr;

    fn node(name: &str, addresses: &[&str]) -> Arc<NodeView> {
        let addresses: Vec<_> = addresses
            .iter()
            .map(|a| json!({"type": "InternalIP", "address": a}))
            .collect();
        let object = json!({"metadata": {"name": name}, "status": {"addresses": addresses}});
        Arc::new(kontiki_json::from_value(object).expect("a node"))
    }

    /// The decision about a request of the node `name` with these names and addresses.
    fn decision_for(
        name: &str,
        dns: &[&str],
        ips: &[&str],
        nodes: &[Arc<NodeView>],
    ) -> ServingDecision {
        let dns: Vec<String> = dns.iter().map(|n| (*n).to_owned()).collect();
        let ips: Vec<IpAddr> = ips.iter().map(|a| a.parse().expect("an address")).collect();
        let user = format!("system:node:{name}");
        let mut profile = CertificateProfile::server(&user, &dns, &ips);
        profile.organization = Some(NODES_GROUP.into());
        let usages = ["digital signature", "server auth"];
        let mut csr = csr("kubelet-serving", &user, &profile, &usages);
        csr.spec.groups.push(NODES_GROUP.into());
        let masters = json!({"metadata": {"name": "kubernetes"}, "endpoints": [{"addresses": ["192.0.2.1"]}]});
        let masters: EndpointSlice = kontiki_json::from_value(masters).expect("a slice");
        let reserved = SubjectAltNames {
            dns_names: vec!["api.example.com".into()],
            addresses: vec!["192.0.2.9".parse().expect("an address")],
        };
        let requesting_node = nodes.iter().find(|n| n.metadata.name == name);
        decide(
            &csr,
            &csr.parse_request().expect("a request"),
            requesting_node.map(|n| &**n),
            nodes,
            Some(&masters),
            &reserved,
        )
    }

    #[test]
    fn the_address_of_an_api_server_is_not_approved_in_its_ipv4_mapped_form() {
        let mapped = ["::ffff:192.0.2.1"];
        let decision = decision_for("n1", &[], &mapped, &[node("n1", &mapped)]);
        assert!(
            matches!(decision, ServingDecision::LeavePending(_)),
            "{decision:?}"
        );
    }

    #[test]
    fn a_node_that_is_named_like_the_masters_does_not_get_their_name() {
        let name = MASTER_API_DNS_NAME;
        let decision = decision_for(name, &[name], &[], &[node(name, &["10.0.0.1"])]);
        assert!(
            matches!(decision, ServingDecision::LeavePending(_)),
            "{decision:?}"
        );
    }

    #[test]
    fn a_node_gets_a_certificate_for_its_own_names_and_addresses() {
        let nodes = [
            node("n1", &["10.0.0.1", "10.1.0.1"]),
            node("n2", &["10.0.0.2"]),
        ];
        assert_eq!(
            decision_for(
                "n1",
                &["n1", MACHINE_API_DNS_NAME],
                &["10.0.0.1", "10.1.0.1"],
                &nodes
            ),
            ServingDecision::Approve
        );
        assert_eq!(
            decision_for("n3", &["n3"], &["10.0.0.3"], &nodes),
            ServingDecision::AwaitAddresses,
            "it has not registered yet"
        );
        assert_eq!(
            decision_for("n3", &["n3"], &["10.0.0.3"], &[node("n3", &[])]),
            ServingDecision::AwaitAddresses
        );
    }

    #[test]
    fn names_and_addresses_of_others_are_left_to_administrators() {
        let reported_addresses = [
            "10.0.0.1",
            "10.0.0.2",
            "192.0.2.1",
            "192.0.2.9",
            "127.0.0.1",
        ];
        let nodes = [
            node("n1", &reported_addresses),
            node("n2", &["10.0.0.2"]),
            node("api.example.com", &["10.0.0.3"]),
            node("hook.kube-system.svc", &["10.0.0.4"]),
        ];
        for (name, dns, ip, want) in [
            ("n1", "n1", "10.0.0.7", "is not an address of node n1"),
            ("n1", "n1", "10.0.0.2", "is also an address of node n2"),
            ("n1", "n1", "192.0.2.1", "an API server"),
            ("n1", "n1", "192.0.2.9", "an API server"),
            ("n1", "n1", "127.0.0.1", "does not belong to any node"),
            ("n1", "n2", "10.0.0.1", "n2 does not belong exclusively"),
            (
                "api.example.com",
                "api.example.com",
                "10.0.0.3",
                "does not belong exclusively",
            ),
            (
                "hook.kube-system.svc",
                "hook.kube-system.svc",
                "10.0.0.4",
                "does not belong exclusively",
            ),
        ] {
            let ServingDecision::LeavePending(why) = decision_for(name, &[dns], &[ip], &nodes)
            else {
                panic!("{name} {ip} is approved")
            };
            assert!(why.contains(want), "{why}");
        }
    }

    #[test]
    fn a_node_cannot_request_the_certificate_of_another_one() {
        let nodes = [node("n1", &["10.0.0.1"])];
        let mut profile = CertificateProfile::server("system:node:n1", &["n1".into()], &[]);
        profile.organization = Some(NODES_GROUP.into());
        let usages = ["digital signature", "server auth"];
        let mut csr = csr("kubelet-serving", "system:node:n2", &profile, &usages);
        csr.spec.groups.push(NODES_GROUP.into());
        let request = csr.parse_request().expect("a request");
        let (requesting_node, reserved) = (Some(&*nodes[0]), SubjectAltNames::default());
        let decision = decide(&csr, &request, requesting_node, &nodes, None, &reserved);
        assert!(
            matches!(decision, ServingDecision::LeavePending(_)),
            "{decision:?}"
        );
        csr.spec.username = "system:node:n1".into();
        let decision = decide(&csr, &request, requesting_node, &nodes, None, &reserved);
        assert_eq!(decision, ServingDecision::Approve);
        csr.spec.groups.clear();
        let decision = decide(&csr, &request, requesting_node, &nodes, None, &reserved);
        assert!(
            matches!(decision, ServingDecision::LeavePending(_)),
            "{decision:?}"
        );
    }
}
