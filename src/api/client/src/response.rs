//! Parses API responses: errors, lists and watch events. No I/O.

use bytes::{Buf, Bytes, BytesMut};
use kontiki_api::{ApiError, Reason, Status, view};
use kontiki_json::{RawJson, Value};
use kontiki_model::metadata;
use kontiki_reconcile::{CallError, ListPage, WatchEvent};
use serde::Deserialize;

/// The longest event of a watch in bytes; objects have at most 1.5 MB.
pub(crate) const EVENT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The longest error text in bytes, for errors that are not a `Status`. The list of all health
/// checks fits.
const ERROR_TEXT_BYTES_MAX: usize = 2048;

/// The header `Retry-After`.
pub(crate) fn retry_after_seconds<B>(response: &http::Response<B>) -> Option<u32> {
    let header = response.headers().get(http::header::RETRY_AFTER)?;
    header.to_str().ok()?.trim().parse().ok()
}

/// The error of a response with this status code.
pub(crate) fn api_error(code: u16, body: &[u8]) -> ApiError {
    if let Some(status) = serde_json::from_slice::<Value>(body)
        .ok()
        .as_ref()
        .and_then(Status::from_value)
    {
        return ApiError(Box::new(status));
    }
    let reason = match code {
        400 => Reason::BadRequest,
        401 => Reason::Unauthorized,
        403 => Reason::Forbidden,
        404 => Reason::NotFound,
        405 => Reason::MethodNotAllowed,
        409 => Reason::Conflict,
        410 => Reason::Gone,
        413 => Reason::RequestEntityTooLarge,
        415 => Reason::UnsupportedMediaType,
        422 => Reason::Invalid,
        429 => Reason::TooManyRequests,
        503 => Reason::ServiceUnavailable,
        504 => Reason::Timeout,
        _ => Reason::Unknown,
    };
    let text = &body[..body.len().min(ERROR_TEXT_BYTES_MAX)];
    let text = String::from_utf8_lossy(text).into_owned();
    let mut e = ApiError::new(reason, format!("the server answered {code}: {text}"));
    e.0.code = code;
    e
}

#[derive(Deserialize)]
struct ListView<'a> {
    #[serde(default)]
    metadata: ListMetaView,
    #[serde(borrow, default)]
    items: Option<Vec<RawJson<'a>>>,
}

#[view(of = meta_v1::ListMeta)]
struct ListMetaView {
    resource_version: String,
    r#continue: String,
}

/// Parses a page of a list; its items share the bytes of the body.
pub(crate) fn parse_list_page(body: &Bytes) -> Result<ListPage, CallError> {
    let view: ListView<'_> =
        serde_json::from_slice(body).map_err(|e| CallError::Malformed(e.to_string()))?;
    let items = view
        .items
        .unwrap_or_default()
        .iter()
        .map(|i| body.slice_ref(i.0.as_bytes()))
        .collect();
    Ok(ListPage {
        items,
        resource_version: view.metadata.resource_version,
        continue_token: view.metadata.r#continue,
    })
}

/// Decodes the stream of a watch.
#[derive(Default)]
pub(crate) struct WatchDecoder {
    buffer: BytesMut,
    /// The buffer has no line end before this position.
    scanned_bytes: usize,
}

#[derive(Deserialize)]
struct EventView<'a> {
    r#type: &'a str,
    #[serde(borrow)]
    object: RawJson<'a>,
}

impl WatchDecoder {
    /// Adds received bytes.
    pub(crate) fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// The next complete event.
    pub(crate) fn next(&mut self) -> Option<Result<WatchEvent, CallError>> {
        loop {
            let Some(at) = self.buffer[self.scanned_bytes..]
                .iter()
                .position(|b| *b == b'\n')
            else {
                self.scanned_bytes = self.buffer.len();
                let too_long = self.scanned_bytes > EVENT_BYTES_MAX;
                return too_long.then(|| {
                    Err(CallError::Malformed(format!(
                        "an event is over {EVENT_BYTES_MAX} bytes long"
                    )))
                });
            };
            let line = self.buffer.split_to(self.scanned_bytes + at).freeze();
            self.buffer.advance(1);
            self.scanned_bytes = 0;
            if !line.iter().all(u8::is_ascii_whitespace) {
                return Some(parse_event(&line));
            }
        }
    }
}

fn parse_event(line: &Bytes) -> Result<WatchEvent, CallError> {
    let malformed = |e: serde_json::Error| CallError::Malformed(e.to_string());
    let view: EventView<'_> = serde_json::from_slice(line).map_err(malformed)?;
    let bytes = line.slice_ref(view.object.0.as_bytes());
    Ok(match view.r#type {
        "ADDED" => WatchEvent::Added(bytes),
        "MODIFIED" => WatchEvent::Modified(bytes),
        "DELETED" => WatchEvent::Deleted(bytes),
        "BOOKMARK" => {
            let v: Value = serde_json::from_slice(&bytes).map_err(malformed)?;
            WatchEvent::Bookmark(metadata(&v).resource_version().get().to_owned())
        }
        "ERROR" => WatchEvent::Error(api_error(500, &bytes)),
        other => {
            return Err(CallError::Malformed(format!(
                "a watch event has type {other:?}"
            )));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_parsed_with_or_without_a_status() {
        let e = api_error(409, br#"{"kind":"Status","status":"Failure","reason":"AlreadyExists","code":409,"message":"m"}"#);
        assert_eq!(
            (e.reason(), e.to_string().as_str()),
            (Reason::AlreadyExists, "m")
        );
        let e = api_error(502, b"<html>");
        assert_eq!(
            (e.code(), e.to_string().as_str()),
            (502, "the server answered 502: <html>")
        );
    }

    #[test]
    fn list_items_share_the_bytes_of_the_body() {
        let body = Bytes::from_static(
            br#"{"metadata":{"resourceVersion":"5","continue":"c"},"items":[{"a":1}, {"b":2}]}"#,
        );
        let page = parse_list_page(&body).expect("a list");
        assert_eq!(
            (page.items.len(), &page.items[1][..]),
            (2, &br#"{"b":2}"#[..])
        );
        assert_eq!(
            (page.resource_version.as_str(), page.continue_token.as_str()),
            ("5", "c")
        );
        assert!(
            parse_list_page(&Bytes::from_static(br#"{"items":null}"#))
                .expect("a list")
                .items
                .is_empty()
        );
    }

    #[test]
    fn events_are_decoded_from_any_chunks() {
        let text = "{\"type\":\"ADDED\",\"object\":{\"n\":1}}\n\n{\"type\":\"BOOKMARK\",\"object\":{\"metadata\":{\"resourceVersion\":\"9\"}}}\n\
                    {\"type\":\"ERROR\",\"object\":{\"kind\":\"Status\",\"status\":\"Failure\",\"reason\":\"Expired\",\"code\":410}}\n";
        for size in 1..text.len() {
            let (mut decoder, mut seen) = (WatchDecoder::default(), Vec::new());
            for chunk in text.as_bytes().chunks(size) {
                decoder.push(chunk);
                while let Some(e) = decoder.next() {
                    seen.push(e.expect("an event"));
                }
            }
            assert!(matches!(&seen[0], WatchEvent::Added(b) if &b[..] == b"{\"n\":1}"));
            assert!(matches!(&seen[1], WatchEvent::Bookmark(r) if r == "9"));
            assert!(matches!(&seen[2], WatchEvent::Error(e) if e.reason() == Reason::Expired));
            assert_eq!(seen.len(), 3);
        }
    }

    #[test]
    fn too_long_events_are_refused() {
        let mut decoder = WatchDecoder::default();
        decoder.push(&vec![b'x'; EVENT_BYTES_MAX + 1]);
        assert!(matches!(decoder.next(), Some(Err(CallError::Malformed(_)))));
    }

    #[test]
    fn an_item_with_the_reserved_key_does_not_spoil_its_list() {
        let item = format!(r#"{{"{}":1}}"#, kontiki_schema::RESERVED_KEY);
        let page = parse_list_page(&format!(r#"{{"items":[{item}]}}"#).into());
        assert_eq!(page.expect("a list").items, [item]);
    }
}
