//! Reads all Secrets from the store to report how many each key encrypts, and deletes Secrets that
//! cannot be decrypted on request.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::object::time_text;
use kontiki_api::{ApiError, Reason};
use kontiki_base::run_cpu_bound;
use kontiki_raft::{Op, Precondition, Range, StoreError, Txn, TxnOutcome};
use serde::Serialize;

use super::value::{self, EncryptedValue};
use super::{ENCRYPTED_PREFIXES, EncryptedStore};
use crate::keys;
use crate::store_error::store_api_error;

/// The number of objects that are read at a time.
const PAGE_OBJECTS: usize = 256;
/// The maximum number of unreadable Secrets that the status names.
const UNREADABLE_NAMES_MAX: usize = 100;

/// The state of the encryption.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EncryptionStatus {
    /// The keys, the newest first; none until a new cluster has created one.
    pub keys: Vec<KeyStatus>,
    /// Whether objects are still to be encrypted with the newest key.
    pub is_rewriting: bool,
    /// The number of Secrets that are not encrypted.
    pub unencrypted: u64,
    /// The number of Secrets that cannot be decrypted.
    pub unreadable: u64,
    /// The first unreadable Secrets, as `NAMESPACE/NAME`.
    pub unreadable_names: Vec<String>,
    /// The member ids of the masters with a copy of all keys.
    #[serde(skip)]
    pub members_with_all_keys: BTreeSet<u64>,
}

/// The status of one encryption key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyStatus {
    /// Its id.
    pub id: String,
    /// When it was created.
    pub created: String,
    /// The number of Secrets that it encrypts.
    pub secrets: u64,
}

impl EncryptedStore {
    /// The state of the encryption. Reads all Secrets.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn status(&self) -> Result<EncryptionStatus, ApiError> {
        let read_index = self.store.read_index().await;
        read_index.map_err(|e| store_api_error(&e))?;
        run_cpu_bound(|| self.read_status()).map_err(|e| store_api_error(&e))
    }

    fn read_status(&self) -> Result<EncryptionStatus, StoreError> {
        let current = self.keyring.reload()?;
        // The cluster's encryption keys, as they are stored.
        let record = &current.record;
        let mut status = EncryptionStatus::default();
        let mut secrets_by_key: BTreeMap<String, u64> = BTreeMap::new();
        for resource in ENCRYPTED_PREFIXES {
            let mut range = Range::prefix(*resource);
            loop {
                let page = self.store.range(range.clone(), None, PAGE_OBJECTS)?;
                for kv in &page.kvs {
                    if !value::is_encrypted(&kv.value) {
                        status.unencrypted += 1;
                    } else if self.keyring.decrypt(&kv.key, &kv.value).is_err() {
                        status.unreadable += 1;
                        let name = keys::split(&kv.key).map_or("", |(_, object_key)| object_key);
                        if status.unreadable_names.len() < UNREADABLE_NAMES_MAX {
                            status.unreadable_names.push(name.to_owned());
                        }
                    } else if let Ok(value) = EncryptedValue::parse(&kv.value) {
                        *secrets_by_key
                            .entry(value.cluster_key_id().to_string())
                            .or_default() += 1;
                    }
                }
                match page.kvs.last() {
                    Some(last) if page.more => range = range.after(&last.key),
                    _ => break,
                }
            }
        }
        let keys = record.keys.iter().map(|key| KeyStatus {
            id: key.id.clone(),
            created: time_text(key.created),
            secrets: secrets_by_key.get(&key.id).copied().unwrap_or(0),
        });
        status.keys = keys.collect();
        status.is_rewriting = !record.keys.is_empty() && record.rewritten_at.is_none();
        // Each master stores the ids of the keys that it has under its member id. The limit 0 reads
        // all of these entries.
        let masters = Range::prefix(keys::ENCRYPTION_MASTERS);
        for kv in self.store.range(masters, None, 0)?.kvs {
            let text = String::from_utf8_lossy(&kv.value);
            let key_ids: BTreeSet<&str> = text.split(' ').collect();
            let id =
                String::from_utf8_lossy(&kv.key[keys::ENCRYPTION_MASTERS.len()..]).into_owned();
            if let Ok(id) = u64::from_str_radix(&id, 16)
                && record.keys.iter().all(|k| key_ids.contains(k.id.as_str()))
            {
                status.members_with_all_keys.insert(id);
            }
        }
        Ok(status)
    }

    /// Removes a Secret that cannot be decrypted from the store; the API cannot delete it.
    ///
    /// # Errors
    /// The Secret does not exist, or it can be decrypted.
    pub async fn discard_unreadable(&self, namespace: &str, name: &str) -> Result<(), ApiError> {
        let read_index = self.store.read_index().await;
        read_index.map_err(|e| store_api_error(&e))?;
        let key = keys::object(&keys::resource_prefix("", "secrets"), namespace, name);
        let stored = self
            .store
            .get(&key, None)
            .map_err(|e| store_api_error(&e))?;
        let Some(stored) = stored else {
            let why = format!("there is no Secret {namespace}/{name}");
            return Err(ApiError::new(Reason::NotFound, why));
        };
        let conflict = |why: &str| ApiError::new(Reason::Conflict, why);
        if !value::is_encrypted(
            &self
                .keyring
                .decrypt_or_return_unchanged(&key, &stored.value),
        ) {
            return Err(conflict(
                "this Secret can be decrypted: delete it through the API",
            ));
        }
        let revision = stored.mod_revision;
        let preconditions = vec![Precondition::ModRevision {
            key: key.clone(),
            revision,
        }];
        let ops = vec![Op::Delete { key }];
        let outcome = self.store.txn(Txn { preconditions, ops }).await;
        match outcome.map_err(|e| store_api_error(&e))? {
            TxnOutcome::Committed { .. } => Ok(()),
            TxnOutcome::PreconditionFailed { .. } => {
                Err(conflict("this Secret was modified concurrently"))
            }
        }
    }
}
