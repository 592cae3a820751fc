//! [`CacheMemory`]: what the caches of all resources share: their parts of the master's memory, and
//! the store, from which large objects are read when they are not in memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kontiki_api::ApiError;
use kontiki_cost::{Mutex, ProcessMemory};
use kontiki_raft::{Revision, Store, StoreError};
use kontiki_storage::store_error::store_api_error;
use kontiki_storage::stored::{FormatError, ServedJson};

/// A large object cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    /// It has been replaced or deleted, and the history of that is compacted.
    #[error("too old resource version: an object has changed, and its earlier state is compacted")]
    Compacted,
    #[error(transparent)]
    Store(StoreError),
    #[error(transparent)]
    Format(#[from] FormatError),
}

impl From<StoreError> for BodyError {
    fn from(error: StoreError) -> BodyError {
        match error {
            StoreError::Compacted { .. } => BodyError::Compacted,
            error => BodyError::Store(error),
        }
    }
}

impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> ApiError {
        match error {
            BodyError::Compacted => ApiError::expired(error.to_string()),
            BodyError::Store(error) => store_api_error(&error),
            BodyError::Format(error) => ApiError::internal(error.to_string()),
        }
    }
}

#[derive(Clone)]
struct ByLength;

impl quick_cache::Weighter<u64, Bytes> for ByLength {
    fn weight(&self, _: &u64, bytes: &Bytes) -> u64 {
        bytes.len() as u64
    }
}

/// The bytes of [`Evictable`]s by their ids. One pass over many objects does not evict those that
/// are read again and again.
type HotBytes = quick_cache::unsync::Cache<u64, Bytes, ByLength>;

/// The memory and the store of all caches. The default has no store, and keeps every object.
#[derive(Default)]
pub(crate) struct CacheMemory {
    pub(crate) process: Arc<ProcessMemory>,
    /// Weak, because the store owns its observer, which owns the caches.
    store: Option<Weak<dyn Store>>,
    hot: Mutex<Option<HotBytes>>,
    next_id: AtomicU64,
}

impl std::fmt::Debug for CacheMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheMemory").finish_non_exhaustive()
    }
}

impl CacheMemory {
    pub(crate) fn new(process: Arc<ProcessMemory>, store: &Arc<dyn Store>) -> Arc<CacheMemory> {
        Arc::new(CacheMemory {
            process,
            store: Some(Arc::downgrade(store)),
            ..CacheMemory::default()
        })
    }

    pub(super) fn has_store(&self) -> bool {
        self.store.is_some()
    }

    /// Reads the object that was written at a revision, also if it has been replaced since.
    pub(super) fn read(&self, key: &[u8], revision: u64) -> Result<Bytes, BodyError> {
        let store = self.store.as_ref().and_then(Weak::upgrade);
        let store = store.ok_or(StoreError::Closed)?;
        let written = Revision(revision);
        let read =
            |at| Ok::<_, StoreError>(store.get(key, at)?.filter(|kv| kv.mod_revision == written));
        let stored = match read(None)? {
            Some(current) => Some(current),
            None => read(Some(written.max(store.compacted_revision())))?,
        };
        let stored = stored.ok_or(BodyError::Compacted)?;
        Ok(ServedJson::new(&stored.value, revision)?.bytes)
    }

    fn with_hot<T>(&self, change: impl FnOnce(&mut HotBytes) -> T) -> T {
        let (share, mut hot) = (&self.process.bodies, self.hot.lock());
        let hot = hot.get_or_insert_with(|| HotBytes::with_weighter(share.limit(), ByLength));
        let before = hot.weight();
        if hot.capacity() != share.limit() {
            hot.set_capacity(share.limit());
        }
        let result = change(hot);
        share.add(hot.weight() as usize);
        share.release(before as usize);
        result
    }
}

/// Bytes that stay in memory while their share has room, and at most until this is dropped.
#[derive(Debug)]
pub(super) struct Evictable {
    pub(super) memory: Arc<CacheMemory>,
    id: u64,
}

impl Evictable {
    pub(super) fn new(memory: &Arc<CacheMemory>) -> Evictable {
        Evictable {
            id: memory.next_id.fetch_add(1, Ordering::Relaxed),
            memory: memory.clone(),
        }
    }

    pub(super) fn set(&self, bytes: Bytes) {
        self.memory.with_hot(|hot| hot.insert(self.id, bytes));
    }

    pub(super) fn get_or_try_init(
        &self,
        init: impl FnOnce() -> Result<Bytes, BodyError>,
    ) -> Result<Bytes, BodyError> {
        if let Some(bytes) = self.memory.with_hot(|hot| hot.get(&self.id).cloned()) {
            return Ok(bytes);
        }
        // The bytes outlive the request that needs them first.
        kontiki_cost::exempt(|| init().inspect(|bytes| self.set(bytes.clone())))
    }
}

impl Drop for Evictable {
    fn drop(&mut self) {
        self.memory.with_hot(|hot| hot.remove(&self.id));
    }
}
