//! The `NodeAddressRestriction` admission plugin: keeps a node from claiming pod ranges, and the
//! addresses of other nodes' pods. Routes, Services and NetworkPolicies follow these fields.
//! Upstream's `NodeRestriction` does not check them.

use std::net::IpAddr;

use async_trait::async_trait;
use ipnet::IpNet;
use kontiki_api::ApiError;
use kontiki_api::object::{self};
use kontiki_auth::authorizer::node::node_identity;
use kontiki_json::Value;
use kontiki_model::core_v1::{Node, Pod};
use kontiki_model::networking_v1::ServiceCIDR;

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct NodeAddressRestriction {
    pub(in crate::admission) are_pod_ranges_binding: bool,
}

fn pod_ranges(node: &Value) -> Vec<IpNet> {
    let ranges = Node::of(node).spec().pod_cidrs().texts();
    ranges.filter_map(|range| range.parse().ok()).collect()
}

/// The addresses in the status of a pod or a Node.
fn addresses(object: &Value) -> Vec<IpAddr> {
    let (pod, node) = (Pod::of(object).status(), Node::of(object).status());
    let of_pod = pod.pod_ips().iter().map(|a| a.ip()).chain([pod.pod_ip()]);
    let all = of_pod.chain(node.addresses().iter().map(|a| a.address()));
    all.filter_map(|text| Some(text.get().parse::<IpAddr>().ok()?.to_canonical()))
        .collect()
}

#[async_trait]
impl AdmissionPlugin for NodeAddressRestriction {
    fn name(&self) -> &'static str {
        "NodeAddressRestriction"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        (request.is_for("", "nodes") || request.is_for("", "pods"))
            && node_identity(request.user).is_some()
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (Some(node), Some(new)) = (node_identity(request.user), &request.object) else {
            return Ok(());
        };
        let old = request.old_object.unwrap_or(&Value::Null);
        let first_range = |node| Node::of(node).spec().pod_cidr().get();
        if first_range(new) != first_range(old) || pod_ranges(new) != pod_ranges(old) {
            return Err(request.forbidden(format!(
                "node {node:?} is not allowed to choose its pod ranges"
            )));
        }
        let (mut added, known) = (addresses(new), addresses(old));
        added.retain(|ip| !known.contains(ip));
        if !added.is_empty() && request.is_for("", "pods") {
            let own = cx.objects.get("", "nodes", "", node).unwrap_or_default();
            let (own_ranges, own_addresses) = (pod_ranges(&own), addresses(&own));
            added.retain(|ip| {
                !own_ranges.iter().any(|r| r.contains(ip)) && !own_addresses.contains(ip)
            });
        }
        if added.is_empty() {
            return Ok(());
        }
        let mut refusal = None;
        let mut refuse = |ip: IpAddr, plural: &str, name: &str| {
            refusal = Some(format!(
                "node {node:?} cannot claim {ip}, which is in a range of {plural}/{name}"
            ));
        };
        for ip in added {
            cx.objects
                .for_each("networking.k8s.io", "servicecidrs", &mut |cidr| {
                    let mut ranges = ServiceCIDR::of(cidr).spec().cidrs().texts();
                    if ranges
                        .any(|range| range.parse().is_ok_and(|range: IpNet| range.contains(&ip)))
                    {
                        refuse(ip, "servicecidrs", object::name(cidr));
                    }
                });
            if self.are_pod_ranges_binding
                && let Some(owner) = cx.objects.node_with_pod_address(ip)
            {
                refuse(ip, "nodes", &owner);
            }
        }
        refusal.map_or(Ok(()), |reason| Err(request.forbidden(reason)))
    }
}
