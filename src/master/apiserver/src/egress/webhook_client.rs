//! The HTTPS client for admission and conversion webhooks, with a connection pool for each webhook.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION, TRANSFER_ENCODING, USER_AGENT,
};
use http::{Request, Response, Uri, Version};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use kontiki_api::ObjectReader;
use kontiki_base::Tasks;
use kontiki_cost::Mutex;
use kontiki_http::{Connector, is_loopback, redirect_target};
use kontiki_model::admissionregistration_v1::WebhookClientConfig;
use kontiki_model::{Field, List};
use rustls::ClientConfig;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::egress::service_endpoints::{self, ConnectionExecutor, EndpointDialer};
use crate::metrics::AdmissionMetrics;

mod error_text;

/// The maximum number of concurrent requests and connections to one webhook; further requests wait
/// within their timeout.
const CALLS_MAX: usize = 100;
/// The maximum number of idle connections to one webhook.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Idle connections are not reused after this time, because the peer may have died without closing
/// them.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum number of redirects that one call follows.
const REDIRECTS_MAX: usize = 3;
/// The port of HTTPS.
const HTTPS_PORT: u16 = 443;

/// The dialer and task group that all webhooks share.
#[derive(Clone)]
pub(crate) struct WebhookClient {
    /// Connects to pods behind Services.
    pub(crate) dialer: Arc<dyn EndpointDialer>,
    /// Runs the connections.
    pub(crate) tasks: Tasks,
    pub(crate) metrics: AdmissionMetrics,
}

/// The server of a webhook, with its connections.
#[derive(Debug)]
pub(crate) struct WebhookEndpoint {
    address: WebhookAddress,
    /// Host and port, as the header `Host` has them.
    authority: String,
    path: String,
    /// The CA as PEM; empty for the CAs that the system trusts.
    ca_bundle: Vec<u8>,
    /// The TLS configuration, built for the first connection.
    tls: OnceLock<Result<Arc<ClientConfig>, String>>,
    idle_connections: Mutex<Vec<IdleConnection>>,
    call_permits: Semaphore,
}

#[derive(Debug)]
enum WebhookAddress {
    Url {
        host: String,
        port: u16,
    },
    Service {
        namespace: String,
        name: String,
        port: i64,
    },
    /// The `clientConfig` has neither a valid URL nor a Service.
    Invalid(String),
}

#[derive(Debug)]
struct IdleConnection {
    connection: WebhookConnection,
    since: Instant,
}

#[derive(Debug)]
enum WebhookConnection {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// A failed webhook call. The texts are those of upstream's client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    /// The `clientConfig` is unusable.
    #[error("{0}")]
    InvalidClientConfig(String),
    /// The call timed out or returned an error.
    #[error("{0}")]
    Failed(String),
}

/// A request to a webhook.
pub(crate) struct WebhookPost {
    /// The JSON body.
    pub(crate) body: Bytes,
    pub(crate) timeout: Duration,
    /// The maximum size of the response.
    pub(crate) response_bytes_max: usize,
}

/// The API version of the reviews that a webhook accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReviewVersion {
    V1,
    V1Beta1,
}

impl ReviewVersion {
    /// Returns the first supported version in a webhook's list of review versions.
    pub(crate) fn first_supported(versions: Field<'_, List<str>>) -> Option<ReviewVersion> {
        versions.texts().find_map(|version| match version {
            "v1" => Some(ReviewVersion::V1),
            "v1beta1" => Some(ReviewVersion::V1Beta1),
            _ => None,
        })
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            ReviewVersion::V1 => "v1",
            ReviewVersion::V1Beta1 => "v1beta1",
        }
    }

    /// The `apiVersion` of the reviews of a group.
    pub(crate) fn api_version(self, group: &str) -> String {
        format!("{group}/{}", self.as_str())
    }
}

impl WebhookEndpoint {
    /// The server of a `clientConfig`.
    pub(crate) fn new(config: Field<'_, WebhookClientConfig>) -> WebhookEndpoint {
        let (address, authority, path) = match (config.service().present(), config.url().get()) {
            (Some(service), _) => {
                let (namespace, name) = (service.namespace().get(), service.name().get());
                let port = service.port().opt().unwrap_or(i64::from(HTTPS_PORT));
                let address = WebhookAddress::Service {
                    namespace: namespace.to_owned(),
                    name: name.to_owned(),
                    port,
                };
                let authority = format!("{name}.{namespace}.svc:{port}");
                (address, authority, service.path().get().to_owned())
            }
            (_, url) => parse_url(url)
                .unwrap_or_else(|why| (WebhookAddress::Invalid(why), url.into(), String::new())),
        };
        let ca_bundle = BASE64_STANDARD.decode(config.ca_bundle().get());
        let ca_bundle = ca_bundle.ok().filter(|b| !b.trim_ascii().is_empty());
        WebhookEndpoint {
            address,
            authority,
            path: format!("/{}", path.trim_matches('/')),
            ca_bundle: ca_bundle.unwrap_or_default(),
            tls: OnceLock::new(),
            idle_connections: Mutex::default(),
            call_permits: Semaphore::new(CALLS_MAX),
        }
    }

    /// Sends a request and returns the body of the response.
    ///
    /// # Errors
    /// [`PostError`].
    #[tracing::instrument(name = "webhook", level = "debug", skip_all)]
    pub(crate) async fn post(
        &self,
        client: &WebhookClient,
        objects: &dyn ObjectReader,
        post: &WebhookPost,
    ) -> Result<Bytes, PostError> {
        let tls = self.tls().map_err(PostError::InvalidClientConfig)?;
        // The webhook gets the timeout of the request.
        let seconds = post.timeout.as_secs() + u64::from(post.timeout.subsec_nanos() > 0);
        let target = format!("{}?timeout={seconds}s", self.path);
        let exchange = async {
            let mut response = self.exchange(client, objects, &tls, &target, post).await?;
            let mut target = target.clone();
            for _ in 0..REDIRECTS_MAX {
                let Some(next) = self.redirect_within_server(&target, &response) else {
                    break;
                };
                target = next;
                response = self.exchange(client, objects, &tls, &target, post).await?;
            }
            Ok(response)
        };
        let response = match tokio::time::timeout(post.timeout, exchange).await {
            Ok(response) => response,
            Err(_) => {
                // The server may be dead, so its idle connections are dropped, too.
                self.idle_connections.lock().clear();
                Err("context deadline exceeded".to_owned())
            }
        };
        let response = response.map_err(|why| {
            PostError::Failed(format!(
                "Post \"https://{}{target}\": {why}",
                self.authority
            ))
        })?;
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_text = content_type.is_none_or(|t| t.as_bytes().starts_with(b"text/"));
        match error_text::status_error(response.status(), is_text, response.body()) {
            Some(why) => Err(PostError::Failed(why)),
            None => Ok(response.into_body()),
        }
    }

    /// The path and query of a redirect that keeps the method and the server. Web frameworks send
    /// one for a path whose trailing slash is missing. With other servers, a webhook could send
    /// requests to any address that a master can reach.
    fn redirect_within_server(&self, target: &str, response: &Response<Bytes>) -> Option<String> {
        let location = response.headers().get(LOCATION)?;
        let base = format!("https://{}{target}", self.authority).parse().ok()?;
        let location = redirect_target(&base, location).ok()?;
        let own = self.authority.trim_end_matches(":443");
        let is_same_server = location.authority()?.as_str().trim_end_matches(":443") == own;
        let target = location.path_and_query()?;
        (matches!(response.status().as_u16(), 307 | 308) && is_same_server)
            .then(|| target.to_string())
    }

    /// Sends a request on an idle connection or a new one.
    async fn exchange(
        &self,
        client: &WebhookClient,
        objects: &dyn ObjectReader,
        tls: &Arc<ClientConfig>,
        target: &str,
        post: &WebhookPost,
    ) -> Result<Response<Bytes>, String> {
        let _permit = self
            .call_permits
            .acquire()
            .await
            .expect("the semaphore is never closed");
        while let Some(mut connection) = self.idle_connection() {
            // The webhook may have closed the connection meanwhile; then a new one is tried. A
            // webhook has to be idempotent anyway.
            if let Ok(response) = connection.send(self.request(target, &post.body)?).await {
                return self.read_response(connection, response, post).await;
            }
        }
        let mut connection = self.connect(client, objects, tls).await?;
        let response = connection.send(self.request(target, &post.body)?).await;
        let response = response.map_err(|e| error_text::exchange_error(&e))?;
        self.read_response(connection, response, post).await
    }

    fn request(&self, target: &str, body: &Bytes) -> Result<Request<Full<Bytes>>, String> {
        Request::post(format!("https://{}{target}", self.authority))
            .header(HOST, &self.authority)
            .header(CONTENT_TYPE, "application/json")
            .header(ACCEPT, "application/json, */*")
            .header(USER_AGENT, "kube-apiserver-admission")
            .body(Full::new(body.clone()))
            .map_err(|e| e.to_string())
    }

    async fn read_response(
        &self,
        connection: WebhookConnection,
        response: Response<Incoming>,
        post: &WebhookPost,
    ) -> Result<Response<Bytes>, String> {
        let (head, body) = response.into_parts();
        let ends_with_connection = !head.headers.contains_key(CONTENT_LENGTH)
            && !head.headers.contains_key(TRANSFER_ENCODING);
        let bytes_max = post.response_bytes_max;
        let (mut body, mut bytes) = (Limited::new(body, bytes_max), Vec::new());
        while let Some(frame) = body.frame().await {
            match frame {
                Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Err(e) if e.is::<LengthLimitError>() => {
                    return Err(format!("the response is longer than {bytes_max} bytes"));
                }
                // Some servers close without TLS's `close_notify`. A truncated review is not JSON.
                Err(e) if ends_with_connection && error_text::is_caused_by_eof(&*e) => break,
                Err(e) => return Err(format!("unexpected error when reading response body: {e}")),
            }
        }
        let mut idle = self.idle_connections.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX && !connection.is_closed() {
            let since = Instant::now();
            idle.push(IdleConnection { connection, since });
        }
        Ok(Response::from_parts(head, bytes.into()))
    }

    /// The idle connection that was used last, as it is the most likely to be open.
    fn idle_connection(&self) -> Option<WebhookConnection> {
        let mut idle = self.idle_connections.lock();
        idle.retain(|c| !c.connection.is_closed() && c.since.elapsed() < IDLE_TIME_MAX);
        idle.pop().map(|c| c.connection)
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, String> {
        let new = || {
            let is_local =
                matches!(&self.address, WebhookAddress::Url { host, .. } if is_loopback(host));
            // HTTP/2 would send all requests to one of the pods behind a Service or a load
            // balancer.
            let alpn: &[&str] = if is_local {
                &["h2", "http/1.1"]
            } else {
                &["http/1.1"]
            };
            let ca = String::from_utf8_lossy(&self.ca_bundle);
            let config = crate::tls::client_with_ca_or_system_roots(&ca, alpn).map_err(|e| {
                let why = kontiki_base::error_chain(&e);
                format!("could not get REST client: unable to load root certificates: {why}")
            })?;
            Ok(Arc::new(config))
        };
        self.tls.get_or_init(new).clone()
    }

    async fn connect(
        &self,
        client: &WebhookClient,
        objects: &dyn ObjectReader,
        tls: &Arc<ClientConfig>,
    ) -> Result<WebhookConnection, String> {
        let connection = match &self.address {
            WebhookAddress::Url { host, port } => {
                let uri = Uri::try_from(format!("https://{}", self.authority));
                let uri = uri.map_err(|e| e.to_string())?;
                let connected = Connector::external(Some(tls.clone())).connect(&uri).await;
                connected.map_err(|e| error_text::connect_error(host, *port, &e))?
            }
            WebhookAddress::Service {
                namespace,
                name,
                port,
            } => {
                let endpoint = service_endpoints::resolve(objects, (namespace, name), *port)?;
                let stream = client.dialer.dial(&endpoint).await;
                let stream = stream.map_err(|e| {
                    let (host, port) = (&endpoint.host, endpoint.port);
                    format!("dial tcp {host}:{port}: {e}")
                })?;
                let server_name = format!("{name}.{namespace}.svc");
                let started = stream.start_tls(tls.clone(), &server_name).await;
                started.map_err(|e| error_text::tls_error(&e))?
            }
            WebhookAddress::Invalid(why) => return Err(format!("Unparsable URL: {why}")),
        };
        let is_http2 = connection.is_http2();
        let (io, failed) = (TokioIo::new(connection), |e| error_text::exchange_error(&e));
        Ok(if is_http2 {
            let (sender, connection) = http2::handshake(client.connection_executor(), io)
                .await
                .map_err(failed)?;
            client.spawn_connection(connection);
            WebhookConnection::Http2(sender)
        } else {
            let (sender, connection) = http1::handshake(io).await.map_err(failed)?;
            client.spawn_connection(connection);
            WebhookConnection::Http1(sender)
        })
    }
}

/// The address, the authority and the path of a URL.
fn parse_url(url: &str) -> Result<(WebhookAddress, String, String), String> {
    let uri = url.parse::<Uri>().map_err(|e| e.to_string())?;
    let authority = uri.authority().ok_or("the URL has no host")?;
    let address = WebhookAddress::Url {
        host: authority.host().trim_matches(['[', ']']).to_owned(),
        port: authority.port_u16().unwrap_or(HTTPS_PORT),
    };
    Ok((address, authority.to_string(), uri.path().to_owned()))
}

impl WebhookClient {
    /// Runs a connection until it is closed or the server stops.
    fn spawn_connection(
        &self,
        connection: impl Future<Output = hyper::Result<()>> + Send + 'static,
    ) {
        self.connection_executor().execute(async move {
            if let Err(e) = connection.await {
                let error = kontiki_base::error_chain(&e);
                tracing::debug!(error, "a connection to a webhook ended");
            }
        });
    }

    fn connection_executor(&self) -> ConnectionExecutor {
        ConnectionExecutor {
            name: "webhook connection",
            tasks: self.tasks.clone(),
        }
    }
}

impl WebhookConnection {
    async fn send(&mut self, request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>> {
        match self {
            WebhookConnection::Http1(sender) => {
                sender.ready().await?;
                // Only the path belongs into the request line.
                let (mut head, body) = request.into_parts();
                let path = head.uri.path_and_query().cloned();
                head.uri = path.map_or_default(Uri::from);
                sender.send_request(Request::from_parts(head, body)).await
            }
            WebhookConnection::Http2(sender) => {
                sender.ready().await?;
                let (mut head, body) = request.into_parts();
                head.version = Version::HTTP_2;
                head.headers.remove(HOST);
                sender.send_request(Request::from_parts(head, body)).await
            }
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            WebhookConnection::Http1(sender) => sender.is_closed(),
            WebhookConnection::Http2(sender) => sender.is_closed(),
        }
    }
}

#[cfg(test)]
mod tests;
