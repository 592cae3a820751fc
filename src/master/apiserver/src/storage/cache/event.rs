//! [`CacheEvent`]: a change of a cached object with its encoded watch event, which all watchers
//! share. [`WatcherEvent`] is the event as one watcher receives it. No I/O.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_storage::stored::ServedJson;

use super::entry::{Entry, EntryError, EntryFormat};
use super::reduction::Reduction;
use crate::storage::cache::entry::forms::FormId;

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    Added,
    Modified,
    Deleted,
}

impl EventKind {
    /// The `type` of the event as it is served.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            EventKind::Added => "ADDED",
            EventKind::Modified => "MODIFIED",
            EventKind::Deleted => "DELETED",
        }
    }

    fn frame_prefix(self) -> &'static [u8] {
        match self {
            EventKind::Added => b"{\"type\":\"ADDED\",\"object\":",
            EventKind::Modified => b"{\"type\":\"MODIFIED\",\"object\":",
            EventKind::Deleted => b"{\"type\":\"DELETED\",\"object\":",
        }
    }
}

const FRAME_SUFFIX: &[u8] = b"}\n";

/// A change of an object.
pub(crate) struct CacheEvent {
    /// The revision of the change.
    pub(crate) revision: u64,
    /// The type for watchers without selectors.
    pub(crate) kind: EventKind,
    /// The object after the change; `None` when it was deleted.
    pub(crate) new: Option<Arc<Entry>>,
    /// The object before the change.
    pub(crate) old: Option<Arc<Entry>>,
    /// The encoded watch event, as one line of JSON.
    frame: Bytes,
    /// The encoded event for watchers whose selector matches the object only since this change.
    as_added: OnceLock<Bytes>,
    /// The object and the encoded event for watchers whose selector no longer matches it.
    as_deleted: OnceLock<(Bytes, Bytes)>,
    /// `frame` as protobuf, encoded on first use.
    as_protobuf: OnceLock<Bytes>,
    /// `frame` with the reduced form, encoded on first use.
    as_reduced: OnceLock<Bytes>,
    /// See [`CacheEvent::changes_reduced_form`].
    changes_reduced_form: OnceLock<bool>,
}

impl CacheEvent {
    /// The event for a created or updated object. `form` is the API version and CRD revision of a
    /// custom resource; `None` for built-in kinds.
    pub(super) fn for_write(
        object_key: &str,
        stored: &[u8],
        revision: u64,
        old: Option<Arc<Entry>>,
        format_and_form: (&EntryFormat, Option<FormId>),
    ) -> Result<CacheEvent, EntryError> {
        let kind = if old.is_some() {
            EventKind::Modified
        } else {
            EventKind::Added
        };
        let (served, frame) = ServedJson::with_prefix_and_suffix(
            stored,
            revision,
            kind.frame_prefix(),
            FRAME_SUFFIX,
        )?;
        let new = Some(Arc::new(Entry::new(
            object_key,
            revision,
            served,
            format_and_form,
        )?));
        Ok(CacheEvent {
            revision,
            kind,
            new,
            old,
            frame,
            as_added: OnceLock::new(),
            as_deleted: OnceLock::new(),
            as_protobuf: OnceLock::new(),
            as_reduced: OnceLock::new(),
            changes_reduced_form: OnceLock::new(),
        })
    }

    pub(super) fn for_deletion(old: Arc<Entry>, revision: u64) -> CacheEvent {
        let object = old.served_json().at_revision(revision);
        let frame = encode_frame(EventKind::Deleted, &object);
        let as_deleted = OnceLock::from((object, frame.clone()));
        let kind = EventKind::Deleted;
        CacheEvent {
            revision,
            kind,
            new: None,
            old: Some(old),
            frame,
            as_added: OnceLock::new(),
            as_deleted,
            as_protobuf: OnceLock::new(),
            as_reduced: OnceLock::new(),
            changes_reduced_form: OnceLock::new(),
        }
    }

    /// Whether watchers of the reduced form get this event.
    pub(super) fn changes_reduced_form(&self, reduction: Reduction) -> bool {
        let (Some(old), Some(new)) = (&self.old, &self.new) else {
            return true;
        };
        let compare = || reduction.differs(&old.decode(), &new.decode());
        *self.changes_reduced_form.get_or_init(compare)
    }

    /// The memory that the event keeps in use, in bytes; an estimate.
    pub(crate) fn estimated_bytes(&self) -> usize {
        let old_bytes = self.old.as_ref().map_or(0, |old| old.len());
        // The constant stands for the event's other fields.
        self.frame.len().max(old_bytes) + 256
    }

    /// The object and the encoded event for this type.
    fn object_and_frame(&self, kind: EventKind) -> (Bytes, Bytes) {
        match (kind, &self.new, &self.old) {
            (EventKind::Deleted, _, Some(old)) => self
                .as_deleted
                .get_or_init(|| {
                    let object = old.served_json().at_revision(self.revision);
                    let frame = encode_frame(EventKind::Deleted, &object);
                    (object, frame)
                })
                .clone(),
            (_, Some(new), _) if kind == self.kind => (new.bytes(), self.frame.clone()),
            (_, Some(new), _) => (
                new.bytes(),
                self.as_added
                    .get_or_init(|| encode_frame(kind, &new.bytes()))
                    .clone(),
            ),
            _ => unreachable!("a deletion has an old object, and a write a new one"),
        }
    }
}

/// Encodes a watch event.
pub(crate) fn encode_frame(kind: EventKind, object: &[u8]) -> Bytes {
    let opening = kind.frame_prefix();
    let mut out = BytesMut::with_capacity(opening.len() + object.len() + FRAME_SUFFIX.len());
    out.put_slice(opening);
    out.put_slice(object);
    out.put_slice(FRAME_SUFFIX);
    out.freeze()
}

/// An event as one watcher receives it.
#[derive(Clone)]
pub(crate) struct WatcherEvent {
    /// The event type, adjusted for the selectors of the watcher.
    pub(crate) event_type: EventKind,
    source: DeliverySource,
}

#[derive(Clone)]
enum DeliverySource {
    Change(Arc<CacheEvent>),
    InitialState(Arc<Entry>),
    /// A change of a custom resource that was converted to the watcher's version, with the revision
    /// of the change.
    Converted(Arc<Entry>, u64),
}

impl WatcherEvent {
    pub(crate) fn for_change(kind: EventKind, event: Arc<CacheEvent>) -> WatcherEvent {
        WatcherEvent {
            event_type: kind,
            source: DeliverySource::Change(event),
        }
    }

    /// The `ADDED` event for an object of the watch's initial state.
    pub(crate) fn for_initial_state(entry: Arc<Entry>) -> WatcherEvent {
        WatcherEvent {
            event_type: EventKind::Added,
            source: DeliverySource::InitialState(entry),
        }
    }

    /// The event for an object that was converted to the watcher's version.
    pub(crate) fn for_converted(
        kind: EventKind,
        object: Arc<Entry>,
        revision: u64,
    ) -> WatcherEvent {
        WatcherEvent {
            event_type: kind,
            source: DeliverySource::Converted(object, revision),
        }
    }

    /// The event, unless this is an object of the initial state.
    pub(crate) fn event(&self) -> Option<&Arc<CacheEvent>> {
        match &self.source {
            DeliverySource::Change(event) => Some(event),
            DeliverySource::InitialState(_) | DeliverySource::Converted(..) => None,
        }
    }

    /// The object, if it belongs to the initial state.
    pub(crate) fn initial_entry(&self) -> Option<&Entry> {
        match &self.source {
            DeliverySource::InitialState(entry) => Some(entry),
            DeliverySource::Change(_) | DeliverySource::Converted(..) => None,
        }
    }

    /// The object of the initial state.
    pub(crate) fn into_initial_entry(self) -> Option<Arc<Entry>> {
        match self.source {
            DeliverySource::InitialState(entry) => Some(entry),
            DeliverySource::Change(_) | DeliverySource::Converted(..) => None,
        }
    }

    /// The revision of the change.
    pub(crate) fn revision(&self) -> u64 {
        match &self.source {
            DeliverySource::Converted(_, revision) => *revision,
            DeliverySource::Change(e) => e.revision,
            DeliverySource::InitialState(e) => e.revision,
        }
    }

    /// The object.
    pub(crate) fn object(&self) -> Bytes {
        match &self.source {
            DeliverySource::Converted(e, revision) if e.revision == *revision => e.bytes(),
            DeliverySource::Converted(e, revision) => e.served_json().at_revision(*revision),
            DeliverySource::Change(e) => e.object_and_frame(self.event_type).0,
            DeliverySource::InitialState(e) => e.bytes(),
        }
    }

    /// The event as protobuf. Watchers that get a change with the same type share the result of one
    /// call of `encode`.
    pub(crate) fn shared_protobuf_frame(&self, encode: impl FnOnce() -> Bytes) -> Bytes {
        self.shared_frame(|e| &e.as_protobuf, encode)
    }

    /// As [`Self::shared_protobuf_frame`], for the reduced form.
    pub(crate) fn shared_reduced_frame(&self, encode: impl FnOnce() -> Bytes) -> Bytes {
        self.shared_frame(|e| &e.as_reduced, encode)
    }

    fn shared_frame(
        &self,
        slot: fn(&CacheEvent) -> &OnceLock<Bytes>,
        encode: impl FnOnce() -> Bytes,
    ) -> Bytes {
        match &self.source {
            DeliverySource::Change(e) if e.kind == self.event_type => {
                slot(e).get_or_init(encode).clone()
            }
            DeliverySource::Change(_)
            | DeliverySource::InitialState(_)
            | DeliverySource::Converted(..) => encode(),
        }
    }

    /// The event as a line of JSON.
    pub(crate) fn json_frame(&self) -> Bytes {
        match &self.source {
            DeliverySource::Converted(..) => encode_frame(self.event_type, &self.object()),
            DeliverySource::Change(e) if e.kind == self.event_type => e.frame.clone(),
            DeliverySource::Change(e) => e.object_and_frame(self.event_type).1,
            DeliverySource::InitialState(e) => encode_frame(self.event_type, &e.bytes()),
        }
    }
}
