//! The stored format of encrypted objects (envelope encryption). No I/O.
//!
//! `[format][ID of the cluster's key][data key, encrypted with it][nonce][object, encrypted with
//! the data key]`. The object is in the format of [`stored`](crate::stored). Its storage
//! key is authenticated with it, so a value cannot be moved.
//!
//! Each master generates its own data keys and never stores them unencrypted. A nonce consists of a
//! counter and eight random bytes, so it does not repeat even if a virtual machine is rolled back.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kontiki_pki::encryption::{self, KEY_BYTES, KeyId, NONCE_AND_TAG_BYTES, random_bytes};
use kontiki_pki::{EncryptionKey, Error};
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};

use crate::stored;

const ID_BYTES: usize = 8;
/// Format, id and data key: the same for all values of a data key.
const HEADER_BYTES: usize = 1 + ID_BYTES + KEY_BYTES + NONCE_AND_TAG_BYTES;
/// The purpose (associated data) with which data keys are encrypted.
const PURPOSE: &[u8] = b"data key";

/// The part of a value that identifies its data key.
pub(super) type DataKeyHeader = [u8; HEADER_BYTES];

/// A value that cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecryptError {
    /// The cluster does not have the key.
    #[error("it needs encryption key {0}, which this cluster does not have")]
    UnknownKey(KeyId),
    /// Authentication failed: the value is corrupt or was moved from another storage key.
    #[error("it is damaged, or was moved here from another object")]
    Damaged,
}

impl From<encryption::DecryptError> for DecryptError {
    fn from(_: encryption::DecryptError) -> DecryptError {
        DecryptError::Damaged
    }
}

/// Whether a value of the store is encrypted.
pub(super) fn is_encrypted(value: &[u8]) -> bool {
    value.first() == Some(&stored::ENCRYPTED)
}

/// The key that encrypts the objects which one master writes.
pub(super) struct DataKey {
    header: DataKeyHeader,
    cipher: LessSafeKey,
    /// The counter for the next nonce. A data key encrypts at most 2^32 values.
    nonce_counter: AtomicU64,
}

impl DataKey {
    /// Generates a data key and encrypts it with the cluster's key.
    pub(super) fn generate(key: &EncryptionKey) -> Result<DataKey, Error> {
        let key_bytes: [u8; KEY_BYTES] = random_bytes()?;
        let mut header = [0; HEADER_BYTES];
        header[0] = stored::ENCRYPTED;
        header[1..=ID_BYTES].copy_from_slice(&key.id().0);
        header[1 + ID_BYTES..].copy_from_slice(&key.encrypt(PURPOSE, &key_bytes)?);
        Ok(DataKey {
            header,
            cipher: encryption::cipher(&key_bytes),
            nonce_counter: AtomicU64::new(0),
        })
    }

    /// The id of the cluster's key.
    pub(super) fn cluster_key_id(&self) -> KeyId {
        cluster_key_id(&self.header)
    }

    /// Encrypts an object for a storage key; `None` if this data key has reached its limit.
    pub(super) fn encrypt(
        &self,
        storage_key: &[u8],
        object: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let number = self.nonce_counter.fetch_add(1, Ordering::Relaxed);
        let Ok(number) = u32::try_from(number) else {
            return Ok(None);
        };
        let mut nonce = [0; NONCE_LEN];
        nonce[..4].copy_from_slice(&number.to_be_bytes());
        nonce[4..].copy_from_slice(&random_bytes::<8>()?);
        let mut out = Vec::with_capacity(HEADER_BYTES + NONCE_AND_TAG_BYTES + object.len());
        out.extend_from_slice(&self.header);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(object);
        let tag = self
            .cipher
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(storage_key),
                &mut out[HEADER_BYTES + NONCE_LEN..],
            )
            .expect("an object is shorter than the limit of AES-GCM");
        out.extend_from_slice(tag.as_ref());
        Ok(Some(out.into()))
    }
}

fn cluster_key_id(header: &DataKeyHeader) -> KeyId {
    let mut id = [0; ID_BYTES];
    id.copy_from_slice(&header[1..=ID_BYTES]);
    KeyId(id)
}

/// The parts of an encrypted value.
pub(super) struct EncryptedValue<'a> {
    pub(super) header: &'a DataKeyHeader,
    nonce: &'a [u8; NONCE_LEN],
    content: &'a [u8],
}

impl EncryptedValue<'_> {
    pub(super) fn parse(value: &[u8]) -> Result<EncryptedValue<'_>, DecryptError> {
        let (header, rest) = value.split_first_chunk().ok_or(DecryptError::Damaged)?;
        let (nonce, content) = rest.split_first_chunk().ok_or(DecryptError::Damaged)?;
        Ok(EncryptedValue {
            header,
            nonce,
            content,
        })
    }

    /// The id of the cluster's key.
    pub(super) fn cluster_key_id(&self) -> KeyId {
        cluster_key_id(self.header)
    }

    /// Decrypts the data key with the cluster's key.
    pub(super) fn decrypt_data_key(
        &self,
        key: &EncryptionKey,
    ) -> Result<LessSafeKey, DecryptError> {
        let key_bytes = key.decrypt(PURPOSE, &self.header[1 + ID_BYTES..])?;
        let key_bytes: [u8; KEY_BYTES] = key_bytes.try_into().map_err(|_| DecryptError::Damaged)?;
        Ok(encryption::cipher(&key_bytes))
    }

    /// Decrypts the object that is stored under this storage key.
    pub(super) fn decrypt(
        &self,
        cipher: &LessSafeKey,
        storage_key: &[u8],
    ) -> Result<Bytes, DecryptError> {
        let nonce = Nonce::assume_unique_for_key(*self.nonce);
        let mut object = self.content.to_vec();
        let plaintext = cipher.open_in_place(nonce, Aad::from(storage_key), &mut object);
        let length = plaintext.map_err(|_| DecryptError::Damaged)?.len();
        object.truncate(length);
        Ok(object.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_needs_the_same_storage_key_and_cluster_key() {
        let key = EncryptionKey::generate().expect("a key");
        let data_key = DataKey::generate(&key).expect("a data key");
        let encrypt = || data_key.encrypt(b"/a", b"object").expect("random numbers");
        let value = encrypt().expect("the first");
        assert!(is_encrypted(&value));
        let decrypt = |value: &[u8], key: &EncryptionKey, storage_key: &[u8]| {
            let value = EncryptedValue::parse(value)?;
            value.decrypt(&value.decrypt_data_key(key)?, storage_key)
        };
        assert_eq!(decrypt(&value, &key, b"/a").as_deref(), Ok(&b"object"[..]));
        assert_eq!(decrypt(&value, &key, b"/b"), Err(DecryptError::Damaged));
        let other = EncryptionKey::generate().expect("a key");
        assert_eq!(decrypt(&value, &other, b"/a"), Err(DecryptError::Damaged));
        for at in 1 + ID_BYTES..value.len() {
            let mut damaged = value.to_vec();
            damaged[at] ^= 1;
            let e = decrypt(&damaged, &key, b"/a").expect_err("damaged");
            assert_eq!(e, DecryptError::Damaged, "{at}");
            assert!(decrypt(&value[..at], &key, b"/a").is_err(), "{at}");
        }

        let nonce = |value: &Bytes| value.slice(HEADER_BYTES..HEADER_BYTES + 4);
        assert_ne!(nonce(&value), nonce(&encrypt().expect("the second")));
        data_key
            .nonce_counter
            .store(u32::MAX.into(), Ordering::Relaxed);
        assert!(encrypt().is_some());
        assert_eq!([encrypt(), encrypt()], [None, None]);
    }
}
