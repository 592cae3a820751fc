//! Lets `object_store` send its requests with the program's HTTP client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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

const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";

/// Whether uploads have a checksum. A bucket with Object Lock demands one, and some services refuse
/// it. Both answer with the status 400, so that status changes the choice.
#[derive(Clone, Debug)]
pub(crate) struct ChecksumChoice(Arc<AtomicBool>);

impl ChecksumChoice {
    pub(crate) fn new(is_sent: bool) -> ChecksumChoice {
        ChecksumChoice(Arc::new(is_sent.into()))
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(crate) struct BucketConnector(pub(crate) ChecksumChoice);

#[derive(Debug)]
struct BucketClient {
    http: ExternalClient<HttpRequestBody>,
    checksum: ChecksumChoice,
}

impl HttpConnector for BucketConnector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(BucketClient {
            http: ExternalClient::new(None),
            checksum: self.0.clone(),
        }))
    }
}

#[async_trait]
impl HttpService for BucketClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        let limit = RESPONSE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let is_upload = request.method() == "PUT" && bytes > 0;
        let has_checksum = request.headers().contains_key(CHECKSUM_HEADER);
        let sent = tokio::time::timeout(limit, self.http.send(request)).await;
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
        if is_upload && response.status() == 400 {
            self.checksum.0.store(!has_checksum, Ordering::Relaxed);
        }
        let (head, body) = response.into_parts();
        let body =
            StallLimited::from(body).map_err(|e| HttpError::new(HttpErrorKind::Interrupted, e));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}
