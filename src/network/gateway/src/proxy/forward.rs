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
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_listener::RequestBody;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::time::timeout;

use super::ProxyState;
use super::auth_client::AuthClient;
use super::backends::SharedBackend;
use super::body::{BackendRequestBody, ClientBody};
use super::client::DownstreamClient;
use super::connections::Http1Connection;
use super::filters::Filters;
use super::filters::request::{FilteredRequest, LocalResponse};
use super::headers::{
    ensure_request_id, host_of, hostname, remove_hop_by_hop, set_upgrade, upgrade_protocol,
};
use super::hosts::HostRoute;
use super::limits::{HALF_CLOSED_TIMEOUT, RESPONSE_TIMEOUT};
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
    record.set_own_error(local.cause.as_deref().or(reason).unwrap_or_default());
    let text = match filters {
        None if local.status == StatusCode::NOT_FOUND => NO_ROUTE_TEXT.to_owned(),
        _ if local.status == StatusCode::NO_CONTENT => String::new(),
        _ => match reason {
            Some(reason) => format!("{}\n{reason}\n", local.status),
            None => format!("{}\n", local.status),
        },
    };
    let is_text = local.body.is_none();
    let body = local.body.unwrap_or_else(|| text.into());
    let mut response = Response::new(ResponseBody::bytes(body, record));
    *response.status_mut() = local.status;
    let headers = response.headers_mut();
    if is_text {
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        headers.insert(CONTENT_TYPE, text);
    }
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
            body: ClientBody::Unread(body),
            client: self.client,
            client_address: self.client_address,
            original_uri: &uri,
            original_host: &self.host,
            path: &path,
            host: self.host.clone(),
            body_bytes_max: u64::MAX,
            mirrors: Vec::new(),
            rate_limits: &self.shared.rate_limits,
            counted: None,
            auth_cookies: Vec::new(),
        };
        let auth = AuthClient(self.shared);
        self.route
            .filters
            .apply(&mut request, pattern, &auth)
            .await?;
        let target = self
            .route
            .targets
            .choose()
            .ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
        target.filters.apply(&mut request, pattern, &auth).await?;
        let FilteredRequest {
            mut head,
            body,
            host,
            body_bytes_max,
            mirrors,
            counted,
            auth_cookies,
            ..
        } = request;

        let may_be_resent = self.route.retries > 0 || !mirrors.is_empty();
        let body = body
            .for_backend(body_bytes_max, is_http2, may_be_resent)
            .await?;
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
        let (mut received, cookie) = sent.map_err(|(status, reason)| {
            record.set_own_error(&reason);
            status
        })?;
        record.set_endpoint(received.body().in_flight.endpoint.address);
        received.body_mut().counted = counted;
        let origin = self.origin;
        let mut response = self.respond(received, cookie)?;
        for cookie in auth_cookies {
            cookie.apply(response.status(), response.headers_mut());
        }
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
        let (client, active) = (self.client.clone(), (body.in_flight, body.counted));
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
