//! [`Connector`]: connects to the server of a URL.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tower_service::Service;

use crate::connection::Connection;
use crate::proxies::{InvalidProxy, Proxies, Proxy, host_of, is_https};
use crate::stall::SILENCE_MAX;

type BoxError = Box<dyn Error + Send + Sync>;

/// Why there is no connection to a server.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name is unknown, or no address accepts the connection. The source is an [`io::Error`].
    #[error(transparent)]
    Tcp(BoxError),
    /// The TLS handshake has failed.
    #[error(transparent)]
    Tls(io::Error),
    /// The system trusts no CA.
    #[error(transparent)]
    SystemRoots(#[from] kontiki_pki::Error),
    /// The variable that names the proxy is invalid.
    #[error(transparent)]
    InvalidProxy(#[from] InvalidProxy),
    /// The proxy cannot be reached, or refuses.
    #[error("cannot connect through the proxy {proxy}")]
    Proxy {
        /// Its host and port.
        proxy: String,
        /// The reason.
        source: BoxError,
    },
}

/// Opens connections to `http` and `https` URLs. It is also a connector for hyper's pool.
#[derive(Clone, Debug)]
pub struct Connector {
    tcp: HttpConnector,
    /// If it is empty, the first `https` URL loads the CAs of the system: a machine without any can
    /// still use plain HTTP.
    tls: Arc<OnceLock<Arc<ClientConfig>>>,
    pub(crate) proxies: Arc<Proxies>,
}

impl Connector {
    /// For servers of the cluster, which are never reached through a proxy.
    pub fn direct(tls: Arc<ClientConfig>) -> Connector {
        Connector::new(Some(tls), Proxies::default())
    }

    /// For servers outside of the cluster. Without `tls` it trusts the CAs of the system.
    pub fn external(tls: Option<Arc<ClientConfig>>) -> Connector {
        let proxies = Proxies::from_variables(|name| std::env::var(name).ok());
        let mut connector = Connector::new(tls, proxies);
        // A NAT forgets connections without telling either end.
        connector.tcp.set_keepalive(Some(SILENCE_MAX / 2));
        connector.tcp.set_tcp_user_timeout(Some(SILENCE_MAX * 2));
        connector
    }

    pub(crate) fn new(tls: Option<Arc<ClientConfig>>, proxies: Proxies) -> Connector {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        Connector {
            tcp,
            tls: Arc::new(tls.map_or_else(OnceLock::new, OnceLock::from)),
            proxies: Arc::new(proxies),
        }
    }

    /// Limits the time of the TCP handshake.
    #[must_use]
    pub fn with_tcp_timeout(mut self, timeout: Duration) -> Connector {
        self.tcp.set_connect_timeout(Some(timeout));
        self
    }

    /// Sets the source address; without one the kernel chooses it.
    #[must_use]
    pub fn with_local_address(mut self, address: Option<IpAddr>) -> Connector {
        self.tcp.set_local_address(address);
        self
    }

    /// Connects to the server of a URL.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(&self, uri: &Uri) -> Result<Connection, ConnectError> {
        let connection = match self.proxies.for_uri(uri)? {
            Some(proxy) => {
                let connected = self.connect_through(proxy, uri).await;
                connected.map_err(|source| ConnectError::Proxy {
                    proxy: String::from_iter(proxy.uri.authority().map(ToString::to_string)),
                    source,
                })?
            }
            None => {
                let connected = self.tcp.clone().call(uri.clone()).await;
                let stream = connected.map_err(|e| ConnectError::Tcp(e.into()))?;
                Connection::new(stream.into_inner())
            }
        };
        if !is_https(uri) {
            return Ok(connection);
        }
        let started = connection.start_tls(self.tls()?, host_of(uri)).await;
        started.map_err(ConnectError::Tls)
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, kontiki_pki::Error> {
        if let Some(config) = self.tls.get() {
            return Ok(config.clone());
        }
        let config = kontiki_pki::tls::client_with_system_roots(&[])?;
        Ok(self.tls.get_or_init(|| Arc::new(config)).clone())
    }

    /// The proxy forwards plain requests, and opens a tunnel for TLS.
    async fn connect_through(&self, proxy: &Proxy, uri: &Uri) -> Result<Connection, BoxError> {
        // The CAs of the destination say nothing about a proxy with TLS.
        let mut to_proxy = Connector {
            tcp: self.tcp.clone(),
            tls: Arc::default(),
            proxies: Arc::default(),
        };
        if !is_https(uri) {
            let mut connection = to_proxy.call(proxy.uri.clone()).await?.into_inner();
            connection.is_forwarded = true;
            return Ok(connection);
        }
        let mut tunnel = Tunnel::new(proxy.uri.clone(), to_proxy);
        if let Some(authorization) = &proxy.authorization {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        Ok(tunnel.call(uri.clone()).await?.into_inner())
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ConnectError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(&uri).await.map(TokioIo::new) })
    }
}
