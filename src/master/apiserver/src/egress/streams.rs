//! Proxies requests: logs, exec, attach and port-forward to kubelets, and the `proxy` subresources
//! of nodes, pods and Services. Upgrades (WebSocket, SPDY) are forwarded unchanged, and the bytes
//! after them are copied in both directions.

use std::io;
use std::sync::Arc;

use http::header::{CONNECTION, HOST, HeaderName, HeaderValue, UPGRADE};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, Request, Response, StatusCode, Uri};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_api::{ApiError, Reason};
use kontiki_auth::authenticator::bearer_token;
use kontiki_auth::impersonation;
use kontiki_base::Tasks;
use kontiki_listener::HttpRequest;
use rustls::ClientConfig;

use crate::config::{FormerKubeletCa, KubeletAccess};
use crate::egress::tunnels::Tunnels;
use crate::engine::request::ResourcePath;
use crate::server::body::{Body, BodyError};
use crate::server::respond;

mod dial;
mod foreign_response;
mod link_rewriter;
mod locate;
// Streams the log of a container to a WebSocket client.
mod log_socket;

pub(crate) use dial::PodDialer;
pub(crate) use foreign_response::restrict_redirect;
pub(crate) use locate::{kubelet_upstream, locate_upstream};

/// Forwards requests to kubelets, pods and services.
pub(crate) struct StreamProxy {
    pub(crate) tls: StreamTls,
    pub(crate) tunnels: Tunnels,
    /// Whether a node that has opened a tunnel to this master is reached only through that tunnel,
    /// and never directly.
    pub(crate) tunnels_only: bool,
    pub(crate) tasks: Tasks,
}

/// The TLS configurations for forwarded requests.
pub(crate) struct StreamTls {
    /// For kubelets, with mutual TLS; `None` if this server has no client certificate.
    kubelets: Option<KubeletTls>,
    /// For all other servers. It presents no client certificate, because users choose the peer and
    /// could misuse the certificate there.
    unverified: Arc<ClientConfig>,
}

/// The configurations for kubelets, by what is trusted.
struct KubeletTls {
    own_ca: Arc<ClientConfig>,
    also_cluster_ca: Arc<ClientConfig>,
    unverified: Arc<ClientConfig>,
}

impl KubeletTls {
    fn new(access: &KubeletAccess, alpn: &[&str]) -> Result<KubeletTls, kontiki_pki::Error> {
        let trusting = |ca_pem: &str| {
            kontiki_pki::tls::client_with_reloadable_cert(&access.certificate, ca_pem, alpn)
        };
        let both = format!("{}\n{}", access.ca_pem, access.cluster_ca_pem);
        // Each has its own session cache, so that no unverified session is resumed as a verified
        // one.
        let unverified = kontiki_pki::tls::without_verification(trusting(&access.ca_pem)?);
        Ok(KubeletTls {
            own_ca: Arc::new(trusting(&access.ca_pem)?),
            also_cluster_ca: Arc::new(trusting(&both)?),
            unverified: Arc::new(unverified),
        })
    }

    fn select(&self, former: Option<FormerKubeletCa>) -> &Arc<ClientConfig> {
        match former {
            None => &self.own_ca,
            Some(FormerKubeletCa::Cluster) => &self.also_cluster_ca,
            Some(FormerKubeletCa::None) => &self.unverified,
        }
    }
}

impl StreamTls {
    pub(crate) fn new(kubelets: Option<&KubeletAccess>) -> Result<StreamTls, kontiki_pki::Error> {
        let alpn = ["http/1.1"];
        let kubelets = kubelets.map(|access| KubeletTls::new(access, &alpn));
        let others = kontiki_pki::tls::client_without_verification(&alpn)?;
        Ok(StreamTls {
            kubelets: kubelets.transpose()?,
            unverified: Arc::new(others),
        })
    }
}

/// The type of server that a request is forwarded to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamBackend {
    /// The kubelet of the node.
    Kubelet(Option<FormerKubeletCa>),
    /// Another port of the node.
    OtherNodePort,
    /// A pod on the node.
    Pod,
}

/// The server that a request is forwarded to.
pub(crate) struct StreamUpstream {
    /// The node that it runs on.
    pub(crate) node: String,
    pub(crate) backend: StreamBackend,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The path on that server.
    pub(crate) path: String,
    /// Whether the query of the request is forwarded as well.
    pub(crate) forwards_query: bool,
    pub(crate) tls: bool,
}

impl StreamUpstream {
    /// Host and port as in a URL, with an IPv6 address in brackets.
    fn authority(&self) -> String {
        match self.host.parse() {
            Ok(ip) => std::net::SocketAddr::new(ip, self.port).to_string(),
            Err(_) => format!("{}:{}", self.host, self.port),
        }
    }
}

/// Why a request has not reached a [`StreamUpstream`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error("dial tcp {authority}: {source}")]
    Dial {
        authority: String,
        source: io::Error,
    },
    #[error("error forwarding the request: {0}")]
    Http(#[from] hyper::Error),
    #[error("this server has no credentials for kubelets")]
    NoCredentials,
    #[error(transparent)]
    InvalidPath(#[from] http::uri::InvalidUri),
}

impl ForwardError {
    /// Whether the address is reached, and nothing listens on the port.
    pub(crate) fn is_port_closed(&self) -> bool {
        matches!(self, ForwardError::Dial { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// For the subresource `proxy`: 503, which clients retry, in place of an internal error.
    fn into_proxy_error(self) -> ApiError {
        match self {
            ForwardError::Dial { .. } | ForwardError::Http(_) => {
                let why = format!("error trying to reach service: {self}");
                ApiError::new(Reason::ServiceUnavailable, why)
            }
            ForwardError::NoCredentials | ForwardError::InvalidPath(_) => self.into(),
        }
    }
}

impl From<ForwardError> for ApiError {
    fn from(e: ForwardError) -> ApiError {
        match e {
            ForwardError::Dial { .. } => ApiError::internal(format!("error dialing backend: {e}")),
            ForwardError::Http(_) => ApiError::internal(e),
            ForwardError::NoCredentials => ApiError::new(Reason::ServiceUnavailable, e.to_string()),
            ForwardError::InvalidPath(_) => ApiError::bad_request(e.to_string()),
        }
    }
}

/// An HTTP connection to a [`StreamUpstream`].
pub(crate) type UpstreamConnection = SendRequest<BoxBody<bytes::Bytes, BodyError>>;

impl StreamProxy {
    /// Opens an HTTP connection, which lasts as long as it is held.
    pub(crate) async fn connect(
        &self,
        upstream: &StreamUpstream,
    ) -> Result<UpstreamConnection, ForwardError> {
        let connection = dial::dial(self, upstream).await?;
        Ok(connection
            .start_http1(&self.tasks, "stream connection")
            .await?)
    }

    /// Forwards a request and returns the response.
    pub(crate) async fn forward(
        &self,
        mut upstream: StreamUpstream,
        path: &ResourcePath,
        req: HttpRequest,
    ) -> Response<Body> {
        if let (true, Some(query)) = (upstream.forwards_query, req.uri().query()) {
            upstream.path = format!("{}?{query}", upstream.path);
        }
        let redirects = (path.subresource == "proxy")
            .then(|| foreign_response::ProxyRedirects::of(&req, &path.trailing_path));
        let response = forward_by_subresource(self, upstream, path, req).await;
        let response = response.unwrap_or_else(|e| respond::api_error(&e));
        restrict_redirect(response, |target| {
            redirects.as_ref().is_some_and(|r| r.allows(target))
        })
    }
}

async fn forward_by_subresource(
    proxy: &StreamProxy,
    upstream: StreamUpstream,
    path: &ResourcePath,
    mut req: HttpRequest,
) -> Result<Response<Body>, ApiError> {
    let upgrade = req.headers().contains_key(UPGRADE);
    match path.subresource.as_str() {
        "log" if crate::server::websocket::is_websocket(&req) => {
            log_socket::serve(proxy, upstream, req).await
        }
        "proxy" if !upgrade => {
            if let Some(redirect) =
                link_rewriter::redirect_to_trailing_slash(&path.trailing_path, &req)
            {
                return Ok(redirect);
            }
            let links = link_rewriter::LinkRewriter::new(&path.trailing_path, &upstream, &mut req);
            let upstream_response = forward(proxy, upstream, req)
                .await
                .map_err(ForwardError::into_proxy_error)?;
            Ok(links.rewrite_response(upstream_response))
        }
        _ => Ok(forward(proxy, upstream, req).await?),
    }
}

/// The hop-by-hop headers, which are not forwarded.
const HOP_BY_HOP: [&str; 6] = [
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
];

/// The headers of a forwarded request, without hop-by-hop headers and credentials.
fn forwarded_headers(headers: &HeaderMap, upgrade: bool) -> HeaderMap {
    let mut out = headers.clone();
    for h in HOP_BY_HOP {
        out.remove(h);
    }
    // Credentials of the user are for this server only.
    bearer_token::remove(&mut out);
    impersonation::remove_headers(&mut out);
    out.remove(HOST);
    if upgrade {
        out.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    } else {
        out.remove(CONNECTION);
        out.remove(UPGRADE);
    }
    out
}

/// The request to send to another server, and the client's end of a connection upgrade.
pub(crate) fn forwarded_request(
    mut req: HttpRequest,
) -> (Request<BoxBody<bytes::Bytes, BodyError>>, Option<OnUpgrade>) {
    let is_upgrade = req.headers().contains_key(UPGRADE);
    let upgrade = is_upgrade.then(|| hyper::upgrade::on(&mut req));
    let (mut head, body) = req.into_parts();
    head.version = http::Version::default();
    head.headers = forwarded_headers(&head.headers, is_upgrade);
    let body = if is_upgrade {
        Empty::new().map_err(|never| match never {}).boxed()
    } else {
        body.map_err(|e| Box::new(e) as BodyError).boxed()
    };
    (Request::from_parts(head, body), upgrade)
}

async fn forward(
    proxy: &StreamProxy,
    upstream: StreamUpstream,
    req: HttpRequest,
) -> Result<Response<Body>, ForwardError> {
    let mut sender = proxy.connect(&upstream).await?;
    let (mut out, client) = forwarded_request(req);
    let extensions = std::mem::take(out.extensions_mut());
    let target = upstream.path.parse::<PathAndQuery>()?;
    *out.uri_mut() = Uri::from(target);
    if let Ok(host) = HeaderValue::from_bytes(upstream.authority().as_bytes()) {
        out.headers_mut().insert(HOST, host);
    }
    let response = sender.send_request(out).await?;
    Ok(relay_response(&proxy.tasks, client, extensions, response))
}

/// Converts the response of another server for the client. After an upgrade the bytes are copied in
/// both directions; `extensions` contains the request's audit record and is kept until the copying
/// ends.
pub(crate) fn relay_response(
    tasks: &Tasks,
    client_upgrade: Option<OnUpgrade>,
    extensions: Extensions,
    mut upstream_response: Response<Incoming>,
) -> Response<Body> {
    if let (StatusCode::SWITCHING_PROTOCOLS, Some(client_upgrade)) =
        (upstream_response.status(), client_upgrade)
    {
        let backend = hyper::upgrade::on(&mut upstream_response);
        tasks.spawn_transient("upgraded stream", async move {
            let _extensions = extensions;
            let (Ok(client_upgrade), Ok(backend)) = tokio::join!(client_upgrade, backend) else {
                return;
            };
            let (mut client_upgrade, mut backend) =
                (TokioIo::new(client_upgrade), TokioIo::new(backend));
            if let Err(e) = tokio::io::copy_bidirectional(&mut client_upgrade, &mut backend).await {
                tracing::debug!(error = %e, "an upgraded stream ended");
            }
        });
        let (head, _) = upstream_response.into_parts();
        return Response::from_parts(head, Body::empty());
    }
    let (mut head, body) = upstream_response.into_parts();
    for h in HOP_BY_HOP {
        head.headers.remove(HeaderName::from_static(h));
    }
    head.headers.remove(CONNECTION);
    foreign_response::sandbox(&mut head.headers);
    head.version = http::Version::default();
    Response::from_parts(
        head,
        Body::Stream(body.map_err(|e| Box::new(e) as BodyError).boxed()),
    )
}
