//! Builds the HTTP responses of the kubelet's server, with errors as Kubernetes `Status` objects.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use http::{Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use kontiki_api::{ApiError, Reason};
use kontiki_base::error_chain;
use kontiki_json::Value;

use crate::runtime::cri::RuntimeError;

/// The body of a response. An error aborts the connection, so that the client notices it.
pub(super) type KubeletResponseBody = UnsyncBoxBody<Bytes, std::io::Error>;

/// Returns a body with fixed content.
pub(super) fn full_body(bytes: impl Into<Bytes>) -> KubeletResponseBody {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// A response with this content type.
pub(super) fn with_content_type(
    content_type: &'static str,
    body: KubeletResponseBody,
) -> Response<KubeletResponseBody> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A response with a fixed text of this content type.
pub(super) fn text(content_type: &'static str, text: String) -> Response<KubeletResponseBody> {
    with_content_type(content_type, full_body(text))
}

/// A JSON response.
pub(super) fn json(value: &Value) -> Response<KubeletResponseBody> {
    text("application/json", value.to_string())
}

/// An error as a `Status`.
pub(super) fn error(e: &ApiError) -> Response<KubeletResponseBody> {
    let mut response = json(&e.0.to_value());
    *response.status_mut() =
        StatusCode::from_u16(e.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if e.reason() == Reason::TooManyRequests {
        response.headers_mut().insert(
            RETRY_AFTER,
            HeaderValue::from(e.0.retry_after_seconds.max(1)),
        );
    }
    response
}

/// The API error for a failed call to the runtime.
pub(super) fn runtime_error(e: &RuntimeError) -> ApiError {
    ApiError::internal(error_chain(e))
}
