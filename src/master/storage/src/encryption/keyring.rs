//! The cluster's encryption keys: reads their record from the store, and keeps them decrypted in
//! memory. They encrypt *data keys*, which each master generates and which in turn encrypt the
//! objects.
//!
//! The stored keys are encrypted with a key derived from the masters' peer CA, which every master
//! has. A new key reaches each master through the Raft log before the first value that needs it,
//! even if the master is down or joins later.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jiff::Timestamp;
use kontiki_cost::RwLock;
use kontiki_pki::encryption::{KEY_BYTES, KeyId};
use kontiki_pki::{EncryptionKey, Error, WrappingKey};
use kontiki_raft::{Revision, Store, StoreError};
use ring::aead::LessSafeKey;
use serde::{Deserialize, Serialize};

use super::value::{DataKey, DataKeyHeader, DecryptError, EncryptedValue};
use crate::keys;

/// The version of [`KeysRecord`].
const VERSION: u32 = 1;
/// The purpose (associated data) with which the cluster's keys are encrypted in the store.
const PURPOSE: &[u8] = b"cluster key";
/// The maximum number of decrypted data keys in memory; each start of a master generates one.
const DATA_KEYS_MAX: usize = 256;

/// The keys of the cluster, as they are stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeysRecord {
    version: u32,
    /// The newest first: it encrypts what is written. The others are still needed for reading.
    pub(super) keys: Vec<StoredKey>,
    /// The revision at which all objects were encrypted with the newest key; `None` while they are
    /// being rewritten.
    pub(super) rewritten_at: Option<u64>,
    /// The key of snapshots, if it was replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) recovery_key: Option<StoredKey>,
}

/// A key of the cluster, as it is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredKey {
    pub(super) id: String,
    pub(super) created: Timestamp,
    /// The key, encrypted for the masters, as base64.
    encrypted: String,
}

impl StoredKey {
    pub(super) fn wrap(
        key: &EncryptionKey,
        created: Timestamp,
        key_encryption_key: &WrappingKey,
    ) -> Result<StoredKey, Error> {
        Ok(StoredKey {
            id: key.id().to_string(),
            created,
            encrypted: BASE64.encode(key_encryption_key.encrypt(PURPOSE, key.expose())?),
        })
    }

    pub(super) fn decrypt(
        &self,
        key_encryption_key: &WrappingKey,
    ) -> Result<EncryptionKey, String> {
        let decrypt = || {
            let encrypted = BASE64.decode(&self.encrypted).ok()?;
            let bytes = key_encryption_key.decrypt(PURPOSE, &encrypted).ok()?;
            let bytes: [u8; KEY_BYTES] = bytes.try_into().ok()?;
            Some(EncryptionKey::from(bytes)).filter(|key| key.id().to_string() == self.id)
        };
        let id = &self.id;
        decrypt()
            .ok_or_else(|| format!("key {id} was encrypted by masters with another peer-ca.key"))
    }
}

/// The key that encrypts the cluster's keys in the store.
pub(super) fn key_encryption_key(peer_ca_keys_pem: &[String]) -> Result<WrappingKey, Error> {
    WrappingKey::derive(peer_ca_keys_pem, "data at rest")
}

/// The keys in the store at a revision.
pub(super) struct CurrentKeys {
    /// The revision of the record; zero if there is none.
    pub(super) revision: Revision,
    pub(super) record: KeysRecord,
    /// Encrypts the objects that this master writes. Without a record, objects are not encrypted.
    pub(super) data_key: Option<Arc<DataKey>>,
    /// The record's key of snapshots.
    pub(super) recovery_key: Option<EncryptionKey>,
}

/// The keys that a master has in memory.
pub(super) struct Keyring {
    store: Arc<dyn Store>,
    key_encryption_key: WrappingKey,
    /// All keys seen since startup, because the store's history may still need them.
    keys: RwLock<HashMap<KeyId, EncryptionKey>>,
    data_keys: RwLock<HashMap<DataKeyHeader, Arc<LessSafeKey>>>,
    current: RwLock<Arc<CurrentKeys>>,
}

impl Keyring {
    /// `key_encryption_key` encrypts the cluster's keys in the store. All masters derive it from
    /// the peer CA.
    pub(super) fn new(store: Arc<dyn Store>, key_encryption_key: WrappingKey) -> Keyring {
        let record = KeysRecord::new(Vec::new(), None);
        Keyring {
            store,
            key_encryption_key,
            keys: RwLock::default(),
            data_keys: RwLock::default(),
            current: RwLock::new(Arc::new(CurrentKeys {
                revision: Revision::ZERO,
                record,
                data_key: None,
                recovery_key: None,
            })),
        }
    }

    /// The keys as of the last reload.
    pub(super) fn current(&self) -> Arc<CurrentKeys> {
        self.current.read().clone()
    }

    /// Reads the keys from this master's applied state.
    ///
    /// # Errors
    /// The store cannot be read, or the keys are not usable.
    pub(super) fn reload(&self) -> Result<Arc<CurrentKeys>, StoreError> {
        let (current, stored) = (
            self.current(),
            self.store.get(keys::ENCRYPTION_KEYS_RECORD, None)?,
        );
        let Some(stored) = stored.filter(|kv| kv.mod_revision > current.revision) else {
            return Ok(current);
        };
        let record = parse(&stored.value).map_err(unusable_keys_error)?;
        let decrypt = |key: &StoredKey| {
            let key = key.decrypt(&self.key_encryption_key);
            key.map_err(unusable_keys_error)
        };
        for key in &record.keys {
            let key = decrypt(key)?;
            self.keys.write().insert(key.id(), key);
        }
        let mut new = CurrentKeys {
            revision: stored.mod_revision,
            recovery_key: record.recovery_key.as_ref().map(decrypt).transpose()?,
            record,
            data_key: current.data_key.clone(),
        };
        let newest = new
            .newest_key_id()
            .ok_or_else(|| unusable_keys_error("there are none"))?;
        if new
            .data_key
            .as_ref()
            .is_none_or(|k| k.cluster_key_id() != newest)
        {
            new.data_key = Some(self.new_data_key(newest)?);
        }
        let mut current = self.current.write();
        if current.revision < new.revision {
            *current = Arc::new(new);
        }
        Ok(current.clone())
    }

    /// Replaces a data key that has reached its limit of encrypted values.
    pub(super) fn replace_data_key(&self, exhausted: &Arc<CurrentKeys>) -> Result<(), StoreError> {
        let mut current = self.current.write();
        if Arc::ptr_eq(&current, exhausted)
            && let Some(newest) = exhausted.newest_key_id()
        {
            *current = Arc::new(CurrentKeys {
                revision: exhausted.revision,
                record: exhausted.record.clone(),
                recovery_key: exhausted.recovery_key.clone(),
                data_key: Some(self.new_data_key(newest)?),
            });
        }
        Ok(())
    }

    fn new_data_key(&self, id: KeyId) -> Result<Arc<DataKey>, StoreError> {
        let key = self
            .key(id)
            .ok_or_else(|| unusable_keys_error("a key is missing"))?;
        DataKey::generate(&key)
            .map(Arc::new)
            .map_err(unusable_keys_error)
    }

    /// A key that this master has seen since its start.
    pub(super) fn key(&self, id: KeyId) -> Option<EncryptionKey> {
        self.keys.read().get(&id).cloned()
    }

    /// Encrypts a key for the record.
    pub(super) fn wrap_key_for_record(
        &self,
        key: &EncryptionKey,
        created: Timestamp,
    ) -> Result<StoredKey, Error> {
        StoredKey::wrap(key, created, &self.key_encryption_key)
    }

    /// Encrypts a key of the record again, with the key of the peer CA that issues now.
    pub(super) fn rewrap(&self, stored: &StoredKey) -> Option<StoredKey> {
        let key = stored.decrypt(&self.key_encryption_key).ok()?;
        self.wrap_key_for_record(&key, stored.created).ok()
    }

    /// Decrypts the value that is stored under `storage_key`.
    pub(super) fn decrypt(&self, storage_key: &[u8], value: &[u8]) -> Result<Bytes, DecryptError> {
        let value = EncryptedValue::parse(value)?;
        let cached = self.data_keys.read().get(value.header).cloned();
        if let Some(cipher) = cached {
            return value.decrypt(&cipher, storage_key);
        }
        let id = value.cluster_key_id();
        let key = self.key(id).or_else(|| {
            // The value may come from a newer state of the store, which has new keys.
            let reloaded = self.reload();
            reloaded
                .inspect_err(|error| tracing::error!(%error, "the encryption keys cannot be read"))
                .ok()?;
            self.key(id)
        });
        let cipher = value.decrypt_data_key(&key.ok_or(DecryptError::UnknownKey(id))?)?;
        let cipher = Arc::new(cipher);
        let mut cached = self.data_keys.write();
        if cached.len() >= DATA_KEYS_MAX {
            cached.clear();
        }
        cached.insert(*value.header, cipher.clone());
        drop(cached);
        value.decrypt(&cipher, storage_key)
    }
}

impl CurrentKeys {
    /// The id of the key that encrypts what is written.
    pub(super) fn newest_key_id(&self) -> Option<KeyId> {
        self.record.keys.first()?.id.parse().ok()
    }
}

impl KeysRecord {
    pub(super) fn new(keys: Vec<StoredKey>, rewritten_at: Option<u64>) -> KeysRecord {
        KeysRecord {
            version: VERSION,
            keys,
            rewritten_at,
            recovery_key: None,
        }
    }

    /// The value for the store.
    pub(super) fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self);
        json.expect("a record is written to memory").into()
    }
}

pub(super) fn parse(value: &[u8]) -> Result<KeysRecord, String> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    let head: Versioned = serde_json::from_slice(value).map_err(|e| e.to_string())?;
    if head.version != VERSION {
        return Err(format!(
            "the key record has version {}, but this binary reads version {VERSION}",
            head.version
        ));
    }
    serde_json::from_slice(value).map_err(|e| e.to_string())
}

fn unusable_keys_error(why: impl std::fmt::Display) -> StoreError {
    StoreError::Unavailable {
        reason: format!("the cluster's encryption keys are not usable: {why}"),
    }
}
