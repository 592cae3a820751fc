//! Partial types ("views") of the Gateway API resources, with only the fields that the gateway
//! reads. A doc comment in backticks names the upstream type.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::ObjectMeta;
use kontiki_api::labels::LabelSelector;
use kontiki_api::meta::null_is_default;
use serde::Deserialize;
use serde_json::Value;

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
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct GatewayClassView {
    pub metadata: ObjectMeta,
    pub spec: GatewayClassSpec,
    pub status: Value,
}

/// `GatewayClassSpec`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayClassSpec {
    pub controller_name: String,
}

/// A Gateway.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct GatewayView {
    pub metadata: ObjectMeta,
    pub spec: GatewaySpec,
    pub status: Value,
}

/// `GatewaySpec`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewaySpec {
    pub gateway_class_name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub listeners: Vec<ListenerView>,
    /// `GatewayTLSConfig`.
    pub tls: Value,
}

/// `Listener`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerView {
    pub name: String,
    pub hostname: Option<String>,
    pub port: u16,
    pub protocol: String,
    pub tls: Option<ListenerTls>,
    #[serde(deserialize_with = "null_is_default")]
    pub allowed_routes: AllowedRoutes,
}

/// `ListenerTLSConfig`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerTls {
    pub mode: Option<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub certificate_refs: Vec<Reference>,
}

/// `AllowedRoutes`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct AllowedRoutes {
    #[serde(deserialize_with = "null_is_default")]
    pub namespaces: RouteNamespaces,
    #[serde(deserialize_with = "null_is_default")]
    pub kinds: Vec<RouteGroupKind>,
}

/// `RouteNamespaces`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct RouteNamespaces {
    pub from: Option<String>,
    pub selector: Option<LabelSelector>,
}

/// `RouteGroupKind`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct RouteGroupKind {
    pub group: Option<String>,
    pub kind: String,
}

/// A reference to an object: `ParentReference`, `BackendObjectReference`, `SecretObjectReference`
/// and others.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
    pub section_name: Option<String>,
    pub port: Option<u16>,
}

/// A route of any kind.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct RouteView {
    pub metadata: ObjectMeta,
    pub spec: RouteSpec,
    #[serde(deserialize_with = "null_is_default")]
    pub status: RouteStatus,
}

/// The spec of a route.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteSpec {
    /// The parent references as raw JSON, because the status repeats them verbatim.
    #[serde(deserialize_with = "null_is_default")]
    pub parent_refs: Vec<Value>,
    #[serde(deserialize_with = "null_is_default")]
    pub hostnames: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub rules: Vec<RuleView>,
}

/// `RouteStatus`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct RouteStatus {
    #[serde(deserialize_with = "null_is_default")]
    pub parents: Vec<Value>,
}

/// A rule of a route.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleView {
    #[serde(deserialize_with = "null_is_default")]
    pub matches: Vec<MatchView>,
    #[serde(deserialize_with = "null_is_default")]
    pub filters: Vec<FilterView>,
    #[serde(deserialize_with = "null_is_default")]
    pub backend_refs: Vec<BackendRefView>,
    pub timeouts: Option<TimeoutsView>,
    pub retry: Option<RetryView>,
    pub session_persistence: Option<SessionPersistence>,
}

/// `HTTPRouteMatch` and `GRPCRouteMatch`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MatchView {
    pub path: Option<ValueView>,
    #[serde(deserialize_with = "null_is_default")]
    pub headers: Vec<ValueView>,
    #[serde(deserialize_with = "null_is_default")]
    pub query_params: Vec<ValueView>,
    pub method: Option<MethodView>,
}

/// `HTTPPathMatch`, `HTTPHeaderMatch` and others.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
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
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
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
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct HeaderModifier {
    #[serde(deserialize_with = "null_is_default")]
    pub set: Vec<ValueView>,
    #[serde(deserialize_with = "null_is_default")]
    pub add: Vec<ValueView>,
    #[serde(deserialize_with = "null_is_default")]
    pub remove: Vec<String>,
}

/// `HTTPRequestMirrorFilter`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MirrorView {
    pub backend_ref: Reference,
    pub percent: Option<u32>,
    pub fraction: Option<Fraction>,
}

/// `Fraction`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Fraction {
    pub numerator: u32,
    pub denominator: Option<u32>,
}

/// `HTTPRequestRedirectFilter`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RedirectView {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub path: Option<PathModifier>,
    pub port: Option<u16>,
    pub status_code: Option<u16>,
}

/// `HTTPURLRewriteFilter`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct RewriteView {
    pub hostname: Option<String>,
    pub path: Option<PathModifier>,
}

/// `HTTPPathModifier`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PathModifier {
    pub replace_full_path: Option<String>,
    pub replace_prefix_match: Option<String>,
}

/// `HTTPBackendRef` and others.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct BackendRefView {
    #[serde(flatten)]
    pub reference: Reference,
    pub weight: Option<u32>,
    #[serde(deserialize_with = "null_is_default")]
    pub filters: Vec<FilterView>,
}

/// `HTTPRouteTimeouts`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TimeoutsView {
    pub request: Option<String>,
    pub backend_request: Option<String>,
}

/// `HTTPRouteRetry`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct RetryView {
    #[serde(deserialize_with = "null_is_default")]
    pub codes: Vec<u16>,
    pub attempts: Option<u32>,
}

/// `SessionPersistence`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SessionPersistence {
    pub session_name: Option<String>,
    pub cookie: Option<SessionCookie>,
}

/// `CookieConfig`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct SessionCookie {
    pub name: Option<String>,
}

/// A ReferenceGrant.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ReferenceGrantView {
    pub metadata: ObjectMeta,
    pub spec: GrantSpec,
}

/// `ReferenceGrantSpec`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct GrantSpec {
    #[serde(deserialize_with = "null_is_default")]
    pub from: Vec<Reference>,
    #[serde(deserialize_with = "null_is_default")]
    pub to: Vec<Reference>,
}

/// A BackendTLSPolicy.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct BackendTlsPolicyView {
    pub metadata: ObjectMeta,
    pub spec: TlsPolicySpec,
    pub status: Value,
}

/// `BackendTLSPolicySpec`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TlsPolicySpec {
    #[serde(deserialize_with = "null_is_default")]
    pub target_refs: Vec<Reference>,
    pub validation: TlsValidation,
}

/// `BackendTLSPolicyValidation`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TlsValidation {
    pub hostname: String,
    #[serde(rename = "caCertificateRefs", deserialize_with = "null_is_default")]
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "subjectAltNames", deserialize_with = "null_is_default")]
    pub subject_alt_names: Vec<Value>,
}

kontiki_reconcile::impl_view!(
    GatewayClassView,
    GatewayView,
    RouteView,
    ReferenceGrantView,
    BackendTlsPolicyView
);
