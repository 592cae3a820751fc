//! Fetches the OpenID discovery documents and key sets of JWT issuers over HTTPS.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kontiki_auth::authenticator::jwt::HttpsJsonClient;
use kontiki_base::{Tasks, error_chain};
use kontiki_json::Value;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The maximum size of a document.
const BYTES_MAX: usize = 1 << 20;
/// The port of HTTPS.
const HTTPS_PORT: u16 = 443;

/// Fetches documents. Each has a connection of its own, as they are rarely needed.
pub(crate) struct IssuerDocumentClient {
    pub(crate) tasks: Tasks,
}

#[async_trait]
impl HttpsJsonClient for IssuerDocumentClient {
    async fn get(&self, url: &str, ca_pem: &str) -> Result<Value, String> {
        let document = self.fetch(url, ca_pem).await;
        document.map_err(|why| format!("GET {url}: {why}"))
    }
}

impl IssuerDocumentClient {
    async fn fetch(&self, url: &str, ca_pem: &str) -> Result<Value, String> {
        let uri: Uri = url.parse().map_err(|e| format!("{e}"))?;
        let authority = uri
            .authority()
            .filter(|_| uri.scheme_str() == Some("https"));
        let authority = authority.ok_or("not an https URL")?;
        let host = authority.host().trim_matches(['[', ']']);
        let port = authority.port_u16().unwrap_or(HTTPS_PORT);
        let config = crate::tls::client_with_ca_or_system_roots(ca_pem, &["http/1.1"])
            .map_err(|e| error_chain(&e))?;
        let server_name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
        let tcp = TcpStream::connect((host, port)).await;
        let tcp = tcp.map_err(|e| e.to_string())?;
        let tls = TlsConnector::from(Arc::new(config)).connect(server_name, tcp);
        let io = TokioIo::new(tls.await.map_err(|e| e.to_string())?);

        let (mut sender, connection) = http1::handshake(io).await.map_err(|e| error_chain(&e))?;
        self.tasks
            .spawn_transient("connection to a token issuer", async move {
                // A connection error is also reported by the request.
                drop(connection.await);
            });
        let path = uri.path_and_query().map_or("/", |p| p.as_str());
        let request = Request::get(path)
            .header(HOST, authority.as_str())
            .header(USER_AGENT, "kube-apiserver")
            .body(Empty::<Bytes>::new())
            .map_err(|e| e.to_string())?;
        let response = sender.send_request(request).await;
        let response = response.map_err(|e| error_chain(&e))?;
        if response.status() != StatusCode::OK {
            return Err(format!(
                "the server responded with status {}",
                response.status()
            ));
        }
        let body = Limited::new(response.into_body(), BYTES_MAX).collect();
        let body = body.await.map_err(|e| e.to_string())?.to_bytes();
        serde_json::from_slice(&body).map_err(|e| format!("it is no JSON: {e}"))
    }
}
