//! The configuration of the proxy, as plain data. It is computed from API objects and sent to the
//! proxy, which has no Kubernetes dependency.
//!
//! Listeners, virtual hosts and backends are separate, so that a change of one endpoint or route
//! sends and replaces only that part.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Everything that the proxy serves.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GatewayConfig {
    /// The ports to listen on.
    pub listeners: BTreeMap<u16, ListenerProtocol>,
    /// Virtual hosts of HTTP, HTTPS and TLS listeners, by port and hostname.
    pub hosts: BTreeMap<HostKey, VirtualHost>,
    /// The backends of TCP and UDP listeners, by port.
    pub streams: BTreeMap<u16, Vec<WeightedBackend>>,
    /// Backends by the name that routes refer to.
    pub backends: BTreeMap<String, GatewayBackend>,
}

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

impl TryFrom<String> for HostKey {
    type Error = String;
    fn try_from(text: String) -> Result<HostKey, String> {
        let parsed = text.split_once('/').and_then(|(port, hostname)| {
            Some(HostKey {
                port: port.parse().ok()?,
                hostname: hostname.to_owned(),
            })
        });
        parsed.ok_or_else(|| format!("{text:?} is not PORT/HOSTNAME"))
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
}

/// The port, on which nothing listens, of the hosts that hold the routes of wildcards. Copying
/// these into each host below a wildcard would multiply them.
pub const SHARED_ROUTES_PORT: u16 = 0;

/// How TLS connections to a hostname are handled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TlsMode {
    /// The proxy terminates TLS with this certificate.
    Terminate(TlsCertificate),
    /// The connection is forwarded unchanged to these backends.
    Passthrough(Vec<WeightedBackend>),
}

/// A certificate with its key.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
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
    /// Responds with this status, for example 500 if a route refers to a missing Service.
    Respond(u16),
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
    /// HTTP over TLS.
    Https {
        /// The name for SNI and certificate verification.
        hostname: Option<String>,
        /// The CA certificates to verify with, as PEM; `None` accepts every certificate, as
        /// ingress-nginx does.
        ca_pem: Option<String>,
    },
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
