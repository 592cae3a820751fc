//! The HTTPS client, with a connection pool, for one extension API server (the Service of an
//! APIService).

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use http_body_util::combinators::BoxBody;
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, Error as ClientError};
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_http::Connection;
use kontiki_pki::tls;
use kontiki_pki::tls::ReloadableCertificate;
use rustls::ClientConfig;
use tower_service::Service;

use super::Aggregator;
use crate::egress::service_endpoints::{self, ConnectionExecutor, EndpointDialer};
use crate::engine::Engine;
use crate::kinds::api_services::ServerReference;
use crate::server::body::BodyError;

/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// The maximum number of idle connections in the pool.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Idle connections are closed after this time, because the peer may have died without closing
/// them.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);

/// The body of a request to an extension server.
pub(super) type ExtensionRequestBody = BoxBody<Bytes, BodyError>;

/// Sends requests to an extension server. Connections are kept for the next requests.
pub(crate) struct ExtensionClient {
    pub(super) server: ServerReference,
    http: Client<ExtensionConnector, ExtensionRequestBody>,
}

impl ExtensionClient {
    /// Creates a client. It connects at the first request.
    ///
    /// # Errors
    /// The CA bundle is not usable.
    pub(super) fn new(
        aggregator: &Aggregator,
        server: &ServerReference,
    ) -> Result<ExtensionClient, String> {
        let tls = tls_config(server, &aggregator.front_proxy_certificate)?;
        let connector = ExtensionConnector(Arc::new(ConnectorConfig {
            engine: aggregator.engine.clone(),
            dialer: aggregator.dialer.clone(),
            tls: Arc::new(tls),
            server: server.clone(),
        }));
        let executor = ConnectionExecutor {
            name: "extension server connection",
            tasks: aggregator.tasks.clone(),
        };
        Ok(ExtensionClient {
            server: server.clone(),
            http: Client::builder(executor)
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE_TIME_MAX)
                .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
                .build(connector),
        })
    }

    /// The URI for a path with its query.
    pub(super) fn uri(&self, path: &str) -> Result<Uri, String> {
        let authority = format!("{}:{}", dns_name(&self.server), self.server.port);
        let uri = Uri::builder().scheme("https").authority(authority);
        let uri = uri.path_and_query(path).build();
        uri.map_err(|e| e.to_string())
    }

    /// Sends a request and returns the response, whose body is still to be read.
    pub(super) async fn send(
        &self,
        request: Request<ExtensionRequestBody>,
    ) -> Result<Response<Incoming>, String> {
        let response = self.http.request(request).await;
        response.map_err(|e| error_text(&e))
    }
}

/// The name in the certificate of an extension server.
fn dns_name(server: &ServerReference) -> String {
    format!("{}.{}.svc", server.name, server.namespace)
}

fn tls_config(
    server: &ServerReference,
    certificate: &ReloadableCertificate,
) -> Result<ClientConfig, String> {
    // HTTP/2 would send all requests to one of the pods behind the Service.
    let alpn = ["http/1.1"];
    let config = if server.skips_verification {
        tls::client_without_verification(&alpn)
    } else {
        let ca = BASE64_STANDARD.decode(&server.ca_bundle);
        let ca = ca.map_err(|e| format!("the caBundle is not valid base64: {e}"))?;
        crate::tls::client_with_ca_or_system_roots(&String::from_utf8_lossy(&ca), &alpn)
    };
    let mut config = config.map_err(|e| {
        let why = kontiki_base::error_chain(&e);
        format!("unable to load root certificates: {why}")
    })?;
    config.client_auth_cert_resolver = Arc::new(certificate.clone());
    Ok(config)
}

/// Formats an error with the wording of upstream's client.
fn error_text(e: &ClientError) -> String {
    let source = std::error::Error::source(e);
    source.map_or_else(|| e.to_string(), kontiki_base::error_chain)
}

/// Connects to the extension server.
#[derive(Clone)]
struct ExtensionConnector(Arc<ConnectorConfig>);

struct ConnectorConfig {
    engine: Arc<Engine>,
    dialer: Arc<dyn EndpointDialer>,
    tls: Arc<ClientConfig>,
    server: ServerReference,
}

impl ConnectorConfig {
    async fn connect(&self) -> Result<TokioIo<Connection>, String> {
        let service = (&*self.server.namespace, &*self.server.name);
        let endpoint = service_endpoints::resolve(&*self.engine, service, self.server.port)?;
        let (host, port) = (&endpoint.host, endpoint.port);
        let connect = async {
            let stream = self.dialer.dial(&endpoint).await;
            let stream = stream.map_err(|e| format!("dial tcp {host}:{port}: {e}"))?;
            let stream = stream
                .start_tls(self.tls.clone(), &dns_name(&self.server))
                .await;
            stream.map(TokioIo::new).map_err(|e| format!("tls: {e}"))
        };
        let connected = tokio::time::timeout(CONNECT_TIME_MAX, connect).await;
        connected.unwrap_or_else(|_| Err(format!("dial tcp {host}:{port}: i/o timeout")))
    }
}

impl Service<Uri> for ExtensionConnector {
    type Response = TokioIo<Connection>;
    type Error = String;
    type Future = BoxFuture<'static, Result<Self::Response, String>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let config = self.0.clone();
        Box::pin(async move { config.connect().await })
    }
}
