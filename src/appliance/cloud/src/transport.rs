//! Requests to the metadata service and to the APIs of a cloud.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use http::header::HOST;
use http_body_util::{BodyExt, Limited};
use kontiki_config::Cloud;
use kontiki_http::ExternalClient;
use kontiki_machine::metadata::{Instance, MetadataClient, MetadataService};
use object_store::client::{HttpRequest, HttpRequestBody};
use tokio::sync::OnceCell;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A request to the cloud has failed.
#[derive(Debug, thiserror::Error)]
pub enum CloudError {
    /// The metadata service does not answer, or lacks a value.
    #[error("cannot read the metadata of this instance")]
    Metadata(#[from] io::Error),
    /// An API cannot be reached.
    #[error("cannot reach the API of the cloud")]
    Unreachable(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The input or the answer is not acceptable.
    #[error("{0}")]
    Refused(String),
}

pub(crate) fn unreachable(e: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> CloudError {
    CloudError::Unreachable(e.into())
}

/// A GET request.
pub(crate) fn get(url: &str, headers: &[(&str, &str)]) -> Result<HttpRequest, CloudError> {
    let headers = headers.iter();
    let request = headers.fold(http::Request::get(url), |r, (name, value)| {
        r.header(*name, *value)
    });
    let request = request.body(HttpRequestBody::empty());
    request.map_err(|e| CloudError::Refused(e.to_string()))
}

/// The cloud as this machine reaches it.
#[async_trait]
pub(crate) trait Transport: Send + Sync + 'static {
    async fn instance(&self) -> Result<Instance, CloudError>;
    async fn metadata(&self, path: &str) -> Result<String, CloudError>;
    async fn send(&self, request: HttpRequest) -> Result<(StatusCode, String), CloudError>;
}

pub(crate) struct Network {
    metadata: MetadataClient,
    instance: OnceCell<Instance>,
    client: ExternalClient<HttpRequestBody>,
    api_url: Option<String>,
}

impl Network {
    pub(crate) fn new(cloud: Cloud, api_url: Option<String>) -> Network {
        Network {
            metadata: MetadataClient::new(MetadataService::of(cloud)),
            instance: OnceCell::new(),
            client: ExternalClient::new(None),
            api_url,
        }
    }
}

#[async_trait]
impl Transport for Network {
    async fn instance(&self) -> Result<Instance, CloudError> {
        let fetch = || self.metadata.fetch_instance();
        Ok(self.instance.get_or_try_init(fetch).await?.clone())
    }

    async fn metadata(&self, path: &str) -> Result<String, CloudError> {
        Ok(self.metadata.fetch(path).await?)
    }

    async fn send(&self, mut request: HttpRequest) -> Result<(StatusCode, String), CloudError> {
        if let Some(url) = &self.api_url {
            let uri = request.uri().clone();
            // The signature covers the host.
            let host = uri
                .host()
                .unwrap_or_default()
                .parse()
                .map_err(unreachable)?;
            request.headers_mut().insert(HOST, host);
            let path = uri.path_and_query().map_or("/", |path| path.as_str());
            let url = format!("{}{path}", url.trim_end_matches('/'));
            *request.uri_mut() = url.parse().map_err(unreachable)?;
        }
        let exchange = async {
            let response = self.client.send(request).await;
            let (head, body) = response.map_err(unreachable)?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            let body = body.map_err(CloudError::Unreachable)?.to_bytes();
            Ok((head.status, String::from_utf8_lossy(&body).into_owned()))
        };
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        answer.map_err(unreachable)?
    }
}
