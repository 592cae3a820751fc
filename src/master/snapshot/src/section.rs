//! Encodes and decodes the section of a snapshot that holds the cluster's keys and settings. It is
//! encrypted with the same key as the snapshot.

use bytes::Bytes;
use kontiki_membership::ClusterSettings;
use kontiki_pki::{ClusterKeys, EncryptionKey};
use serde::{Deserialize, Serialize};

use crate::error::{Result, SnapshotError};
use crate::keys::RecoveryKeys;

/// The format version of the content of a section.
const VERSION: u32 = 1;
/// The format version of an encrypted section.
const VERSION_ENCRYPTED: u32 = 2;
/// The purpose label that the encryption is bound to.
const PURPOSE: &[u8] = b"snapshot";

/// The keys and settings in a snapshot. With them, workers and clients accept the restored cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KeysAndSettingsSection {
    version: u32,
    /// The keys that all masters share.
    pub keys: ClusterKeys,
    /// The settings of the cluster.
    pub settings: ClusterSettings,
}

/// An encrypted [`KeysAndSettingsSection`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncryptedSection {
    version: u32,
    /// The id of the key.
    encryption_key: String,
    /// The encrypted section, in hex.
    content: String,
}

impl KeysAndSettingsSection {
    /// Serializes the section, encrypted with this key.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn encode(
        keys: &ClusterKeys,
        settings: &ClusterSettings,
        key: &EncryptionKey,
    ) -> Result<Bytes> {
        let section = serde_json::to_vec(&KeysAndSettingsSection {
            version: VERSION,
            keys: keys.clone(),
            settings: settings.clone(),
        })
        .expect("plain data");
        let content = key.encrypt(PURPOSE, &section)?;
        let encrypted = EncryptedSection {
            version: VERSION_ENCRYPTED,
            encryption_key: key.id().to_string(),
            content: hex::encode(content),
        };
        Ok(serde_json::to_vec(&encrypted).expect("plain data").into())
    }

    /// Decrypts a section with one of these keys, and validates its keys.
    ///
    /// # Errors
    /// Its key is missing, the section has another format version, or its keys are not
    /// usable.
    pub(crate) fn decode(bytes: &[u8], keys: &RecoveryKeys) -> Result<KeysAndSettingsSection> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let Versioned { version } = serde_json::from_slice(bytes).map_err(unusable)?;
        let content = if version == VERSION_ENCRYPTED {
            let encrypted: EncryptedSection = serde_json::from_slice(bytes).map_err(unusable)?;
            encrypted.decrypt(keys)?
        } else if kontiki_migrations::snapshot::is_section_in_clear(version) {
            bytes.to_vec()
        } else {
            return Err(SnapshotError::KeysVersion {
                version,
                supported: VERSION_ENCRYPTED,
            });
        };
        let mut section: KeysAndSettingsSection =
            serde_json::from_slice(&content).map_err(unusable)?;
        section.keys = ClusterKeys::from_json(&section.keys.to_json()).map_err(unusable)?;
        Ok(section)
    }
}

fn unusable(cause: impl std::error::Error + Send + Sync + 'static) -> SnapshotError {
    SnapshotError::UnusableKeys(Box::new(cause))
}

impl EncryptedSection {
    fn decrypt(&self, keys: &RecoveryKeys) -> Result<Vec<u8>> {
        let key = keys.find(&self.encryption_key)?;
        let digits = self.content.as_bytes().chunks(2);
        let bytes = digits.map(|d| u8::from_str_radix(std::str::from_utf8(d).ok()?, 16).ok());
        let content: Option<Vec<u8>> = bytes.collect();
        let content = content.ok_or(SnapshotError::DamagedKeys)?;
        key.decrypt(PURPOSE, &content)
            .map_err(SnapshotError::Decrypt)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_pki::encryption;

    use super::*;

    #[test]
    fn decoding_needs_the_key_that_encrypted_the_section() {
        let settings = ClusterSettings::fake();
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join(encryption::RECOVERY_FILE);
        let keys = ClusterKeys::create().expect("keys");
        let decode = |section: &[u8]| {
            KeysAndSettingsSection::decode(section, &RecoveryKeys::read(&file).expect("read"))
        };
        let key = EncryptionKey::generate().expect("a key");
        let encrypted = KeysAndSettingsSection::encode(&keys, &settings, &key).expect("written");
        assert!(!String::from_utf8_lossy(&encrypted).contains("PRIVATE"));

        let e = decode(&encrypted).expect_err("no key");
        let want = format!(
            "encrypted with key {}, which {} does not have",
            key.id(),
            file.display()
        );
        assert!(e.to_string().contains(&want), "{e}");
        encryption::add_to_file(&file, &[key]).expect("written");
        let section = decode(&encrypted).expect("read");
        assert_eq!((&section.keys, &section.settings), (&keys, &settings));
        let e = decode(br#"{"version": 3}"#).expect_err("newer");
        assert!(
            e.to_string().contains("use the version that created it"),
            "{e}"
        );
    }
}
