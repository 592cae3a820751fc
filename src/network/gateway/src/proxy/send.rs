//! Sends a request to an endpoint of a backend, and retries on another endpoint when that is safe.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::Body;
use kontiki_base::Tasks;

use super::backends::{EndpointSet, InFlightGuard};
use super::body::{BackendRequestBody, BodyError};
use super::connections::ConnectError;
use super::headers::{affinity_cookie, join_cookies};
use super::limits::{ENDPOINTS_TRIED_MAX, RESPONSE_TIMEOUT};
use super::response_body::ForwardedBody;
use super::uptime::uptime_ms;
use crate::config::BackendProtocol;

/// The conditions for retrying a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RetryPolicy<'r> {
    pub(crate) retries: u32,
    /// The status codes that lead to a retry.
    pub(crate) statuses: &'r [u16],
    /// The time before each of the `retries`.
    pub(crate) backoff: Option<Duration>,
    /// The timeout for the response headers.
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, thiserror::Error)]
enum SendFailure {
    #[error("the endpoint cannot be reached: {}", kontiki_base::error_chain(.0))]
    Connect(ConnectError),
    #[error("the endpoint gave no valid response: {}", kontiki_base::error_chain(.error))]
    NoResponse {
        error: hyper::Error,
        /// Whether the request was never sent, or was sent on a reused idle connection.
        is_unsent_or_stale: bool,
    },
    #[error("the endpoint gave no response in time")]
    Timeout,
}

impl SendFailure {
    /// The status code for the client.
    fn status(&self) -> StatusCode {
        match self {
            SendFailure::Connect(ConnectError::Timeout) | SendFailure::Timeout => {
                StatusCode::GATEWAY_TIMEOUT
            }
            SendFailure::Connect(_) => StatusCode::BAD_GATEWAY,
            SendFailure::NoResponse { error, .. } => match BodyError::find_in_causes(error) {
                Some(BodyError::TooLarge) => StatusCode::PAYLOAD_TOO_LARGE,
                Some(BodyError::ClientIdle) => StatusCode::REQUEST_TIMEOUT,
                _ => StatusCode::BAD_GATEWAY,
            },
        }
    }
}

/// A request that may be sent several times.
struct OutgoingRequest {
    /// `None` while the request is in flight.
    request: Option<Request<BackendRequestBody>>,
    /// A copy for retrying after a connection has consumed the request.
    retry_copy: Option<(Parts, Bytes)>,
    /// The arrival time of the last chunk, if the client is still sending the body.
    last_chunk_ms: Option<Arc<AtomicU64>>,
}

impl OutgoingRequest {
    /// `host` is the `Host` header for the backend.
    fn new(
        mut head: Parts,
        body: BackendRequestBody,
        host: HeaderValue,
        with_http2: bool,
        is_tls: bool,
        needs_copy: bool,
    ) -> Option<OutgoingRequest> {
        let path_of = |uri: &Uri| {
            let path = uri.path_and_query().cloned();
            path.unwrap_or_else(|| PathAndQuery::from_static("/"))
        };
        if with_http2 {
            head.headers.remove(HOST);
            let mut uri = http::uri::Parts::default();
            uri.scheme = Some(if is_tls { Scheme::HTTPS } else { Scheme::HTTP });
            uri.authority = Some(Authority::try_from(host.as_bytes()).ok()?);
            uri.path_and_query = Some(path_of(&head.uri));
            head.uri = Uri::from_parts(uri).ok()?;
            head.version = Version::HTTP_2;
        } else {
            if head.version == Version::HTTP_2 {
                join_cookies(&mut head.headers);
            }
            if body.size_hint().exact().is_none() {
                // Without this header the HTTP library drops the body of a GET request.
                head.headers
                    .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
            head.headers.insert(HOST, host);
            if head.uri.authority().is_some() {
                head.uri = Uri::from(path_of(&head.uri));
            }
            head.version = Version::HTTP_11;
        }
        let (copy, last_chunk_ms) = match &body {
            BackendRequestBody::Buffered(_) if !needs_copy => (None, None),
            BackendRequestBody::Buffered(bytes) => (Some((head.clone(), bytes.clone())), None),
            BackendRequestBody::Stream(stream) => (None, Some(stream.last_chunk_ms())),
        };
        Some(OutgoingRequest {
            request: Some(Request::from_parts(head, body)),
            retry_copy: copy,
            last_chunk_ms,
        })
    }

    /// Prepares the request for a retry. Returns false if it cannot be sent again.
    fn restore_for_retry(&mut self) -> bool {
        if self.request.is_none() {
            let copy = self.retry_copy.clone();
            self.request = copy.map(|(head, bytes)| {
                Request::from_parts(head, BackendRequestBody::Buffered(bytes))
            });
        }
        self.request.is_some()
    }
}

/// Sends a request to an endpoint. Returns the response, and the `Set-Cookie` value that binds the
/// client to this endpoint, if one is needed.
///
/// # Errors
/// No endpoint has responded; the error has the status code for the client, and the reason.
pub(crate) async fn send(
    endpoints: &EndpointSet,
    head: Parts,
    body: BackendRequestBody,
    host: HeaderValue,
    policy: RetryPolicy<'_>,
    tasks: &Tasks,
    on_connect_failure: impl Fn(SocketAddr),
) -> Result<(Response<ForwardedBody>, Option<HeaderValue>), (StatusCode, String)> {
    let is_grpc = head
        .headers
        .get(CONTENT_TYPE)
        .is_some_and(|v| v.as_bytes().starts_with(b"application/grpc"));
    let (with_http2, is_tls) = match endpoints.connector.protocol {
        BackendProtocol::Http1 => (false, false),
        BackendProtocol::H2c => (true, false),
        BackendProtocol::Https(_) => (is_grpc, true),
    };
    let default_timeout = (!with_http2).then_some(RESPONSE_TIMEOUT);
    let timeout = policy.timeout.or(default_timeout);
    let mut next = endpoints.endpoint_for_cookie(&head.headers);
    let cookie_endpoint = next.as_ref().map(|in_flight| in_flight.endpoint.address);
    next = next.or_else(|| endpoints.choose_except(&[]));
    // An endpoint that does not respond may still have processed the request.
    let is_idempotent = head.method.is_idempotent();
    let needs_copy = is_idempotent || policy.retries > 0;
    let outgoing = OutgoingRequest::new(head, body, host, with_http2, is_tls, needs_copy);
    let mut outgoing = outgoing.ok_or((StatusCode::BAD_REQUEST, String::new()))?;
    let mut tried: Vec<SocketAddr> = Vec::new();
    let (mut retries_left, mut unreached_count) = (policy.retries, 0);
    let mut retries_left_before = retries_left;
    loop {
        let Some(in_flight) = next.take() else {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                "there is no ready endpoint".into(),
            ));
        };
        if let Some(backoff) = policy
            .backoff
            .filter(|_| retries_left < retries_left_before)
        {
            retries_left_before = retries_left;
            tokio::time::sleep(backoff).await;
        }
        let address = in_flight.endpoint.address;
        let failure = match send_once(
            endpoints,
            in_flight,
            &mut outgoing,
            with_http2,
            timeout,
            tasks,
        )
        .await
        {
            Ok(response) => {
                let status = response.status().as_u16();
                if retries_left == 0
                    || !policy.statuses.contains(&status)
                    || !outgoing.restore_for_retry()
                {
                    let cookie = endpoints
                        .affinity_cookie_name
                        .as_ref()
                        .filter(|_| cookie_endpoint != Some(address));
                    let value = &response.body().in_flight.endpoint.cookie_value;
                    let cookie = cookie.and_then(|name| affinity_cookie(name, value));
                    return Ok((response, cookie));
                }
                retries_left -= 1;
                tried.push(address);
                next = endpoints
                    .choose_except(&tried)
                    .or_else(|| endpoints.choose_except(&[]));
                continue;
            }
            Err(failure) => failure,
        };
        if matches!(failure, SendFailure::Connect(_)) {
            on_connect_failure(address);
        }
        let status = failure.status();
        let give_up = || (status, format!("{address}: {failure}"));
        if status.is_client_error() {
            return Err(give_up());
        }
        tracing::debug!(%address, error = %failure, "an endpoint does not answer a request");
        let can_repeat = match &failure {
            // The endpoint never received the request, or closed an idle connection just as it was
            // reused.
            SendFailure::Connect(_)
            | SendFailure::NoResponse {
                is_unsent_or_stale: true,
                ..
            } if unreached_count + 1 < ENDPOINTS_TRIED_MAX => {
                unreached_count += 1;
                true
            }
            SendFailure::Connect(_) => false,
            SendFailure::Timeout
                if !policy
                    .statuses
                    .contains(&StatusCode::GATEWAY_TIMEOUT.as_u16()) =>
            {
                false
            }
            SendFailure::NoResponse { .. } | SendFailure::Timeout => {
                let can_repeat = retries_left > 0;
                retries_left = retries_left.saturating_sub(1);
                can_repeat
            }
        };
        let is_unsent = outgoing.request.is_some();
        if !can_repeat || !(is_unsent || is_idempotent && outgoing.restore_for_retry()) {
            return Err(give_up());
        }
        if !matches!(
            failure,
            SendFailure::NoResponse {
                is_unsent_or_stale: true,
                ..
            }
        ) {
            tried.push(address);
        }
        next = endpoints.choose_except(&tried);
        if next.is_none() && !matches!(failure, SendFailure::Connect(_)) {
            next = endpoints.choose_except(&[]);
        }
        if next.is_none() {
            return Err(give_up());
        }
    }
}

async fn send_once(
    endpoints: &EndpointSet,
    in_flight: InFlightGuard,
    outgoing: &mut OutgoingRequest,
    with_http2: bool,
    timeout: Option<Duration>,
    tasks: &Tasks,
) -> Result<Response<ForwardedBody>, SendFailure> {
    let (endpoint, connector) = (&in_flight.endpoint, &endpoints.connector);
    let last_chunk_ms = outgoing.last_chunk_ms.clone();
    let last_chunk_ms = last_chunk_ms.as_deref();
    if with_http2 {
        let opened = endpoint
            .pool
            .http2(connector, endpoint.address, tasks)
            .await;
        endpoint.record_reachability(opened.is_ok());
        let mut stream = opened.map_err(SendFailure::Connect)?;
        let request = outgoing.request.take().expect("it was restored");
        let sent = await_response(
            timeout,
            last_chunk_ms,
            stream.sender.try_send_request(request),
        )
        .await?;
        let response = sent.map_err(|mut e| {
            outgoing.request = e.take_message();
            SendFailure::NoResponse {
                error: e.into_error(),
                is_unsent_or_stale: outgoing.request.is_some(),
            }
        })?;
        return Ok(response.map(|body| ForwardedBody {
            body,
            connection: None,
            http2_stream_guard: Some(stream.http2_stream_guard),
            in_flight,
            counted: None,
            deadline: None,
        }));
    }
    let opened = endpoint.pool.http1(connector, endpoint.address).await;
    endpoint.record_reachability(opened.is_ok());
    let (mut connection, was_used_before) = opened.map_err(SendFailure::Connect)?;
    let request = outgoing.request.take().expect("it was restored");
    let sent = await_response(timeout, last_chunk_ms, connection.send(request)).await?;
    let response = sent.map_err(|mut e| {
        outgoing.request = e.take_message();
        endpoint.pool.close_idle_http1();
        SendFailure::NoResponse {
            error: e.into_error(),
            is_unsent_or_stale: was_used_before || outgoing.request.is_some(),
        }
    })?;
    Ok(response.map(|body| ForwardedBody {
        body,
        connection: Some(connection),
        http2_stream_guard: None,
        in_flight,
        counted: None,
        deadline: None,
    }))
}

/// Waits for a response. The timeout starts when the client has finished sending its body.
async fn await_response<T>(
    timeout: Option<Duration>,
    last_chunk_ms: Option<&AtomicU64>,
    response: impl Future<Output = T>,
) -> Result<T, SendFailure> {
    let Some(timeout) = timeout else {
        return Ok(response.await);
    };
    let (mut response, mut remaining) = (pin!(response), timeout);
    loop {
        if let Ok(received) = tokio::time::timeout(remaining, response.as_mut()).await {
            return Ok(received);
        }
        let last_chunk_ms = last_chunk_ms
            .ok_or(SendFailure::Timeout)?
            .load(Ordering::Relaxed);
        let waited = Duration::from_millis(uptime_ms().saturating_sub(last_chunk_ms));
        remaining = timeout.saturating_sub(waited);
        if remaining.is_zero() {
            return Err(SendFailure::Timeout);
        }
    }
}
