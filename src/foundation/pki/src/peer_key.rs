//! [`PeerKey`]: the key that identifies one master to the others.

use std::path::PathBuf;

use rcgen::{KeyPair, PublicKeyData};

use crate::ca::{Ca, CertificateProfile, Identity, generate_key, pin_of_public_key};
use crate::files::ReadableBy;
use crate::{ClusterKeys, EncryptionKey, Error, WrappingKey, files};

const PURPOSE: &str = "peer key";
const ENCRYPTED_PREFIX: &str = "kontiki-encrypted-v1 ";

/// The copies of a [`PeerKey`].
#[derive(Clone, Debug)]
pub struct PeerKeyFiles {
    /// Beside the store, encrypted with the cluster's keys; earlier versions wrote PEM. It has
    /// precedence, as a lost `pki` directory may be replaced by that of another master.
    pub encrypted: PathBuf,
    /// Beside the cluster's keys, as PEM.
    pub plain: PathBuf,
}

fn decrypt(text: &str, peer_ca_keys_pem: &[String]) -> Option<String> {
    let encrypted = hex::decode(text.strip_prefix(ENCRYPTED_PREFIX)?.trim()).ok()?;
    let key = WrappingKey::derive(peer_ca_keys_pem, PURPOSE).ok()?;
    String::from_utf8(key.decrypt(PURPOSE.as_bytes(), &encrypted).ok()?).ok()
}

/// The private key of one master. The Raft membership has its pin, so unlike other keys it cannot
/// be replaced, and is stored in several files.
pub struct PeerKey(KeyPair);

impl std::fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("PeerKey").field(&self.pin()).finish()
    }
}

impl PeerKey {
    /// Generates a key.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn generate() -> Result<PeerKey, Error> {
        generate_key().map(PeerKey).map_err(|_| Error::Random)
    }

    /// Reads the first copy that is whole; without one, generates a key. Writes nothing.
    ///
    /// # Errors
    /// A file exists but cannot be read, or no key can be generated.
    pub fn load_or_generate(
        copies: &PeerKeyFiles,
        keys: Option<&ClusterKeys>,
    ) -> Result<PeerKey, Error> {
        for path in [&copies.encrypted, &copies.plain] {
            let text = files::read_unless_damaged(path)?.unwrap_or_default();
            let decrypted = keys.and_then(|keys| decrypt(&text, &keys.peer_ca_keys_pem()));
            if let Ok(key) = KeyPair::from_pem(&decrypted.unwrap_or(text)) {
                return Ok(PeerKey(key));
            }
        }
        PeerKey::generate()
    }

    /// Writes the files that do not have this key. One file is enough, so that a master starts with
    /// a full disk; the result then has the error of the other.
    ///
    /// # Errors
    /// No file has the key.
    pub fn save(&self, copies: &PeerKeyFiles, keys: &ClusterKeys) -> Result<Option<Error>, Error> {
        let pem = self.0.serialize_pem();
        // Only the issuing CA counts, so that the file follows a rotation.
        let issuing = std::slice::from_ref(&keys.peer_ca_key_pem);
        let mut text = files::read_unless_damaged(&copies.encrypted)?.unwrap_or_default();
        if decrypt(&text, issuing).as_ref() != Some(&pem) {
            let key = EncryptionKey::derive(&keys.peer_ca_key_pem, PURPOSE)?;
            let encrypted = key.encrypt(PURPOSE.as_bytes(), pem.as_bytes())?;
            text = format!("{ENCRYPTED_PREFIX}{}\n", hex::encode(encrypted));
        }
        let plain = files::write(&copies.plain, &pem, ReadableBy::Owner);
        match (
            plain,
            files::write(&copies.encrypted, &text, ReadableBy::Owner),
        ) {
            (Err(e), Err(_)) => Err(e),
            (plain, encrypted) => Ok(plain.and(encrypted).err()),
        }
    }

    /// `sha256:` and the hex SHA-256 of the DER public key info.
    pub fn pin(&self) -> String {
        pin_of_public_key(&self.0.subject_public_key_info())
    }

    /// Issues a certificate for this key.
    ///
    /// # Errors
    /// A name is not valid, or signing failed.
    pub fn certify(&self, ca: &Ca, profile: &CertificateProfile) -> Result<Identity, Error> {
        ca.issue_for_key(profile, &self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copies_in(dir: &tempfile::TempDir) -> PeerKeyFiles {
        PeerKeyFiles {
            encrypted: dir.path().join("a"),
            plain: dir.path().join("b"),
        }
    }

    fn load_and_save(copies: &PeerKeyFiles, keys: &ClusterKeys) -> PeerKey {
        let key = PeerKey::load_or_generate(copies, Some(keys)).expect("a key");
        assert!(key.save(copies, keys).expect("saved").is_none());
        key
    }

    #[test]
    fn the_copy_beside_the_store_needs_the_clusters_keys_and_follows_their_rotation() {
        let dir = tempfile::tempdir().expect("a directory");
        let copies = copies_in(&dir);
        let mut keys = ClusterKeys::create().expect("keys");
        let [own, other] = [(); 2].map(|()| PeerKey::generate().expect("a key"));
        // As earlier versions write and read the files.
        let write = |path: &PathBuf, key: &PeerKey| std::fs::write(path, key.0.serialize_pem());
        let read = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).expect("read");
            KeyPair::from_pem(&text).ok().map(|key| PeerKey(key).pin())
        };
        write(&copies.encrypted, &own).expect("written");
        for _ in 0..5 {
            write(&copies.plain, &other).expect("written");
            assert_eq!(load_and_save(&copies, &keys).pin(), own.pin());
            assert_eq!(read(&copies.encrypted), None);
            assert_eq!(read(&copies.plain), Some(own.pin()));
            keys = keys.in_next_phase(false).expect("rotated");
        }
    }

    #[test]
    fn the_key_outlasts_damage_to_either_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let copies = copies_in(&dir);
        let keys = ClusterKeys::create().expect("keys");
        let start = || load_and_save(&copies, &keys);
        let pin = start().pin();
        for (file, content) in [("a", &b"half"[..]), ("b", b""), ("a", &[0xff])] {
            std::fs::write(dir.path().join(file), content).expect("written");
            assert_eq!(start().pin(), pin);
        }
        let ca = Ca::create("peers").expect("a CA");
        let identity = start().certify(&ca, &CertificateProfile::peer("m1", &[]));
        let certified = crate::ca::public_key_pin(&identity.expect("issued").cert_pem);
        assert_eq!(certified.expect("a pin"), pin);
    }
}
