//! Estimates the memory of translated Ingresses and routes without translating them. No I/O.

use std::fmt::{Debug, Write};
use std::sync::Arc;

use kontiki_api::ObjectReader;
use kontiki_api::host_claims::list_items;
use kontiki_base::budget::Budget;
use kontiki_json::Value;
use serde::Deserialize;

use crate::certificates::{CERTIFICATE_BYTES_MAX, certificate_bytes, secret_text};
use crate::ingress::class::ServedClasses;
use crate::ingress::restrictions;
use crate::regular_expression::REGEX_BYTES_MAX;
use crate::views::gateway_api::{MatchView, MethodView, RouteView};
use crate::views::{
    IngressBackend, IngressClassView, IngressView, NGINX_PREFIX, ObjectName, ReferencedObjectState,
    SecretOrConfigMapView,
};

/// The limits for Ingresses, and separately for routes.
pub const BUDGET: Budget = Budget {
    object_max: 32 << 10,
    namespace_max: 128 << 10,
    unit: "KiB of gateway configuration",
};
/// The certificates, keys and CAs of one listener, as PEM. Each hostname has a copy.
pub(crate) const LISTENER_TLS_BYTES_MAX: usize = 256 << 10;
/// Listeners of the Gateways and ListenerSets in one namespace.
pub(crate) const NAMESPACE_LISTENERS_MAX: usize = 256;
/// Endpoints of all backends of one Service. Each port and each session cookie is a backend.
pub(crate) const SERVICE_ENDPOINTS_MAX: usize = 1 << 16;
/// The largest default backend that an Ingress without rules lends to other hostnames.
pub(crate) const LENT_ROUTE_BYTES_MAX: usize = 1024;

/// A hostname without routes, but with a lent default backend.
const HOST_BYTES: usize = 4096;
/// A route without texts, in all of its copies.
const ROUTE_BYTES: usize = 2048;
/// Copies of an Ingress's route: five for a canary, each for HTTP, HTTPS and forwarded HTTPS, and
/// the translation itself.
const INGRESS_ROUTE_COPIES: usize = 16;
/// Copies of a certificate or a Gateway API route, with the temporary ones.
const COPIES: usize = 3;
/// An item of a list, beyond its text.
const ITEM_BYTES: usize = 32;
/// A regular expression in the proxy, which compiles it for HTTP and for HTTPS.
const REGEX_BYTES: usize = 2 * REGEX_BYTES_MAX;

/// The length of a value's debug output, which has all of its texts and lists.
pub(crate) fn text_bytes(value: &impl Debug) -> usize {
    struct Counter(usize);
    impl Write for Counter {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            self.0 += text.len();
            Ok(())
        }
    }
    let mut counter = Counter(0);
    write!(counter, "{value:?}").map_or(usize::MAX, |()| counter.0)
}

/// A text that may be parsed into a list.
fn list_bytes(text: &str) -> usize {
    text.len() + ITEM_BYTES * list_items(text).count()
}

fn kibibytes(copies: usize, bytes: usize) -> u64 {
    copies.saturating_mul(bytes).div_ceil(1024) as u64
}

fn users_bytes(secret: &SecretOrConfigMapView) -> usize {
    let value_bytes = |key| secret_text(secret, key).map_or(0, |text| list_bytes(&text));
    secret
        .data
        .keys()
        .map(|key| key.len() + value_bytes(key.as_str()))
        .sum()
}

/// The size of an Ingress in the unit of [`BUDGET`]. `secret` looks up a Secret.
pub(crate) fn ingress_size(
    ingress: &IngressView,
    secret: &dyn Fn(&ObjectName) -> ReferencedObjectState,
) -> u64 {
    let (metadata, spec) = (&ingress.metadata, &ingress.spec);
    let secret_bytes = |name: &str, size: fn(&SecretOrConfigMapView) -> usize| match secret(
        &ObjectName::new(&metadata.namespace, name.trim()),
    ) {
        ReferencedObjectState::Found(found) => size(&found),
        ReferencedObjectState::Missing | ReferencedObjectState::NotReadYet => 0,
    };
    let (mut names, mut settings_bytes, mut route_bytes) = (1, 0, ROUTE_BYTES);
    let mut has_regex_paths = false;
    for (name, value) in &metadata.annotations {
        let Some(name) = name.strip_prefix(NGINX_PREFIX) else {
            continue;
        };
        match name {
            "server-alias" => names += list_items(value).count(),
            "auth-secret" => settings_bytes += secret_bytes(value, users_bytes),
            "use-regex" | "rewrite-target" => has_regex_paths = true,
            "canary-by-cookie" | "canary-by-header-pattern" => route_bytes += 2 * REGEX_BYTES,
            "enable-cors" => route_bytes += 2 * ROUTE_BYTES,
            "auth-url" => route_bytes += 4 * ROUTE_BYTES,
            _ => {}
        }
        // These are not copied into routes.
        if name != "server-alias" && (name == "auth-snippet" || !name.ends_with("-snippet")) {
            settings_bytes += list_bytes(value);
        }
        if name.starts_with("auth-") {
            // Each variable is two parts of a template, and each directive a header.
            settings_bytes += 2 * ITEM_BYTES * value.matches(['$', ';']).count();
        }
    }
    let is_refused = !restrictions::of_ingress(&metadata.annotations).is_empty()
        || metadata
            .annotations
            .contains_key(&format!("{NGINX_PREFIX}auth-url"));
    let route = |path: &str, backend: &IngressBackend| {
        let is_special = path.contains(crate::regular_expression::is_special);
        // A refused or authenticated route matches as widely as the other controller may have done.
        let is_regex = (has_regex_paths && is_special) || (is_refused && path.len() > 1);
        let service = backend.service.as_ref().map_or(0, |s| s.name.len());
        let texts = settings_bytes + path.len() + service + metadata.name.len();
        route_bytes + INGRESS_ROUTE_COPIES * texts + if is_regex { REGEX_BYTES } else { 0 }
    };
    // Each hostname searches all entries, tries those without hosts, and keeps one certificate.
    let (mut host_bytes, mut certificate) = (HOST_BYTES, 0);
    for tls in &spec.tls {
        let bytes = secret_bytes(&tls.secret_name, certificate_bytes).min(CERTIFICATE_BYTES_MAX);
        certificate = certificate.max(bytes);
        host_bytes += match tls.hosts.len() {
            0 => HOST_BYTES + bytes,
            count => ITEM_BYTES * count,
        };
    }
    host_bytes += COPIES * certificate;
    host_bytes += spec
        .default_backend
        .as_ref()
        .map_or(0, |backend| route("", backend));
    let paths = spec
        .rules
        .iter()
        .flat_map(|rule| &rule.http)
        .flat_map(|http| &http.paths);
    let paths_bytes: usize = paths.map(|path| route(&path.path, &path.backend)).sum();
    let app_root = metadata.annotations.get(&format!("{NGINX_PREFIX}app-root"));
    host_bytes += app_root.map_or(0, |root| ROUTE_BYTES + INGRESS_ROUTE_COPIES * root.len());
    let hosts_bytes = spec.rules.len().max(1).saturating_mul(host_bytes);
    kibibytes(names, hosts_bytes.saturating_add(paths_bytes))
}

/// The size of an Ingress without its Secrets, for admission; 0 if another controller serves it.
pub fn size_of_ingress_object(ingress: &Value, objects: &dyn ObjectReader) -> u64 {
    let mut classes = Vec::new();
    objects.for_each("networking.k8s.io", "ingressclasses", &mut |class| {
        classes.extend(IngressClassView::deserialize(class).map(Arc::new));
    });
    let ingress = IngressView::deserialize(ingress).ok();
    let served = ingress.filter(|ingress| ServedClasses::from_classes(&classes).serves(ingress));
    served.map_or(0, |ingress| {
        ingress_size(&ingress, &|_| ReferencedObjectState::NotReadYet)
    })
}

/// The size of a route in the unit of [`BUDGET`]. It has `hosts` hostnames on all ports, and
/// `certificate_bytes` is the largest certificate of their listeners.
pub(crate) fn route_size(route: &RouteView, hosts: usize, certificate_bytes: usize) -> u64 {
    let mut bytes = HOST_BYTES + COPIES * certificate_bytes;
    for rule in &route.spec.rules {
        let actions = text_bytes(&(
            &rule.filters,
            &rule.backend_refs,
            &rule.retry,
            &rule.session_persistence,
        ));
        bytes += rule.matches.len().max(1) * (ROUTE_BYTES + COPIES * actions);
        bytes += COPIES * text_bytes(&rule.matches);
        bytes += REGEX_BYTES_MAX * rule.matches.iter().map(regex_count).sum::<usize>();
    }
    kibibytes(hosts.max(1), bytes)
}

fn regex_count(view: &MatchView) -> usize {
    let values = view
        .path
        .iter()
        .chain(&view.headers)
        .chain(&view.query_params);
    let is_regex = |type_: &Option<String>| type_.as_deref() == Some("RegularExpression");
    // A gRPC method without a service becomes an expression too.
    let is_method_regex = matches!(&view.method, Some(MethodView::Grpc { type_, service, .. }) if is_regex(type_) || service.is_none());
    values.filter(|value| is_regex(&value.type_)).count() + usize::from(is_method_regex)
}
