//! [`EncryptionKey`]: the key for a cluster's encryption at rest. Also reads and writes the
//! recovery file, which has the keys of snapshots.
//!
//! Keys encrypt with AES-256-GCM and a random nonce. They encrypt only other keys and large
//! chunks of snapshots, never individual objects, so that one key uses far too few nonces for a
//! collision.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};

use crate::files::ReadableBy;
use crate::{Error, files, tls};

/// The name of the recovery file.
pub const RECOVERY_FILE: &str = "recovery.key";
/// The length of a key, in bytes.
pub const KEY_BYTES: usize = 32;
/// The size that encryption adds, in bytes: nonce and tag.
pub const NONCE_AND_TAG_BYTES: usize = NONCE_LEN + 16;
/// The maximum number of keys in a file.
const FILE_KEYS_MAX: usize = 1000;
const FILE_HEADER: &str = "\
# The recovery file of a Kontiki cluster. No snapshot can be restored without it, and with a snapshot it gives full access to the cluster.
# Keep it safe, and not beside the snapshots. Each line is: format, id, key. The newest key is first.
";
const FORMAT: &str = "kontiki-v1";

/// The id of a key. It is derived from the key, so that it also identifies a damaged copy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for KeyId {
    type Err = Error;

    fn from_str(text: &str) -> Result<KeyId, Error> {
        let id = u64::from_str_radix(text, 16).ok();
        let id = id.filter(|_| text.len() == 16 && !text.starts_with('+'));
        id.map(|id| KeyId(id.to_be_bytes())).ok_or(Error::Parse {
            what: "id of an encryption key",
            why: "it does not have 16 hex digits".into(),
        })
    }
}

/// The error for content that a key cannot decrypt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is damaged, or was encrypted for another purpose")]
pub struct DecryptError;

/// A key with its id.
#[derive(Clone)]
pub struct EncryptionKey {
    id: KeyId,
    bytes: [u8; KEY_BYTES],
    cipher: LessSafeKey,
}

impl fmt::Debug for EncryptionKey {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("EncryptionKey");
        out.field("id", &self.id).finish_non_exhaustive()
    }
}

impl PartialEq for EncryptionKey {
    fn eq(&self, other: &EncryptionKey) -> bool {
        self.id == other.id
    }
}

impl From<[u8; KEY_BYTES]> for EncryptionKey {
    fn from(bytes: [u8; KEY_BYTES]) -> EncryptionKey {
        let digest = Sha256::new()
            .chain_update("kontiki encryption key")
            .chain_update(bytes)
            .finalize();
        let mut id = [0; 8];
        id.copy_from_slice(&digest[..8]);
        EncryptionKey {
            id: KeyId(id),
            bytes,
            cipher: cipher(&bytes),
        }
    }
}

/// AES-256-GCM with this key. The caller provides the nonces.
///
/// # Panics
/// Never: the key has the right length.
pub fn cipher(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 32 bytes"))
}

/// Returns random bytes.
///
/// # Errors
/// The system's random number generator fails.
pub fn random_bytes<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| Error::Random)
}

impl EncryptionKey {
    /// Generates a key.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn generate() -> Result<EncryptionKey, Error> {
        random_bytes().map(EncryptionKey::from)
    }

    /// Derives a key for one purpose from a private key.
    ///
    /// # Errors
    /// The text is not a private key.
    ///
    /// # Panics
    /// Never: the length is supported.
    pub fn derive(private_key_pem: &str, purpose: &str) -> Result<EncryptionKey, Error> {
        let secret = tls::private_key(private_key_pem)?;
        let secret = Salt::new(HKDF_SHA256, b"kontiki").extract(secret.secret_der());
        let mut bytes = [0; KEY_BYTES];
        secret
            .expand(&[purpose.as_bytes()], HKDF_SHA256)
            .and_then(|derived| derived.fill(&mut bytes))
            .expect("HKDF-SHA-256 gives 32 bytes");
        Ok(EncryptionKey::from(bytes))
    }

    /// The key of a cluster's snapshots until it is replaced. It follows from the key of the CA, so
    /// that the recovery file can be written before any master runs.
    ///
    /// # Errors
    /// The text is not a private key.
    pub fn first_recovery_key(ca_key_pem: &str) -> Result<EncryptionKey, Error> {
        EncryptionKey::derive(ca_key_pem, "recovery")
    }

    /// The id.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// The key itself.
    pub fn expose(&self) -> &[u8; KEY_BYTES] {
        &self.bytes
    }

    /// Encrypts the content. Decryption needs the same `purpose`.
    ///
    /// # Errors
    /// The system's random number generator fails.
    ///
    /// # Panics
    /// The content has more than 64 GiB.
    pub fn encrypt(&self, purpose: &[u8], content: &[u8]) -> Result<Vec<u8>, Error> {
        let nonce: [u8; NONCE_LEN] = random_bytes()?;
        let mut out = Vec::with_capacity(content.len() + NONCE_AND_TAG_BYTES);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(content);
        let (nonce, aad) = (Nonce::assume_unique_for_key(nonce), Aad::from(purpose));
        let encrypted = &mut out[NONCE_LEN..];
        let tag = self
            .cipher
            .seal_in_place_separate_tag(nonce, aad, encrypted)
            .expect("the content is within the size limit of AES-GCM");
        out.extend_from_slice(tag.as_ref());
        Ok(out)
    }

    /// Decrypts what [`EncryptionKey::encrypt`] returned.
    ///
    /// # Errors
    /// The content is damaged, or has another key or purpose.
    pub fn decrypt(&self, purpose: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let (nonce, content) = encrypted.split_at_checked(NONCE_LEN).ok_or(DecryptError)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| DecryptError)?;
        let mut content = content.to_vec();
        let plaintext = self
            .cipher
            .open_in_place(nonce, Aad::from(purpose), &mut content);
        let bytes = plaintext.map_err(|_| DecryptError)?.len();
        content.truncate(bytes);
        Ok(content)
    }
}

/// Encrypts other keys in the store. It is derived from the key of the peer CA, which only masters
/// have; during a rotation from those of both peer CAs.
#[derive(Clone, Debug)]
pub struct WrappingKey(Vec<EncryptionKey>);

impl WrappingKey {
    /// Derives the key for one purpose. The first private key encrypts, and all decrypt.
    ///
    /// # Errors
    /// A text is not a private key.
    ///
    /// # Panics
    /// There is no key.
    pub fn derive(private_keys_pem: &[String], purpose: &str) -> Result<WrappingKey, Error> {
        assert!(!private_keys_pem.is_empty(), "a cluster has a peer CA");
        let keys = private_keys_pem
            .iter()
            .map(|pem| EncryptionKey::derive(pem, purpose));
        keys.collect::<Result<_, _>>().map(WrappingKey)
    }

    /// As [`EncryptionKey::encrypt`].
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn encrypt(&self, purpose: &[u8], content: &[u8]) -> Result<Vec<u8>, Error> {
        self.0[0].encrypt(purpose, content)
    }

    /// As [`EncryptionKey::decrypt`].
    ///
    /// # Errors
    /// The content is damaged, or has another key or purpose.
    pub fn decrypt(&self, purpose: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let mut results = self.0.iter().map(|key| key.decrypt(purpose, encrypted));
        results.find_map(Result::ok).ok_or(DecryptError)
    }
}

/// Reads the keys in a file, newest first; empty if the file does not exist.
///
/// # Errors
/// The file cannot be read, or has a line that is not a key.
pub fn read_file(path: &Path) -> Result<Vec<EncryptionKey>, Error> {
    let text = files::read(path)?.unwrap_or_default();
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, l)| !l.is_empty() && !l.starts_with('#'));
    let keys = lines.map(|(i, line)| {
        parse_line(line).map_err(|why| Error::Malformed {
            path: path.display().to_string(),
            why: format!("line {}: {why}", i + 1),
        })
    });
    keys.collect()
}

fn parse_line(line: &str) -> Result<EncryptionKey, String> {
    let parts: Vec<&str> = line.split_whitespace().collect();
    let [format, id, key] = parts[..] else {
        return Err("expected three fields separated by spaces".into());
    };
    if format != FORMAT {
        return Err(format!("{format:?} is not {FORMAT}"));
    }
    let id: KeyId = id.parse().map_err(|e: Error| e.to_string())?;
    let key = BASE64.decode(key).ok().and_then(|b| b.try_into().ok());
    let key: [u8; KEY_BYTES] = key.ok_or("the key is not 32 bytes as base64")?;
    let key = EncryptionKey::from(key);
    if key.id != id {
        return Err(format!("the key does not belong to id {id}"));
    }
    Ok(key)
}

/// Prepends keys to a file that only its owner can read. Returns whether the file has changed.
///
/// # Errors
/// The file is not usable, or cannot be written. It is left unchanged.
pub fn add_to_file(path: &Path, keys: &[EncryptionKey]) -> Result<bool, Error> {
    let before = read_file(path)?;
    let mut all = keys.to_vec();
    all.extend(before.iter().filter(|k| !keys.contains(k)).cloned());
    all.truncate(FILE_KEYS_MAX);
    if all == before {
        return Ok(false);
    }
    files::write(path, &file_text(&all), ReadableBy::Owner)?;
    Ok(true)
}

/// The content of a recovery file with these keys.
pub fn file_text(keys: &[EncryptionKey]) -> String {
    let mut text = FILE_HEADER.to_owned();
    for key in keys {
        text += &format!("{FORMAT} {} {}\n", key.id, BASE64.encode(key.bytes));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn content_is_decrypted_with_the_same_key_and_purpose_only() {
        let key = EncryptionKey::generate().expect("a key");
        let encrypted = key.encrypt(b"p", b"content").expect("encrypted");
        assert_eq!(encrypted.len(), 7 + NONCE_AND_TAG_BYTES);
        assert_eq!(
            key.decrypt(b"p", &encrypted).as_deref(),
            Ok(&b"content"[..])
        );
        assert_eq!(key.decrypt(b"q", &encrypted), Err(DecryptError));
        let other = EncryptionKey::generate().expect("a key");
        assert_eq!(other.decrypt(b"p", &encrypted), Err(DecryptError));
        assert_eq!(key.decrypt(b"p", &encrypted[..20]), Err(DecryptError));
        assert_eq!(key.decrypt(b"p", b""), Err(DecryptError));
        assert_ne!(encrypted, key.encrypt(b"p", b"content").expect("encrypted"));
        assert!(!format!("{key:?}").contains(&BASE64.encode(key.expose())));
    }

    #[test]
    fn derived_keys_depend_on_secret_and_purpose() {
        let pem = || crate::Ca::create("a").expect("a CA").key_pem().to_owned();
        let (one, two) = (pem(), pem());
        let id = |pem: &str, purpose| EncryptionKey::derive(pem, purpose).expect("derived").id();
        assert_eq!(id(&one, "p"), id(&one.replace('\n', "\r\n"), "p"));
        assert_ne!(id(&one, "p"), id(&one, "q"));
        assert_ne!(id(&one, "p"), id(&two, "p"));
        assert!(EncryptionKey::derive("no key", "p").is_err());
    }

    #[test]
    fn the_file_keeps_earlier_keys() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(RECOVERY_FILE);
        assert_eq!(read_file(&path).expect("none"), []);
        let [a, b] = [0, 1].map(|_| EncryptionKey::generate().expect("a key"));
        assert!(add_to_file(&path, std::slice::from_ref(&a)).expect("written"));
        assert!(!add_to_file(&path, std::slice::from_ref(&a)).expect("the same"));
        assert!(add_to_file(&path, std::slice::from_ref(&b)).expect("written"));
        let keys = read_file(&path).expect("read");
        assert_eq!(keys, [b, a.clone()]);
        assert_eq!(keys[1].expose(), a.expose());
        let mode = std::fs::metadata(&path)
            .expect("there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);

        let text = std::fs::read_to_string(&path).expect("text");
        let damaged = text.replace(&a.id().to_string(), "0123456789abcdef");
        std::fs::write(&path, damaged).expect("written");
        let e = add_to_file(&path, &[a]).expect_err("damaged").to_string();
        assert!(
            e.contains("line 4: the key does not belong to id 0123456789abcdef"),
            "{e}"
        );
    }
}
