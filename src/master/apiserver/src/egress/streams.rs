//! Proxies requests: logs, exec, attach and port-forward to kubelets, and the `proxy` subresources
//! of nodes, pods and Services. Upgrades (WebSocket, SPDY) are forwarded unchanged, and the bytes
//! after them are copied in both directions.

use std::sync::Arc;

use http::header::{CONNECTION, HOST, HeaderName, HeaderValue, UPGRADE};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, Request, Response, StatusCode, Uri};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_api::{ApiError, Reason};
use kontiki_auth::authenticator::bearer_token;
use kontiki_auth::impersonation;
use kontiki_base::Tasks;
use kontiki_listener::HttpRequest;
use tokio_rustls::TlsConnector;

use crate::config::KubeletAccess;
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
    pub(crate) connectors: TlsConnectors,
    pub(crate) tunnels: Tunnels,
    /// Whether a node that has opened a tunnel to this master is reached only through that tunnel,
    /// and never directly.
    pub(crate) tunnels_only: bool,
    pub(crate) tasks: Tasks,
}

/// The TLS configurations for forwarded requests.
pub(crate) struct TlsConnectors {
    /// For kubelets, with mutual TLS; `None` if this server has no client certificate.
    kubelets: Option<TlsConnector>,
    /// For all other servers. It presents no client certificate, because users choose the peer and
    /// could misuse the certificate there.
    unverified: TlsConnector,
}

impl TlsConnectors {
    pub(crate) fn new(
        kubelets: Option<&KubeletAccess>,
    ) -> Result<TlsConnectors, kontiki_pki::Error> {
        let alpn = ["http/1.1"];
        let connector = |config| TlsConnector::from(Arc::new(config));
        let kubelets = kubelets
            .map(|a| {
                kontiki_pki::tls::client_with_reloadable_cert(&a.certificate, &a.ca_pem, &alpn)
            })
            .transpose()?;
        let others = kontiki_pki::tls::client_without_verification(&alpn)?;
        Ok(TlsConnectors {
            kubelets: kubelets.map(connector),
            unverified: connector(others),
        })
    }
}

/// The type of server that a request is forwarded to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamBackend {
    /// The kubelet of the node.
    Kubelet,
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

/// An HTTP connection to a [`StreamUpstream`].
pub(crate) type UpstreamConnection = SendRequest<BoxBody<bytes::Bytes, BodyError>>;

impl StreamProxy {
    /// Opens an HTTP connection, which lasts as long as it is held.
    pub(crate) async fn connect(
        &self,
        upstream: &StreamUpstream,
    ) -> Result<UpstreamConnection, ApiError> {
        let io = dial::dial(self, upstream).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(io))
            .await
            .map_err(forwarding_error)?;
        self.tasks.spawn_transient("stream connection", async move {
            if let Err(e) = connection.with_upgrades().await {
                tracing::debug!(error = %e, "a forwarded connection ended");
            }
        });
        Ok(sender)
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
                .map_err(connect_error_to_503)?;
            Ok(links.rewrite_response(upstream_response))
        }
        _ => forward(proxy, upstream, req).await,
    }
}

/// Turns a failure to connect into 503, which clients retry, unlike an internal error.
fn connect_error_to_503(e: ApiError) -> ApiError {
    match &e.0.causes[..] {
        [cause] if e.reason() == Reason::InternalError => {
            let why = cause.message.trim_start_matches(dial::DIAL_ERROR_PREFIX);
            let why = format!("error trying to reach service: {why}");
            ApiError::new(Reason::ServiceUnavailable, why)
        }
        _ => e,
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

#[expect(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes the error by value"
)]
fn forwarding_error(e: hyper::Error) -> ApiError {
    ApiError::internal(format!("error forwarding the request: {e}"))
}

async fn forward(
    proxy: &StreamProxy,
    upstream: StreamUpstream,
    req: HttpRequest,
) -> Result<Response<Body>, ApiError> {
    let mut sender = proxy.connect(&upstream).await?;
    let (mut out, client) = forwarded_request(req);
    let extensions = std::mem::take(out.extensions_mut());
    let target = upstream
        .path
        .parse::<PathAndQuery>()
        .map_err(|e| ApiError::bad_request(e.to_string()))?;
    *out.uri_mut() = Uri::from(target);
    if let Ok(host) = HeaderValue::from_bytes(upstream.authority().as_bytes()) {
        out.headers_mut().insert(HOST, host);
    }
    let response = sender.send_request(out).await.map_err(forwarding_error)?;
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
