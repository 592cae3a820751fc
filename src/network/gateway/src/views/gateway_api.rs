//! Partial types ("views") of the Gateway API resources, with only the fields that the gateway
//! reads. A doc comment in backticks names the upstream type.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::labels::LabelSelector;
use kontiki_api::{ObjectMeta, view};
use kontiki_json::Value;
use serde::Deserialize;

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
    /// `GatewayTLSConfig`.
    pub tls: Value,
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
}

/// `AllowedRoutes`.
#[view(of = "Gateway.spec.listeners.allowedRoutes", PartialEq)]
pub struct AllowedRoutes {
    pub namespaces: RouteNamespaces,
    pub kinds: Vec<RouteGroupKind>,
}

/// `RouteNamespaces`.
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
}

/// `SessionPersistence`.
#[view(of = "HTTPRoute.spec.rules.sessionPersistence", PartialEq)]
pub struct SessionPersistence {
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
}

/// `BackendTLSPolicyValidation`.
#[view(of = "BackendTLSPolicy.spec.validation", PartialEq)]
pub struct TlsValidation {
    pub hostname: String,
    #[serde(rename = "caCertificateRefs")]
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "subjectAltNames")]
    pub subject_alt_names: Vec<Value>,
}

kontiki_reconcile::impl_view!(
    GatewayClassView,
    GatewayView,
    RouteView,
    ReferenceGrantView,
    BackendTlsPolicyView
);
