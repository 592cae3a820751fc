//! Lets `object_store` send its requests with the program's HTTP client.

use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt;
use kontiki_http::ExternalClient;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};

/// How long the response may take to begin. The request may contain a part of an upload.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct BucketConnector;

#[derive(Debug)]
struct BucketClient(ExternalClient<HttpRequestBody>);

impl HttpConnector for BucketConnector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(BucketClient(ExternalClient::new(None))))
    }
}

#[async_trait]
impl HttpService for BucketClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let sent = tokio::time::timeout(RESPONSE_TIMEOUT, self.0.send(request)).await;
        let response = match sent {
            Ok(Ok(response)) => response,
            Ok(Err(e)) => {
                let kind = if e.is_connect() {
                    HttpErrorKind::Connect
                } else {
                    HttpErrorKind::Request
                };
                return Err(HttpError::new(kind, e));
            }
            Err(e) => return Err(HttpError::new(HttpErrorKind::Timeout, e)),
        };
        let (head, body) = response.into_parts();
        let body = body.map_err(|e| HttpError::new(HttpErrorKind::Interrupted, e));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}
