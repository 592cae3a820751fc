//! Creates and rotates the cluster's encryption keys, and re-encrypts Secrets with the newest key.
//! Writes to the store and to this master's recovery file.
//!
//! Every master keeps its recovery file up to date. The leader re-encrypts objects; the key record
//! shows a new leader whether that work is unfinished: its `rewritten_at` is the revision at which
//! all objects had the newest key, and `None` until then. The `None` in reads of the store selects
//! the newest applied state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use kontiki_api::{ApiError, Reason};
use kontiki_base::{Tasks, error_chain, run_cpu_bound};
use kontiki_pki::encryption::{self, KeyId};
use kontiki_pki::{EncryptionKey, Error};
use kontiki_raft::{KeyValue, Op, Range, Revision, Store, StoreError, Txn, TxnOutcome};

use super::keyring::{CurrentKeys, KeysRecord};
use super::value::{self, EncryptedValue};
use super::{EncryptedStore, TRIES_MAX, encrypted_prefixes, key_conflict_error};
use crate::keys;
use crate::records::{self, NotifyingObserver};
use crate::store_error::store_api_error;

/// How often the leader resumes unfinished work. A change of the keys triggers it at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of objects that are rewritten concurrently.
const REWRITE_OBJECTS_MAX: usize = 64;
/// The maximum number of keys of a cluster: the newest, and those that the history still needs.
const KEYS_MAX: usize = 8;
/// The key of the store with the id of the last key of snapshots that a client has got.
const SAVED_RECOVERY_KEY: &[u8] = b"/cluster/saved-recovery-key";
const NO_KEY_YET: &str = "there is no key yet";

/// A failure of key maintenance, which is retried.
#[derive(Debug, thiserror::Error)]
enum MaintenanceError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the recovery file is not up to date")]
    File(#[from] Error),
}

impl EncryptedStore {
    /// Starts the maintenance of the keys.
    pub(super) fn start_maintenance(self: &Arc<Self>, tasks: &Tasks) -> Result<(), StoreError> {
        let observer = Arc::new(NotifyingObserver(self.keys_changed.clone()));
        let observation = self
            .store
            .observe(Range::prefix("/encryption/"), observer)?;
        let this = self.clone();
        tasks.spawn_until_cancelled("encryption keys", async move {
            let _observation = observation;
            this.maintain().await;
        });
        Ok(())
    }

    async fn maintain(&self) {
        let mut leadership = self.store.leadership();
        let mut last_error = None;
        loop {
            let result = self.maintain_once().await;
            let error = result.as_ref().err().map(|e| error_chain(e));
            // Without a leader, each change of the leadership would repeat the warning.
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(error, "the encryption keys are not up to date yet");
            }
            last_error = error;
            let is_unfinished = result.unwrap_or(true);
            let wait = async {
                if is_unfinished {
                    tokio::time::sleep(CHECK_INTERVAL).await;
                } else {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = self.keys_changed.notified() => {}
                Ok(()) = leadership.changed() => {}
                () = wait => {}
            }
        }
    }

    /// Creates the first key of a new cluster, and writes this master's recovery file. Failures are
    /// retried later.
    pub async fn initialize_keys(&self) {
        if let Err(e) = self.update_keys().await {
            tracing::warn!(
                error = error_chain(&e),
                "the encryption keys are not up to date yet"
            );
        }
    }

    async fn update_keys(&self) -> Result<Arc<CurrentKeys>, MaintenanceError> {
        let current = self.create_first_key().await?;
        self.save_and_register_keys(&current).await?;
        Ok(current)
    }

    /// Runs one round of maintenance. Returns whether this master has work left.
    async fn maintain_once(&self) -> Result<bool, MaintenanceError> {
        let mut current = self.update_keys().await?;
        let leads = self.store.leadership().borrow().is_leader;
        if !leads {
            return Ok(false);
        }
        if current.record.rewritten_at.is_none() {
            current = self.reencrypt_all(&current).await?;
        }
        // Once the history is compacted past the rewrite, no value needs the older keys.
        let compacted = self.store.compacted_revision().0;
        let are_old_keys_unused = |r: &KeysRecord| r.rewritten_at.is_some_and(|at| at <= compacted);
        if current.record.keys.len() > 1 && are_old_keys_unused(&current.record) {
            let keep_newest = |mut record: KeysRecord| {
                let needs_update = record.keys.len() > 1 && are_old_keys_unused(&record);
                record.keys.truncate(1);
                needs_update.then_some(record)
            };
            current = self.update_key_record(keep_newest).await?;
            tracing::info!("earlier encryption keys were removed from the cluster");
        }
        Ok(current.record.keys.len() > 1 || current.record.rewritten_at.is_none())
    }

    /// Returns the keys, creating the first one if there is none.
    pub(super) async fn create_first_key(&self) -> Result<Arc<CurrentKeys>, StoreError> {
        self.store.read_index().await?;
        let current = self.keyring.reload()?;
        if current.revision > Revision::ZERO {
            return Ok(current);
        }
        let key = EncryptionKey::generate()
            .and_then(|k| self.keyring.wrap_key_for_record(&k, Timestamp::now()));
        let key = key.map_err(|e| StoreError::Unavailable {
            reason: format!("there is no encryption key: {e}"),
        })?;
        self.update_key_record(|mut record| {
            let is_first = record.keys.is_empty();
            record.keys.push(key.clone());
            is_first.then_some(record)
        })
        .await
    }

    /// Writes the recovery file of this master, and registers that it has the keys.
    async fn save_and_register_keys(&self, current: &CurrentKeys) -> Result<(), MaintenanceError> {
        let lock = self.file_lock.lock().await;
        let (file, keys) = (&self.config.recovery_file, [self.recovery_key()]);
        run_cpu_bound(|| match encryption::add_to_file(file, &keys) {
            Err(error) if error.is_damage() => {
                tracing::error!(%error, "the recovery file is damaged: it is kept as NAME.damaged, and written again");
                kontiki_pki::files::set_aside(file)?;
                encryption::add_to_file(file, &keys)
            }
            other => other,
        })?;
        drop(lock);
        let ids: Vec<&str> = current.record.keys.iter().map(|k| k.id.as_str()).collect();
        let (key, value) = (
            registration_storage_key(self.config.member_id),
            Bytes::from(ids.join(" ")),
        );
        let registered = self.store.get(&key, None)?;
        if registered.is_none_or(|kv| kv.value != value) {
            self.store.txn(records::put(key, value)).await?;
        }
        Ok(())
    }

    /// Replaces the key of the cluster. The objects are rewritten in the background.
    ///
    /// # Errors
    /// An earlier replacement is not complete, or the store is unavailable.
    pub async fn rotate_key(&self) -> Result<KeyId, ApiError> {
        let key = EncryptionKey::generate().map_err(ApiError::internal)?;
        let stored = self.keyring.wrap_key_for_record(&key, Timestamp::now());
        let stored = stored.map_err(ApiError::internal)?;
        let rotated = self.update_key_record(|mut record| {
            let is_possible = record.rewritten_at.take().is_some() && record.keys.len() < KEYS_MAX;
            record.keys.insert(0, stored.clone());
            is_possible.then_some(record)
        });
        let current = rotated.await.map_err(|e| store_api_error(&e))?;
        if current.newest_key_id() == Some(key.id()) {
            return Ok(key.id());
        }
        let why = if current.revision == Revision::ZERO {
            NO_KEY_YET
        } else if current.record.rewritten_at.is_none() {
            "the Secrets are still being encrypted with the newest key"
        } else {
            "there are too many keys: the earlier ones are removed with the history that needs them, which takes some minutes"
        };
        Err(ApiError::new(Reason::Conflict, why))
    }

    /// The content of this master's recovery file, with the cluster's newest key of snapshots.
    ///
    /// # Errors
    /// The store is unavailable, or the file cannot be written.
    pub async fn recovery_file(&self) -> Result<String, ApiError> {
        self.update_keys().await.map_err(|error| match error {
            MaintenanceError::Store(error) => store_api_error(&error),
            MaintenanceError::File(error) => ApiError::internal(error),
        })?;
        let keys = run_cpu_bound(|| encryption::read_file(&self.config.recovery_file));
        Ok(encryption::file_text(&keys.map_err(ApiError::internal)?))
    }

    /// Records that a client has got the recovery file. A failure is logged, as the client needs
    /// the file most when the store is in trouble.
    pub async fn record_recovery_file_saved(&self) {
        let put = Op::Put {
            key: Bytes::from_static(SAVED_RECOVERY_KEY),
            value: self.recovery_key().id().to_string().into(),
            ttl: None,
        };
        let (preconditions, ops) = (Vec::new(), vec![put]);
        if !self.is_recovery_file_saved()
            && let Err(error) = self.store.txn(Txn { preconditions, ops }).await
        {
            tracing::warn!(%error, "cannot record that the recovery file was saved");
        }
    }

    /// Whether a client has got the recovery file with the key of the next snapshot.
    pub fn is_recovery_file_saved(&self) -> bool {
        let saved = self.store.get(SAVED_RECOVERY_KEY, None).ok().flatten();
        saved.is_some_and(|saved| saved.value == self.recovery_key().id().to_string())
    }

    /// Replaces the key of snapshots, so that no copy of the recovery file opens later ones.
    ///
    /// # Errors
    /// There is no key yet, or the store is unavailable.
    pub async fn replace_recovery_key(&self) -> Result<(), ApiError> {
        let key = EncryptionKey::generate().map_err(ApiError::internal)?;
        let stored = self.keyring.wrap_key_for_record(&key, Timestamp::now());
        let stored = stored.map_err(ApiError::internal)?;
        let replaced = self.update_key_record(|mut record| {
            record.recovery_key = Some(stored.clone());
            (!record.keys.is_empty()).then_some(record)
        });
        let current = replaced.await.map_err(|e| store_api_error(&e))?;
        if current.revision == Revision::ZERO {
            return Err(ApiError::new(Reason::Conflict, NO_KEY_YET));
        }
        Ok(())
    }

    /// Makes the stored keys independent of all CAs but the peer CA that issues now. That includes
    /// the key of snapshots, which may have been derived from the cluster CA until now.
    ///
    /// # Errors
    /// There is no key yet, or the store is unavailable.
    pub async fn rewrap_keys(&self) -> Result<(), ApiError> {
        let first = &self.config.first_recovery_key;
        let first = self
            .keyring
            .wrap_key_for_record(first, Timestamp::now())
            .map_err(ApiError::internal)?;
        let before = self.keyring.current().revision;
        let rewrapped = self.update_key_record(|mut record| {
            let recovery_key = record.recovery_key.get_or_insert_with(|| first.clone());
            for key in record.keys.iter_mut().chain([recovery_key]) {
                *key = self.keyring.rewrap(key)?;
            }
            (!record.keys.is_empty()).then_some(record)
        });
        if rewrapped.await.map_err(|e| store_api_error(&e))?.revision == before {
            return Err(ApiError::new(Reason::Conflict, NO_KEY_YET));
        }
        Ok(())
    }

    /// Replaces the key record with the result of `update`, unless that is `None`. Retries if
    /// another master writes it first.
    async fn update_key_record(
        &self,
        update: impl Fn(KeysRecord) -> Option<KeysRecord> + Send + Sync,
    ) -> Result<Arc<CurrentKeys>, StoreError> {
        for _ in 0..TRIES_MAX {
            self.store.read_index().await?;
            let current = self.keyring.reload()?;
            let Some(record) = update(current.record.clone()) else {
                return Ok(current);
            };
            let key = Bytes::from_static(keys::ENCRYPTION_KEYS_RECORD);
            let txn = records::put_if_unchanged(key, current.revision, record.encode());
            let outcome = self.store.txn(txn).await?;
            if let TxnOutcome::Committed { .. } = outcome {
                return self.keyring.reload();
            }
        }
        Err(key_conflict_error())
    }

    /// Encrypts all objects with the newest key, and records that.
    async fn reencrypt_all(&self, current: &CurrentKeys) -> Result<Arc<CurrentKeys>, StoreError> {
        let newest = current.newest_key_id();
        let mut rewritten = 0;
        for prefix in encrypted_prefixes() {
            let mut range = Range::prefix(prefix);
            loop {
                let page = self.store.range(range.clone(), None, REWRITE_OBJECTS_MAX)?;
                // A value is encrypted with a data key, which is encrypted with one of the
                // cluster's keys. This is the id of the latter.
                let key_id = |kv: &KeyValue| {
                    let parsed = EncryptedValue::parse(&kv.value);
                    parsed
                        .ok()
                        .filter(|_| value::is_encrypted(&kv.value))
                        .map(|v| v.cluster_key_id())
                };
                let old = page.kvs.iter().filter(|kv| key_id(kv) != newest);
                let writes: Vec<_> = old.map(|kv| self.reencrypt_object(kv)).collect();
                rewritten += writes.len();
                futures::future::try_join_all(writes).await?;
                match page.kvs.last() {
                    Some(last) if page.more => range = range.after(&last.key),
                    _ => break,
                }
            }
        }
        let revision = self.store.applied_revision().0;
        let mark_rewritten = |mut record: KeysRecord| {
            let needs_update = record.rewritten_at.replace(revision).is_none();
            let first = record.keys.first().and_then(|k| k.id.parse().ok());
            (needs_update && first == newest).then_some(record)
        };
        let current = self.update_key_record(mark_rewritten).await?;
        tracing::info!(rewritten, "all Secrets are encrypted with the newest key");
        Ok(current)
    }

    async fn reencrypt_object(&self, kv: &KeyValue) -> Result<(), StoreError> {
        let value = self.keyring.decrypt_or_return_unchanged(&kv.key, &kv.value);
        if value::is_encrypted(&value) {
            // It cannot be decrypted, which has been logged.
            return Ok(());
        }
        let txn = records::put_if_unchanged(kv.key.clone(), kv.mod_revision, value);
        // If the object has changed meanwhile, that write has used the newest key.
        Store::txn(self, txn).await.map(drop)
    }
}

/// The storage key under which a master registers the IDs of the encryption keys that it has.
fn registration_storage_key(member: u64) -> Bytes {
    Bytes::from(format!("{}{member:016x}", keys::ENCRYPTION_MASTERS))
}
