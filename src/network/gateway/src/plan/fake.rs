//! Test helpers for `GatewayPlan`, which computes the proxy's configuration: in-memory API objects,
//! and a simulation of how the proxy routes a request.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_json::{Value, json};
use kontiki_pki::ca::{Ca, CertificateProfile};
use kontiki_reconcile::View;
use regex::Regex;

use super::*;
use crate::config::{
    AuthServer, Filter, HostKey, HttpRoute, PathMatch, PathRewrite, SHARED_ROUTES_PORT, ValueMatch,
};
use crate::views::gateway_api::{
    BackendTlsPolicyView, GatewayClassView, GatewayView, ListenerSetView, ReferenceGrantView,
    RouteKind, RouteView,
};
use crate::views::{
    EndpointSliceView, IngressClassView, IngressView, NamespaceView, ReferencedObjectState,
    SecretOrConfigMapView, ServiceView,
};

/// Objects by kind and name.
#[derive(Default)]
pub(crate) struct FakeObjects(pub(crate) BTreeMap<(&'static str, ObjectName), Value>);

impl FakeObjects {
    /// Creates a set with the gateway's IngressClass and these objects.
    pub(crate) fn new(objects: impl IntoIterator<Item = (&'static str, Value)>) -> FakeObjects {
        let mut out = FakeObjects::default();
        let annotations = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
        let spec = json!({"controller": GATEWAY_CONTROLLER_NAME});
        let class =
            json!({"metadata": {"name": "kontiki", "annotations": annotations}, "spec": spec});
        out.put("IngressClass", class);
        for (kind, object) in objects {
            out.put(kind, object);
        }
        out
    }

    /// Adds or replaces an object; its namespace is `shop` if it has none.
    pub(crate) fn put(&mut self, kind: &'static str, mut object: Value) -> ObjectName {
        let m = &mut object["metadata"];
        let is_global = ["IngressClass", "GatewayClass", "Namespace"].contains(&kind);
        if !is_global && m.get("namespace").is_none() {
            m["namespace"] = "shop".into();
        }
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        let name = ObjectName::new(&text(&m["namespace"]), &text(&m["name"]));
        self.0.insert((kind, name.clone()), object);
        name
    }

    fn get<V: View>(&self, kind: &'static str, name: &ObjectName) -> Option<Arc<V>> {
        let object = self.0.get(&(kind, name.clone()))?;
        Some(Arc::new(V::deserialize(object).expect(kind)))
    }

    fn all<V: View>(&self, kind: &'static str) -> Vec<Arc<V>> {
        let keys_of_kind = self.0.keys().filter(|(k, _)| *k == kind);
        keys_of_kind
            .filter_map(|(_, name)| self.get(kind, name))
            .collect()
    }

    /// The changes that add all these objects to an empty plan.
    pub(crate) fn initial_changes(&self) -> BTreeSet<GatewayObjectChange> {
        let change = |(kind, name): &(&'static str, ObjectName)| match *kind {
            "Ingress" => GatewayObjectChange::Ingress(name.clone()),
            "IngressClass" => GatewayObjectChange::IngressClasses,
            _ => GatewayObjectChange::GatewayClasses,
        };
        self.0.keys().map(change).collect()
    }

    /// The plan for these objects.
    pub(crate) fn plan(&self) -> GatewayPlan {
        let mut plan = GatewayPlan::new(options());
        plan.update(&self.initial_changes(), self, now());
        plan
    }
}

impl GatewayObjects for FakeObjects {
    fn gateway_classes(&self) -> Vec<Arc<GatewayClassView>> {
        self.all("GatewayClass")
    }

    fn gateway(&self, name: &ObjectName) -> Option<Arc<GatewayView>> {
        self.get("Gateway", name)
    }

    fn listener_set(&self, name: &ObjectName) -> Option<Arc<ListenerSetView>> {
        self.get("ListenerSet", name)
    }

    fn gateways(&self) -> Vec<Arc<GatewayView>> {
        self.all("Gateway")
    }

    fn listener_sets(&self) -> Vec<Arc<ListenerSetView>> {
        self.all("ListenerSet")
    }

    fn routes(&self, kind: RouteKind) -> Vec<Arc<RouteView>> {
        self.all(kind.name())
    }

    fn route(&self, kind: RouteKind, name: &ObjectName) -> Option<Arc<RouteView>> {
        self.get(kind.name(), name)
    }

    fn reference_grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrantView>> {
        let mut all = self.all::<ReferenceGrantView>("ReferenceGrant");
        all.retain(|g| g.metadata.namespace == namespace);
        all
    }

    fn all_tls_policies(&self) -> Vec<Arc<BackendTlsPolicyView>> {
        self.all("BackendTLSPolicy")
    }

    fn tls_policy(&self, name: &ObjectName) -> Option<Arc<BackendTlsPolicyView>> {
        self.get("BackendTLSPolicy", name)
    }

    fn tls_policies(&self, target: &ObjectName) -> Vec<Arc<BackendTlsPolicyView>> {
        let mut all = self.all_tls_policies();
        all.retain(|p| p.metadata.namespace == target.namespace);
        all.retain(|p| p.spec.target_refs.iter().any(|t| t.name == target.name));
        all
    }

    fn config_map(&self, name: &ObjectName) -> ReferencedObjectState {
        let found = self.get::<SecretOrConfigMapView>("ConfigMap", name);
        found.map_or(ReferencedObjectState::Missing, ReferencedObjectState::Found)
    }

    fn namespace(&self, name: &str) -> Option<Arc<NamespaceView>> {
        self.get("Namespace", &ObjectName::new("", name))
    }

    fn ingress(&self, name: &ObjectName) -> Option<Arc<IngressView>> {
        self.get("Ingress", name)
    }

    fn ingresses(&self) -> Vec<Arc<IngressView>> {
        self.all("Ingress")
    }

    fn ingress_classes(&self) -> Vec<Arc<IngressClassView>> {
        self.all("IngressClass")
    }

    fn service(&self, name: &ObjectName) -> Option<Arc<ServiceView>> {
        self.get("Service", name)
    }

    fn endpoint_slices(&self, service: &ObjectName) -> Vec<Arc<EndpointSliceView>> {
        let all = self.all::<EndpointSliceView>("EndpointSlice").into_iter();
        all.filter(|s| crate::views::service_of(s).as_ref() == Some(service))
            .collect()
    }

    fn secret(&self, name: &ObjectName) -> ReferencedObjectState {
        let found = self.get::<SecretOrConfigMapView>("Secret", name);
        found.map_or(ReferencedObjectState::Missing, ReferencedObjectState::Found)
    }
}

pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

pub(crate) fn options() -> PlanOptions {
    let pem = || "default".to_owned();
    PlanOptions {
        http_port: 80,
        https_port: 443,
        default_certificate: TlsCertificate {
            chain_pem: pem(),
            key_pem: pem(),
        },
    }
}

/// A Service with the port 80, named `http`, and its slice with one endpoint.
pub(crate) fn service_with_slice(name: &str, ip: &str) -> [(&'static str, Value); 2] {
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    let labels = json!({"kubernetes.io/service-name": name});
    let slice = json!({
        "metadata": {"name": format!("{name}-1"), "labels": labels},
        "endpoints": [{"addresses": [ip], "conditions": {"ready": true}}],
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
    });
    let service = json!({"metadata": {"name": name}, "spec": {"ports": ports}});
    [("Service", service), ("EndpointSlice", slice)]
}

/// A Secret with this data.
pub(crate) fn secret(name: &str, data: &[(&str, &str)]) -> (&'static str, Value) {
    let data = data
        .iter()
        .map(|(k, v)| ((*k).to_owned(), STANDARD.encode(v).into()));
    let data: kontiki_json::Map = data.collect();
    ("Secret", json!({"metadata": {"name": name}, "data": data}))
}

/// A Secret with a new certificate for a hostname.
pub(crate) fn tls_secret(name: &str, host: &str) -> (&'static str, Value) {
    let ca = Ca::create("test").expect("a CA");
    let identity = ca.issue(&CertificateProfile::server(host, &[host.to_owned()], &[]));
    let identity = identity.expect("a certificate");
    secret(
        name,
        &[
            ("tls.crt", &identity.cert_pem),
            ("tls.key", &identity.key_pem),
        ],
    )
}

/// A ConfigMap with the certificate of a new CA.
pub(crate) fn ca(name: &str) -> (&'static str, Value) {
    let data = json!({"ca.crt": Ca::create(name).expect("a CA").cert_pem()});
    (
        "ConfigMap",
        json!({"metadata": {"name": name}, "data": data}),
    )
}

/// Describes what the proxy would do with a request of the form
/// `GET http://HOST/PATH [HEADER=VALUE]...`.
pub(crate) fn simulate_request(config: &GatewayConfig, request: &str) -> String {
    let mut words = request.split(' ');
    let (method, url) = (
        words.next().expect("a method"),
        words.next().expect("a URL"),
    );
    let headers: Vec<(&str, &str)> = words.filter_map(|w| w.split_once('=')).collect();
    let (scheme, rest) = url.split_once("://").expect("a URL");
    let port = if scheme == "http" { 80 } else { 443 };
    let (host, path) = rest.split_at(rest.find('/').expect("a path"));
    let mut names = vec![host.to_owned()];
    let mut domain = host;
    while let Some((_, parent)) = domain.split_once('.') {
        names.push(format!("*.{parent}"));
        domain = parent;
    }
    names.push(String::new());
    let mut found = names.into_iter().filter_map(|hostname| {
        let key = HostKey { port, hostname };
        config.hosts.get(&key)
    });
    let Some(virtual_host) = found.next() else {
        return "no host".to_owned();
    };
    let fallbacks = virtual_host.fallbacks.iter().filter_map(|name| {
        let (port, hostname) = (SHARED_ROUTES_PORT, name.clone());
        config.hosts.get(&HostKey { port, hostname })
    });
    let routes = std::iter::once(virtual_host)
        .chain(fallbacks)
        .flat_map(|host| &host.routes);
    let mut routes = routes.filter(|r| route_matches(r, method, path, &headers));
    routes
        .next()
        .map_or("404".to_owned(), |r| describe(r, path))
}

fn route_matches(route: &HttpRoute, method: &str, path: &str, headers: &[(&str, &str)]) -> bool {
    let m = &route.matches;
    let has_path = match &m.path {
        PathMatch::Exact(exact) => exact == path,
        PathMatch::Prefix(prefix) => {
            let rest = path.strip_prefix(prefix.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        PathMatch::Regex(pattern) => Regex::new(&format!("^(?:{pattern})"))
            .expect("it was checked")
            .is_match(path),
    };
    has_path
        && m.method
            .as_deref()
            .is_none_or(|expected| expected == method)
        && m.headers.iter().all(|(name, expected)| {
            let value = headers.iter().find(|(n, _)| n == name);
            value.is_some_and(|(_, value)| match expected {
                ValueMatch::Exact(exact) => exact == value,
                ValueMatch::Regex(pattern) => Regex::new(&format!("^(?:{pattern})$"))
                    .expect("it was checked")
                    .is_match(value),
            })
        })
}

/// Formats the weighted backends and the filters of a route in short form.
fn describe(route: &HttpRoute, path: &str) -> String {
    let mut out = String::new();
    for filter in &route.filters {
        let text = match filter {
            Filter::Redirect(r) => {
                let target = |p: &Option<String>| p.clone().unwrap_or_else(|| "*".into());
                let path = match &r.path {
                    Some(PathRewrite::Full(full)) => full.clone(),
                    Some(PathRewrite::Prepend(start)) => format!("{start}{path}"),
                    _ => path.to_owned(),
                };
                return format!(
                    "{} {}://{}{path}",
                    r.status,
                    target(&r.scheme),
                    target(&r.hostname)
                );
            }
            Filter::Rewrite {
                hostname,
                path: target,
            } => {
                let hostname = hostname.iter().map(|h| format!("host={h} "));
                let hostname: String = hostname.collect();
                match (target, &route.matches.path) {
                    (Some(PathRewrite::Template(t)), PathMatch::Regex(pattern)) => {
                        let template = t.replace('$', "$$").replace("$$", "$");
                        let regex = Regex::new(&format!("^(?:{pattern})")).expect("it was checked");
                        let captures = regex.captures(path).expect("it matches");
                        let mut new = String::new();
                        captures.expand(&template, &mut new);
                        format!("{hostname}path={new}")
                    }
                    (Some(PathRewrite::Full(full)), _) => format!("{hostname}path={full}"),
                    (other, _) => format!("{hostname}{other:?}"),
                }
            }
            Filter::Respond(status) => return status.to_string(),
            Filter::Refuse(_) => return "503".to_owned(),
            Filter::AllowSources(ranges) => format!("from={ranges:?}"),
            Filter::MaxBodySize(bytes) => format!("body={bytes}"),
            Filter::BasicAuth { users, .. } => format!("users={}", users.join("|")),
            Filter::ForwardAuth(auth) => match &auth.server {
                AuthServer::Backend(name) => format!("auth={name}"),
                AuthServer::Route(route) => {
                    let [host, namespace] =
                        [&route.hostname, &route.namespace].map(|o| o.as_deref().unwrap_or("*"));
                    format!("auth={host}:{}@{namespace}", route.port)
                }
            },
            Filter::ResponseHeaders(changes) => format!("headers={}", changes.set.len()),
            other => format!("{other:?}"),
        };
        write!(out, "{text} ").expect("writing to a String cannot fail");
    }
    let backends = route
        .backends
        .iter()
        .map(|b| match (b.filters.first(), b.weight) {
            (Some(Filter::Respond(status)), _) => status.to_string(),
            (Some(Filter::Refuse(_)), _) => "503".to_owned(),
            (Some(Filter::AllowSources(ranges)), _) => format!("from={ranges:?} {}", b.name),
            (_, 1) => b.name.clone(),
            (_, weight) => format!("{}*{weight}", b.name),
        });
    out + &backends.collect::<Vec<_>>().join(" ")
}
