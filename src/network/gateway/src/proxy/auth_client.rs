//! Sends the requests of forward authentication: to a backend, or through one of the proxy's own
//! routes.

use std::future::poll_fn;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use http::{Response, StatusCode};
use tokio::time::timeout;

use super::ProxyState;
use super::backends::SharedBackend;
use super::body::{BackendRequestBody, ClientBody};
use super::filters::Authenticator;
use super::filters::forward_auth::{AuthRequest, AuthTarget, ForwardAuth, auth_failure};
use super::filters::request::{FilteredRequest, LocalResponse};
use super::headers::hostname;
use super::hosts::HostRoute;
use super::limits::{AUTH_BODY_BYTES_MAX, AUTH_BODY_TIMEOUT, RESPONSE_TIMEOUT};
use super::path::{normalize_for_match, normalize_for_rewrite};
use super::response_body::ForwardedBody;
use super::send::{RetryPolicy, send};
use crate::config::AuthRoute;

/// The [`Authenticator`] for the requests of clients.
pub(crate) struct AuthClient<'s>(pub(crate) &'s ProxyState);

/// The [`Authenticator`] for the requests to authentication servers, which would otherwise loop.
struct NoFurtherAuth;

#[async_trait]
impl Authenticator for NoFurtherAuth {
    async fn authenticate(
        &self,
        _: &ForwardAuth,
        _: &mut FilteredRequest<'_>,
    ) -> Result<(), LocalResponse> {
        Err(auth_failure(
            "the route for its URL needs authentication itself; serve that path with an Ingress without auth-url",
        ))
    }
}

#[async_trait]
impl Authenticator for AuthClient<'_> {
    async fn authenticate(
        &self,
        auth: &ForwardAuth,
        request: &mut FilteredRequest<'_>,
    ) -> Result<(), LocalResponse> {
        let body = match auth.body_bytes_max() {
            Some(bytes_max) => request.body.buffer(bytes_max).await?,
            None => Bytes::new(),
        };
        let own = auth.request(request, body)?;
        let response = match &auth.target {
            AuthTarget::Backend(backend) => self.send(backend, own).await?,
            AuthTarget::Route(target) => {
                let route = self.find_route(target, &own, request).ok_or_else(|| {
                    auth_failure(
                        "no Ingress that may answer serves the hostname and path of its URL",
                    )
                })?;
                self.send_through(&route, own, request).await?
            }
        };
        auth.apply(response, request)
    }
}

impl AuthClient<'_> {
    fn find_route(
        &self,
        target: &AuthRoute,
        own: &AuthRequest,
        request: &FilteredRequest<'_>,
    ) -> Option<Arc<HostRoute>> {
        let hosts = self.0.hosts.read();
        let host = match &target.hostname {
            None => hosts.find(target.port, &hostname(request.original_host.to_str().ok()?))?,
            // A wildcard or a default backend may answer 200 for a server outside of the cluster.
            Some(name) => hosts.find_exact(target.port, name)?,
        };
        let path = normalize_for_match(own.head.uri.path());
        let route = hosts.find_route(host, &path, &own.head)?;
        let namespace = target.namespace.as_deref();
        let is_trusted = namespace.is_none() || namespace == route.route_object_stats.namespace();
        let is_reachable = host.accepts_connection_of(request.client.tls_listener.get());
        (is_trusted && is_reachable).then(|| route.clone())
    }

    /// The route treats the request as one of the same client, so its restrictions apply.
    async fn send_through(
        &self,
        route: &HostRoute,
        own: AuthRequest,
        request: &FilteredRequest<'_>,
    ) -> Result<Response<Bytes>, LocalResponse> {
        let (uri, pattern) = (own.head.uri.clone(), &route.pattern.path);
        let path = normalize_for_rewrite(uri.path(), |path| pattern.matches(path));
        let mut inner = FilteredRequest {
            head: own.head,
            body: ClientBody::Buffered(Bytes::new()),
            original_uri: &uri,
            original_host: &own.host,
            path: &path,
            host: own.host.clone(),
            body_bytes_max: u64::MAX,
            mirrors: Vec::new(),
            counted: None,
            auth_cookies: Vec::new(),
            ..*request
        };
        let filtered = async {
            route
                .filters
                .apply(&mut inner, pattern, &NoFurtherAuth)
                .await?;
            let target = route.targets.choose();
            let target = target.ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
            target
                .filters
                .apply(&mut inner, pattern, &NoFurtherAuth)
                .await?;
            Ok::<_, LocalResponse>(target)
        };
        // What the proxy answers by itself never admits a request.
        let target = filtered.await.map_err(|local| match local.status {
            _ if local.cause.is_some() => local,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => local,
            status => auth_failure(&format!("the route for its URL has answered {status}")),
        })?;
        let own = AuthRequest {
            head: inner.head,
            host: inner.host,
            body: own.body,
        };
        self.send(&target.backend, own).await
    }

    async fn send(
        &self,
        backend: &SharedBackend,
        request: AuthRequest,
    ) -> Result<Response<Bytes>, LocalResponse> {
        let AuthRequest { head, host, body } = request;
        let policy = RetryPolicy {
            timeout: Some(RESPONSE_TIMEOUT),
            ..RetryPolicy::default()
        };
        let (endpoints, body) = (backend.endpoints(), BackendRequestBody::Buffered(body));
        let sent = send(&endpoints, head, body, host, policy, &self.0.tasks, drop).await;
        let (response, _) = sent.map_err(|(_, reason)| auth_failure(&reason))?;
        let (head, body) = response.into_parts();
        // The connection is only reused after the end of the body.
        let body = timeout(AUTH_BODY_TIMEOUT, read(body)).await;
        Ok(Response::from_parts(
            head,
            body.ok().flatten().unwrap_or_default(),
        ))
    }
}

/// The whole body; `None` if it is too long or incomplete.
async fn read(mut body: ForwardedBody) -> Option<Bytes> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = poll_fn(|cx| body.poll_frame(cx)).await {
        bytes.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
        if bytes.len() > AUTH_BODY_BYTES_MAX {
            return None;
        }
    }
    Some(bytes.freeze())
}
