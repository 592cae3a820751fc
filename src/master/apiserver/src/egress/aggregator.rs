//! Forwards requests for the API groups of extension servers to these servers (upstream's
//! kube-aggregator).
//!
//! An APIService names the Service of an extension server. The server reads the user of a request
//! from headers, and trusts them because of this server's client certificate. Each master reads the
//! discovery and OpenAPI documents of all extension servers in the background ([`documents`]), so
//! that no client waits for a server that is down; the leader checks their availability
//! ([`availability`]).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use kontiki_api::UserInfo;
use kontiki_api::user::{AUTHENTICATED, MASTERS};
use kontiki_base::Tasks;
use kontiki_cost::Mutex;
use kontiki_pki::tls::ReloadableCertificate;

use crate::egress::service_endpoints::EndpointDialer;
use crate::engine::Engine;
use crate::kinds::api_services::{ApiService, ServerReference};

mod availability;
mod client;
mod documents;
// Sets the `X-Remote-*` headers with the user of a forwarded request.
mod identity;
mod proxy;

use client::ExtensionClient;
pub(crate) use documents::openapi_reader_user;
pub(crate) use proxy::DISCOVERY_TIME_MAX;

/// The maximum size of the response to a request that this server makes itself.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The timeout of a request that this server makes itself.
const CALL_TIME_MAX: Duration = Duration::from_secs(30);
/// The error text of upstream's client for a timeout.
const TIMED_OUT: &str = "context deadline exceeded";

/// Forwards requests to extension servers.
pub(crate) struct Aggregator {
    pub(crate) engine: Arc<Engine>,
    /// Connects to pods behind Services.
    pub(crate) dialer: Arc<dyn EndpointDialer>,
    /// The front-proxy client certificate, which authenticates this server to extension servers.
    pub(crate) front_proxy_certificate: ReloadableCertificate,
    pub(crate) tasks: Tasks,
    /// The HTTPS clients, keyed by the name of the APIService.
    pub(crate) clients: Mutex<HashMap<Box<str>, Arc<ExtensionClient>>>,
}

/// A request to an extension server from this server or from a component in its process.
pub(crate) struct ExtensionRequest<'a> {
    pub(crate) user: &'a UserInfo,
    pub(crate) method: Method,
    /// The path, including the query.
    pub(crate) path: &'a str,
    pub(crate) content_type: &'static str,
    pub(crate) body: Bytes,
    pub(crate) timeout: Duration,
}

impl<'a> ExtensionRequest<'a> {
    /// A GET request for this path.
    pub(crate) fn get(user: &'a UserInfo, path: &'a str) -> ExtensionRequest<'a> {
        ExtensionRequest {
            user,
            method: Method::GET,
            path,
            content_type: "",
            body: Bytes::new(),
            timeout: CALL_TIME_MAX,
        }
    }
}

/// The identity of this server's own requests, which has all rights.
fn privileged_aggregator_user() -> UserInfo {
    UserInfo {
        name: "system:kube-aggregator".into(),
        groups: vec![MASTERS.into(), AUTHENTICATED.into()],
        ..UserInfo::default()
    }
}

impl Aggregator {
    /// Starts the tasks that check extension servers and read their documents.
    pub(crate) fn start(self: &Arc<Aggregator>) {
        availability::start(self);
        documents::start(self);
    }

    /// The client for an extension server. Its connections are kept until the APIService changes.
    ///
    /// # Errors
    /// The CA bundle is not usable.
    fn client(
        &self,
        service: &ApiService,
        server: &ServerReference,
    ) -> Result<Arc<ExtensionClient>, String> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(&service.name)
            && client.server == *server
        {
            return Ok(client.clone());
        }
        let services = self.engine.kinds().api_services();
        clients.retain(|name, _| services.get(name).is_some());
        let client = Arc::new(ExtensionClient::new(self, server)?);
        clients.insert(service.name.clone(), client.clone());
        Ok(client)
    }

    /// Sends a request on behalf of a user, and returns the response without reading its body.
    ///
    /// # Errors
    /// The request fails or times out. The text is that of upstream's client.
    pub(crate) async fn send_streaming(
        &self,
        service: &ApiService,
        call: ExtensionRequest<'_>,
    ) -> Result<Response<Incoming>, String> {
        let server = service
            .extension_server
            .as_ref()
            .ok_or("the APIService has no service reference")?;
        let client = self.client(service, server)?;
        let body = Full::new(call.body).map_err(|never| match never {});
        let mut request = Request::new(body.boxed());
        *request.method_mut() = call.method;
        *request.uri_mut() = client.uri(call.path)?;
        let headers = request.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        if !call.content_type.is_empty() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(call.content_type));
        }
        identity::set_user_headers(headers, call.user)?;
        let response = tokio::time::timeout(call.timeout, client.send(request)).await;
        response.unwrap_or_else(|_| Err(self.drop_client_after_timeout(service)))
    }

    /// Drops the client with its idle connections, because the server may be dead. Returns the
    /// error text.
    fn drop_client_after_timeout(&self, service: &ApiService) -> String {
        self.clients.lock().remove(&service.name);
        TIMED_OUT.into()
    }

    /// Sends a request on behalf of a user, and reads the whole response.
    ///
    /// # Errors
    /// The request fails or times out. The text is that of upstream's client.
    pub(crate) async fn send_buffered(
        &self,
        service: &ApiService,
        call: ExtensionRequest<'_>,
    ) -> Result<(StatusCode, Bytes), String> {
        let time_max = call.timeout;
        let exchange = async {
            let (head, body) = self.send_streaming(service, call).await?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            let body =
                body.map_err(|e| format!("unexpected error when reading response body: {e}"));
            Ok((head.status, body?.to_bytes()))
        };
        let response = tokio::time::timeout(time_max, exchange).await;
        response.unwrap_or_else(|_| Err(self.drop_client_after_timeout(service)))
    }
}
