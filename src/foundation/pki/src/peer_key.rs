//! [`PeerKey`]: the key that identifies one master to the others.

use std::path::PathBuf;

use rcgen::{KeyPair, PublicKeyData};

use crate::ca::{Ca, CertificateProfile, Identity, generate_key, pin_of_public_key};
use crate::files::ReadableBy;
use crate::{Error, files};

/// The private key of one master. The Raft membership has its pin, so unlike other keys it cannot
/// be replaced, and is stored in several files.
pub struct PeerKey(KeyPair);

impl std::fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("PeerKey").field(&self.pin()).finish()
    }
}

impl PeerKey {
    /// Reads the first of these files that is whole; without one, generates a key. Writes nothing.
    ///
    /// # Errors
    /// A file exists but cannot be read, or no key can be generated.
    pub fn load_or_generate(copies: &[PathBuf]) -> Result<PeerKey, Error> {
        for path in copies {
            let pem = files::read_unless_damaged(path)?;
            if let Some(key) = pem.and_then(|pem| KeyPair::from_pem(&pem).ok()) {
                return Ok(PeerKey(key));
            }
        }
        generate_key().map(PeerKey).map_err(|_| Error::Random)
    }

    /// Writes the files that do not have this key. One file is enough, so that a master starts with
    /// a full disk.
    ///
    /// # Errors
    /// No file has the key.
    pub fn save(&self, copies: &[PathBuf]) -> Result<(), Error> {
        let pem = self.0.serialize_pem();
        let written = copies
            .iter()
            .map(|path| files::write(path, &pem, ReadableBy::Owner));
        written.reduce(Result::or).unwrap_or(Ok(()))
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

    #[test]
    fn the_key_outlasts_damage_to_either_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let copies = ["a", "b"].map(|name| dir.path().join(name));
        let start = || {
            let key = PeerKey::load_or_generate(&copies).expect("a key");
            key.save(&copies).expect("saved");
            key
        };
        let pin = start().pin();
        for (file, content) in [(0, &b"half"[..]), (1, b""), (0, &[0xff])] {
            std::fs::write(&copies[file], content).expect("written");
            assert_eq!(start().pin(), pin);
        }
        let ca = Ca::create("peers").expect("a CA");
        let identity = start().certify(&ca, &CertificateProfile::peer("m1", &[]));
        let certified = crate::ca::public_key_pin(&identity.expect("issued").cert_pem);
        assert_eq!(certified.expect("a pin"), pin);
    }
}
