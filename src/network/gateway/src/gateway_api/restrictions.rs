//! The restrictions of a route that the gateway does not enforce. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::ForwardAuth;
use crate::ingress::restrictions::{self, REFUSED_REASON, Restriction};
use crate::problem::Problem;
use crate::views::ServiceLookup;
use crate::views::gateway_api::{ExternalAuthView, FilterView, Reference, RouteView};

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
    let problems = found.iter().map(Restriction::problem);
    Vec::from_iter(BTreeSet::from_iter(
        problems.chain(filters.filter_map(filter_problem)),
    ))
}

/// The problem with a filter that is not supported.
pub(super) fn filter_problem(filter: &FilterView) -> Option<Problem> {
    let with = match (&*filter.type_, &filter.external_auth) {
        ("ExternalAuth", Some(auth)) => format!(" with {}", unsupported_setting(auth)?),
        (kind, _) if SUPPORTED_FILTERS.contains(&kind) => return None,
        _ => String::new(),
    };
    let message = format!(
        "filters of type {}{with} are not supported, so the requests of their rules get the status 503",
        filter.type_
    );
    Some(Problem::new(REFUSED_REASON, message))
}

fn unsupported_setting(auth: &ExternalAuthView) -> Option<String> {
    let (http, bytes_max) = (&auth.http, auth.forward_body.max_size);
    let is_path = http.path.parse::<http::uri::PathAndQuery>();
    let is_path = is_path.is_ok_and(|p| p.path() == http.path && http.path.starts_with('/'));
    let is_invalid = |name: &&String| {
        name.parse::<http::HeaderName>().is_err() || ForwardAuth::is_control_header(name)
    };
    if auth.protocol != "HTTP" {
        Some(format!("the protocol {}", auth.protocol))
    } else if !http.path.is_empty() && !is_path {
        Some(format!("the path {:?}", http.path))
    } else if bytes_max > u16::MAX.into() {
        Some(format!("a maxSize above {}", u16::MAX))
    } else {
        let header = http.allowed_response_headers.iter().find(is_invalid)?;
        Some(format!("the response header {header:?}"))
    }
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
