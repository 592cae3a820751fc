//! [`StoredBody`]: the JSON of a large object, which is read from the store when it is needed.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_json::Value;
use kontiki_storage::stored::{self, FormatError, ServedJson};

use crate::storage::cache::memory::{BodyError, CacheMemory, Evictable};

/// Converts a custom resource again, to the same bytes as the first time, in the stored format.
pub(crate) type Reconvert = Arc<dyn Fn(Value) -> Bytes + Send + Sync>;

enum Source {
    /// The object's key in the store.
    Key(Bytes),
    Conversion(Arc<StoredBody>, Reconvert),
}

pub(super) struct StoredBody {
    hot: Evictable,
    revision: u64,
    len: usize,
    source: Source,
}

impl std::fmt::Debug for StoredBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredBody").finish_non_exhaustive()
    }
}

impl StoredBody {
    pub(super) fn new(memory: &Arc<CacheMemory>, key: Bytes, revision: u64, len: usize) -> Self {
        StoredBody {
            hot: Evictable::new(memory),
            revision,
            len,
            source: Source::Key(key),
        }
    }

    /// The body of the same object after a conversion, which has `len` bytes.
    pub(super) fn converted(self: &Arc<Self>, reconvert: Reconvert, len: usize) -> StoredBody {
        StoredBody {
            hot: Evictable::new(&self.hot.memory),
            revision: self.revision,
            len,
            source: Source::Conversion(self.clone(), reconvert),
        }
    }

    /// Keeps the bytes for the next readers.
    pub(super) fn warm(&self, bytes: Bytes) {
        self.hot.set(bytes);
    }

    pub(super) fn read(&self) -> Result<Bytes, BodyError> {
        self.hot.get_or_try_init(|| {
            let bytes = match &self.source {
                Source::Key(key) => self.hot.memory.read(key, self.revision)?,
                Source::Conversion(original, reconvert) => {
                    let converted = reconvert(stored::parse(&original.read()?));
                    ServedJson::new(&converted, self.revision)?.bytes
                }
            };
            // A list has announced the length.
            match bytes.len() == self.len {
                true => Ok(bytes),
                false => Err(FormatError::Damaged.into()),
            }
        })
    }
}

/// What stays in memory of a large object: its type, and its metadata without the three fields that
/// can be large.
pub(super) fn ownership(object: &Value, revision: u64) -> Result<ServedJson, FormatError> {
    let kept = ["apiVersion", "kind", "metadata"].into_iter();
    let kept = kept.filter_map(|name| Some((name.to_owned(), object.get(name)?.clone())));
    let mut kept = Value::Object(kept.collect());
    let mut metadata = kontiki_model::metadata_mut(&mut kept);
    metadata.labels().remove();
    metadata.annotations().remove();
    metadata.managed_fields().remove();
    ServedJson::new(&stored::encode(&kept), revision)
}
