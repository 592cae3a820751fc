//! [`Entry`]: an object in the watch cache, with its encoded JSON and the labels and fields that
//! selectors compare. No I/O.

pub(super) mod forms;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_api::Resource;
use kontiki_api::labels::Labels;
use kontiki_schema::protobuf::{ProtobufError, encode_message};

use kontiki_json::Value;

use super::conversion_budget::ConversionMemoryBudget;

use crate::storage::keys;
use crate::storage::stored::{self, FormatError, ServedJson};
use forms::{FormId, Forms};
use kontiki_registry::Strategy;

/// A cached object.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The namespace; empty for cluster-scoped objects.
    pub(crate) namespace: Box<str>,
    /// The name.
    pub(crate) name: Box<str>,
    /// The revision of its last write.
    pub(crate) revision: u64,
    /// The bytes that are served.
    pub(crate) served_json: ServedJson,
    /// Its labels, sorted.
    pub(crate) labels: Box<[(Box<str>, Box<str>)]>,
    /// The values of its selectable fields.
    fields: Box<[(&'static str, Box<str>)]>,
    /// See [`Entry::referenced_objects`].
    referenced_objects: OnceLock<Box<str>>,
    /// See [`Entry::protobuf_message`].
    protobuf_message: OnceLock<Box<[u8]>>,
    /// The API version and CustomResourceDefinition revision of a custom resource (its *form*),
    /// with its cached conversions to other forms; `None` for built-in kinds.
    pub(super) forms: Option<Box<Forms>>,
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
    pub(crate) fn new(
        object_key: &str,
        value: &[u8],
        revision: u64,
        strategy: &dyn Strategy,
        form: Option<FormId>,
    ) -> Result<Entry, EntryError> {
        let served = ServedJson::new(value, revision)?;
        Entry::with_served(object_key, revision, served, strategy, form)
    }

    pub(super) fn with_served(
        object_key: &str,
        revision: u64,
        served: ServedJson,
        strategy: &dyn Strategy,
        form: Option<FormId>,
    ) -> Result<Entry, EntryError> {
        let object = stored::try_parse(&served.bytes)?;
        let (namespace, name) = keys::split_namespaced_name(object_key);
        Ok(Entry {
            namespace: namespace.into(),
            name: name.into(),
            revision,
            served_json: served,
            labels: labels_of(&object),
            fields: fields_of(&object, strategy),
            referenced_objects: OnceLock::new(),
            protobuf_message: OnceLock::new(),
            forms: form.map(Forms::new),
        })
    }

    /// Builds the entry of the same object in another form (API version and definition revision),
    /// from its decoded and encoded value. Equal bytes are shared.
    pub(crate) fn to_form(
        &self,
        (object, stored): (&Value, &[u8]),
        form: FormId,
        strategy: &dyn Strategy,
        memory: &ConversionMemoryBudget,
    ) -> Arc<Entry> {
        let served = ServedJson::new(stored, self.revision);
        let served = served.expect("it was just encoded");
        let is_same = served.bytes == self.served_json.bytes;
        // If the conversion has made the object much larger, the growth counts against the budget
        // while the new entry exists.
        let growth = memory.reserve(self.served_json.bytes.len(), served.bytes.len());
        Arc::new(Entry {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            revision: self.revision,
            served_json: if is_same {
                self.served_json.clone()
            } else {
                served
            },
            labels: labels_of(object),
            fields: fields_of(object, strategy),
            referenced_objects: OnceLock::new(),
            protobuf_message: OnceLock::new(),
            forms: Some(Forms::with_growth(form, growth)),
        })
    }

    /// The value of a selectable field.
    pub(crate) fn field(&self, field: &str) -> Option<&str> {
        match field {
            "metadata.name" => Some(&self.name),
            "metadata.namespace" => Some(&self.namespace),
            _ => self
                .fields
                .iter()
                .find(|(f, _)| *f == field)
                .map(|(_, v)| &**v),
        }
    }

    /// The served bytes.
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.served_json.bytes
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
    /// the object changes, because each client in Go lists the same objects.
    pub(crate) fn protobuf_message(&self, stored_as: &Resource) -> Result<&[u8], ProtobufError> {
        if let Some(message) = self.protobuf_message.get() {
            return Ok(message);
        }
        let message = encode_message(&stored_as.api_version(), stored_as.kind, &self.decode())?;
        Ok(self.protobuf_message.get_or_init(|| message.into()))
    }

    /// The object with its resourceVersion. Its parts are decoded when they are read.
    pub(crate) fn decode(&self) -> Value {
        stored::parse(&self.served_json.bytes)
    }
}

fn fields_of(object: &Value, strategy: &dyn Strategy) -> Box<[(&'static str, Box<str>)]> {
    let fields = strategy.selectable_fields(object).into_iter();
    fields.map(|(name, value)| (name, value.into())).collect()
}

fn labels_of(object: &Value) -> Box<[(Box<str>, Box<str>)]> {
    let labels = object
        .pointer("/metadata/labels")
        .and_then(Value::as_object);
    labels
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
