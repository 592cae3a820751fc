//! The configuration of the proxy, as plain data. It is computed from API objects and sent to the
//! proxy, which has no Kubernetes dependency.
//!
//! Listeners, virtual hosts and backends are separate, so that a change of one endpoint or route
//! sends and replaces only that part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_api::reserved_ports::UDP_SUFFIX;
use serde::{Deserialize, Serialize};

/// Everything that the proxy serves.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GatewayConfig {
    /// The ports to listen on.
    pub listeners: BTreeMap<SocketPort, ProxyListener>,
    /// Virtual hosts of HTTP, HTTPS and TLS listeners, by port and hostname.
    pub hosts: BTreeMap<HostKey, VirtualHost>,
    /// The backends of TCP and UDP listeners, by port.
    pub streams: BTreeMap<SocketPort, Vec<WeightedBackend>>,
    /// Backends by the name that routes refer to.
    pub backends: BTreeMap<String, GatewayBackend>,
}

/// Keys of the hosts and backends of a [`GatewayConfig`].
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the names are those of the maps")]
pub struct ConfigKeys {
    pub hosts: BTreeSet<HostKey>,
    pub backends: BTreeSet<String>,
}

/// A new configuration, or the part of it that may have changed.
#[derive(Clone, Debug)]
pub struct ConfigUpdate {
    /// All listeners and streams, and the hosts and backends among `keys` that exist.
    pub config: GatewayConfig,
    /// `None` for all.
    pub keys: Option<ConfigKeys>,
}

impl From<GatewayConfig> for ConfigUpdate {
    fn from(config: GatewayConfig) -> ConfigUpdate {
        ConfigUpdate { config, keys: None }
    }
}

impl GatewayConfig {
    /// The listeners and streams, and the hosts and backends with these keys.
    #[must_use]
    pub fn part(&self, keys: &ConfigKeys) -> GatewayConfig {
        fn part<K: Ord + Clone, V: Clone>(
            all: &BTreeMap<K, V>,
            keys: &BTreeSet<K>,
        ) -> BTreeMap<K, V> {
            let entry = |key: &K| Some((key.clone(), all.get(key)?.clone()));
            keys.iter().filter_map(entry).collect()
        }
        GatewayConfig {
            listeners: self.listeners.clone(),
            hosts: part(&self.hosts, &keys.hosts),
            streams: self.streams.clone(),
            backends: part(&self.backends, &keys.backends),
        }
    }

    /// Takes an update, and returns the part that it has replaced.
    pub fn replace(&mut self, update: ConfigUpdate) -> GatewayConfig {
        let ConfigUpdate { config: new, keys } = update;
        let Some(keys) = keys else {
            return std::mem::replace(self, new);
        };
        let old = self.part(&keys);
        keys.hosts
            .iter()
            .for_each(|key| drop(self.hosts.remove(key)));
        keys.backends
            .iter()
            .for_each(|key| drop(self.backends.remove(key)));
        (self.listeners, self.streams) = (new.listeners, new.streams);
        self.hosts.extend(new.hosts);
        self.backends.extend(new.backends);
        old
    }
}

/// A TCP or UDP port of the node. Its text is `80` or `53/udp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SocketPort {
    /// The number.
    pub number: u16,
    /// Whether it is a UDP port.
    pub is_udp: bool,
}

impl SocketPort {
    /// The TCP port with this number.
    pub fn tcp(number: u16) -> SocketPort {
        ListenerProtocol::Tcp.port(number)
    }
}

impl std::fmt::Display for SocketPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let suffix = if self.is_udp { UDP_SUFFIX } else { "" };
        write!(f, "{}{suffix}", self.number)
    }
}

impl From<SocketPort> for String {
    fn from(port: SocketPort) -> String {
        port.to_string()
    }
}

impl TryFrom<String> for SocketPort {
    type Error = std::num::ParseIntError;
    fn try_from(text: String) -> Result<SocketPort, Self::Error> {
        Ok(SocketPort {
            number: text.trim_end_matches(UDP_SUFFIX).parse()?,
            is_udp: text.ends_with(UDP_SUFFIX),
        })
    }
}

/// How a port is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyListener {
    /// The protocol.
    pub protocol: ListenerProtocol,
    /// The port that clients connect to, for redirects and `X-Forwarded-Port`. It differs from that
    /// of the socket if a Service forwards the connections.
    pub public_port: u16,
}

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListenerProtocol {
    /// HTTP/1.1 and HTTP/2 with prior knowledge.
    Http,
    /// TLS, terminated or passed through, as the virtual host specifies.
    Tls,
    /// Raw TCP streams.
    Tcp,
    /// UDP datagrams.
    Udp,
}

impl ListenerProtocol {
    /// The port with this number that the protocol uses.
    pub fn port(self, number: u16) -> SocketPort {
        let is_udp = self == ListenerProtocol::Udp;
        SocketPort { number, is_udp }
    }

    /// A listener that clients reach at the port of its socket.
    pub fn listener(self, number: u16) -> (SocketPort, ProxyListener) {
        let listener = ProxyListener {
            protocol: self,
            public_port: number,
        };
        (self.port(number), listener)
    }
}

/// A port and a hostname: `www.example.com`, `*.example.com`, or empty for all hostnames. The most
/// specific match wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct HostKey {
    /// The port of the listener.
    pub port: u16,
    /// The hostname in lower case.
    pub hostname: String,
}

impl HostKey {
    /// The key of the host that only holds the certificate for hosts without one. A port's
    /// catch-all host cannot do that, because any Gateway can supply its TLS mode.
    pub fn of_default_certificate() -> HostKey {
        HostKey {
            port: SHARED_ROUTES_PORT,
            hostname: "default certificate".into(),
        }
    }
}

impl From<HostKey> for String {
    fn from(key: HostKey) -> String {
        format!("{}/{}", key.port, key.hostname)
    }
}

/// A text is no [`HostKey`].
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not PORT/HOSTNAME")]
pub struct InvalidHostKey(String);

impl TryFrom<String> for HostKey {
    type Error = InvalidHostKey;
    fn try_from(text: String) -> Result<HostKey, InvalidHostKey> {
        let parsed = text.split_once('/').and_then(|(port, hostname)| {
            Some(HostKey {
                port: port.parse().ok()?,
                hostname: hostname.to_owned(),
            })
        });
        parsed.ok_or(InvalidHostKey(text))
    }
}

/// The TLS mode and routes of a hostname on a port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VirtualHost {
    /// How TLS connections to this name are handled. `None` on ports without TLS. On a TLS port,
    /// `None` selects the certificate of the host [`HostKey::of_default_certificate`].
    pub tls: Option<TlsMode>,
    /// HTTP routes in order of precedence: the first match wins.
    pub routes: Vec<HttpRoute>,
    /// The hosts of [`SHARED_ROUTES_PORT`] whose routes get the requests that `routes` does not
    /// match, in this order.
    #[serde(default)]
    pub fallbacks: Vec<String>,
    /// The hostname of the Gateway's listener that serves this host, if one does. Over TLS,
    /// requests get the status 421 unless the handshake was made with the same listener.
    #[serde(default)]
    pub listener_hostname: Option<String>,
}

/// The port, on which nothing listens, of the hosts that hold the routes of wildcards. Copying
/// these into each host below a wildcard would multiply them.
pub const SHARED_ROUTES_PORT: u16 = 0;

/// How TLS connections to a hostname are handled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TlsMode {
    /// The proxy terminates TLS, and serves HTTP.
    Terminate(TlsTermination),
    /// The proxy terminates TLS, and forwards the stream to these backends.
    TerminateStream(TlsTermination, Vec<WeightedBackend>),
    /// The connection is forwarded unchanged to these backends.
    Passthrough(Vec<WeightedBackend>),
}

/// How the proxy terminates TLS.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TlsTermination {
    /// A client gets the first certificate for the name that it asks for, else the first of all.
    pub certificates: Vec<TlsCertificate>,
    /// The CAs, as PEM, of the certificates that clients are asked for; `None` asks for none.
    pub client_ca_pem: Option<String>,
    /// Whether clients without such a certificate are admitted too.
    pub admits_all_clients: bool,
}

impl TlsTermination {
    /// The size of the PEM texts, in bytes.
    pub fn bytes(&self) -> usize {
        let certificates = self.certificates.iter();
        let certificates = certificates.map(|c| c.chain_pem.len() + c.key_pem.len());
        certificates.sum::<usize>() + self.client_ca_pem.as_ref().map_or(0, String::len)
    }
}

impl From<TlsCertificate> for TlsMode {
    /// HTTPS with one certificate, for all clients.
    fn from(certificate: TlsCertificate) -> TlsMode {
        TlsMode::Terminate(TlsTermination {
            certificates: vec![certificate],
            ..TlsTermination::default()
        })
    }
}

/// A certificate with its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsCertificate {
    /// The chain, as PEM.
    pub chain_pem: String,
    /// The private key, as PEM.
    pub key_pem: String,
}

impl std::fmt::Debug for TlsCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsCertificate")
    }
}

/// One rule of an Ingress or of a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HttpRoute {
    /// The object that defines the route, for logs and metrics: `Ingress shop/web`.
    pub source: String,
    /// The conditions that a request must all meet.
    pub matches: RequestMatch,
    /// The filters for request and response, in the order of application.
    pub filters: Vec<Filter>,
    /// The backends. If none has a weight above 0, the response is 500, unless a filter responds.
    pub backends: Vec<WeightedBackend>,
    /// The timeout for the whole request; `None` is unlimited.
    pub request_timeout: Option<Duration>,
    /// The timeout for the response headers of a backend.
    pub backend_timeout: Option<Duration>,
    /// The number of retries when the connection to a backend fails, or the backend responds with a
    /// status in `retry_on`.
    pub retries: u32,
    /// The status codes that lead to a retry.
    pub retry_on: Vec<u16>,
    /// The time before each retry.
    pub retry_backoff: Option<Duration>,
}

impl HttpRoute {
    /// The filter by which the route refuses all requests, if it does.
    pub fn refusal(&self) -> Option<&Filter> {
        let first = self.filters.first();
        first.filter(|filter| matches!(filter, Filter::Refuse(_)))
    }

    /// Whether the route or one of its backends asks an authentication server.
    pub fn has_forward_auth(&self) -> bool {
        let of_backends = self.backends.iter().flat_map(|backend| &backend.filters);
        let mut filters = self.filters.iter().chain(of_backends);
        filters.any(|filter| matches!(filter, Filter::ForwardAuth(_)))
    }

    /// Whether this route refuses the requests for a Service to which the other one forwards them.
    pub fn guards_backend_of(&self, other: &HttpRoute) -> bool {
        let mut own = self.backends.iter().filter_map(WeightedBackend::service);
        let others = || other.backends.iter().filter_map(WeightedBackend::service);
        self.refusal().is_some()
            && other.refusal().is_none()
            && own.any(|service| others().any(|other| other == service))
    }
}

/// The conditions under which a route matches a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestMatch {
    /// The path.
    pub path: PathMatch,
    /// The method; `None` for all.
    pub method: Option<String>,
    /// Headers, by their names in lower case.
    pub headers: Vec<(String, ValueMatch)>,
    /// Query parameters.
    pub query: Vec<(String, ValueMatch)>,
}

/// How a path is compared.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PathMatch {
    /// The whole path.
    Exact(String),
    /// Whole path segments: `/a` matches `/a`, `/a/` and `/a/b`, but not `/ab`.
    Prefix(String),
    /// A regular expression for the beginning of the path.
    Regex(String),
}

impl Default for PathMatch {
    fn default() -> PathMatch {
        PathMatch::Prefix("/".into())
    }
}

/// How the value of a header or of a query parameter is compared.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ValueMatch {
    /// The same text.
    Exact(String),
    /// A regular expression for the whole value.
    Regex(String),
}

/// An action on a request or its response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Filter {
    /// Responds with a redirect.
    Redirect(Redirect),
    /// Replaces hostname and path of the request.
    Rewrite {
        /// The new `Host`.
        hostname: Option<String>,
        /// The new path.
        path: Option<PathRewrite>,
    },
    /// Changes the headers of the request.
    RequestHeaders(HeaderChanges),
    /// Changes the headers of the response.
    ResponseHeaders(HeaderChanges),
    /// Sends a copy of a fraction of the requests to a backend, and ignores its response.
    Mirror {
        /// The name of the backend.
        backend: String,
        /// The fraction of requests to mirror, in parts per million.
        per_million: u32,
    },
    /// Responds with 403 to clients outside these ranges.
    AllowSources(Vec<IpNet>),
    /// Responds with 413 to bodies longer than this many bytes.
    MaxBodySize(u64),
    /// Responds with 401 unless the request authenticates as one of these users.
    BasicAuth {
        /// The realm that the client shows.
        realm: String,
        /// The lines of an htpasswd file, as `NAME:HASH`.
        users: Vec<String>,
    },
    /// Asks a server whether the request may pass.
    ForwardAuth(Box<ForwardAuth>),
    /// Responds with 503 to clients that send too much. All routes of a source share the counts.
    RateLimit(Box<RateLimit>),
    /// Answers preflight requests, and adds the headers of CORS to responses.
    Cors(CorsPolicy),
    /// Responds with this status, for example 500 if a route refers to a missing Service.
    Respond(u16),
    /// Responds with 503 and this reason: a restriction of the route is not enforced.
    Refuse(String),
}

/// The limits for each client address. 0 stands for no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// Requests in a second.
    pub per_second: u32,
    /// Requests in a minute.
    pub per_minute: u32,
    /// A client may be ahead of each rate by this many seconds or minutes.
    pub burst_multiplier: u32,
    /// Requests in progress.
    pub concurrent: u32,
    /// The clients without limits.
    pub exempt: Vec<IpNet>,
}

/// The authentication of requests by another server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// The server.
    pub server: AuthServer,
    /// What the server gets, and how its response is read.
    pub protocol: AuthProtocol,
    /// The headers that backends get from the server's response, and never from the client.
    pub response_headers: Vec<String>,
}

impl ForwardAuth {
    /// The headers that a response or a setting may neither add to a request nor remove from it,
    /// which would allow request smuggling.
    pub fn is_control_header(name: &str) -> bool {
        let names = "authority connection content-length expect host http2-settings keep-alive \
            proxy-authenticate proxy-authorization proxy-connection te trailer transfer-encoding \
            upgrade";
        names.split(' ').any(|own| own.eq_ignore_ascii_case(name))
    }
}

/// Where an authentication request goes. The proxy resolves no names, so that it connects only to
/// the endpoints of Services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthServer {
    /// To the backend with this name.
    Backend(String),
    /// To the proxy's own route that matches it.
    Route(AuthRoute),
}

/// The routes that may get an authentication request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthRoute {
    /// The port of their virtual host.
    pub port: u16,
    /// Its exact name; `None` for the host of the client's request.
    pub hostname: Option<String>,
    /// Their namespace; `None` for all that may serve the host.
    pub namespace: Option<String>,
}

/// What an authentication server gets, and how its response is read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AuthProtocol {
    /// As ingress-nginx does it. The server gets all headers, and admits with any status 2xx.
    Nginx(NginxAuth),
    /// As the Gateway API specifies it. The server gets the client's method and path, and admits
    /// with the status 200. The client gets its refusal.
    GatewayApi {
        /// What precedes the client's path.
        path_prefix: String,
        /// The client's headers that the server gets besides `Authorization`.
        request_headers: Vec<String>,
        /// The server gets the body unless this is 0. Longer bodies get the status 413.
        body_bytes_max: u16,
    },
}

/// The settings of [`AuthProtocol::Nginx`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NginxAuth {
    /// The method of the request to the server.
    pub method: String,
    /// Its `Host`.
    pub host: Template,
    /// Its path and query.
    pub path: Template,
    /// Further headers. An empty value removes one.
    pub headers: Vec<(String, Template)>,
    /// Where the status 401 redirects to.
    pub sign_in: Option<Template>,
    /// Whether the client also gets the server's cookies with an error.
    pub always_sets_cookies: bool,
}

/// A text with values of the client's request.
pub type Template = Vec<TemplatePart>;

/// A part of a [`Template`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TemplatePart {
    /// This text.
    Text(String),
    /// `http` or `https`.
    Scheme,
    /// The hostname in lower case.
    Hostname,
    /// The header `Host`, which can have a port.
    Host,
    /// The method.
    Method,
    /// The path and the query, as the client has sent them.
    Uri,
    /// The same, escaped as the value of a query parameter.
    EscapedUri,
    /// The address of the client.
    ClientAddress,
    /// The value of `X-Request-ID`.
    RequestId,
}

/// What pages of other origins may do (<https://fetch.spec.whatwg.org/#http-cors-protocol>).
/// Methods and headers are separated by commas, and `*` stands for all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsPolicy {
    /// The allowed origins, such as `https://*.example.com:8443`, or `*`.
    pub origins: Vec<String>,
    /// Whether requests may carry cookies and passwords.
    pub allows_credentials: bool,
    /// The allowed methods.
    pub methods: String,
    /// The allowed headers of requests.
    pub headers: String,
    /// The headers of responses that scripts may read.
    pub exposed_headers: String,
    /// For how long a browser may cache the answer to a preflight request.
    pub max_age_seconds: u32,
}

/// A redirect. Fields that are `None` keep the value of the request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// The hostname.
    pub hostname: Option<String>,
    /// The port. `None` means the well-known port of `scheme` if that is set, else the listener's
    /// port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathRewrite>,
    /// 301, 302, 303, 307 or 308.
    pub status: u16,
}

/// A new path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathRewrite {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the part that the route's prefix matched.
    Prefix(String),
    /// A template with the groups (`$1`) of the route's regular expression.
    Template(String),
    /// Puts this text before the whole path.
    Prepend(String),
}

/// Changes of headers, in this order: set, add, remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderChanges {
    /// Replaces all values.
    pub set: Vec<(String, String)>,
    /// Adds a value.
    pub add: Vec<(String, String)>,
    /// Removes all values.
    pub remove: Vec<String>,
}

/// A backend and its share of the requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WeightedBackend {
    /// The name in [`GatewayConfig::backends`].
    pub name: String,
    /// The weight among the backends of the route.
    pub weight: u32,
    /// Filters for requests to this backend alone.
    pub filters: Vec<Filter>,
}

impl WeightedBackend {
    /// `NAMESPACE/NAME` of its Service; `None` for a reference that could not be resolved.
    fn service(&self) -> Option<&str> {
        Some(self.name.split_once(':')?.0)
    }
}

/// The endpoints of a port of a Service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GatewayBackend {
    /// The ready endpoints. If there are none, the response is 503.
    pub endpoints: Vec<SocketAddr>,
    /// The protocol of the endpoints.
    pub protocol: BackendProtocol,
    /// The session affinity.
    pub affinity: EndpointAffinity,
}

/// The protocol of the endpoints of a backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackendProtocol {
    /// HTTP/1.1, with upgrades (WebSocket).
    #[default]
    Http1,
    /// HTTP/2 with prior knowledge (`appProtocol: kubernetes.io/h2c`, gRPC).
    H2c,
    /// TLS. Without settings every certificate is accepted, as ingress-nginx does.
    Https(Option<BackendTls>),
}

/// How the proxy and the endpoints of a backend authenticate each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendTls {
    /// The name for SNI. The endpoint's certificate must have it, unless `alt_names` has entries.
    pub hostname: String,
    /// DNS names and URIs, of which the endpoint's certificate must have one.
    pub alt_names: Vec<String>,
    /// The CA certificates, as PEM.
    pub ca_pem: String,
    /// The certificate that the proxy presents.
    pub client_certificate: Option<TlsCertificate>,
}

/// How the endpoint for a request is chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointAffinity {
    /// No affinity: of two random endpoints, the one with fewer requests in flight is chosen.
    #[default]
    None,
    /// The cookie with this name identifies the endpoint.
    Cookie(String),
}
