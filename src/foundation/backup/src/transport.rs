//! Lets `object_store` send its requests with the program's HTTP client.

use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt;
use kontiki_http::{ExternalClient, StallLimited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};

/// How long the response may take to begin, after the time for the request's body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The slowest upload. The kernel ends one that stalls.
const BYTES_PER_SECOND_MIN: u64 = 8 << 10;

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
        let bytes = request.body().content_length() as u64;
        let limit = RESPONSE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let sent = tokio::time::timeout(limit, self.0.send(request)).await;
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
        let body =
            StallLimited::from(body).map_err(|e| HttpError::new(HttpErrorKind::Interrupted, e));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}
