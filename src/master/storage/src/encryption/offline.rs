//! [`ObjectDecoder`]: reads the objects of a snapshot or of a stopped store, without an API server.
//! [`ObjectEncoder`] encrypts those of a store that is being created.

use std::fmt;

use bytes::Bytes;
use kontiki_json::Value;
use kontiki_pki::EncryptionKey;
use kontiki_raft::Revision;

use super::keyring;
use super::value::{self, DataKey, DecryptError, EncryptedValue};
use crate::{keys, stored};

/// The resource, namespace and name of a stored object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredObjectName<'a> {
    /// The API group; `core` for the core group.
    pub group: &'a str,
    /// The plural name of the resource.
    pub resource: &'a str,
    /// Empty for a cluster-scoped object.
    pub namespace: &'a str,
    /// The name.
    pub name: &'a str,
}

impl<'a> StoredObjectName<'a> {
    fn parse(key: &'a [u8]) -> Option<StoredObjectName<'a>> {
        let (prefix, rest) = keys::split(key)?;
        let prefix = prefix.strip_prefix(keys::OBJECTS_PREFIX)?;
        let (group, resource) = prefix.trim_end_matches('/').split_once('/')?;
        let (namespace, name) = keys::split_namespaced_name(rest);
        Some(StoredObjectName {
            group,
            resource,
            namespace,
            name,
        })
    }
}

impl fmt::Display for StoredObjectName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = keys::namespaced_name(self.namespace, self.name);
        write!(f, "{} {name}", self.resource)
    }
}

/// No Secret of the state can be decrypted.
#[derive(Debug, thiserror::Error)]
#[error("the cluster's encryption keys are not usable: {0}")]
pub struct UnreadableKeys(String);

/// Decodes the values of a store, which it gets in the order of their keys. In that order the
/// cluster's encryption keys precede all objects.
#[derive(Debug)]
pub struct ObjectDecoder {
    key_encryption_key: kontiki_pki::WrappingKey,
    keys: Result<Vec<EncryptionKey>, UnreadableKeys>,
}

impl ObjectDecoder {
    /// A decoder for the state of the cluster with this peer CA.
    ///
    /// # Errors
    /// The text is not a private key.
    pub fn new(peer_ca_keys_pem: &[String]) -> Result<ObjectDecoder, kontiki_pki::Error> {
        Ok(ObjectDecoder {
            key_encryption_key: keyring::key_encryption_key(peer_ca_keys_pem)?,
            keys: Ok(Vec::new()),
        })
    }

    /// Takes the next key and value. Returns the name if it is an object.
    pub fn observe<'a>(&mut self, key: &'a [u8], value: &[u8]) -> Option<StoredObjectName<'a>> {
        if key == keys::ENCRYPTION_KEYS_RECORD {
            let decrypt = |key: &keyring::StoredKey| key.decrypt(&self.key_encryption_key);
            let keys = keyring::parse(value).and_then(|r| r.keys.iter().map(decrypt).collect());
            self.keys = keys.map_err(UnreadableKeys);
        }
        StoredObjectName::parse(key)
    }

    /// The object, without a resourceVersion; `None` if it is damaged or cannot be decrypted.
    pub fn decode(&self, key: &[u8], value: &[u8]) -> Option<Value> {
        let decrypted = value::is_encrypted(value).then(|| self.decrypt(key, value));
        let decrypted = decrypted.transpose().ok()?;
        let json = stored::json(decrypted.as_deref().unwrap_or(value)).ok()?;
        // `try_parse` does not look into nested objects.
        serde_json::from_slice::<serde::de::IgnoredAny>(json).ok()?;
        stored::try_parse(&Bytes::copy_from_slice(json)).ok()
    }

    fn decrypt(&self, storage_key: &[u8], value: &[u8]) -> Result<Bytes, DecryptError> {
        let value = EncryptedValue::parse(value)?;
        let id = value.cluster_key_id();
        let key = self.keys.iter().flatten().find(|key| key.id() == id);
        let cipher = value.decrypt_data_key(key.ok_or(DecryptError::UnknownKey(id))?)?;
        value.decrypt(&cipher, storage_key)
    }

    /// Ends the reading.
    ///
    /// # Errors
    /// The state has encryption keys that could not be read.
    pub fn finish(self) -> Result<(), UnreadableKeys> {
        self.keys.map(drop)
    }
}

/// Encrypts the objects of a store that is being created, with the first key of its cluster.
pub struct ObjectEncoder {
    stored_key: keyring::StoredKey,
    data_key: DataKey,
}

impl ObjectEncoder {
    /// Generates the key for the cluster with this peer CA.
    ///
    /// # Errors
    /// The text is not a private key, or the system's random number generator fails.
    pub fn new(peer_ca_keys_pem: &[String]) -> Result<ObjectEncoder, kontiki_pki::Error> {
        let key = EncryptionKey::generate()?;
        let wrapping = keyring::key_encryption_key(peer_ca_keys_pem)?;
        Ok(ObjectEncoder {
            stored_key: keyring::StoredKey::wrap(&key, jiff::Timestamp::now(), &wrapping)?,
            data_key: DataKey::generate(&key)?,
        })
    }

    /// The value under which an encoded object is stored.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn encrypt_if_needed(
        &self,
        key: &[u8],
        object: Bytes,
    ) -> Result<Bytes, kontiki_pki::Error> {
        if !super::has_encrypted_prefix(key) {
            return Ok(object);
        }
        let encrypted = self.data_key.encrypt(key, &object)?;
        Ok(encrypted.expect("no store has 2^32 objects"))
    }

    /// The key and the value of the record with the cluster's key, for a store that begins at this
    /// revision.
    pub fn keys_record(&self, revision: Revision) -> (Bytes, Bytes) {
        let record = keyring::KeysRecord::new(vec![self.stored_key.clone()], Some(revision.0));
        let key = Bytes::from_static(keys::ENCRYPTION_KEYS_RECORD);
        (key, record.encode())
    }
}
