//! [`ServiceAccountKeys`]: rotates the keys that sign service account tokens. Reads and writes
//! their record in the store; the cluster's initial key is not part of it.
//!
//! The keys are encrypted with a key derived from the masters' peer CA. Adding a key is one
//! transaction, which reaches all masters through the Raft log, even those that are down or join
//! later. A new key signs only after all masters have had time to read it
//! ([`NEW_KEY_SIGNING_DELAY`]), so every token is valid on every master.

use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jiff::Timestamp;
use kontiki_api::{ApiError, Reason};
use kontiki_auth::serviceaccount::{
    KeyStatus, NEW_KEY_SIGNING_DELAY, RotatedKey, ServiceAccountTokens, SignatureAlgorithm,
};
use kontiki_base::Clock;
use kontiki_pki::WrappingKey;
use kontiki_raft::{
    Observer, ObserverRegistration, Range, Revision, StatePart, Store, StoreChange, StoreError,
    TxnOutcome,
};
use serde::{Deserialize, Serialize};

use crate::keys;
use crate::records;
use crate::store_error::store_api_error;

/// The version of [`KeysRecord`].
const VERSION: u32 = 1;
/// The purpose (associated data) with which the keys are encrypted in the store.
const PURPOSE: &[u8] = b"service account key";
/// The maximum number of keys. None is ever removed, because Secrets can hold tokens signed by any
/// of them.
const KEYS_MAX: usize = 256;
/// The maximum number of attempts of a rotation that conflicts with another one.
const TRIES_MAX: usize = 8;

/// The keys as they are stored.
#[derive(Serialize, Deserialize)]
struct KeysRecord {
    version: u32,
    /// Oldest first.
    keys: Vec<StoredKey>,
}

#[derive(Serialize, Deserialize)]
struct StoredKey {
    created: Timestamp,
    /// The key, encrypted for the masters, as base64.
    encrypted: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    retires_earlier: bool,
}

impl StoredKey {
    fn decrypt(&self, key_encryption_key: &WrappingKey) -> Result<RotatedKey, &'static str> {
        let encrypted = BASE64.decode(&self.encrypted).ok();
        let pkcs8 = encrypted.and_then(|e| key_encryption_key.decrypt(PURPOSE, &e).ok());
        Ok(RotatedKey {
            pkcs8: pkcs8.ok_or("they were encrypted by masters with another peer-ca.key")?,
            created: self.created,
            retires_earlier: self.retires_earlier,
        })
    }
}

/// The configuration of [`ServiceAccountKeys`] on one master.
pub struct ServiceAccountKeysConfig {
    /// The private keys of the peer CAs, which only masters have.
    pub peer_ca_keys_pem: Vec<String>,
    /// The clock for the creation time of keys.
    pub clock: Arc<dyn Clock>,
}

/// The cluster's token signing keys, except for the initial one.
pub struct ServiceAccountKeys {
    store: Arc<dyn Store>,
    key_encryption_key: WrappingKey,
    config: ServiceAccountKeysConfig,
    observer: OnceLock<(Arc<ServiceAccountTokens>, ObserverRegistration)>,
}

impl std::fmt::Debug for ServiceAccountKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceAccountKeys").finish_non_exhaustive()
    }
}

impl ServiceAccountKeys {
    /// The key of their record in the store.
    pub const STORAGE_KEY: &[u8] = keys::SERVICE_ACCOUNT_KEYS;

    /// The keys in this store.
    ///
    /// # Errors
    /// The key of the CA is not usable.
    pub fn new(
        store: Arc<dyn Store>,
        config: ServiceAccountKeysConfig,
    ) -> Result<Arc<ServiceAccountKeys>, kontiki_pki::Error> {
        let key_encryption_key =
            WrappingKey::derive(&config.peer_ca_keys_pem, "service account keys")?;
        Ok(Arc::new(ServiceAccountKeys {
            store,
            key_encryption_key,
            config,
            observer: OnceLock::new(),
        }))
    }

    /// Passes the keys to the token signer and verifier, now and whenever they change.
    pub fn start_applying_key_rotations(
        &self,
        tokens: &Arc<ServiceAccountTokens>,
    ) -> Result<(), StoreError> {
        let observer = Arc::new(KeysObserver {
            key_encryption_key: self.key_encryption_key.clone(),
            tokens: tokens.clone(),
        });
        let range = Range::prefix(keys::SERVICE_ACCOUNT_KEYS);
        let registration = self.store.observe(range, observer)?;
        // The cell is empty, because each API server has its own `ServiceAccountKeys`.
        drop(self.observer.set((tokens.clone(), registration)));
        Ok(())
    }

    /// The keys whose tokens are valid, oldest first.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn key_statuses(&self) -> Result<Vec<KeyStatus>, ApiError> {
        let read_index = self.store.read_index().await;
        read_index.map_err(|e| store_api_error(&e))?;
        let observer = self.observer.get();
        Ok(observer.map_or_else(Vec::new, |(tokens, _)| tokens.keys()))
    }

    /// Adds the operator's key (PKCS #8 in PEM), or else a generated ECDSA key. The key signs after
    /// [`NEW_KEY_SIGNING_DELAY`]. Tokens of earlier keys stay valid until they expire.
    ///
    /// # Errors
    /// The key is not usable, a generated key would replace an RSA key, a key that was added before
    /// does not sign yet, or the store is unavailable.
    pub async fn rotate(&self, key_pem: Option<&str>) -> Result<(), ApiError> {
        let now = self.config.clock.now();
        let read_index = self.store.read_index().await;
        read_index.map_err(|e| store_api_error(&e))?;
        let new = self.new_key(key_pem, now)?;
        self.update_record(|record| {
            check_newest_key_signs(record, now)?;
            if record.keys.len() >= KEYS_MAX {
                return Err(conflict(format!("there are {KEYS_MAX} keys already")));
            }
            record.keys.push(self.encrypt(&new)?);
            Ok(())
        })
        .await
    }

    /// Makes the tokens of all keys but the newest invalid at once.
    ///
    /// # Errors
    /// There is only one key, the newest does not sign yet, or the store is unavailable.
    pub async fn retire_earlier_keys(&self) -> Result<(), ApiError> {
        self.update_record(|record| {
            check_newest_key_signs(record, self.config.clock.now())?;
            let no_key = || {
                conflict("there is only one key: run `kontiki service-accounts rotate-key` first")
            };
            record.keys.last_mut().ok_or_else(no_key)?.retires_earlier = true;
            Ok(())
        })
        .await
    }

    /// Adds a key unless there is one since `time`, and retires the earlier ones.
    ///
    /// # Errors
    /// As the two steps. The call has to be repeated until the new key signs.
    pub async fn replace_keys_before(&self, time: Timestamp) -> Result<(), ApiError> {
        let stored = self
            .store
            .get(keys::SERVICE_ACCOUNT_KEYS, None)
            .map_err(|e| store_api_error(&e))?;
        let record = stored
            .map(|kv| parse(&kv.value))
            .transpose()
            .map_err(ApiError::internal)?;
        if record
            .and_then(|r| Some(r.keys.last()?.created))
            .is_none_or(|created| created < time)
        {
            self.rotate(None).await?;
        }
        self.retire_earlier_keys().await
    }

    /// Encrypts the stored keys again, with the key of the peer CA that issues now.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn rewrap_keys(&self) -> Result<(), ApiError> {
        self.update_record(|record| {
            for key in &mut record.keys {
                *key = self.encrypt(
                    &key.decrypt(&self.key_encryption_key)
                        .map_err(ApiError::internal)?,
                )?;
            }
            Ok(())
        })
        .await
    }

    /// Adds the keys and retirements from the record of a store that a restore has replaced.
    ///
    /// # Errors
    /// That record cannot be decrypted, or the store is unavailable.
    pub async fn merge_record(&self, former: &[u8]) -> Result<(), ApiError> {
        self.update_record(|record| {
            for key in parse(former).map_err(ApiError::internal)?.keys {
                let key = key
                    .decrypt(&self.key_encryption_key)
                    .map_err(ApiError::internal)?;
                match record.keys.iter().position(|k| k.created == key.created) {
                    Some(index) => record.keys[index].retires_earlier |= key.retires_earlier,
                    None => record.keys.push(self.encrypt(&key)?),
                }
            }
            record.keys.sort_by_key(|key| key.created);
            Ok(())
        })
        .await
    }

    /// Changes the stored record in one transaction.
    async fn update_record(
        &self,
        change: impl Fn(&mut KeysRecord) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let unavailable = |e: StoreError| store_api_error(&e);
        for _ in 0..TRIES_MAX {
            self.store.read_index().await.map_err(unavailable)?;
            let key = Bytes::from_static(keys::SERVICE_ACCOUNT_KEYS);
            let stored = self.store.get(&key, None).map_err(unavailable)?;
            let revision = stored.as_ref().map_or(Revision::ZERO, |kv| kv.mod_revision);
            let mut record = match &stored {
                Some(kv) => parse(&kv.value).map_err(ApiError::internal)?,
                None => KeysRecord {
                    version: VERSION,
                    keys: Vec::new(),
                },
            };
            change(&mut record)?;
            let value = serde_json::to_vec(&record).map_err(ApiError::internal)?;
            let txn = records::put_if_unchanged(key, revision, value.into());
            let outcome = self.store.txn(txn).await;
            if let TxnOutcome::Committed { .. } = outcome.map_err(unavailable)? {
                return Ok(());
            }
        }
        Err(conflict("the signing keys were modified concurrently"))
    }

    /// The key that a rotation adds.
    fn new_key(&self, key_pem: Option<&str>, now: Timestamp) -> Result<RotatedKey, ApiError> {
        let (tokens, _) = self.observer.get().ok_or_else(|| {
            ApiError::new(Reason::ServiceUnavailable, "the keys are not known yet")
        })?;
        let newest = tokens.keys().last().map(|key| key.algorithm);
        let key = match key_pem {
            Some(pem) => RotatedKey::from_pem(pem, now).map_err(|_| {
                ApiError::bad_request("the file has no unencrypted private key in PEM")
            })?,
            None if newest == Some(SignatureAlgorithm::Rs256) => {
                return Err(conflict(
                    "tokens are signed with RS256, and a generated key would change that to ES256: pass the new key with --key",
                ));
            }
            None => RotatedKey::generate(now)?,
        };
        tokens.check_new_key(&key)?;
        Ok(key)
    }

    fn encrypt(&self, key: &RotatedKey) -> Result<StoredKey, ApiError> {
        let encrypted = self.key_encryption_key.encrypt(PURPOSE, &key.pkcs8);
        Ok(StoredKey {
            created: key.created,
            retires_earlier: key.retires_earlier,
            encrypted: BASE64.encode(encrypted.map_err(ApiError::internal)?),
        })
    }
}

fn check_newest_key_signs(record: &KeysRecord, now: Timestamp) -> Result<(), ApiError> {
    let newest = record.keys.last().map(|k| k.created);
    let signs_from = newest.and_then(|t| t.checked_add(NEW_KEY_SIGNING_DELAY).ok());
    if let Some(time) = signs_from.filter(|t| *t > now) {
        let time = kontiki_api::object::time_text(time);
        return Err(conflict(format!(
            "the newest key was created a moment ago, and signs from {time} on"
        )));
    }
    Ok(())
}

fn conflict(why: impl Into<String>) -> ApiError {
    ApiError::new(Reason::Conflict, why)
}

fn parse(value: &[u8]) -> Result<KeysRecord, String> {
    let record: KeysRecord = serde_json::from_slice(value).map_err(|e| e.to_string())?;
    if record.version != VERSION {
        let version = record.version;
        return Err(format!(
            "the keys have version {version}, and this binary reads version {VERSION}"
        ));
    }
    Ok(record)
}

/// Passes changed keys to the token signer and verifier.
struct KeysObserver {
    key_encryption_key: WrappingKey,
    tokens: Arc<ServiceAccountTokens>,
}

impl KeysObserver {
    fn apply_record(&self, value: Option<&[u8]>) -> Result<(), String> {
        let record = value.map(parse).transpose()?;
        let stored = record.iter().flat_map(|r| &r.keys);
        let decrypted = stored.map(|key| key.decrypt(&self.key_encryption_key));
        let newer = decrypted.collect::<Result<Vec<_>, &str>>()?;
        let set = self.tokens.set_rotated_keys(&newer);
        set.map_err(|e| kontiki_base::error_chain(&e))
    }

    fn apply_or_log(&self, value: Option<&[u8]>) {
        if let Err(error) = self.apply_record(value) {
            tracing::error!(
                error,
                "cannot read the service account signing keys; keeping the current ones"
            );
        }
    }
}

impl Observer for KeysObserver {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, _: Revision) {
        let mut all = parts.into_iter().flatten();
        let found = all.find(|kv| kv.key == keys::SERVICE_ACCOUNT_KEYS);
        self.apply_or_log(found.as_ref().map(|kv| &*kv.value));
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        let mut changes = changes.iter().rev();
        if let Some(change) = changes.find(|c| c.key == keys::SERVICE_ACCOUNT_KEYS) {
            self.apply_or_log(change.value.as_deref());
        }
    }
}
