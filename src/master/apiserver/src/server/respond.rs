//! Builds HTTP responses: encodes and compresses objects and lists, sets headers, and turns API
//! errors into a `Status`. A *transform* is another representation of the objects that the client
//! requests: a Table, or only their metadata.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{
    CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, VARY, WARNING,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, Response, StatusCode};
use kontiki_api::{ApiError, Reason};
use kontiki_cost::{BudgetExceeded, RequestBudget};
use kontiki_json::{Value, json};

use crate::engine::List;
use crate::kinds::kind::Kind;
use crate::kinds::schemas;
use crate::server::body::Body;
use crate::server::list_body::ListBody;
use crate::server::negotiate::{
    AcceptedMediaType, MediaFormat, Transform, header_text, negotiate_format,
};
use crate::server::table;
use crate::storage::cache::Entry;

/// Smaller responses are not compressed, as upstream.
const GZIP_BYTES_MIN: usize = 128 * 1024;

/// Larger lists are converted while they are sent, or else off the threads of the async runtime.
const SHORT_LIST_OBJECTS_MAX: usize = 100;
const SHORT_LIST_BYTES_MAX: usize = 512 * 1024;

/// A response extension that marks requests which this server has rejected or terminated to protect
/// itself.
#[derive(Clone)]
pub(crate) struct TerminatedByServer;

/// How a response is encoded.
#[derive(Clone)]
pub(crate) struct ResponseFormat {
    pub(crate) accepted: AcceptedMediaType,
    pub(crate) gzip: bool,
    pub(crate) now: jiff::Timestamp,
}

/// Sets a header of a response.
pub(crate) fn set_header(response: &mut Response<Body>, name: HeaderName, value: &'static str) {
    let value = HeaderValue::from_static(value);
    response.headers_mut().insert(name, value);
}

/// A response without a body.
pub(crate) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// A response with a body of this type.
pub(crate) fn with_content_type(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Body>,
) -> Response<Body> {
    /// Room for those that flow control, the router and hyper add.
    const HEADERS: usize = 8;
    let mut r = Response::new(body.into());
    *r.status_mut() = status;
    r.headers_mut().reserve(HEADERS);
    set_header(&mut r, CONTENT_TYPE, content_type);
    r
}

/// A JSON response.
pub(crate) fn json_value(status: StatusCode, value: &Value) -> Response<Body> {
    let mut text = value.to_string();
    text.push('\n');
    with_content_type(status, "application/json", text)
}

/// The response that `document` makes, or 304 if the client has the version with this tag.
pub(crate) fn with_etag(
    request: &HeaderMap,
    tag: &str,
    document: impl FnOnce() -> Response<Body>,
) -> Response<Body> {
    let etag = format!("\"{tag}\"");
    let known = header_text(request, http::header::IF_NONE_MATCH);
    let mut response = if known.is_some_and(|known| known.contains(&etag)) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        document()
    };
    if let Ok(etag) = HeaderValue::from_bytes(etag.as_bytes()) {
        response.headers_mut().insert(http::header::ETAG, etag);
    }
    response
}

/// A JSON response with the value, or with the error.
pub(crate) fn json_or_error(result: Result<Value, ApiError>) -> Response<Body> {
    result.map_or_else(|e| api_error(&e), |v| json_value(StatusCode::OK, &v))
}

/// Plain text.
pub(crate) fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut r = with_content_type(status, "text/plain; charset=utf-8", Body::from(text.into()));
    set_header(&mut r, X_CONTENT_TYPE_OPTIONS, "nosniff");
    r
}

/// The response for an unknown path.
pub(crate) fn page_not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// The response for an API error, in JSON.
pub(crate) fn api_error(e: &ApiError) -> Response<Body> {
    negotiated_error(e, &HeaderMap::new())
}

/// The response for an API error, in the format that the request's `Accept` header prefers. JSON is
/// the fallback.
pub(crate) fn negotiated_error(e: &ApiError, request: &HeaderMap) -> Response<Body> {
    let code = StatusCode::from_u16(e.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let format = negotiate_format(request).map_or(MediaFormat::Json, |a| a.format);
    let status = e.0.to_value();
    let body = (format != MediaFormat::Json).then(|| encode(&status, format));
    let mut r = match body {
        Some(Ok(body)) => with_content_type(code, format.content_type(), body),
        _ => json_value(code, &status),
    };
    if e.0.retry_after_seconds > 0 {
        r.headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from(e.0.retry_after_seconds));
    }
    r
}

/// Indents a response if it is uncompressed JSON.
pub(crate) fn indented(response: Response<Body>) -> Response<Body> {
    let headers = response.headers();
    let content_type = header_text(headers, CONTENT_TYPE).unwrap_or_default();
    if content_type.starts_with("application/json") && !headers.contains_key(CONTENT_ENCODING) {
        return response.map(Body::indented);
    }
    response
}

/// Adds a `Warning` header for each warning.
pub(crate) fn add_warnings(response: &mut Response<Body>, warnings: &[String]) {
    for w in warnings {
        let escaped = w.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(v) = HeaderValue::from_bytes(format!("299 - \"{escaped}\"").as_bytes()) {
            response.headers_mut().append(WARNING, v);
        }
    }
}

/// The response with an object, converted from its stored version.
pub(crate) fn object(
    status: StatusCode,
    kind: &Kind,
    bytes: Bytes,
    format: &ResponseFormat,
) -> Response<Body> {
    if format.accepted.is_untransformed_json() && !kind.is_converted_when_served() {
        return compress_if_large(with_content_type(status, "application/json", bytes), format);
    }
    let v = kind.decode_served(&bytes);
    let v = table::in_requested_representation(kind.printer(), v, &format.accepted, format.now);
    encoded(status, &v, format)
}

/// A value in the negotiated format.
pub(crate) fn encoded(
    status: StatusCode,
    value: &Value,
    format: &ResponseFormat,
) -> Response<Body> {
    let media = format.accepted.format;
    match encode(value, media) {
        Ok(body) => compress_if_large(
            with_content_type(status, media.content_type(), body),
            format,
        ),
        Err(e) => api_error(&e),
    }
}

fn encode(value: &Value, format: MediaFormat) -> Result<Bytes, ApiError> {
    Ok(match format {
        MediaFormat::Json => value.to_string().into(),
        MediaFormat::Yaml => RequestBudget::DEFAULT
            .run(|| kontiki_schema::yaml::encode(value))
            .map_err(too_large_for_format)?
            .into(),
        MediaFormat::Protobuf => schemas::encode_protobuf(value)?.into(),
    })
}

fn too_large_for_format(_: BudgetExceeded) -> ApiError {
    let why = "the response is too large for this format: accept JSON instead";
    ApiError::new(Reason::NotAcceptable, why)
}

/// Compresses large bodies for clients that accept it.
fn compress_if_large(mut response: Response<Body>, format: &ResponseFormat) -> Response<Body> {
    if !format.gzip {
        return response;
    }
    let compressed = match response.body_mut() {
        Body::Full(Some(b)) if b.len() >= GZIP_BYTES_MIN => {
            let mut e = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            std::io::Write::write_all(&mut e, b).expect("writes to a Vec");
            *b = e.finish().expect("writes to a Vec").into();
            true
        }
        Body::List(l) if l.may_reach(GZIP_BYTES_MIN) => {
            l.compress();
            true
        }
        _ => false,
    };
    if compressed {
        set_header(&mut response, CONTENT_ENCODING, "gzip");
        set_header(&mut response, VARY, "Accept-Encoding");
    }
    response
}

/// A list that is converted as a whole.
fn assembled_list(
    kind: &Kind,
    entries: &[Arc<Entry>],
    meta: &Value,
    format: &ResponseFormat,
) -> Response<Body> {
    let accepted = &format.accepted;
    let item = |entry: &Arc<Entry>| {
        kontiki_cost::charge(entry.len());
        let object = kind.decode_served(&entry.bytes()?);
        Ok::<_, ApiError>(table::list_item(kind, object, accepted, format.now))
    };
    let (mut list, field) = table::list_without_items(kind, meta, accepted);
    list[field] = match RequestBudget::DEFAULT.run(|| entries.iter().map(item).collect()) {
        // Upstream encodes an empty list as null here.
        Ok(_) if entries.is_empty() && list["kind"] == "PartialObjectMetadataList" => Value::Null,
        Ok(Ok(items)) => items,
        Ok(Err(e)) => return api_error(&e),
        Err(exceeded) => return api_error(&too_large_for_format(exceeded)),
    };
    encoded(StatusCode::OK, &list, format)
}

/// The response with a list.
pub(crate) fn list(kind: Arc<Kind>, list: List, format: &ResponseFormat) -> Response<Body> {
    let mut meta = json!({"resourceVersion": list.revision.to_string()});
    // Upstream's lists of custom resources always have the `continue` field.
    let is_untransformed = format.accepted.transform == Transform::None;
    if !list.continue_token.is_empty() || is_untransformed && kind.custom_resource().is_some() {
        meta["continue"] = list.continue_token.into();
    }
    if let Some(n) = list.remaining_item_count {
        meta["remainingItemCount"] = n.into();
    }
    let (accepted, entries) = (format.accepted, list.entries);
    let streamed = |body: ListBody| {
        let body = Body::List(Box::new(body));
        let response = with_content_type(StatusCode::OK, accepted.format.content_type(), body);
        compress_if_large(response, format)
    };
    if accepted.is_untransformed_json() && !kind.is_converted_when_served() {
        return streamed(ListBody::stored(&kind, entries, &meta));
    }
    let is_short = entries.len() <= SHORT_LIST_OBJECTS_MAX
        && entries.iter().map(|e| e.len()).sum::<usize>() <= SHORT_LIST_BYTES_MAX;
    if accepted.format == MediaFormat::Json && !is_short {
        return streamed(ListBody::converted(
            kind, entries, &meta, accepted, format.now,
        ));
    }
    let converted = || {
        if accepted.format != MediaFormat::Protobuf || accepted.transform == Transform::Table {
            return assembled_list(&kind, &entries, &meta, format);
        }
        match ListBody::protobuf(kind, entries, &meta, accepted, format.now) {
            Ok(body) => streamed(body),
            Err(e) => api_error(&e),
        }
    };
    if is_short {
        converted()
    } else {
        kontiki_base::run_cpu_bound(converted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_need_not_be_ascii() {
        let mut response = json_value(StatusCode::OK, &Value::Null);
        add_warnings(&mut response, &["größer".to_owned()]);
        assert_eq!(response.headers()[WARNING], "299 - \"größer\"");
    }
}
