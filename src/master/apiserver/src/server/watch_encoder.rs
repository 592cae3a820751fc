//! Encodes the events of a watch as JSON or protobuf, converting objects to tables if the client
//! requests that. No I/O.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::ApiError;
use kontiki_json::{Value, json};
use kontiki_schema::{Strictness, protobuf};

use crate::engine::WatchItem;
use crate::kinds::kind::Kind;
use crate::kinds::schemas;
use crate::server::negotiate::{AcceptedMediaType, MediaFormat, Transform};
use crate::server::table::{self, ColumnDefinitions};
use crate::storage::cache::{BodyError, FrameEncoding};

/// The annotation of the bookmark that follows the initial events of a watch.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// Encodes the events of a watch in the format that its client accepts.
pub(crate) struct WatchEncoder {
    kind: Arc<Kind>,
    accepted: AcceptedMediaType,
    clock: Arc<dyn kontiki_base::Clock>,
    /// Only the first event of a watch of tables has the columns.
    is_first_event: bool,
}

impl WatchEncoder {
    pub(crate) fn new(
        kind: Arc<Kind>,
        accepted: AcceptedMediaType,
        clock: Arc<dyn kontiki_base::Clock>,
    ) -> WatchEncoder {
        WatchEncoder {
            kind,
            accepted,
            clock,
            is_first_event: true,
        }
    }

    /// Encodes an item, or else the error with which the watch ends.
    pub(crate) fn encode(&mut self, item: &WatchItem) -> Result<Bytes, Bytes> {
        let encoded = self.encode_item(item);
        encoded.map_err(|e| error_event(&e.into(), self.accepted.format))
    }

    fn encode_item(&mut self, item: &WatchItem) -> Result<Bytes, BodyError> {
        match item {
            WatchItem::Event(delivery)
                if self.accepted.is_untransformed_json()
                    && !self.kind.is_converted_when_served() =>
            {
                delivery.json_frame()
            }
            WatchItem::Event(delivery) => {
                let is_shared = self.accepted.format == MediaFormat::Protobuf
                    && self.accepted.transform == Transform::None
                    && !self.kind.is_converted_when_served();
                let resource = self.kind.resource;
                if is_shared
                    && let Some(entry) = delivery.initial_entry()
                    && let Ok(message) = entry.protobuf_message(resource)
                {
                    let object =
                        protobuf::envelope(&resource.api_version(), resource.kind, &message);
                    return Ok(protobuf::watch_frame(delivery.event_type.as_str(), &object).into());
                }
                let is_reduced = self.accepted.transform.reduction().is_some();
                let mut encode = || {
                    let v = self.kind.decode_served(&delivery.object()?);
                    Ok(self.encode_event(delivery.event_type.as_str(), v))
                };
                if is_shared {
                    delivery.shared_frame(FrameEncoding::Protobuf, encode)
                } else if is_reduced {
                    delivery.shared_frame(FrameEncoding::Reduced, encode)
                } else {
                    encode()
                }
            }
            WatchItem::Error(e) => Ok(error_event(e, self.accepted.format)),
            WatchItem::Bookmark {
                revision,
                ends_initial_events,
            } => {
                let mut meta = json!({"resourceVersion": revision.to_string()});
                if *ends_initial_events {
                    meta["annotations"] = json!({INITIAL_EVENTS_END: "true"});
                }
                let r = self.kind.resource;
                let mut v =
                    json!({"kind": r.kind, "apiVersion": r.api_version(), "metadata": meta});
                if self.kind.custom_resource().is_none() {
                    // Adds the zero values that upstream always serializes. It cannot fail.
                    let _ = kontiki_schema::check(self.kind.schema(), &mut v, Strictness::Ignore);
                }
                Ok(self.encode_event("BOOKMARK", v))
            }
        }
    }

    fn encode_event(&mut self, event_type: &str, object: Value) -> Bytes {
        let columns = if std::mem::take(&mut self.is_first_event) {
            ColumnDefinitions::Included
        } else {
            ColumnDefinitions::Omitted
        };
        let object = match self.accepted.transform {
            Transform::Table => {
                let revision = object
                    .pointer("/metadata/resourceVersion")
                    .cloned()
                    .unwrap_or_default();
                // Clients find the end of the initial events in an annotation of the row's object.
                let has_row =
                    event_type != "BOOKMARK" || object["metadata"].get("annotations").is_some();
                let rows = if has_row { vec![object] } else { vec![] };
                table::table(
                    self.kind.printer(),
                    rows,
                    &json!({"resourceVersion": revision}),
                    &self.accepted,
                    self.clock.now(),
                    columns,
                )
            }
            // Its annotation marks the end of the initial events.
            Transform::Reduced(_) if event_type == "BOOKMARK" => object,
            _ => table::in_requested_representation(
                self.kind.printer(),
                object,
                &self.accepted,
                self.clock.now(),
            ),
        };
        if self.accepted.format == MediaFormat::Protobuf {
            return match schemas::encode_protobuf(&object) {
                Ok(b) => protobuf::watch_frame(event_type, &b).into(),
                Err(e) => error_event(&e, MediaFormat::Protobuf),
            };
        }
        format!("{{\"type\":\"{event_type}\",\"object\":{object}}}\n").into()
    }
}

/// The last event of a watch that failed, in the format of the watch: a client decodes the whole
/// stream by its content type.
pub(crate) fn error_event(e: &ApiError, format: MediaFormat) -> Bytes {
    let status = e.0.to_value();
    if format == MediaFormat::Protobuf {
        let status = schemas::encode_protobuf(&status).expect("a Status has a protobuf encoding");
        return protobuf::watch_frame("ERROR", &status).into();
    }
    format!("{{\"type\":\"ERROR\",\"object\":{status}}}\n").into()
}

#[cfg(test)]
mod tests {
    use kontiki_schema::protobuf::{decode, read_watch_frame};

    use super::*;

    #[test]
    fn the_error_of_a_protobuf_watch_is_a_frame_with_a_status() {
        let event = error_event(&ApiError::expired("too old"), MediaFormat::Protobuf);
        let frame = read_watch_frame(&event).expect("a valid frame");
        let frame = frame.expect("a complete frame");
        assert_eq!(frame.event_type, "ERROR");
        assert_eq!(frame.length, event.len());
        let status = decode(frame.object).expect("a Status").object;
        assert_eq!(status["code"], 410);
        assert_eq!(status["reason"], "Expired");
    }
}
