//! The restrictions of a route that the gateway does not enforce. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::ingress::restrictions::{self, REFUSED_REASON, Restriction};
use crate::problem::Problem;
use crate::views::ServiceLookup;
use crate::views::gateway_api::{FilterView, Reference, RouteView};

const SUPPORTED_FILTERS: [&str; 6] = [
    "CORS",
    "RequestHeaderModifier",
    "RequestMirror",
    "RequestRedirect",
    "ResponseHeaderModifier",
    "URLRewrite",
];

/// Why requests for a route are refused: for its annotations, its filters and its Services.
pub fn refusals(route: &RouteView, service: ServiceLookup<'_>) -> Vec<Problem> {
    let rules = route.spec.rules.iter();
    let backends = rules.clone().flat_map(|rule| &rule.backend_refs);
    let mut found = restrictions::of_route(&route.metadata.annotations);
    found.extend(
        backends
            .clone()
            .flat_map(|b| of_backend(route, &b.reference, service)),
    );
    let filters = rules.flat_map(|rule| &rule.filters);
    let filters = filters.chain(backends.flat_map(|backend| &backend.filters));
    let filters = filters.filter(|filter| !SUPPORTED_FILTERS.contains(&&*filter.type_));
    let problems = found.iter().map(Restriction::problem);
    Vec::from_iter(BTreeSet::from_iter(
        problems.chain(filters.map(filter_problem)),
    ))
}

/// The problem with a filter of a type that is not supported.
pub(super) fn filter_problem(filter: &FilterView) -> Problem {
    let message = format!(
        "filters of type {} are not supported, so the requests of their rules get the status 503",
        filter.type_
    );
    Problem::new(REFUSED_REASON, message)
}

/// The restrictions of a backend's Service. Only a route of its own namespace can accept them.
pub(super) fn of_backend(
    route: &RouteView,
    backend: &Reference,
    service: ServiceLookup<'_>,
) -> Vec<Restriction> {
    let name = backend.object_name(&route.metadata.namespace);
    let Some(service) = service(&name).filter(|_| backend.is("", "Service")) else {
        return Vec::new();
    };
    let user = match name.namespace == route.metadata.namespace {
        true => &route.metadata.annotations,
        false => &BTreeMap::new(),
    };
    restrictions::of_service(&name.name, &service.metadata.annotations, user)
}
