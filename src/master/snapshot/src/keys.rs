//! [`RecoveryKeys`]: the keys that open snapshots.

use std::path::{Path, PathBuf};

use kontiki_pki::{EncryptionKey, encryption};

use crate::error::{Result, SnapshotError};

/// The keys of a recovery file.
#[derive(Clone, Debug)]
pub struct RecoveryKeys {
    keys: Vec<EncryptionKey>,
    file: PathBuf,
    pub(crate) trusts_unencrypted: bool,
}

impl RecoveryKeys {
    /// Reads a recovery file. One that does not exist has no keys.
    ///
    /// # Errors
    /// The file cannot be read, or is no recovery file.
    pub fn read(file: &Path) -> Result<RecoveryKeys> {
        Ok(RecoveryKeys {
            keys: encryption::read_file(file)?,
            file: file.to_owned(),
            trusts_unencrypted: false,
        })
    }

    /// As [`RecoveryKeys::read`], for a file that the user has named.
    ///
    /// # Errors
    /// The file has no keys, or does not exist.
    pub fn read_existing(file: &Path) -> Result<RecoveryKeys> {
        let keys = Some(RecoveryKeys::read(file)?).filter(|read| !read.keys.is_empty());
        keys.ok_or_else(|| SnapshotError::NoRecoveryFile(file.to_owned()))
    }

    /// The keys, the newest first.
    pub fn keys(&self) -> &[EncryptionKey] {
        &self.keys
    }

    /// Adds a key at the end, unless it is there.
    #[must_use]
    pub fn with_key(mut self, key: EncryptionKey) -> RecoveryKeys {
        if !self.keys.contains(&key) {
            self.keys.push(key);
        }
        self
    }

    /// Sets whether an administrator vouches for a snapshot that no key authenticates.
    #[must_use]
    pub fn trusting_unencrypted(mut self, is_trusted: bool) -> RecoveryKeys {
        self.trusts_unencrypted = is_trusted;
        self
    }

    /// The content of a recovery file with these keys.
    pub fn file_text(&self) -> String {
        encryption::file_text(&self.keys)
    }

    pub(crate) fn find(&self, id: &str) -> Result<EncryptionKey> {
        let found = self.keys.iter().find(|key| key.id().to_string() == id);
        found.cloned().ok_or_else(|| SnapshotError::MissingKey {
            id: id.to_owned(),
            file: self.file.clone(),
        })
    }
}

impl From<EncryptionKey> for RecoveryKeys {
    fn from(key: EncryptionKey) -> RecoveryKeys {
        RecoveryKeys {
            keys: vec![key],
            file: encryption::RECOVERY_FILE.into(),
            trusts_unencrypted: false,
        }
    }
}
