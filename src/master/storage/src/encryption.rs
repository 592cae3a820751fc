//! Encryption at rest: [`EncryptedStore`] wraps the store for the API server.
//!
//! It encrypts Secrets when they are written, and decrypts everything that is read or observed. The
//! watch cache and clients see plaintext; the store's log, state, snapshots and backups hold
//! ciphertext. No other code encrypts or decrypts objects.
//!
//! Invariant: no object is written with a key that is being rotated out. The revision of the
//! cluster's key record is a precondition of each encrypted write.

mod keyring;
// Creates and rotates the keys, and re-encrypts Secrets.
mod maintenance;
mod observer;
// Reads the objects of a snapshot or of a stopped store, and encrypts those of an imported one.
mod offline;
// Reports how many Secrets each key encrypts, and deletes undecryptable ones on request.
mod status;
// The stored format of an encrypted object.
mod value;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_base::Tasks;
use kontiki_pki::EncryptionKey;
use kontiki_raft::{
    ChangePage, KeyValue, Leadership, Observer, ObserverRegistration, Op, Precondition, Range,
    RangePage, Revision, Store, StoreChange, StoreError, StoreMetrics, Txn, TxnOutcome,
};
use tokio::sync::{Notify, watch};

use crate::keys;
use keyring::{CurrentKeys, Keyring};
use observer::DecryptingObserver;
pub use offline::{ObjectDecoder, ObjectEncoder, StoredObjectName, UnreadableKeys};
pub use status::{EncryptionStatus, KeyStatus};

/// The prefixes of the keys of encrypted objects. Objects of a resource that is added here are
/// encrypted when they are written again, at the latest by the next rotation of the key.
const ENCRYPTED_PREFIXES: &[&str] = &["/registry/core/secrets/", "/registry/kontiki.dev/addons/"];
/// The maximum number of attempts of a write while the cluster's keys keep changing.
const TRIES_MAX: usize = 8;

/// Whether the objects under this storage key prefix are encrypted.
pub fn is_resource_encrypted(prefix: &str) -> bool {
    ENCRYPTED_PREFIXES.contains(&prefix)
}

/// Whether an encrypted object of this revision is older than a rotation of the key that has not
/// been finished.
pub fn awaits_reencryption(store: &dyn Store, revision: u64) -> Result<bool, StoreError> {
    let stored = store.get(keys::ENCRYPTION_KEYS_RECORD, None)?;
    let newer = stored.filter(|kv| kv.mod_revision.0 > revision);
    let record = newer.and_then(|kv| keyring::parse(&kv.value).ok());
    Ok(record.is_some_and(|record| record.rewritten_at.is_none()))
}

/// The configuration of an [`EncryptedStore`] on one master.
pub struct EncryptionConfig {
    /// The private keys of the peer CAs, from which the key that encrypts the cluster's keys is
    /// derived.
    pub peer_ca_keys_pem: Vec<String>,
    /// The key of snapshots, unless the store has a newer one.
    pub first_recovery_key: EncryptionKey,
    /// The recovery file, which gets each key of snapshots.
    pub recovery_file: PathBuf,
    /// The member id of this master.
    pub member_id: u64,
}

/// A store whose Secrets are encrypted.
pub struct EncryptedStore {
    store: Arc<dyn Store>,
    keyring: Arc<Keyring>,
    config: EncryptionConfig,
    /// Notified when the store's record of the cluster's keys changes, or a master's entry that
    /// lists the keys that it has.
    keys_changed: Arc<Notify>,
    /// Held while the file is written.
    file_lock: tokio::sync::Mutex<()>,
}

/// The cluster's encryption keys cannot be used by this master.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionOpenError {
    /// The key that encrypts them cannot be derived.
    #[error("the key of the peer CA cannot be used")]
    Pki(#[from] kontiki_pki::Error),
    /// They cannot be read or decrypted.
    #[error("the store cannot be read")]
    Store(#[from] StoreError),
}

impl std::fmt::Debug for EncryptedStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EncryptedStore").finish_non_exhaustive()
    }
}

impl EncryptedStore {
    /// Reads the cluster's keys, and keeps them up to date until the tasks are stopped. A new
    /// cluster gets its first key.
    ///
    /// # Errors
    /// The keys exist and cannot be used by this master.
    pub fn open(
        store: Arc<dyn Store>,
        config: EncryptionConfig,
        tasks: &Tasks,
    ) -> Result<Arc<EncryptedStore>, EncryptionOpenError> {
        let key_encryption_key = keyring::key_encryption_key(&config.peer_ca_keys_pem)?;
        let keyring = Arc::new(Keyring::new(store.clone(), key_encryption_key));
        keyring.reload()?;
        let encrypted = Arc::new(EncryptedStore {
            store,
            keyring,
            config,
            keys_changed: Arc::default(),
            file_lock: tokio::sync::Mutex::default(),
        });
        encrypted.start_maintenance(tasks)?;
        Ok(encrypted)
    }

    /// The key that encrypts what is written; `None` until a new cluster has created it.
    pub fn newest_key(&self) -> Option<EncryptionKey> {
        self.keyring.key(self.keyring.current().newest_key_id()?)
    }

    /// The key that encrypts snapshots. A rotation of the key of Secrets does not change it.
    pub fn recovery_key(&self) -> EncryptionKey {
        let replaced = self.keyring.current().recovery_key.clone();
        replaced.unwrap_or_else(|| self.config.first_recovery_key.clone())
    }

    /// The keys for a write.
    async fn keys_for_writing(&self) -> Result<Arc<CurrentKeys>, StoreError> {
        let current = self.keyring.current();
        if current.revision > Revision::ZERO {
            return Ok(current);
        }
        self.create_first_key().await
    }

    /// The transaction with encrypted objects, and with the revision of the keys as its last
    /// precondition. `None` if this master's data key (which encrypts the objects, and is encrypted
    /// with the cluster's key) has reached its usage limit.
    fn encrypt(&self, txn: &Txn, current: &CurrentKeys) -> Result<Option<Txn>, StoreError> {
        let mut txn = txn.clone();
        txn.preconditions.push(Precondition::ModRevision {
            key: Bytes::from_static(keys::ENCRYPTION_KEYS_RECORD),
            revision: current.revision,
        });
        let Some(data_key) = &current.data_key else {
            return Ok(Some(txn));
        };
        for op in &mut txn.ops {
            if let Op::Put { key, value, .. } = op
                && has_encrypted_prefix(key)
            {
                let encrypted = data_key.encrypt(key, value);
                let encrypted = encrypted.map_err(|e| StoreError::Unavailable {
                    reason: format!("an object cannot be encrypted: {e}"),
                })?;
                let Some(encrypted) = encrypted else {
                    return Ok(None);
                };
                *value = encrypted;
            }
        }
        Ok(Some(txn))
    }
}

/// The prefixes of encrypted objects, and of their history.
fn encrypted_prefixes() -> impl Iterator<Item = &'static str> {
    let objects = ENCRYPTED_PREFIXES.iter().copied();
    objects.chain([keys::ENCRYPTED_HISTORY])
}

/// Whether values under this storage key are to be encrypted.
fn has_encrypted_prefix(key: &[u8]) -> bool {
    encrypted_prefixes().any(|r| key.starts_with(r.as_bytes()))
}

/// Whether a change has an encrypted value.
fn has_encrypted_value(change: &StoreChange) -> bool {
    let previous = change.previous.as_ref().map(|kv| &kv.value);
    let mut values = change.value.iter().chain(previous);
    values.any(|v| value::is_encrypted(v))
}

impl Keyring {
    /// Decrypts a stored value. A value that cannot be decrypted is returned unchanged; no reader
    /// can mistake it for an object.
    fn decrypt_or_return_unchanged(&self, key: &[u8], value: &Bytes) -> Bytes {
        let is_below = |prefix: &str| key.starts_with(prefix.as_bytes());
        let has_format = is_below(keys::OBJECTS_PREFIX) || is_below(keys::ENCRYPTED_HISTORY);
        if !value::is_encrypted(value) || !has_format {
            return value.clone();
        }
        self.decrypt(key, value).unwrap_or_else(|error| {
            tracing::error!(key = %key.escape_ascii(), %error, "a stored object cannot be decrypted");
            value.clone()
        })
    }

    fn decrypt_kv(&self, mut kv: KeyValue) -> KeyValue {
        kv.value = self.decrypt_or_return_unchanged(&kv.key, &kv.value);
        kv
    }

    fn decrypt_change(&self, change: &Arc<StoreChange>) -> Arc<StoreChange> {
        if !has_encrypted_value(change) {
            return change.clone();
        }
        let mut change = StoreChange::clone(change);
        let value = change.value.as_ref();
        change.value = value.map(|value| self.decrypt_or_return_unchanged(&change.key, value));
        change.previous = change.previous.map(|kv| self.decrypt_kv(kv));
        Arc::new(change)
    }

    fn decrypt_outcome(&self, mut outcome: TxnOutcome) -> TxnOutcome {
        if let TxnOutcome::PreconditionFailed { current, .. } = &mut outcome {
            *current = current.take().map(|kv| self.decrypt_kv(kv));
        }
        outcome
    }
}

#[async_trait]
impl Store for EncryptedStore {
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError> {
        let is_encrypted = |op: &Op| matches!(op, Op::Put { key, .. } if has_encrypted_prefix(key));
        if !txn.ops.iter().any(is_encrypted) {
            let outcome = self.store.txn(txn).await?;
            return Ok(self.keyring.decrypt_outcome(outcome));
        }
        for _ in 0..TRIES_MAX {
            let current = self.keys_for_writing().await?;
            let Some(encrypted) = self.encrypt(&txn, &current)? else {
                self.keyring.replace_data_key(&current)?;
                continue;
            };
            let keys_precondition_index = encrypted.preconditions.len() - 1;
            match self.store.txn(encrypted).await? {
                TxnOutcome::PreconditionFailed { index, .. }
                    if index == keys_precondition_index =>
                {
                    self.store.read_index().await?;
                    self.keyring.reload()?;
                }
                outcome => return Ok(self.keyring.decrypt_outcome(outcome)),
            }
        }
        Err(key_conflict_error())
    }

    async fn read_index(&self) -> Result<Revision, StoreError> {
        self.store.read_index().await
    }

    async fn member_names(&self) -> Vec<String> {
        self.store.member_names().await
    }

    fn calling_cluster(&self) -> Option<String> {
        self.store.calling_cluster()
    }

    fn growth_refusal(&self) -> Option<String> {
        self.store.growth_refusal()
    }

    fn applied_revision(&self) -> Revision {
        self.store.applied_revision()
    }

    fn compacted_revision(&self) -> Revision {
        self.store.compacted_revision()
    }

    fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        let kv = self.store.get(key, at)?;
        Ok(kv.map(|kv| self.keyring.decrypt_kv(kv)))
    }

    fn range(
        &self,
        range: Range,
        at: Option<Revision>,
        limit: usize,
    ) -> Result<RangePage, StoreError> {
        let mut page = self.store.range(range, at, limit)?;
        let kvs = page.kvs.into_iter();
        page.kvs = kvs.map(|kv| self.keyring.decrypt_kv(kv)).collect();
        Ok(page)
    }

    fn count(&self, range: &Range, at: Option<Revision>) -> Result<u64, StoreError> {
        self.store.count(range, at)
    }

    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
    ) -> Result<ChangePage, StoreError> {
        let mut page = self.store.changes(range, from, to)?;
        let changes = page.changes.iter();
        page.changes = changes.map(|c| self.keyring.decrypt_change(c)).collect();
        Ok(page)
    }

    fn observe(
        &self,
        range: Range,
        observer: Arc<dyn Observer>,
    ) -> Result<ObserverRegistration, StoreError> {
        let keyring = self.keyring.clone();
        let observer = Arc::new(DecryptingObserver { keyring, observer });
        self.store.observe(range, observer)
    }

    async fn compact(&self, to: Revision) -> Result<(), StoreError> {
        self.store.compact(to).await
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }

    fn metrics(&self) -> StoreMetrics {
        self.store.metrics()
    }

    async fn shutdown(&self) {
        self.store.shutdown().await;
    }
}

fn key_conflict_error() -> StoreError {
    StoreError::Unavailable {
        reason: "the cluster's encryption keys have changed during the write".into(),
    }
}

#[cfg(test)]
mod tests;
