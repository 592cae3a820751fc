//! Handles an HTTP request: finds the route, applies its filters, and forwards the request to a
//! backend.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, EXPECT, HeaderValue, ORIGIN, SET_COOKIE};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::Body;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_listener::RequestBody;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::time::timeout;

use super::ProxyState;
use super::backends::SharedBackend;
use super::body::{BackendRequestBody, BodyError, RequestStream};
use super::client::DownstreamClient;
use super::connections::Http1Connection;
use super::filters::{FilteredRequest, Filters, LocalResponse};
use super::headers::{
    ensure_request_id, host_of, hostname, remove_hop_by_hop, set_upgrade, upgrade_protocol,
};
use super::hosts::HostRoute;
use super::limits::{HALF_CLOSED_TIMEOUT, REPLAY_BYTES_MAX, RESPONSE_TIMEOUT};
use super::path::{normalize_for_match, normalize_for_rewrite};
use super::response_body::{ForwardedBody, ResponseBody};
use super::send::{RetryPolicy, send};
use super::stats::RequestRecord;

/// The text of a 404 without a route, as ingress-nginx has it.
const NO_ROUTE_TEXT: &str = "default backend - 404";

/// A protocol upgrade that a client requests.
struct RequestedUpgrade {
    protocol: HeaderValue,
    connection: OnUpgrade,
}

/// A request that has matched a route.
struct RoutedRequest<'r> {
    shared: &'r Arc<ProxyState>,
    client: &'r Arc<DownstreamClient>,
    /// The address of the client, which a trusted proxy can have reported.
    client_address: IpAddr,
    route: &'r HostRoute,
    /// The host that the client requested.
    host: HeaderValue,
    /// The `Origin` that the client has sent.
    origin: Option<&'r HeaderValue>,
    upgrade: Option<RequestedUpgrade>,
}

/// Handles a client's request.
pub(crate) async fn respond(
    shared: &Arc<ProxyState>,
    client: &Arc<DownstreamClient>,
    mut request: Request<RequestBody>,
) -> Response<ResponseBody> {
    if shared.is_draining.load(Ordering::Relaxed) {
        // The process is shutting down: this makes the connection close after the request.
        client.request_received.notify_one();
    }
    let protocol =
        upgrade_protocol(request.headers()).filter(|_| request.version() == Version::HTTP_11);
    let upgrade = protocol.map(|protocol| RequestedUpgrade {
        protocol,
        connection: hyper::upgrade::on(&mut request),
    });
    let (mut head, body) = request.into_parts();
    if !client.is_trusted_proxy && !shared.trusted_proxies.ranges.is_empty() {
        // Routes match this header to skip the redirect to HTTPS.
        head.headers.remove(super::headers::FORWARDED_PROTO);
    }
    let address = if client.is_trusted_proxy {
        shared
            .trusted_proxies
            .client_address(client.address, &head.headers)
    } else {
        client.address
    };
    let mut record = RequestRecord::new(&shared.stats, address, &head);
    let (host, route) = match find_route(shared, client, &head) {
        Ok(found) => found,
        Err(status) => {
            if status == StatusCode::NOT_FOUND {
                let host = host_of(&head);
                let host = host.as_ref().and_then(|host| host.to_str().ok());
                let name = hostname(host.unwrap_or_default());
                shared.stats.record_unmatched(&name, head.uri.path());
            }
            return local_response(status.into(), None, record);
        }
    };
    record.set_host(&host);
    record.set_object_stats(&route.route_object_stats);
    let origin = head.headers.get(ORIGIN).cloned();
    let origin = origin.as_ref();
    let routed = RoutedRequest {
        shared,
        client,
        client_address: address,
        route: &route,
        host,
        origin,
        upgrade,
    };
    let deadline = route
        .request_timeout
        .map(|t| tokio::time::Instant::now() + t);
    let forwarded = match deadline {
        None => routed.forward(head, body, &mut record).await,
        Some(deadline) => {
            let forwarding = routed.forward(head, body, &mut record);
            let result = tokio::time::timeout_at(deadline, forwarding).await;
            result.unwrap_or_else(|_| Err(StatusCode::GATEWAY_TIMEOUT.into()))
        }
    };
    let (mut head, body) = match forwarded {
        Ok(response) => response.into_parts(),
        Err(reply) => return local_response(reply, Some((&route.filters, origin)), record),
    };
    route.filters.apply_to_response(origin, &mut head.headers);
    record.set_status(head.status);
    let body = match body {
        None => ResponseBody::bytes(Bytes::new(), record),
        Some(mut forwarded) => {
            forwarded.deadline = deadline.map(|d| Box::pin(tokio::time::sleep_until(d)));
            ResponseBody::forwarded(forwarded, record)
        }
    };
    Response::from_parts(head, body)
}

/// Returns the host of a request, and the route that matches it.
fn find_route(
    shared: &ProxyState,
    client: &DownstreamClient,
    head: &Parts,
) -> Result<(HeaderValue, Arc<HostRoute>), StatusCode> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let host = match host_of(head) {
        Some(host) => host,
        None if head.version == Version::HTTP_10 => HeaderValue::from_static(""),
        None => return Err(StatusCode::BAD_REQUEST),
    };
    let name = hostname(host.to_str().map_err(|_| StatusCode::BAD_REQUEST)?);
    let hosts = shared.hosts.read();
    let virtual_host = hosts
        .find(client.listener_port, &name)
        .ok_or(StatusCode::NOT_FOUND)?;
    if !virtual_host.accepts_connection_of(client.tls_listener.get()) {
        return Err(StatusCode::MISDIRECTED_REQUEST);
    }
    let route = hosts
        .find_route(virtual_host, &normalize_for_match(head.uri.path()), head)
        .ok_or(StatusCode::NOT_FOUND)?;
    Ok((host, route.clone()))
}

/// Builds a response that the proxy generates itself. `filters` are those of the route, if one has
/// matched, with the request's `Origin`.
fn local_response(
    local: LocalResponse,
    filters: Option<(&Filters, Option<&HeaderValue>)>,
    mut record: RequestRecord,
) -> Response<ResponseBody> {
    record.set_status(local.status);
    let reason = local.reason.as_deref();
    record.set_own_error(reason.unwrap_or_default());
    let text = match filters {
        None if local.status == StatusCode::NOT_FOUND => NO_ROUTE_TEXT.to_owned(),
        _ if local.status == StatusCode::NO_CONTENT => String::new(),
        _ => match reason {
            Some(reason) => format!("{}\n{reason}\n", local.status),
            None => format!("{}\n", local.status),
        },
    };
    let mut response = Response::new(ResponseBody::bytes(text, record));
    *response.status_mut() = local.status;
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    headers.extend(local.headers);
    if let Some((filters, origin)) = filters {
        filters.apply_to_response(origin, headers);
    }
    response
}

impl RoutedRequest<'_> {
    /// Sends the request to a backend. After a protocol upgrade the response has no body.
    async fn forward(
        self,
        mut head: Parts,
        body: RequestBody,
        record: &mut RequestRecord,
    ) -> Result<Response<Option<ForwardedBody>>, LocalResponse> {
        let (uri, is_http2) = (head.uri.clone(), head.version == Version::HTTP_2);
        head.extensions.clear();
        remove_hop_by_hop(&mut head.headers);
        head.headers.remove(EXPECT);
        if self.client.is_trusted_proxy {
            self.client.headers.set_forwarded_headers_behind_proxy(
                &mut head.headers,
                &self.host,
                self.client_address,
            );
        } else {
            self.client
                .headers
                .set_forwarded_headers(&mut head.headers, &self.host);
        }
        record.set_request_id(ensure_request_id(&mut head.headers));
        let pattern = &self.route.pattern.path;
        let path = normalize_for_rewrite(uri.path(), |path| pattern.matches(path));
        let mut request = FilteredRequest {
            head,
            client: self.client,
            client_address: self.client_address,
            original_uri: &uri,
            path: &path,
            host: self.host.clone(),
            body_bytes_max: u64::MAX,
            mirrors: Vec::new(),
        };
        self.route.filters.apply(&mut request, pattern).await?;
        let target = self
            .route
            .targets
            .choose()
            .ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
        target.filters.apply(&mut request, pattern).await?;
        let FilteredRequest {
            mut head,
            host,
            body_bytes_max,
            mirrors,
            ..
        } = request;

        let may_be_resent = self.route.retries > 0 || !mirrors.is_empty();
        let body = read_body(body, body_bytes_max, is_http2, may_be_resent).await?;
        if let BackendRequestBody::Buffered(bytes) = &body {
            for backend in mirrors {
                self.mirror(backend, head.clone(), bytes.clone(), host.clone());
            }
        }
        if let Some(upgrade) = &self.upgrade {
            set_upgrade(&mut head.headers, upgrade.protocol.clone());
        }
        let policy = RetryPolicy {
            retries: self.route.retries,
            statuses: &self.route.retry_status_codes,
            backoff: self.route.retry_backoff,
            timeout: self.route.backend_timeout,
        };
        let endpoints = target.backend.endpoints();
        record.begin_backend_wait(match &body {
            BackendRequestBody::Buffered(_) => None,
            BackendRequestBody::Stream(stream) => Some(stream.last_chunk_ms()),
        });
        let stats = &self.shared.stats;
        let tasks = &self.shared.tasks;
        let source = &self.route.route_object_stats;
        let count_failure = |endpoint| stats.count_connect_failure(source, endpoint);
        let sent = send(&endpoints, head, body, host, policy, tasks, count_failure).await;
        let (received, cookie) = sent.map_err(|(status, reason)| {
            record.set_own_error(&reason);
            status
        })?;
        record.set_endpoint(received.body().in_flight.endpoint.address);
        let origin = self.origin;
        let mut response = self.respond(received, cookie)?;
        target
            .filters
            .apply_to_response(origin, response.headers_mut());
        Ok(response)
    }

    fn respond(
        self,
        received: Response<ForwardedBody>,
        affinity_cookie: Option<HeaderValue>,
    ) -> Result<Response<Option<ForwardedBody>>, StatusCode> {
        let (mut head, body) = received.into_parts();
        head.version = Version::HTTP_11;
        head.extensions.clear();
        let protocol = upgrade_protocol(&head.headers);
        remove_hop_by_hop(&mut head.headers);
        if let Some(cookie) = affinity_cookie {
            head.headers.append(SET_COOKIE, cookie);
        }
        if head.status != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Response::from_parts(head, Some(body)));
        }
        let upgraded = body.connection.and_then(Http1Connection::into_upgraded);
        let (Some(upgrade), Some(protocol), Some((read_ahead, backend))) =
            (self.upgrade, protocol, upgraded)
        else {
            return Err(StatusCode::BAD_GATEWAY);
        };
        set_upgrade(&mut head.headers, protocol);
        let (client, active) = (self.client.clone(), body.in_flight);
        self.shared
            .tasks
            .spawn_transient("upgraded connection", async move {
                // The client connection and the request count as active until the tunnel closes.
                let _open = (client, active);
                let Ok(connection) = upgrade.connection.await else {
                    return;
                };
                let mut connection = TokioIo::new(connection);
                if connection.write_all(&read_ahead).await.is_ok() {
                    tunnel(connection, backend).await;
                }
            });
        Ok(Response::from_parts(head, None))
    }

    /// Sends a copy of a request, and discards the response.
    fn mirror(&self, backend: Arc<SharedBackend>, head: Parts, body: Bytes, host: HeaderValue) {
        let Ok(permit) = self.shared.mirror_permits.clone().try_acquire_owned() else {
            return;
        };
        let tasks = self.shared.tasks.clone();
        self.shared
            .tasks
            .spawn_transient("mirrored request", async move {
                let _permit = permit;
                let copy = async {
                    let body = BackendRequestBody::Buffered(body);
                    let policy = RetryPolicy::default();
                    let endpoints = backend.endpoints();
                    let sent = send(&endpoints, head, body, host, policy, &tasks, drop).await;
                    let Ok((received, _)) = sent else { return };
                    let mut response = received.into_body();
                    while let Some(Ok(_)) = poll_fn(|cx| response.poll_frame(cx)).await {}
                };
                // A mirror has the same timeout as a backend.
                let _ = timeout(RESPONSE_TIMEOUT, copy).await;
            });
    }
}

/// Copies bytes in both directions. After one direction closes, the other has a timeout, because
/// some backends never close their side.
async fn tunnel(client: impl AsyncRead + AsyncWrite, backend: impl AsyncRead + AsyncWrite) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_backend, mut to_backend) = split(backend);
    // Errors are ignored, because either side may close abruptly.
    let mut sent = pin!(async {
        let _ = copy(&mut from_client, &mut to_backend).await;
        let _ = to_backend.shutdown().await;
    });
    let mut received = pin!(async {
        let _ = copy(&mut from_backend, &mut to_client).await;
        let _ = to_client.shutdown().await;
    });
    let _ = tokio::select! {
        () = &mut sent => timeout(HALF_CLOSED_TIMEOUT, received).await,
        () = &mut received => timeout(HALF_CLOSED_TIMEOUT, sent).await,
    };
}

/// Prepares the request body for a backend. Short bodies are buffered if they may be sent more than
/// once.
async fn read_body(
    body: RequestBody,
    bytes_max: u64,
    is_http2: bool,
    may_be_resent: bool,
) -> Result<BackendRequestBody, StatusCode> {
    if body.is_end_stream() {
        return Ok(BackendRequestBody::Buffered(Bytes::new()));
    }
    let length = body.size_hint().exact();
    let is_short = length.is_some_and(|length| length <= REPLAY_BYTES_MAX);
    // The last argument enables the idle timeout. An HTTP/2 body of unknown length has none, as it
    // can be a long-lived stream.
    let stream = RequestStream::new(body, bytes_max, !is_http2 || length.is_some());
    if !is_short || !may_be_resent {
        return Ok(BackendRequestBody::Stream(stream));
    }
    let read = stream.collect().await.map_err(|e| match e {
        BodyError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        BodyError::ClientIdle | BodyError::SendTimeout => StatusCode::REQUEST_TIMEOUT,
        BodyError::Http(_) | BodyError::Timeout => StatusCode::BAD_REQUEST,
    })?;
    Ok(BackendRequestBody::Buffered(read.to_bytes()))
}
