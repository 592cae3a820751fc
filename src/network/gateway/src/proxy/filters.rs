//! Compiles the filters of routes and backends, such as redirects, rewrites and access checks, and
//! applies them to each request.

mod basic_auth;
mod cors;
pub(super) mod forward_auth;
pub(super) mod rate_limit;
pub(super) mod request;

use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderValue, LOCATION, WWW_AUTHENTICATE};
use http::uri::PathAndQuery;
use http::{StatusCode, Uri};
use ipnet::IpNet;
use rand::RngExt;

use self::basic_auth::BasicAuth;
use self::cors::Cors;
use self::forward_auth::ForwardAuth;
use self::rate_limit::RateLimiter;
use self::request::{FilteredRequest, LocalResponse};
use super::backends::{Backends, SharedBackend};
use super::headers::{HeaderEdits, hostname};
use super::path;
use super::pattern::PathPattern;
use crate::config::{self, PathRewrite, Redirect};

/// The filters of a route or of one of its backends.
#[derive(Debug, Default)]
pub(crate) struct Filters {
    request: Vec<Filter>,
    response: Vec<HeaderEdits>,
    cors: Option<Box<Cors>>,
}

#[derive(Debug)]
enum Filter {
    Redirect(Redirect, StatusCode),
    Rewrite {
        hostname: Option<HeaderValue>,
        path: Option<PathRewrite>,
    },
    Headers(HeaderEdits),
    Mirror {
        backend: Arc<SharedBackend>,
        per_million: u32,
    },
    AllowSources(Vec<IpNet>),
    MaxBodySize(u64),
    BasicAuth(BasicAuth),
    ForwardAuth(Box<ForwardAuth>),
    RateLimit(RateLimiter),
    Respond(StatusCode),
    Refuse(Arc<str>),
}

/// Asks the servers of forward authentication.
#[async_trait]
pub(crate) trait Authenticator: Sync {
    /// # Errors
    /// The response for the client, unless the server has admitted the request.
    async fn authenticate(
        &self,
        auth: &ForwardAuth,
        request: &mut FilteredRequest<'_>,
    ) -> Result<(), LocalResponse>;
}

fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code)
        .ok()
        .filter(|s| s.as_u16() >= 200)
        .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

impl Filters {
    /// `source` names the object that defines the route, for logs: `Ingress shop/web`.
    pub(crate) fn new(source: &str, filters: &[config::Filter], backends: &Backends) -> Filters {
        let mut compiled = Filters::default();
        for filter in filters {
            let filter = match filter {
                config::Filter::ResponseHeaders(changes) => {
                    compiled.response.push(HeaderEdits::new(source, changes));
                    continue;
                }
                config::Filter::Cors(policy) => {
                    compiled.cors = Some(Box::new(Cors::new(policy)));
                    continue;
                }
                config::Filter::Redirect(redirect) => {
                    Filter::Redirect(redirect.clone(), status(redirect.status))
                }
                config::Filter::Rewrite { hostname, path } => Filter::Rewrite {
                    hostname: hostname
                        .as_ref()
                        .and_then(|h| HeaderValue::from_bytes(h.as_bytes()).ok()),
                    path: path.clone(),
                },
                config::Filter::RequestHeaders(changes) => {
                    Filter::Headers(HeaderEdits::new(source, changes))
                }
                config::Filter::Mirror {
                    backend,
                    per_million,
                } => Filter::Mirror {
                    backend: backends.get_or_create(backend),
                    per_million: *per_million,
                },
                config::Filter::AllowSources(ranges) => Filter::AllowSources(ranges.clone()),
                config::Filter::MaxBodySize(bytes) => Filter::MaxBodySize(*bytes),
                config::Filter::BasicAuth { realm, users } => {
                    Filter::BasicAuth(BasicAuth::new(realm, users))
                }
                config::Filter::ForwardAuth(auth) => {
                    Filter::ForwardAuth(Box::new(ForwardAuth::new(auth, backends)))
                }
                config::Filter::RateLimit(limit) => {
                    Filter::RateLimit(RateLimiter::new(source, limit))
                }
                config::Filter::Respond(code) => Filter::Respond(status(*code)),
                config::Filter::Refuse(reason) => Filter::Refuse(reason.as_str().into()),
            };
            compiled.request.push(filter);
        }
        compiled
    }

    /// Applies the filters to a request that matched `pattern`.
    ///
    /// # Errors
    /// A filter has generated a response, so the request is not forwarded.
    pub(crate) async fn apply(
        &self,
        request: &mut FilteredRequest<'_>,
        pattern: &PathPattern,
        authenticator: &dyn Authenticator,
    ) -> Result<(), LocalResponse> {
        // Preflight requests carry no credentials, and browsers do not follow their redirects.
        if let Some(headers) = self.cors.as_ref().and_then(|c| c.preflight(&request.head)) {
            return Err(LocalResponse {
                headers,
                ..StatusCode::NO_CONTENT.into()
            });
        }
        for filter in &self.request {
            filter.apply(request, pattern, authenticator).await?;
        }
        Ok(())
    }

    /// Changes the headers of the response to a request with this `Origin`.
    pub(crate) fn apply_to_response(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        if let Some(cors) = &self.cors {
            cors.apply_to_response(origin, headers);
        }
        for edits in &self.response {
            edits.apply(headers);
        }
    }
}

impl Filter {
    async fn apply(
        &self,
        request: &mut FilteredRequest<'_>,
        pattern: &PathPattern,
        authenticator: &dyn Authenticator,
    ) -> Result<(), LocalResponse> {
        match self {
            Filter::ForwardAuth(auth) => authenticator.authenticate(auth, request).await?,
            Filter::RateLimit(limiter) => {
                let admitted =
                    limiter.admit(request.rate_limits, request.client_address, Instant::now());
                request.counted = admitted.map_err(|exceeded| LocalResponse {
                    reason: Some(exceeded.to_string().into()),
                    ..StatusCode::SERVICE_UNAVAILABLE.into()
                })?;
            }
            Filter::Respond(status) => return Err((*status).into()),
            Filter::Refuse(reason) => {
                return Err(LocalResponse {
                    reason: Some(reason.clone()),
                    ..StatusCode::SERVICE_UNAVAILABLE.into()
                });
            }
            Filter::Redirect(redirect, status) => {
                let location = location(redirect, request, pattern);
                return Err(LocalResponse::with_header(*status, LOCATION, &location));
            }
            Filter::Rewrite { hostname, path } => {
                if let Some(hostname) = hostname {
                    request.host = hostname.clone();
                }
                if let Some(path) = path {
                    let rewritten = rewritten_path(path, request, pattern);
                    let path_and_query = PathAndQuery::try_from(rewritten)
                        .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
                    request.head.uri = Uri::from(path_and_query);
                }
            }
            Filter::Headers(edits) => edits.apply(&mut request.head.headers),
            Filter::Mirror {
                backend,
                per_million,
            } => {
                if rand::rng().random_range(0..1_000_000) < *per_million {
                    request.mirrors.push(backend.clone());
                }
            }
            Filter::AllowSources(ranges) => {
                if !ranges
                    .iter()
                    .any(|range| range.contains(&request.client_address))
                {
                    return Err(StatusCode::FORBIDDEN.into());
                }
            }
            Filter::MaxBodySize(bytes) => {
                request.body_bytes_max = request.body_bytes_max.min(*bytes);
                let length = request
                    .head
                    .headers
                    .get(CONTENT_LENGTH)
                    .and_then(|v| v.to_str().ok()?.parse::<u64>().ok());
                if length.is_some_and(|length| length > *bytes) {
                    return Err(StatusCode::PAYLOAD_TOO_LARGE.into());
                }
            }
            Filter::BasicAuth(auth) => {
                if !auth
                    .allows(request.head.headers.get(http::header::AUTHORIZATION))
                    .await
                {
                    let challenge = format!("Basic realm=\"{}\"", auth.realm);
                    let status = StatusCode::UNAUTHORIZED;
                    return Err(LocalResponse::with_header(
                        status,
                        WWW_AUTHENTICATE,
                        &challenge,
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The new path, with the query of the request.
fn rewritten_path(
    rewrite: &PathRewrite,
    request: &FilteredRequest<'_>,
    pattern: &PathPattern,
) -> String {
    let groups = match rewrite {
        // A template refers to the groups (`$1`) of the route's regular expression.
        PathRewrite::Template(_) => pattern.captures(request.path),
        _ => None,
    };
    let mut path = path::rewrite(rewrite, request.path, pattern.prefix(), groups.as_ref());
    if let Some(query) = request.original_uri.query() {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(query);
    }
    path
}

fn location(redirect: &Redirect, request: &FilteredRequest<'_>, pattern: &PathPattern) -> String {
    let request_scheme = if request.client.is_tls {
        "https"
    } else {
        "http"
    };
    let scheme = redirect.scheme.as_deref().unwrap_or(request_scheme);
    let well_known = if scheme == "https" { 443 } else { 80 };
    let default_port = if redirect.scheme.is_some() {
        well_known
    } else {
        request.client.public_port
    };
    let port = redirect.port.unwrap_or(default_port);
    let host = redirect
        .hostname
        .clone()
        .unwrap_or_else(|| hostname(request.host.to_str().unwrap_or_default()).into_owned());
    let request_uri = request
        .original_uri
        .path_and_query()
        .map_or("/", PathAndQuery::as_str);
    let path = match &redirect.path {
        // Like `$request_uri` of nginx, the path and the query are not normalized.
        Some(rewrite @ PathRewrite::Prepend(_)) => path::rewrite(rewrite, request_uri, None, None),
        Some(path) => rewritten_path(path, request, pattern),
        None => request_uri.to_owned(),
    };
    if port == well_known {
        format!("{scheme}://{host}{path}")
    } else {
        format!("{scheme}://{host}:{port}{path}")
    }
}
