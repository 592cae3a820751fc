//! Partial types ("views") of the Gateway API resources, with only the fields that the gateway
//! reads. A doc comment in backticks names the upstream type.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;

use kontiki_api::labels::LabelSelector;
use kontiki_api::{ObjectMeta, view};
use kontiki_json::Value;
use serde::Deserialize;

use super::ObjectName;

/// The kind of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "the names are the API's")]
pub enum RouteKind {
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl RouteKind {
    /// All kinds.
    pub const ALL: [RouteKind; 5] = [
        RouteKind::Http,
        RouteKind::Grpc,
        RouteKind::Tls,
        RouteKind::Tcp,
        RouteKind::Udp,
    ];

    /// The `kind` of the objects.
    pub fn name(self) -> &'static str {
        match self {
            RouteKind::Http => "HTTPRoute",
            RouteKind::Grpc => "GRPCRoute",
            RouteKind::Tls => "TLSRoute",
            RouteKind::Tcp => "TCPRoute",
            RouteKind::Udp => "UDPRoute",
        }
    }
}

/// A GatewayClass.
#[view(of = "GatewayClass", PartialEq)]
pub struct GatewayClassView {
    pub metadata: ObjectMeta,
    pub spec: GatewayClassSpec,
    pub status: Value,
}

/// `GatewayClassSpec`.
#[view(of = "GatewayClass.spec", PartialEq)]
pub struct GatewayClassSpec {
    pub controller_name: String,
    pub parameters_ref: Option<Reference>,
}

/// A Gateway.
#[view(of = "Gateway", PartialEq)]
pub struct GatewayView {
    pub metadata: ObjectMeta,
    pub spec: GatewaySpec,
    pub status: Value,
}

/// `GatewaySpec`.
#[view(of = "Gateway.spec", PartialEq)]
pub struct GatewaySpec {
    pub gateway_class_name: String,
    pub listeners: Vec<ListenerView>,
    pub addresses: Vec<AddressView>,
    pub allowed_listeners: AllowedListeners,
    pub infrastructure: Infrastructure,
    pub tls: GatewayTls,
}

/// `GatewaySpecAddress`.
#[view(of = "Gateway.spec.addresses", PartialEq)]
pub struct AddressView {
    #[serde(rename = "type")]
    pub type_: Option<String>,
    pub value: String,
}

/// `AllowedListeners`.
#[view(of = "Gateway.spec.allowedListeners", PartialEq)]
pub struct AllowedListeners {
    pub namespaces: RouteNamespaces,
}

/// `GatewayInfrastructure`.
#[view(of = "Gateway.spec.infrastructure", PartialEq)]
pub struct Infrastructure {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub parameters_ref: Option<Reference>,
}

/// `GatewayTLSConfig`.
#[view(of = "Gateway.spec.tls", PartialEq)]
pub struct GatewayTls {
    pub backend: GatewayBackendTls,
    pub frontend: FrontendTls,
}

/// `GatewayBackendTLS`.
#[view(of = "Gateway.spec.tls.backend", PartialEq)]
pub struct GatewayBackendTls {
    pub client_certificate_ref: Option<Reference>,
}

/// `FrontendTLSConfig`.
#[view(of = "Gateway.spec.tls.frontend", PartialEq)]
pub struct FrontendTls {
    pub default: PortTls,
    pub per_port: Vec<PerPortTls>,
}

/// `TLSPortConfig`.
#[view(of = "Gateway.spec.tls.frontend.perPort", PartialEq)]
pub struct PerPortTls {
    pub port: u16,
    pub tls: PortTls,
}

/// `TLSConfig`.
#[view(of = "clientValidation", PartialEq)]
pub struct PortTls {
    pub validation: Option<ClientValidation>,
}

/// `FrontendTLSValidation`.
#[view(of = "clientValidation.validation", PartialEq)]
pub struct ClientValidation {
    #[serde(rename = "caCertificateRefs")]
    pub ca_certificate_refs: Vec<Reference>,
    pub mode: Option<String>,
}

impl FrontendTls {
    /// How the clients of HTTPS listeners on this port are verified.
    pub fn validation(&self, port: u16) -> Option<&ClientValidation> {
        let entry = self.per_port.iter().find(|entry| entry.port == port);
        let tls = entry.map_or(&self.default, |entry| &entry.tls);
        tls.validation.as_ref()
    }
}

impl ClientValidation {
    /// Whether clients without a valid certificate are admitted too.
    pub fn is_insecure(&self) -> bool {
        self.mode.as_deref() == Some("AllowInsecureFallback")
    }
}

/// A ListenerSet.
#[view(of = "ListenerSet", PartialEq)]
pub struct ListenerSetView {
    pub metadata: ObjectMeta,
    pub spec: ListenerSetSpec,
    pub status: Value,
}

/// `ListenerSetSpec`.
#[view(of = "ListenerSet.spec", PartialEq)]
pub struct ListenerSetSpec {
    pub parent_ref: Reference,
    pub listeners: Vec<ListenerView>,
}

/// `Listener`.
#[view(of = "Gateway.spec.listeners", PartialEq)]
pub struct ListenerView {
    pub name: String,
    pub hostname: Option<String>,
    pub port: u16,
    pub protocol: String,
    pub tls: Option<ListenerTls>,
    pub allowed_routes: AllowedRoutes,
}

/// `ListenerTLSConfig`.
#[view(of = "Gateway.spec.listeners.tls", PartialEq)]
pub struct ListenerTls {
    pub mode: Option<String>,
    pub certificate_refs: Vec<Reference>,
    pub options: BTreeMap<String, String>,
}

/// `AllowedRoutes`.
#[view(of = "Gateway.spec.listeners.allowedRoutes", PartialEq)]
pub struct AllowedRoutes {
    pub namespaces: RouteNamespaces,
    pub kinds: Vec<RouteGroupKind>,
}

/// `RouteNamespaces` and `ListenerNamespaces`.
#[view(of = "Gateway.spec.listeners.allowedRoutes.namespaces", PartialEq)]
pub struct RouteNamespaces {
    pub from: Option<String>,
    pub selector: Option<LabelSelector>,
}

/// `RouteGroupKind`.
#[view(of = "routeKind", PartialEq)]
pub struct RouteGroupKind {
    pub group: Option<String>,
    pub kind: String,
}

/// A reference to an object: `ParentReference`, `BackendObjectReference`, `SecretObjectReference`
/// and others.
#[view(of = "parentRef", PartialEq)]
pub struct Reference {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
    pub section_name: Option<String>,
    pub port: Option<u16>,
}

impl Reference {
    /// The name of the object, for a reference in an object of this namespace.
    pub fn object_name(&self, namespace: &str) -> ObjectName {
        ObjectName::new(self.namespace.as_deref().unwrap_or(namespace), &self.name)
    }

    /// Whether the object has this group and kind, which a reference may leave out.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group.as_deref().is_none_or(|own| own == group)
            && self.kind.as_deref().is_none_or(|own| own == kind)
    }
}

/// A route of any kind.
#[view(of = "HTTPRoute", PartialEq)]
pub struct RouteView {
    pub metadata: ObjectMeta,
    pub spec: RouteSpec,
    pub status: RouteStatus,
}

/// The spec of a route.
#[view(of = "HTTPRoute.spec", PartialEq)]
pub struct RouteSpec {
    /// The parent references as raw JSON, because the status repeats them verbatim.
    pub parent_refs: Vec<Value>,
    pub hostnames: Vec<String>,
    pub rules: Vec<RuleView>,
}

/// `RouteStatus`.
#[view(of = "route.status", PartialEq)]
pub struct RouteStatus {
    pub parents: Vec<Value>,
}

/// A rule of a route.
#[view(of = "HTTPRoute.spec.rules", PartialEq)]
pub struct RuleView {
    pub matches: Vec<MatchView>,
    pub filters: Vec<FilterView>,
    pub backend_refs: Vec<BackendRefView>,
    pub timeouts: Option<TimeoutsView>,
    pub retry: Option<RetryView>,
    pub session_persistence: Option<SessionPersistence>,
}

/// `HTTPRouteMatch` and `GRPCRouteMatch`.
#[view(of = "HTTPRoute.spec.rules.matches", PartialEq)]
pub struct MatchView {
    pub path: Option<ValueView>,
    pub headers: Vec<ValueView>,
    pub query_params: Vec<ValueView>,
    pub method: Option<MethodView>,
}

/// `HTTPPathMatch`, `HTTPHeaderMatch` and others.
#[view(of = "HTTPRoute.spec.rules.matches.headers", PartialEq)]
pub struct ValueView {
    #[serde(rename = "type")]
    pub type_: Option<String>,
    pub name: String,
    pub value: Option<String>,
}

/// The method of an HTTP or a gRPC request.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged)]
pub enum MethodView {
    Http(String),
    Grpc {
        #[serde(rename = "type")]
        type_: Option<String>,
        service: Option<String>,
        method: Option<String>,
    },
}

/// `HTTPRouteFilter` and `GRPCRouteFilter`.
#[view(of = "httpFilter", PartialEq)]
pub struct FilterView {
    #[serde(rename = "type")]
    pub type_: String,
    pub request_header_modifier: Option<HeaderModifier>,
    pub response_header_modifier: Option<HeaderModifier>,
    pub request_mirror: Option<MirrorView>,
    pub request_redirect: Option<RedirectView>,
    pub url_rewrite: Option<RewriteView>,
    pub cors: Option<CorsView>,
    pub external_auth: Option<ExternalAuthView>,
}

/// `HTTPExternalAuthFilter`.
#[view(of = "httpFilter.externalAuth", PartialEq)]
pub struct ExternalAuthView {
    pub protocol: String,
    pub backend_ref: Reference,
    pub http: HttpAuthView,
    pub forward_body: ForwardBodyView,
}

/// `HTTPAuthConfig`.
#[view(of = "httpFilter.externalAuth.http", PartialEq)]
pub struct HttpAuthView {
    pub path: String,
    pub allowed_headers: Vec<String>,
    pub allowed_response_headers: Vec<String>,
}

/// `ForwardBodyConfig`.
#[view(of = "httpFilter.externalAuth.forwardBody", PartialEq)]
pub struct ForwardBodyView {
    pub max_size: u32,
}

/// `HTTPCORSFilter`.
#[view(of = "httpFilter.cors", PartialEq)]
pub struct CorsView {
    pub allow_origins: Vec<String>,
    pub allow_credentials: bool,
    pub allow_methods: Vec<String>,
    pub allow_headers: Vec<String>,
    pub expose_headers: Vec<String>,
    pub max_age: Option<u32>,
}

/// `HTTPHeaderFilter`.
#[view(of = "headerChanges", PartialEq)]
pub struct HeaderModifier {
    pub set: Vec<ValueView>,
    pub add: Vec<ValueView>,
    pub remove: Vec<String>,
}

/// `HTTPRequestMirrorFilter`.
#[view(of = "filter.requestMirror", PartialEq)]
pub struct MirrorView {
    pub backend_ref: Reference,
    pub percent: Option<u32>,
    pub fraction: Option<Fraction>,
}

/// `Fraction`.
#[view(of = "filter.requestMirror.fraction", PartialEq)]
pub struct Fraction {
    pub numerator: u32,
    pub denominator: Option<u32>,
}

/// `HTTPRequestRedirectFilter`.
#[view(of = "httpFilter.requestRedirect", PartialEq)]
pub struct RedirectView {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub path: Option<PathModifier>,
    pub port: Option<u16>,
    pub status_code: Option<u16>,
}

/// `HTTPURLRewriteFilter`.
#[view(of = "httpFilter.urlRewrite", PartialEq)]
pub struct RewriteView {
    pub hostname: Option<String>,
    pub path: Option<PathModifier>,
}

/// `HTTPPathModifier`.
#[view(of = "newTarget.path", PartialEq)]
pub struct PathModifier {
    pub replace_full_path: Option<String>,
    pub replace_prefix_match: Option<String>,
}

/// `HTTPBackendRef` and others.
#[view(of = "HTTPRoute.spec.rules.backendRefs", PartialEq)]
pub struct BackendRefView {
    #[serde(flatten)]
    pub reference: Reference,
    pub weight: Option<u32>,
    pub filters: Vec<FilterView>,
}

/// `HTTPRouteTimeouts`.
#[view(of = "HTTPRoute.spec.rules.timeouts", PartialEq)]
pub struct TimeoutsView {
    pub request: Option<String>,
    pub backend_request: Option<String>,
}

/// `HTTPRouteRetry`.
#[view(of = "HTTPRoute.spec.rules.retry", PartialEq)]
pub struct RetryView {
    pub codes: Vec<u16>,
    pub attempts: Option<u32>,
    pub backoff: Option<String>,
}

/// `SessionPersistence`.
#[view(of = "HTTPRoute.spec.rules.sessionPersistence", PartialEq)]
pub struct SessionPersistence {
    #[serde(rename = "type")]
    pub type_: Option<String>,
    pub absolute_timeout: Option<String>,
    pub session_name: Option<String>,
    pub cookie: Option<SessionCookie>,
}

/// `CookieConfig`.
#[view(of = "HTTPRoute.spec.rules.sessionPersistence.cookie", PartialEq)]
pub struct SessionCookie {
    pub name: Option<String>,
}

/// A ReferenceGrant.
#[view(of = "ReferenceGrant", PartialEq)]
pub struct ReferenceGrantView {
    pub metadata: ObjectMeta,
    pub spec: GrantSpec,
}

/// `ReferenceGrantSpec`.
#[view(of = "ReferenceGrant.spec", PartialEq)]
pub struct GrantSpec {
    pub from: Vec<Reference>,
    pub to: Vec<Reference>,
}

/// A BackendTLSPolicy.
#[view(of = "BackendTLSPolicy", PartialEq)]
pub struct BackendTlsPolicyView {
    pub metadata: ObjectMeta,
    pub spec: TlsPolicySpec,
    pub status: Value,
}

/// `BackendTLSPolicySpec`.
#[view(of = "BackendTLSPolicy.spec", PartialEq)]
pub struct TlsPolicySpec {
    pub target_refs: Vec<Reference>,
    pub validation: TlsValidation,
    pub options: BTreeMap<String, String>,
}

/// `BackendTLSPolicyValidation`.
#[view(of = "BackendTLSPolicy.spec.validation", PartialEq)]
pub struct TlsValidation {
    pub hostname: String,
    #[serde(rename = "caCertificateRefs")]
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "subjectAltNames")]
    pub subject_alt_names: Vec<AltNameView>,
}

/// `SubjectAltName`.
#[view(of = "BackendTLSPolicy.spec.validation.subjectAltNames", PartialEq)]
pub struct AltNameView {
    pub hostname: Option<String>,
    pub uri: Option<String>,
}

kontiki_reconcile::impl_view!(
    GatewayClassView,
    GatewayView,
    ListenerSetView,
    RouteView,
    ReferenceGrantView,
    BackendTlsPolicyView
);
