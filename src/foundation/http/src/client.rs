//! [`ExternalClient`]: requests to servers outside of the cluster.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use http::header::{LOCATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{Request, Response, Uri};
use hyper::body::Body;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use tokio::time::timeout;

use crate::connector::Connector;
use crate::proxies::{Proxies, is_https};
use crate::redirect::redirect_target;
use crate::stall::{SILENCE_MAX, StallLimited, silence};

const REDIRECTS_MAX: usize = 5;
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends requests with bodies of type `B`, and keeps connections for the next ones.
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

    /// Sends a request with an absolute URL, and follows no redirect. The body of the response is
    /// still to be read.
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

impl ExternalClient<String> {
    /// Sends a GET request and follows redirects. It requests only URLs that `is_allowed` accepts.
    ///
    /// # Errors
    /// A server cannot be reached or is silent, or a redirect is not followed.
    pub async fn get(
        &self,
        mut uri: Uri,
        is_allowed: fn(&Uri) -> bool,
    ) -> Result<Response<StallLimited>, Box<dyn Error + Send + Sync>> {
        for _ in 0..=REDIRECTS_MAX {
            if !is_allowed(&uri) {
                let scheme = uri.scheme_str().unwrap_or_default();
                return Err(format!("a URL that begins with {scheme}:// is not allowed").into());
            }
            let request = Request::get(&uri).header(USER_AGENT, "kontiki");
            let sent = timeout(SILENCE_MAX, self.send(request.body(String::new())?)).await;
            let response = sent.map_err(|_| silence())??;
            let location = response.headers().get(LOCATION);
            let Some(location) = location.filter(|_| response.status().is_redirection()) else {
                return Ok(response.map(StallLimited::from));
            };
            uri = redirect_target(&uri, location)?;
        }
        Err("there are too many redirects".into())
    }
}
