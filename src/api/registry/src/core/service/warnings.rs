//! Warnings for fields of a Service that are deprecated or have no effect.

use kontiki_model::Field;
use kontiki_model::core_v1::{Service, ServiceAffinity, ServiceType};

use super::is_headless;
use super::validation::TOPOLOGY_HINTS_ANNOTATION;
use crate::validation::labels::annotation;
use crate::validation::network::{cidr_warning, ip_warning};

pub(super) fn of(service: Field<'_, Service>) -> Vec<String> {
    let spec = service.spec();
    let is_headless = is_headless(spec);
    let is_alias = spec.type_().is(ServiceType::ExternalName);
    let has_external_ips = !spec.external_ips().is_empty();
    let rules = [
        (
            annotation(service.metadata(), TOPOLOGY_HINTS_ANNOTATION).is_set(),
            "annotation service.kubernetes.io/topology-aware-hints is deprecated, please use \
             service.kubernetes.io/topology-mode instead",
        ),
        (
            is_headless && !spec.load_balancer_ip().is_empty(),
            "spec.loadBalancerIP is ignored for headless services",
        ),
        (
            is_headless && has_external_ips,
            "spec.externalIPs is ignored for headless services",
        ),
        (
            is_headless && spec.session_affinity().is(ServiceAffinity::ClientIP),
            "spec.SessionAffinity is ignored for headless services",
        ),
        (
            has_external_ips && !is_headless && !is_alias,
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
        ),
        (
            has_external_ips && is_alias,
            "spec.externalIPs is ignored when spec.type is \"ExternalName\"",
        ),
        (
            !is_alias && !spec.external_name().is_empty(),
            "spec.externalName is ignored when spec.type is not \"ExternalName\"",
        ),
        (
            spec.traffic_distribution().get() == "PreferClose",
            "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
        ),
    ];
    let ips = spec
        .cluster_ips()
        .iter()
        .chain(spec.external_ips().iter())
        .chain([spec.load_balancer_ip()]);
    let ranges = spec.load_balancer_source_ranges().iter();
    let applying = rules.into_iter().filter(|(applies, _)| *applies);
    applying
        .map(|(_, text)| text.to_owned())
        .chain(ips.filter_map(ip_warning))
        .chain(ranges.filter_map(cidr_warning))
        .collect()
}
