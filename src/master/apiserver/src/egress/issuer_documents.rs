//! Fetches the OpenID discovery documents and key sets of JWT issuers over HTTPS.

use async_trait::async_trait;
use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use kontiki_auth::authenticator::jwt::{FetchError, HttpsJsonClient};
use kontiki_http::ExternalClient;
use kontiki_json::Value;

/// The maximum size of a document.
const BYTES_MAX: usize = 1 << 20;

/// Fetches documents. Each has a connection of its own, as they are rarely needed.
pub(crate) struct IssuerDocumentClient;

#[async_trait]
impl HttpsJsonClient for IssuerDocumentClient {
    async fn get(&self, url: &str, ca_pem: &str) -> Result<Value, FetchError> {
        let tls = crate::tls::client_with_ca_or_system_roots(ca_pem, &["http/1.1"])?;
        let client = ExternalClient::new(Some(tls));
        let is_https = |uri: &Uri| uri.scheme_str() == Some("https");
        let response = client.get(url.parse()?, is_https).await?;
        let status = response.status();
        if status != StatusCode::OK {
            return Err(format!("the server responded with status {status}").into());
        }
        let body = Limited::new(response.into_body(), BYTES_MAX).collect();
        let body = body.await?.to_bytes();
        Ok(serde_json::from_slice(&body).map_err(|e| format!("it is no JSON: {e}"))?)
    }
}
