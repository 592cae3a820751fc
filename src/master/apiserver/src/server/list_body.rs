//! [`ListBody`]: a list that is encoded while it is sent. Its memory does not grow with its
//! objects, and its work ends with its client.

use std::io::Write as _;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::SizeHint;
use kontiki_api::ApiError;
use kontiki_json::Value;
use kontiki_schema::protobuf::{self, ListFrame};

use crate::kinds::kind::Kind;
use crate::server::negotiate::{AcceptedMediaType, Transform};
use crate::server::table;
use crate::storage::cache::{Entry, not_encodable};

/// The size of frames for lists and queued watch events.
pub(super) const FRAME_BYTES: usize = 64 * 1024;
/// Spare capacity for the last item of a frame. A larger item reallocates the frame.
const LAST_ITEM_BYTES: usize = 16 * 1024;
/// After objects of this size have been converted, other tasks run.
const TURN_BYTES: usize = 256 * 1024;
const JSON_TAIL: &[u8] = b"]}\n";

/// Appends the encoding of an object.
type PutItem = Box<dyn Fn(&mut Vec<u8>, &Entry) -> Result<(), ApiError> + Send>;

/// The body of a list.
pub(crate) struct ListBody {
    /// What precedes the first item, until it is sent.
    head: Option<Vec<u8>>,
    entries: std::vec::IntoIter<Arc<Entry>>,
    put_item: PutItem,
    separator: &'static [u8],
    /// What follows the last item, until it is sent.
    tail: Option<&'static [u8]>,
    /// The uncompressed bytes that are still to be sent, if that is known.
    bytes_remaining: Option<usize>,
    /// The size of the objects that may still be read in this turn; `None` if all are in memory,
    /// and are only copied.
    turn_bytes_left: Option<usize>,
    gzip: Option<GzEncoder<Vec<u8>>>,
    /// The seats of the request, until the list is sent.
    pub(super) seats: Option<Box<dyn Send + Sync>>,
}

/// The JSON of a list up to the opening bracket of its items.
fn json_head(kind: &Kind, meta: &Value, accepted: &AcceptedMediaType) -> Vec<u8> {
    let (list, field) = table::list_without_items(kind, meta, accepted);
    let mut head = list.to_vec();
    head.pop();
    head.extend_from_slice(format!(",\"{field}\":[").as_bytes());
    head
}

impl ListBody {
    fn json(head: Vec<u8>, entries: Vec<Arc<Entry>>, put_item: PutItem) -> ListBody {
        ListBody {
            head: Some(head),
            entries: entries.into_iter(),
            put_item,
            separator: b",",
            tail: Some(JSON_TAIL),
            bytes_remaining: None,
            turn_bytes_left: Some(TURN_BYTES),
            gzip: None,
            seats: None,
        }
    }

    /// The served bytes of the objects, without `apiVersion` and `kind` for built-in kinds.
    pub(super) fn stored(kind: &Kind, entries: Vec<Arc<Entry>>, meta: &Value) -> ListBody {
        let has_type_meta = kind.custom_resource().is_some();
        // Where an item goes on after its opening brace.
        let offset = move |e: &Entry| if has_type_meta { 1 } else { e.body_offset() };
        let head = format!(
            "{{\"kind\":\"{}\",\"apiVersion\":\"{}\",\"metadata\":{meta},\"items\":[",
            kind.list_kind(),
            kind.resource.api_version()
        );
        let items: usize = entries.iter().map(|e| e.len() - offset(e) + 1).sum();
        let commas = entries.len().saturating_sub(1);
        let put_item = move |out: &mut Vec<u8>, entry: &Entry| {
            out.push(b'{');
            out.extend_from_slice(&entry.served_json()?.bytes[offset(entry)..]);
            Ok(())
        };
        ListBody {
            bytes_remaining: Some(head.len() + items + commas + JSON_TAIL.len()),
            turn_bytes_left: entries.iter().any(|e| e.is_large()).then_some(TURN_BYTES),
            ..ListBody::json(head.into_bytes(), entries, Box::new(put_item))
        }
    }

    /// The objects in another version or representation, as JSON.
    pub(super) fn converted(
        kind: Arc<Kind>,
        entries: Vec<Arc<Entry>>,
        meta: &Value,
        accepted: AcceptedMediaType,
        now: jiff::Timestamp,
    ) -> ListBody {
        let head = json_head(&kind, meta, &accepted);
        let put_item = move |out: &mut Vec<u8>, entry: &Entry| {
            if let Some(reduction) = accepted.transform.reduction() {
                out.extend_from_slice(entry.reduced_json(reduction));
            } else {
                let object = kind.decode_served(&entry.bytes()?);
                table::list_item(&kind, object, &accepted, now).write_to(out);
            }
            Ok(())
        };
        ListBody::json(head, entries, Box::new(put_item))
    }

    /// The objects or their metadata as protobuf. Its length comes first, so this reads each object
    /// whose length is not known.
    pub(super) fn protobuf(
        kind: Arc<Kind>,
        entries: Vec<Arc<Entry>>,
        meta: &Value,
        accepted: AcceptedMediaType,
        now: jiff::Timestamp,
    ) -> Result<ListBody, ApiError> {
        let (list, _) = table::list_without_items(&kind, meta, &accepted);
        let text = |field: &str| list[field].as_str().unwrap_or_default().to_owned();
        let (api_version, list_kind) = (text("apiVersion"), text("kind"));
        let is_stored = accepted.transform == Transform::None && !kind.is_converted_when_served();
        let resource = kind.resource;
        let item_kind = list_kind.strip_suffix("List").unwrap_or(&list_kind);
        let item_type = (api_version.clone(), item_kind.to_owned());
        let convert = move |entry: &Entry| {
            let item = table::list_item(&kind, kind.decode_served(&entry.bytes()?), &accepted, now);
            protobuf::encode_message(&item_type.0, &item_type.1, &item).map_err(not_encodable)
        };
        let lengths = entries.iter().map(|entry| match is_stored {
            true => entry.protobuf_len(resource),
            false => Ok(convert(entry)?.len()),
        });
        let lengths = lengths.collect::<Result<Vec<_>, _>>()?;
        let frame = ListFrame::new(&api_version, &list_kind, meta.clone(), lengths);
        let mut frame = frame.map_err(not_encodable)?;
        let head = std::mem::take(&mut frame.head);
        let bytes_remaining = Some(frame.body_bytes);
        let put_item = move |out: &mut Vec<u8>, entry: &Entry| {
            let message = match is_stored {
                true => entry.protobuf_message(resource),
                false => convert(entry).map(Into::into),
            };
            frame.put_item(out, &message?);
            Ok(())
        };
        Ok(ListBody {
            separator: b"",
            tail: Some(ListFrame::TAIL),
            bytes_remaining,
            ..ListBody::json(head, entries, Box::new(put_item))
        })
    }

    /// Whether the uncompressed list may have this many bytes.
    pub(super) fn may_reach(&self, bytes: usize) -> bool {
        self.bytes_remaining.is_none_or(|length| length >= bytes)
    }

    /// Compresses the list while it is sent.
    pub(super) fn compress(&mut self) {
        self.gzip = Some(GzEncoder::new(Vec::new(), Compression::fast()));
    }

    /// What it keeps in memory, apart from the objects, which the cache shares.
    pub(super) fn memory_bytes(&self) -> usize {
        const GZIP_STATE_BYTES: usize = 320 << 10;
        size_of_val(self.entries.as_slice()) + self.gzip.as_ref().map_or(0, |_| GZIP_STATE_BYTES)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.tail.is_none()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        let length = self.bytes_remaining.filter(|_| self.gzip.is_none());
        length.map_or_else(SizeHint::default, |n| SizeHint::with_exact(n as u64))
    }

    /// An error aborts the response: a large object was replaced and compacted while a slow client
    /// was reading.
    pub(super) fn poll_chunk(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, ApiError>>> {
        while !self.is_complete() {
            if self.turn_bytes_left == Some(0) {
                self.turn_bytes_left = Some(TURN_BYTES);
                // Unlike a plain wake-up, this also lets the runtime look at its sockets.
                return pin!(tokio::task::yield_now()).poll(cx).map(|()| None);
            }
            let uncompressed = self.next_uncompressed_chunk()?;
            let Some(gzip) = &mut self.gzip else {
                return Poll::Ready(Some(Ok(uncompressed.into())));
            };
            gzip.write_all(&uncompressed).expect("writes to a Vec");
            if self.tail.is_none() {
                gzip.try_finish().expect("writes to a Vec");
            }
            let compressed = std::mem::take(gzip.get_mut());
            if !compressed.is_empty() {
                return Poll::Ready(Some(Ok(compressed.into())));
            }
        }
        Poll::Ready(None)
    }

    fn next_uncompressed_chunk(&mut self) -> Result<Vec<u8>, ApiError> {
        let bytes_left = self.bytes_remaining.unwrap_or(usize::MAX);
        let mut out = Vec::with_capacity(bytes_left.min(FRAME_BYTES + LAST_ITEM_BYTES));
        if let Some(head) = self.head.take() {
            out.extend_from_slice(&head);
        }
        while out.len() < FRAME_BYTES && self.turn_bytes_left != Some(0) {
            let Some(entry) = self.entries.next() else {
                out.extend_from_slice(self.tail.take().unwrap_or_default());
                break;
            };
            if entry.is_large() {
                // Growing by itself, the buffer would double for the separator.
                out.reserve(entry.len() + self.separator.len());
            }
            (self.put_item)(&mut out, &entry)?;
            if self.entries.len() > 0 {
                out.extend_from_slice(self.separator);
            }
            if let Some(left) = &mut self.turn_bytes_left {
                *left = left.saturating_sub(entry.len());
            }
        }
        if let Some(remaining) = &mut self.bytes_remaining {
            *remaining = remaining.saturating_sub(out.len());
        }
        // A small part counts with its length while it is unsent.
        if out.len() < out.capacity() / 2 {
            out.shrink_to_fit();
        }
        Ok(out)
    }
}
