//! [`ExternalClient`]: requests to servers outside of the cluster.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::header::PROXY_AUTHORIZATION;
use hyper::body::Body;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;

use crate::connector::Connector;
use crate::proxies::{Proxies, is_https};

const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends requests with bodies of type `B`, and keeps connections for the next ones. It follows no
/// redirects.
#[derive(Debug)]
pub struct ExternalClient<B> {
    pool: Client<Connector, B>,
    proxies: Arc<Proxies>,
}

impl<B> ExternalClient<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    /// Without `tls` it trusts the CAs of the system, or those of `SSL_CERT_FILE`.
    pub fn new(tls: Option<ClientConfig>) -> ExternalClient<B> {
        ExternalClient::with_connector(Connector::external(tls.map(Arc::new)))
    }

    pub(crate) fn with_connector(connector: Connector) -> ExternalClient<B> {
        ExternalClient {
            proxies: connector.proxies.clone(),
            pool: Client::builder(TokioExecutor::new())
                .timer(TokioTimer::new())
                .pool_timer(TokioTimer::new())
                .build(connector.with_tcp_timeout(TCP_TIMEOUT)),
        }
    }

    /// Sends a request with an absolute URL. The body of the response is still to be read.
    pub fn send(&self, mut request: Request<B>) -> ResponseFuture {
        // In a tunnel, the server would get the login of the proxy.
        if !is_https(request.uri())
            && let Ok(Some(proxy)) = self.proxies.for_uri(request.uri())
            && let Some(login) = proxy.authorization.clone()
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, login);
        }
        self.pool.request(request)
    }
}
