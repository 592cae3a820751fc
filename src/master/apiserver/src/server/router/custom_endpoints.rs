//! Passes authorized HTTP requests under `/kontiki/v1/` to the configured [`CustomEndpoints`]
//! handler, and converts its responses.

use futures::TryStreamExt;
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use kontiki_api::{ApiError, Reason, UserInfo};
use kontiki_customendpoints::{CustomEndpoints, EndpointContent, EndpointRequest};
use kontiki_listener::HttpRequest;
use percent_encoding::percent_decode_str;

use crate::engine::request::RequestQuery;
use crate::server::body::Body;
use crate::server::flowcontrol::FlowControlRequest;
use crate::server::respond;

/// The maximum size of a request body.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Serves a request. `path` is the part after [`kontiki_customendpoints::ENDPOINTS_PATH`].
pub(super) async fn serve(
    endpoints: &dyn CustomEndpoints,
    user: UserInfo,
    path: &str,
    query: &RequestQuery,
    req: HttpRequest,
    flow_request: &FlowControlRequest,
) -> Response<Body> {
    let method = req.method().clone();
    let body = match Limited::new(req.into_body(), BODY_BYTES_MAX)
        .collect()
        .await
    {
        Ok(b) => b.to_bytes(),
        Err(e) if e.is::<http_body_util::LengthLimitError>() => {
            let why = format!("the body is over {BODY_BYTES_MAX} bytes long");
            return respond::api_error(&ApiError::new(Reason::RequestEntityTooLarge, why));
        }
        Err(e) => return respond::api_error(&ApiError::bad_request(e.to_string())),
    };
    if let Err(e) = flow_request.wait_for_seats().await {
        return respond::api_error(&e);
    }
    let request = EndpointRequest {
        method,
        path: percent_decode_str(path).decode_utf8_lossy().into_owned(),
        query: query.pairs().to_vec(),
        user: user.name,
        groups: user.groups,
        body,
    };
    match endpoints.handle(request).await {
        Ok(response) => {
            let body = match response.content {
                EndpointContent::Full(bytes) => Body::from(bytes),
                EndpointContent::Stream(chunks) => {
                    Body::Stream(BodyExt::boxed(StreamBody::new(chunks.map_ok(Frame::data))))
                }
            };
            respond::with_content_type(response.status, response.content_type, body)
        }
        Err(e) => respond::api_error(&e),
    }
}
