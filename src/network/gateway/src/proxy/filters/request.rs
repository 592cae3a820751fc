//! A request while filters are applied to it, and the responses that they generate.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderName, HeaderValue};
use http::request::Parts;
use http::{StatusCode, Uri};

use super::rate_limit::{CountedRequest, RateLimitState};
use crate::proxy::backends::SharedBackend;
use crate::proxy::body::ClientBody;
use crate::proxy::client::DownstreamClient;

/// A response that the proxy generates itself.
#[derive(Debug, PartialEq)]
pub(crate) struct LocalResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    /// The line of the body after the status.
    pub(crate) reason: Option<Arc<str>>,
    /// Replaces `reason` in the route's observations, which clients do not see.
    pub(crate) cause: Option<Box<str>>,
    /// Replaces the whole body.
    pub(crate) body: Option<Bytes>,
}

impl LocalResponse {
    /// A response with one header, which is left out if its value is not valid.
    pub(super) fn with_header(status: StatusCode, name: HeaderName, value: &str) -> LocalResponse {
        let value = HeaderValue::from_bytes(value.as_bytes()).ok();
        let headers = Vec::from_iter(value.map(|value| (name, value)));
        LocalResponse {
            headers,
            ..status.into()
        }
    }
}

impl From<StatusCode> for LocalResponse {
    fn from(status: StatusCode) -> LocalResponse {
        LocalResponse {
            status,
            headers: Vec::new(),
            reason: None,
            cause: None,
            body: None,
        }
    }
}

/// A request while the filters are applied to it.
#[derive(Debug)]
pub(crate) struct FilteredRequest<'r> {
    pub(crate) head: Parts,
    pub(crate) body: ClientBody,
    /// The downstream connection on which the request has arrived.
    pub(crate) client: &'r DownstreamClient,
    /// The address of the client, which a trusted proxy can have reported.
    pub(crate) client_address: IpAddr,
    /// The URI as the client has sent it.
    pub(crate) original_uri: &'r Uri,
    /// The `Host` as the client has sent it.
    pub(crate) original_host: &'r HeaderValue,
    /// The normalized path of the request.
    pub(crate) path: &'r str,
    /// The `Host` for the backend.
    pub(crate) host: HeaderValue,
    /// The maximum body size.
    pub(crate) body_bytes_max: u64,
    /// Backends that get a copy.
    pub(crate) mirrors: Vec<Arc<SharedBackend>>,
    pub(crate) rate_limits: &'r Arc<RateLimitState>,
    /// Counts the request for a limit of concurrent ones.
    pub(crate) counted: Option<Box<CountedRequest>>,
    pub(crate) auth_cookies: Vec<AuthCookie>,
}

/// A cookie that an authentication server has set for the client.
#[derive(Debug)]
pub(crate) struct AuthCookie {
    pub(super) value: HeaderValue,
    /// Whether the client also gets it with an error.
    pub(super) is_always: bool,
}
