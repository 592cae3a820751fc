//! [`Entry`]: an object in the watch cache, with its encoded JSON and the labels and fields that
//! selectors compare.
//!
//! The JSON of a *large* object is read from the store when it is needed. Only the kinds that carry
//! users' data have such objects; the server itself reads the others, in many places at once.

pub(super) mod forms;
mod stored_body;

use std::borrow::Cow;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_api::labels::Labels;
use kontiki_api::{ApiError, Reason, Resource};
use kontiki_schema::protobuf::{ProtobufError, encode_message};
use kontiki_storage::keys;
use kontiki_storage::stored::{self, FormatError, ServedJson};

use kontiki_json::Value;
use lz4_flex::block::{compress_with_dict, decompress_with_dict};

use super::memory::{BodyError, CacheMemory};
use super::reduction::Reduction;

use forms::{FormId, Forms};
use kontiki_registry::{SharedStrategy, Strategy};
pub(crate) use stored_body::Reconvert;
use stored_body::StoredBody;

/// An object with more bytes is large, if its kind has [`Strategy::carries_data`].
const RESIDENT_BYTES_MAX: usize = 8 << 10;
/// Larger protobuf messages are encoded for each use. They are mostly bytes, which encode quickly,
/// and one list would double the memory of a cluster's Helm releases.
const KEPT_PROTOBUF_BYTES_MAX: usize = 16 << 10;

/// A cached object.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The namespace; empty for cluster-scoped objects.
    pub(crate) namespace: Box<str>,
    /// The name.
    pub(crate) name: Box<str>,
    /// The revision of its last write.
    pub(crate) revision: u64,
    /// See [`Entry::resident_json`]; compressed if the layout has a dictionary.
    json: ServedJson,
    /// The served bytes of a large object.
    body: Option<Arc<StoredBody>>,
    /// The number of served bytes.
    json_len: u32,
    /// See [`Entry::protobuf_len`]; 0 until it is known.
    protobuf_len: AtomicU32,
    /// Its labels, sorted.
    pub(crate) labels: Box<[(Box<str>, Box<str>)]>,
    fields: FieldValues,
    layout: Arc<EntryLayout>,
    /// See [`Entry::referenced_objects`].
    referenced_objects: OnceLock<Box<str>>,
    /// See [`Entry::protobuf_message`].
    protobuf_message: OnceLock<Box<[u8]>>,
    /// See [`Entry::reduced_json`].
    reduced_json: OnceLock<Box<[u8]>>,
    /// The API version and CustomResourceDefinition revision of a custom resource (its *form*),
    /// with its cached conversions to other forms; `None` for built-in kinds.
    pub(super) forms: Option<Box<Forms>>,
}

/// What the entries of a resource have in common.
#[derive(Debug)]
pub(super) struct EntryLayout {
    /// The selectable fields, in the order of their values.
    field_names: Box<[&'static str]>,
    /// See [`Strategy::compression_dictionary`].
    dictionary: Option<&'static str>,
    memory: Arc<CacheMemory>,
}

impl EntryLayout {
    fn new(strategy: &dyn Strategy, memory: Arc<CacheMemory>) -> Arc<EntryLayout> {
        let fields = strategy.selectable_fields(&Value::Null);
        Arc::new(EntryLayout {
            field_names: fields.into_iter().map(|(name, _)| name).collect(),
            dictionary: strategy.compression_dictionary(),
            memory,
        })
    }
}

/// How a cache builds its entries. For custom resources it changes with the
/// CustomResourceDefinition.
pub(super) struct EntryFormat {
    strategy: SharedStrategy,
    layout: Arc<EntryLayout>,
    /// The prefix of the keys, if the resource has large objects.
    large_prefix: Option<Box<str>>,
    /// The form in which custom resources are written; `None` for built-in kinds.
    pub(super) form: Option<FormId>,
}

impl EntryFormat {
    pub(super) fn new(
        prefix: &str,
        strategy: SharedStrategy,
        form: Option<FormId>,
        memory: &Arc<CacheMemory>,
    ) -> EntryFormat {
        let carries_data = form.is_some() || strategy.carries_data();
        EntryFormat {
            layout: EntryLayout::new(&*strategy, memory.clone()),
            large_prefix: (carries_data && memory.has_store()).then(|| prefix.into()),
            strategy,
            form,
        }
    }

    /// The form of a value that was written at an unknown time.
    pub(super) fn form_of_stored(&self) -> Option<FormId> {
        self.form.map(|_| FormId::STORED_AT_UNKNOWN_REVISION)
    }
}

/// The values of an object's selectable fields, one after the other.
#[derive(Debug)]
struct FieldValues {
    text: Box<str>,
    ends: Box<[u32]>,
}

impl FieldValues {
    fn new(object: &Value, strategy: &dyn Strategy) -> FieldValues {
        let fields = strategy.selectable_fields(object);
        let mut text = String::with_capacity(fields.iter().map(|(_, v)| v.len()).sum());
        let ends = fields.iter().map(|(_, value)| {
            text.push_str(value);
            object_len(text.len())
        });
        FieldValues {
            ends: ends.collect(),
            text: text.into(),
        }
    }

    fn get(&self, index: usize) -> Option<&str> {
        let end = *self.ends.get(index)?;
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        Some(&self.text[start as usize..end as usize])
    }
}

/// An error in decoding a stored value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryError {
    /// The value does not have the stored format.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The value is not JSON.
    #[error("stored object is not JSON: {0}")]
    Json(#[from] serde_json::Error),
}

impl Entry {
    /// Decodes what selectors need of a stored object. `object_key` is `NAMESPACE/NAME`, or `NAME`
    /// if the object is cluster-scoped.
    pub(super) fn new(
        object_key: &str,
        revision: u64,
        served: ServedJson,
        (format, form): (&EntryFormat, Option<FormId>),
    ) -> Result<Entry, EntryError> {
        let object = stored::try_parse(&served.bytes)?;
        let (namespace, name) = keys::split_namespaced_name(object_key);
        let compress = |dictionary: &str| {
            let compressed = compress_with_dict(&served.bytes, dictionary.as_bytes());
            // The allocator keeps the whole block of a vector that shrinks by less than a half.
            served.with_bytes(Bytes::copy_from_slice(&compressed))
        };
        let len = served.bytes.len();
        let prefix = format.large_prefix.as_ref();
        let body = prefix.filter(|_| len > RESIDENT_BYTES_MAX).map(|prefix| {
            let key = keys::object(prefix, namespace, name);
            Arc::new(StoredBody::new(&format.layout.memory, key, revision, len))
        });
        Ok(Entry {
            namespace: namespace.into(),
            name: name.into(),
            revision,
            json_len: object_len(len),
            protobuf_len: AtomicU32::new(0),
            json: match body {
                Some(_) => stored_body::ownership(&object, revision)?,
                None => format.layout.dictionary.map(compress).unwrap_or(served),
            },
            body,
            labels: labels_of(&object),
            fields: FieldValues::new(&object, &*format.strategy),
            layout: format.layout.clone(),
            referenced_objects: OnceLock::new(),
            protobuf_message: OnceLock::new(),
            reduced_json: OnceLock::new(),
            forms: form.map(Forms::new),
        })
    }

    /// Builds the entry of the same object in another form (API version and definition revision),
    /// from its decoded and encoded value. Equal bytes are shared. Others count as a copy, unless
    /// the object is large and `reconvert` can make them again.
    pub(crate) fn to_form(
        &self,
        (object, stored): (&Value, &[u8]),
        form: FormId,
        strategy: &dyn Strategy,
        reconvert: Option<Reconvert>,
    ) -> Result<Arc<Entry>, BodyError> {
        let served = ServedJson::new(stored, self.revision);
        let served = served.expect("it was just encoded");
        let len = served.bytes.len();
        let (json, body, copy) = match self.body.as_ref().zip(reconvert) {
            _ if len == self.len() && served.bytes == self.served_json()?.bytes => {
                (self.json.clone(), self.body.clone(), None)
            }
            Some((body, reconvert)) => {
                let body = Arc::new(body.converted(reconvert, len));
                body.warm(served.bytes);
                let json = stored_body::ownership(object, self.revision)?;
                (json, Some(body), None)
            }
            None => (
                served,
                None,
                Some(self.memory().process.copies.reserve(len)),
            ),
        };
        let layout = EntryLayout::new(strategy, self.memory().clone());
        let has_same_fields = layout.field_names == self.layout.field_names;
        Ok(Arc::new(Entry {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            revision: self.revision,
            json_len: object_len(len),
            protobuf_len: AtomicU32::new(0),
            json,
            body,
            labels: labels_of(object),
            fields: FieldValues::new(object, strategy),
            layout: if has_same_fields {
                self.layout.clone()
            } else {
                layout
            },
            referenced_objects: OnceLock::new(),
            protobuf_message: OnceLock::new(),
            reduced_json: OnceLock::new(),
            forms: Some(Forms::of_copy(form, copy)),
        }))
    }

    pub(super) fn memory(&self) -> &Arc<CacheMemory> {
        &self.layout.memory
    }

    /// Whether reading it may need the store.
    pub(crate) fn is_large(&self) -> bool {
        self.body.is_some()
    }

    /// Keeps the served bytes of a large object for its next readers.
    pub(super) fn warm(&self, bytes: Bytes) {
        if let Some(body) = &self.body {
            body.warm(bytes);
        }
    }

    /// The value of a selectable field.
    pub(crate) fn field(&self, field: &str) -> Option<&str> {
        match field {
            "metadata.name" => Some(&self.name),
            "metadata.namespace" => Some(&self.namespace),
            _ => {
                let index = self.layout.field_names.iter().position(|f| *f == field)?;
                self.fields.get(index)
            }
        }
    }

    /// The object as it is served.
    pub(crate) fn served_json(&self) -> Result<Cow<'_, ServedJson>, BodyError> {
        Ok(match &self.body {
            Some(body) => Cow::Owned(self.json.with_bytes(body.read()?)),
            None => self.resident_json(),
        })
    }

    /// What is in memory. Of a large object, that is the metadata without labels, annotations and
    /// managed fields.
    pub(crate) fn resident_json(&self) -> Cow<'_, ServedJson> {
        let Some(dictionary) = self.layout.dictionary else {
            return Cow::Borrowed(&self.json);
        };
        let bytes = decompress_with_dict(&self.json.bytes, self.len(), dictionary.as_bytes());
        Cow::Owned(self.json.with_bytes(bytes.expect("it was compressed here")))
    }

    /// The served bytes.
    pub(crate) fn bytes(&self) -> Result<Bytes, BodyError> {
        Ok(self.served_json()?.into_owned().bytes)
    }

    /// The length of [`Entry::resident_json`].
    pub(super) fn resident_len(&self) -> usize {
        match self.is_large() {
            true => self.json.bytes.len(),
            false => self.len(),
        }
    }

    /// The number of served bytes.
    pub(crate) fn len(&self) -> usize {
        self.json_len as usize
    }

    /// See [`ServedJson::body_offset`].
    pub(crate) fn body_offset(&self) -> usize {
        self.json.body_offset()
    }

    /// The objects that it refers to, such as the Secrets of a pod, one per line; see
    /// [`Strategy::referenced_objects`]. The first reader finds them, and not the store's applier.
    pub(crate) fn referenced_objects(&self, strategy: &dyn Strategy) -> &str {
        let find = || {
            strategy
                .referenced_objects(&self.decode())
                .join("\n")
                .into()
        };
        self.referenced_objects.get_or_init(find)
    }

    /// The object as a protobuf message without an envelope. It is kept from its first use until
    /// the object changes, because each client in Go lists the same objects. That of a compressed
    /// or large object is not kept, and none beyond the share of copies.
    pub(crate) fn protobuf_message(&self, stored_as: &Resource) -> Result<Cow<'_, [u8]>, ApiError> {
        if let Some(message) = self.protobuf_message.get() {
            return Ok(Cow::Borrowed(message));
        }
        let message = encode_message(&stored_as.api_version(), stored_as.kind, &self.read()?);
        let (message, copies) = (
            message.map_err(not_encodable)?,
            &self.memory().process.copies,
        );
        let is_small = !self.is_large() && message.len() <= KEPT_PROTOBUF_BYTES_MAX;
        if self.layout.dictionary.is_some() || !is_small || !copies.has_room() {
            return Ok(Cow::Owned(message));
        }
        let kept = self.protobuf_message.get_or_init(|| {
            copies.add(message.len());
            message.into()
        });
        Ok(Cow::Borrowed(kept))
    }

    /// The length of [`Entry::protobuf_message`], which a list has to announce.
    pub(crate) fn protobuf_len(&self, stored_as: &Resource) -> Result<usize, ApiError> {
        let mut length = self.protobuf_len.load(Ordering::Relaxed);
        if length == 0 {
            length = object_len(self.protobuf_message(stored_as)?.len());
            self.protobuf_len.store(length, Ordering::Relaxed);
        }
        Ok(length as usize)
    }

    /// The reduced form. It is kept from its first use, because every node lists the same objects.
    pub(crate) fn reduced_json(&self, reduction: Reduction) -> &[u8] {
        let reduce = || reduction.apply(&self.decode()).to_vec().as_slice().into();
        self.reduced_json.get_or_init(reduce)
    }

    /// The object with its resourceVersion. Its parts are decoded when they are read.
    pub(crate) fn read(&self) -> Result<Value, BodyError> {
        Ok(stored::parse(&self.served_json()?.bytes))
    }

    /// [`Entry::resident_json`], decoded.
    pub(crate) fn decode_resident(&self) -> Value {
        stored::parse(&self.resident_json().bytes)
    }

    /// [`Entry::read`] for kinds without large objects, and for admission and authentication, which
    /// must not take an object that they cannot read for a missing one.
    ///
    /// # Panics
    /// The store cannot read a large object.
    pub(crate) fn decode(&self) -> Value {
        self.read().expect("the store has the objects of the cache")
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(message) = self.protobuf_message.get() {
            self.memory().process.copies.release(message.len());
        }
    }
}

/// The error for an object that protobuf cannot represent.
#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(crate) fn not_encodable(error: ProtobufError) -> ApiError {
    ApiError::new(Reason::NotAcceptable, error.to_string())
}

fn object_len(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("an object has a few megabytes at most")
}

fn labels_of(object: &Value) -> Box<[(Box<str>, Box<str>)]> {
    object["metadata"]["labels"]
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(k, v)| v.as_str().map(|v| (k.as_str().into(), v.into())))
        .collect()
}

impl Labels for Entry {
    fn label(&self, key: &str) -> Option<&str> {
        let index = self.labels.binary_search_by(|(k, _)| (**k).cmp(key));
        index.ok().map(|i| &*self.labels[i].1)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;

    #[test]
    fn only_a_small_object_keeps_its_protobuf_message() {
        let strategy = kontiki_registry::strategy("", "secrets");
        let memory = Arc::<CacheMemory>::default();
        let format = EntryFormat::new("", SharedStrategy::BuiltIn(strategy), None, &memory);
        for (bytes, is_kept) in [(1000, true), (100_000, false)] {
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"},
                "data": {"release": "A".repeat(bytes)}});
            let served = ServedJson::new(&stored::encode(&secret), 1).unwrap();
            let entry = Entry::new("ns/a", 1, served, (&format, None)).unwrap();
            let length = entry.protobuf_len(known::secrets()).unwrap();
            let message = entry.protobuf_message(known::secrets()).unwrap();
            assert_eq!(message.len(), length);
            assert_eq!(entry.protobuf_message.get().is_some(), is_kept);
            assert_eq!(memory.process.copies.used() > 0, is_kept);
        }
    }
}
