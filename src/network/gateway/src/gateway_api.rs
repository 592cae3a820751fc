//! Translates Gateway API objects, without I/O: [`listeners`] validates the listeners of Gateways,
//! [`routes`] attaches routes to them, and [`rules`] translates the rules of routes.
//!
//! Conditions and their reasons follow the Gateway API specification.

pub mod backend_tls;
pub mod condition;
// The CustomResourceDefinitions of the Gateway API.
pub mod definitions;
pub mod gateways;
pub(crate) mod index;
pub mod listeners;
mod references;
pub mod restrictions;
pub mod routes;
pub mod rules;
// The translated listeners and routes, indexed by hostname.
pub mod state;

use kontiki_api::Resource;
use kontiki_api::interned;

use crate::views::gateway_api::RouteKind;

/// The API group.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// The name of the GatewayClass that clusters have from the start.
pub const CLASS_NAME: &str = "kontiki";

/// The resource of routes of a kind.
pub fn route_resource(kind: RouteKind) -> &'static Resource {
    match kind {
        RouteKind::Http => resource("v1", "httproutes", "HTTPRoute", true),
        RouteKind::Grpc => resource("v1", "grpcroutes", "GRPCRoute", true),
        RouteKind::Tls => resource("v1", "tlsroutes", "TLSRoute", true),
        RouteKind::Tcp => resource("v1", "tcproutes", "TCPRoute", true),
        RouteKind::Udp => resource("v1", "udproutes", "UDPRoute", true),
    }
}

/// The resource `gatewayclasses`.
pub fn gateway_classes() -> &'static Resource {
    resource("v1", "gatewayclasses", "GatewayClass", false)
}

/// The resource `gateways`.
pub fn gateways() -> &'static Resource {
    resource("v1", "gateways", "Gateway", true)
}

/// The resource `listenersets`.
pub fn listener_sets() -> &'static Resource {
    resource("v1", "listenersets", "ListenerSet", true)
}

/// The resource `backendtlspolicies`.
pub fn backend_tls_policies() -> &'static Resource {
    resource("v1", "backendtlspolicies", "BackendTLSPolicy", true)
}

/// The resource `referencegrants`.
pub fn reference_grants() -> &'static Resource {
    resource("v1beta1", "referencegrants", "ReferenceGrant", true)
}

/// A resource of the Gateway API. The last argument is false for cluster-scoped resources.
fn resource(
    version: &'static str,
    plural: &'static str,
    kind: &'static str,
    namespaced: bool,
) -> &'static Resource {
    interned::resource(Resource {
        group: GROUP,
        version,
        plural,
        singular: kind,
        kind,
        namespaced,
        verbs: vec!["get", "list", "patch", "watch"],
        subresources: Vec::new(),
    })
}

/// Whether `wider` matches `hostname`: `*.example.com` matches `www.example.com` and
/// `*.www.example.com`, and the empty name matches all.
pub fn hostname_covers(wider: &str, hostname: &str) -> bool {
    let domain = wider.strip_prefix('*');
    let is_below = |domain: &str| hostname.len() > domain.len() && hostname.ends_with(domain);
    wider.is_empty() || wider == hostname || domain.is_some_and(is_below)
}

/// The wildcards that match a hostname, most specific first, followed by the empty name.
pub(crate) fn covering_wildcards(hostname: &str) -> Vec<String> {
    let mut out = Vec::new();
    // A wildcard is not listed as wider than itself.
    let mut rest = hostname.strip_prefix("*.").unwrap_or(hostname);
    while let Some((_, domain)) = rest.split_once('.') {
        out.push(format!("*.{domain}"));
        rest = domain;
    }
    if !hostname.is_empty() {
        out.push(String::new());
    }
    out
}

/// The intersection of two hostnames, which may be wildcards; `None` if they are disjoint.
fn hostname_intersection(a: &str, b: &str) -> Option<String> {
    if hostname_covers(a, b) {
        Some(b.to_owned())
    } else {
        hostname_covers(b, a).then(|| a.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_include_the_hostnames_below_them() {
        for (hostname, expected) in [
            ("a.b.c", vec!["*.b.c", "*.c", ""]),
            ("*.b.c", vec!["*.c", ""]),
            ("*.c", vec![""]),
            ("", vec![]),
        ] {
            assert_eq!(covering_wildcards(hostname), expected, "{hostname:?}");
            assert!(
                covering_wildcards(hostname)
                    .iter()
                    .all(|wider| hostname_covers(wider, hostname))
            );
        }
        assert!(
            !hostname_covers("*.b.c", "b.c")
                && !hostname_covers("a.b.c", "*.b.c")
                && !hostname_covers("*.b.c", "ab.c")
        );
    }
}
