//! Estimates the kernel rules of a Service without planning it. No I/O.

use std::sync::Arc;

use kontiki_api::ObjectReader;
use kontiki_api::core_v1::{ServiceAffinity, ServiceType};
use kontiki_base::budget::Budget;
use kontiki_json::Value;
use serde::Deserialize;

use crate::views::{EndpointSliceView, ServiceView};

/// The limits for Services. A rule is an endpoint or a source range of one address and port.
pub const BUDGET: Budget = Budget {
    object_max: 200_000,
    namespace_max: 1_000_000,
    unit: "proxy rules",
};
/// The rules that an address and port counts as by itself.
const FRONTEND_RULES: usize = 8;
/// The rules for each endpoint with session affinity, which has a chain and a set.
const AFFINITY_RULES: usize = 8;

fn size(service: &ServiceView, endpoints: usize) -> u64 {
    let spec = &service.spec;
    if spec.cluster_ip == "None" || spec.kind == ServiceType::ExternalName {
        return 0;
    }
    let balancers = service.status.load_balancer.ingress.len();
    let has_node_port = matches!(
        spec.kind.variant(),
        Some(ServiceType::NodePort | ServiceType::LoadBalancer)
    );
    let addresses = 1 + usize::from(has_node_port) + spec.external_ips.len() + balancers;
    let per_endpoint = if spec.session_affinity == ServiceAffinity::ClientIP {
        AFFINITY_RULES
    } else {
        1
    };
    let ranges = balancers * spec.load_balancer_source_ranges.len();
    let per_port = addresses * (FRONTEND_RULES + endpoints * per_endpoint) + ranges;
    spec.ports.len().saturating_mul(per_port) as u64
}

/// The size of a Service without endpoints, for admission.
pub fn size_of_object(service: &Value, _: &dyn ObjectReader) -> u64 {
    ServiceView::deserialize(service).map_or(0, |service| size(&service, 0))
}

/// A Service with the slices that fit its budget.
#[derive(Debug)]
pub struct SizedService {
    /// The slices that are planned.
    pub slices: Vec<Arc<EndpointSliceView>>,
    /// Whether other slices are left out.
    pub is_truncated: bool,
    /// The size in the unit of [`BUDGET`].
    pub size: u64,
}

impl SizedService {
    /// Leaves out slices, but never the first one of a family, until the Service fits: a Service
    /// that has grown too large keeps working with a part of its endpoints.
    pub fn new(service: &ServiceView, mut slices: Vec<Arc<EndpointSliceView>>) -> SizedService {
        slices.sort_by(|a, b| {
            (&a.address_type, &a.metadata.name).cmp(&(&b.address_type, &b.metadata.name))
        });
        let mut out = SizedService {
            slices: Vec::new(),
            is_truncated: false,
            size: size(service, 0),
        };
        for of_family in slices.chunk_by(|a, b| a.address_type == b.address_type) {
            let mut endpoints = 0;
            for slice in of_family {
                let with_slice = size(service, endpoints + slice.endpoints.len());
                if endpoints > 0 && with_slice > BUDGET.object_max {
                    out.is_truncated = true;
                    break;
                }
                endpoints += slice.endpoints.len();
                out.size = out.size.max(with_slice);
                out.slices.push(slice.clone());
            }
        }
        out
    }
}
