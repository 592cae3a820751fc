//! [`CacheEvent`]: a change of a cached object with its encoded watch event, which all watchers
//! share. [`WatcherEvent`] is the event as one watcher receives it.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_cost::Reservation;
use kontiki_storage::stored::ServedJson;

use super::entry::{Entry, EntryError, EntryFormat};
use super::memory::{BodyError, Evictable};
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
/// What an event counts beyond its object.
const EVENT_BYTES: usize = 256;

/// An encoding of an event.
#[derive(Clone, Copy)]
pub(crate) enum FrameEncoding {
    /// A line of JSON with this type, which the selectors of a watcher can change.
    Json(EventKind),
    Protobuf,
    /// A line of JSON with the reduced form.
    Reduced,
}

impl FrameEncoding {
    const COUNT: usize = 5;

    fn index(self) -> usize {
        match self {
            FrameEncoding::Json(kind) => kind as usize,
            FrameEncoding::Protobuf => 3,
            FrameEncoding::Reduced => 4,
        }
    }
}

/// The encodings of an event. Each is made when the first watcher needs it.
enum Frames {
    Kept([OnceLock<Bytes>; FrameEncoding::COUNT]),
    /// Those of a large object.
    Evictable([Evictable; FrameEncoding::COUNT]),
}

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
    frames: Frames,
    /// See [`CacheEvent::changes_reduced_form`].
    changes_reduced_form: OnceLock<bool>,
    reservation: Reservation,
}

impl CacheEvent {
    fn new(revision: u64, old: Option<Arc<Entry>>, new: Option<Arc<Entry>>) -> CacheEvent {
        let (kind, object) = match (&old, &new) {
            (None, Some(new)) => (EventKind::Added, new),
            (Some(_), Some(new)) => (EventKind::Modified, new),
            (Some(old), None) => (EventKind::Deleted, old),
            (None, None) => unreachable!("a change has an object"),
        };
        let (memory, objects) = (object.memory(), old.iter().chain(&new));
        let bytes = objects.clone().map(|entry| entry.resident_len()).max();
        CacheEvent {
            revision,
            kind,
            frames: match objects.clone().any(|entry| entry.is_large()) {
                true => Frames::Evictable(std::array::from_fn(|_| Evictable::new(memory))),
                false => Frames::Kept(Default::default()),
            },
            changes_reduced_form: OnceLock::new(),
            reservation: (memory.process.events).reserve(bytes.unwrap_or(0) + EVENT_BYTES),
            new,
            old,
        }
    }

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
        let new = Arc::new(Entry::new(object_key, revision, served, format_and_form)?);
        let event = CacheEvent::new(revision, old, Some(new));
        match (&event.frames, &event.new) {
            // The object and this frame share their bytes.
            (Frames::Kept(frames), _) => _ = frames[FrameEncoding::Json(kind).index()].set(frame),
            (Frames::Evictable(_), Some(new)) => new.warm(object_in_frame(kind, &frame)),
            (Frames::Evictable(_), None) => {}
        }
        Ok(event)
    }

    pub(super) fn for_deletion(old: Arc<Entry>, revision: u64) -> CacheEvent {
        CacheEvent::new(revision, Some(old), None)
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
        self.reservation.bytes()
    }

    fn frame(
        &self,
        encoding: FrameEncoding,
        encode: impl FnOnce() -> Result<Bytes, BodyError>,
    ) -> Result<Bytes, BodyError> {
        let kept = match &self.frames {
            Frames::Evictable(frames) => return frames[encoding.index()].get_or_try_init(encode),
            Frames::Kept(frames) => &frames[encoding.index()],
        };
        if let Some(frame) = kept.get() {
            return Ok(frame.clone());
        }
        let frame = encode()?;
        Ok(kept.get_or_init(|| frame).clone())
    }
}

/// Encodes a watch event.
fn encode_frame(kind: EventKind, object: &[u8]) -> Bytes {
    let opening = kind.frame_prefix();
    let mut out = BytesMut::with_capacity(opening.len() + object.len() + FRAME_SUFFIX.len());
    out.put_slice(opening);
    out.put_slice(object);
    out.put_slice(FRAME_SUFFIX);
    out.freeze()
}

fn object_in_frame(kind: EventKind, frame: &Bytes) -> Bytes {
    frame.slice(kind.frame_prefix().len()..frame.len() - FRAME_SUFFIX.len())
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

    fn entry(&self) -> &Entry {
        let entry = match &self.source {
            DeliverySource::Change(e) if self.event_type == EventKind::Deleted => e.old.as_ref(),
            DeliverySource::Change(e) => e.new.as_ref(),
            DeliverySource::InitialState(e) | DeliverySource::Converted(e, _) => Some(e),
        };
        entry.expect("a deletion has an old object, and a write a new one")
    }

    /// The JSON of [`Self::entry`] with the revision of the change, which a deletion has not
    /// written to the object.
    fn at_own_revision(&self, json: Cow<'_, ServedJson>) -> Bytes {
        match self.entry().revision == self.revision() {
            true => json.into_owned().bytes,
            false => json.at_revision(self.revision()),
        }
    }

    /// The object.
    pub(crate) fn object(&self) -> Result<Bytes, BodyError> {
        match self.event().filter(|_| !self.entry().is_large()) {
            Some(_) => Ok(object_in_frame(self.event_type, &self.json_frame()?)),
            None => Ok(self.at_own_revision(self.entry().served_json()?)),
        }
    }

    /// See [`Entry::resident_json`].
    pub(crate) fn resident_object(&self) -> Result<Bytes, BodyError> {
        match self.entry().is_large() {
            true => Ok(self.at_own_revision(self.entry().resident_json())),
            false => self.object(),
        }
    }

    /// The event in another encoding than JSON. Watchers that get a change with the same type share
    /// the result of one call of `encode`.
    pub(crate) fn shared_frame(
        &self,
        encoding: FrameEncoding,
        encode: impl FnOnce() -> Result<Bytes, BodyError>,
    ) -> Result<Bytes, BodyError> {
        match self.event().filter(|e| e.kind == self.event_type) {
            Some(event) => event.frame(encoding, encode),
            None => encode(),
        }
    }

    /// The event as a line of JSON.
    pub(crate) fn json_frame(&self) -> Result<Bytes, BodyError> {
        let encode = || {
            let object = self.at_own_revision(self.entry().served_json()?);
            Ok(encode_frame(self.event_type, &object))
        };
        match self.event() {
            Some(event) => event.frame(FrameEncoding::Json(self.event_type), encode),
            None => encode(),
        }
    }
}
