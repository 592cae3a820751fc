//! The HTTP/2 client of the load generators: connects to an API server over TLS 1.3, with a client
//! certificate or a token.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_json::Value;
use kontiki_pki::Identity;
use kontiki_schema::yaml;

/// The server's address and the client's credentials, from an admin kubeconfig.
#[derive(Clone, Debug)]
pub struct ApiClientConfig {
    /// Where the server listens.
    pub address: SocketAddr,
    /// The cluster's CA.
    pub ca_pem: String,
    tls: Arc<rustls::ClientConfig>,
    /// The headers of every request.
    headers: HeaderMap,
}

impl ApiClientConfig {
    /// Reads a kubeconfig with embedded credentials.
    ///
    /// # Errors
    /// The file is not a valid kubeconfig.
    pub fn from_kubeconfig(path: &std::path::Path) -> Result<ApiClientConfig> {
        let config: Value = yaml::decode(&std::fs::read_to_string(path)?)?;
        let text = |p: &str| -> Result<String> {
            let data = config
                .pointer(p)
                .and_then(Value::as_str)
                .with_context(|| format!("{p} is missing"))?;
            use base64::Engine;
            Ok(String::from_utf8(
                base64::engine::general_purpose::STANDARD.decode(data)?,
            )?)
        };
        let server = config
            .pointer("/clusters/0/cluster/server")
            .and_then(Value::as_str)
            .context("no server")?;
        let identity = Identity {
            cert_pem: text("/users/0/user/client-certificate-data")?,
            key_pem: text("/users/0/user/client-key-data")?,
        };
        let ca = text("/clusters/0/cluster/certificate-authority-data")?;
        let address = server
            .trim_start_matches("https://")
            .trim_end_matches('/')
            .parse()?;
        ApiClientConfig::new(address, &ca, &identity)
    }

    /// Access with a client certificate.
    ///
    /// # Errors
    /// A certificate or the key is not usable.
    pub fn new(address: SocketAddr, ca_pem: &str, identity: &Identity) -> Result<ApiClientConfig> {
        Ok(ApiClientConfig {
            address,
            ca_pem: ca_pem.to_owned(),
            tls: Arc::new(kontiki_pki::tls::client(ca_pem, Some(identity), &["h2"])?),
            headers: HeaderMap::from_iter(
                [ACCEPT, CONTENT_TYPE]
                    .map(|name| (name, HeaderValue::from_static("application/json"))),
            ),
        })
    }

    /// A copy without the certificate.
    ///
    /// # Errors
    /// The CA is not usable.
    pub fn anonymous(&self) -> Result<ApiClientConfig> {
        let mut copy = self.clone();
        copy.tls = Arc::new(kontiki_pki::tls::client(&self.ca_pem, None, &["h2"])?);
        Ok(copy)
    }

    /// A copy that uses a bearer token instead of the certificate.
    ///
    /// # Errors
    /// The token cannot be sent in a header.
    pub fn with_token(&self, token: &str) -> Result<ApiClientConfig> {
        let mut copy = self.anonymous()?;
        copy.headers
            .insert(AUTHORIZATION, format!("Bearer {token}").parse()?);
        Ok(copy)
    }

    /// A copy that acts as this user of this group.
    ///
    /// # Errors
    /// A name cannot be sent in a header.
    pub fn impersonating(&self, user: &str, group: &str) -> Result<ApiClientConfig> {
        let mut copy = self.clone();
        copy.headers.insert("impersonate-user", user.parse()?);
        copy.headers.insert("impersonate-group", group.parse()?);
        Ok(copy)
    }

    /// A copy that requests responses of this media type.
    pub fn with_accept(&self, accept: &'static str) -> ApiClientConfig {
        let mut copy = self.clone();
        copy.headers
            .insert(ACCEPT, HeaderValue::from_static(accept));
        copy
    }

    /// A copy whose bodies are merge patches.
    pub fn with_merge_patches(&self) -> ApiClientConfig {
        let mut copy = self.clone();
        let media_type = HeaderValue::from_static("application/merge-patch+json");
        copy.headers.insert(CONTENT_TYPE, media_type);
        copy
    }

    /// A copy that connects to another master.
    pub fn with_address(&self, address: SocketAddr) -> ApiClientConfig {
        ApiClientConfig {
            address,
            ..self.clone()
        }
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// The server cannot be reached.
    pub async fn connect(&self) -> Result<Connection> {
        let tcp = tokio::net::TcpStream::connect(self.address).await?;
        tcp.set_nodelay(true)?;
        let name = rustls_pki_types::ServerName::IpAddress(self.address.ip().into());
        let tls = tokio_rustls::TlsConnector::from(self.tls.clone())
            .connect(name, tcp)
            .await?;
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(tls)).await?;
        let driver = tokio::spawn(async move {
            // If the server exits, the request in flight reports the error.
            let _ = connection.await;
        });
        Ok(Connection {
            sender,
            headers: self.headers.clone(),
            _driver: AbortOnDrop(driver),
        })
    }
}

struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// One HTTP/2 connection.
pub struct Connection {
    sender: http2::SendRequest<Full<Bytes>>,
    headers: HeaderMap,
    _driver: AbortOnDrop,
}

impl Connection {
    /// Sends a request and returns the response without reading its body.
    ///
    /// # Errors
    /// The connection broke, or the status is not a success.
    pub async fn send_streaming(
        &mut self,
        method: &str,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://server{path}"))
            .body(Full::new(body))?;
        request.headers_mut().extend(self.headers.clone());
        let response = self.sender.send_request(request).await?;
        if !response.status().is_success() {
            let status = response.status();
            let body = response.into_body().collect().await?.to_bytes();
            bail!(
                "{method} {path}: {status}: {}",
                String::from_utf8_lossy(&body)
            );
        }
        Ok(response)
    }

    /// Sends a request as it is, and returns the response of any status.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send(&mut self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>> {
        Ok(self.sender.send_request(request).await?)
    }

    /// As [`Connection::send`], beside other requests.
    pub(crate) async fn send_concurrently(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>> {
        Ok(self.sender.clone().send_request(request).await?)
    }

    /// Whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request and reads its answer.
    ///
    /// # Errors
    /// The connection broke, or the status is not a success.
    pub async fn call(&mut self, method: &str, path: &str, body: Bytes) -> Result<Bytes> {
        Ok(self
            .send_streaming(method, path, body)
            .await?
            .into_body()
            .collect()
            .await?
            .to_bytes())
    }
}
