//! Decrypts values with the old API server's EncryptionConfiguration.
//!
//! An encrypted value begins with `k8s:enc:PROVIDER:v1:KEY:`. All keys of that provider and name
//! are tried, whichever resources they are configured for.

use std::fmt;
use std::path::Path;

use aes::cipher::consts::U16;
use aes::cipher::{BlockCipherDecrypt, KeyInit, KeyIvInit, StreamCipher};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use poly1305::Poly1305;
use ring::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use salsa20::XSalsa20;
use serde::Deserialize;

use crate::error::{ImportError, Result, io_error};
use crate::findings::{Blocker, DecryptionProblem};
use crate::name::ObjectName;
use crate::object::has_known_encoding;

const PREFIX: &[u8] = b"k8s:enc:";
const AES_BLOCK_BYTES: usize = 16;
/// How much of a value is searched for the name of an unknown key.
const HEADER_BYTES_MAX: usize = 256;

/// The old API server's EncryptionConfiguration. The default has no keys.
#[derive(Debug, Default)]
pub struct OldEncryption {
    keys: Vec<Key>,
    kms_providers: Vec<String>,
    /// Those whose first provider encrypts.
    encrypted_resources: Vec<String>,
}

struct Key {
    cipher: Cipher,
    /// What its values begin with.
    prefix: String,
    secret: Vec<u8>,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.prefix)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cipher {
    AesCbc,
    AesGcm,
    Secretbox,
}

#[derive(Deserialize)]
struct Configuration {
    kind: String,
    resources: Vec<ResourceConfiguration>,
}

#[derive(Deserialize)]
struct ResourceConfiguration {
    resources: Vec<String>,
    providers: Vec<Provider>,
}

#[derive(Deserialize)]
struct Provider {
    aescbc: Option<Keys>,
    aesgcm: Option<Keys>,
    secretbox: Option<Keys>,
    kms: Option<Kms>,
}

#[derive(Deserialize)]
struct Keys {
    keys: Vec<NamedKey>,
}

#[derive(Deserialize)]
struct NamedKey {
    name: String,
    secret: String,
}

#[derive(Deserialize)]
struct Kms {
    name: String,
}

impl OldEncryption {
    /// Reads a configuration in YAML or JSON.
    ///
    /// # Errors
    /// The file cannot be read, is no such configuration, or has a key of an invalid size.
    pub fn read(path: &Path) -> Result<OldEncryption> {
        let invalid = |reason: String| ImportError::EncryptionConfiguration {
            path: path.to_owned(),
            reason,
        };
        let text = std::fs::read_to_string(path).map_err(io_error("read", path))?;
        let document = kontiki_schema::yaml::parse(text.as_bytes());
        let document = document.map_err(|_| invalid("it is neither YAML nor JSON".into()))?;
        // The decoder's own message could quote a key.
        let configuration = kontiki_json::from_value::<Configuration>(document).ok();
        let configuration = configuration
            .filter(|c| matches!(&*c.kind, "EncryptionConfiguration" | "EncryptionConfig"))
            .ok_or_else(|| invalid("it has another kind, or lacks fields".into()))?;
        let mut encryption = OldEncryption::default();
        for entry in configuration.resources {
            let encrypts = |p: &Provider| p.kms.is_some() || p.keys().next().is_some();
            if entry.providers.first().is_some_and(encrypts) {
                encryption.encrypted_resources.extend(entry.resources);
            }
            for provider in entry.providers {
                for (cipher, key) in provider.keys() {
                    let bad_key = || invalid(format!("the key {} has no valid secret", key.name));
                    let key = Key::new(cipher, key).ok_or_else(bad_key)?;
                    encryption.keys.push(key);
                }
                (encryption.kms_providers).extend(provider.kms.map(|kms| kms.name));
            }
        }
        Ok(encryption)
    }

    /// The names of its KMS providers. They block only if they have encrypted an object.
    pub fn kms_providers(&self) -> Vec<&str> {
        self.kms_providers.iter().map(String::as_str).collect()
    }

    /// What it encrypts and Kontiki does not, as it is written there: `configmaps`, `*.*`.
    pub fn resources_not_encrypted_by_kontiki(&self) -> Vec<&str> {
        let is_encrypted = |resource: &str| {
            let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
            let prefix = kontiki_storage::keys::resource_prefix(group, plural);
            kontiki_storage::encryption::is_resource_encrypted(&prefix)
        };
        let resources = self.encrypted_resources.iter().map(String::as_str);
        resources.filter(|name| !is_encrypted(name)).collect()
    }

    /// The value of an object in clear. AES-GCM authenticates its key in the old store too.
    pub(crate) fn decrypt(
        &self,
        object: &ObjectName,
        store_key: &[u8],
        value: Vec<u8>,
    ) -> Result<Vec<u8>> {
        let Some(header) = value.strip_prefix(PREFIX) else {
            return Ok(value);
        };
        let mut problem = match self.keys.is_empty() && self.kms_providers.is_empty() {
            true => DecryptionProblem::NoConfiguration,
            false => DecryptionProblem::UnknownKey,
        };
        for key in &self.keys {
            let Some(encrypted) = value.strip_prefix(key.prefix.as_bytes()) else {
                continue;
            };
            // With CBC, a wrong key gives a valid padding for one value in 256.
            match key.decrypt(store_key, encrypted) {
                Some(clear) if has_known_encoding(&clear) => return Ok(clear),
                _ if key.cipher == Cipher::AesGcm && key.secret.len() == 24 => {
                    problem = DecryptionProblem::UnsupportedKeySize;
                }
                _ => problem = DecryptionProblem::WrongKey,
            }
        }
        let header = &header[..header.len().min(HEADER_BYTES_MAX)];
        let fields = Vec::from_iter(header.splitn(4, |byte| *byte == b':'));
        let field = |index: usize| {
            fields
                .get(index)
                .map_or_default(|f| f.escape_ascii().to_string())
        };
        let object = object.clone();
        Err(ImportError::from(match field(0).as_str() {
            "kms" => Blocker::Kms {
                object,
                provider: field(2),
            },
            provider => Blocker::Undecryptable {
                object,
                key: format!("{provider}/{}", field(2)),
                problem,
            },
        }))
    }
}

impl Provider {
    fn keys(&self) -> impl Iterator<Item = (Cipher, &NamedKey)> {
        let lists = [
            (Cipher::AesCbc, &self.aescbc),
            (Cipher::AesGcm, &self.aesgcm),
            (Cipher::Secretbox, &self.secretbox),
        ];
        lists.into_iter().flat_map(|(cipher, list)| {
            let keys = list.iter().flat_map(|list| &list.keys);
            keys.map(move |key| (cipher, key))
        })
    }
}

impl Key {
    fn new(cipher: Cipher, key: &NamedKey) -> Option<Key> {
        let secret = BASE64.decode(key.secret.replace(['\r', '\n'], "")).ok()?;
        let (provider, sizes): (_, &[usize]) = match cipher {
            Cipher::AesCbc => ("aescbc", &[16, 24, 32]),
            Cipher::AesGcm => ("aesgcm", &[16, 24, 32]),
            Cipher::Secretbox => ("secretbox", &[32]),
        };
        sizes.contains(&secret.len()).then(|| Key {
            cipher,
            prefix: format!("k8s:enc:{provider}:v1:{}:", key.name),
            secret,
        })
    }

    fn decrypt(&self, store_key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let secret = self.secret.as_slice();
        match (self.cipher, secret.len()) {
            (Cipher::AesCbc, 16) => decrypt_cbc::<aes::Aes128>(secret, value),
            (Cipher::AesCbc, 24) => decrypt_cbc::<aes::Aes192>(secret, value),
            (Cipher::AesCbc, _) => decrypt_cbc::<aes::Aes256>(secret, value),
            (Cipher::AesGcm, 16) => decrypt_gcm(&aead::AES_128_GCM, secret, store_key, value),
            (Cipher::AesGcm, _) => decrypt_gcm(&aead::AES_256_GCM, secret, store_key, value),
            (Cipher::Secretbox, _) => open_secretbox(secret, value),
        }
    }
}

/// The value is the IV and the blocks, with the padding of PKCS #7.
fn decrypt_cbc<C>(secret: &[u8], value: &[u8]) -> Option<Vec<u8>>
where
    C: KeyInit + BlockCipherDecrypt<BlockSize = U16>,
{
    let mut clear = value.get(AES_BLOCK_BYTES..)?.to_vec();
    let (blocks, []) = aes::Block::slice_as_chunks_mut(&mut clear) else {
        return None;
    };
    C::new_from_slice(secret).ok()?.decrypt_blocks(blocks);
    for (byte, of_previous_block) in clear.iter_mut().zip(value) {
        *byte ^= of_previous_block;
    }
    let padding = *clear.last()?;
    let length = clear.len().checked_sub(padding.into())?;
    let is_padded = (1..=AES_BLOCK_BYTES).contains(&padding.into())
        && clear[length..].iter().all(|byte| *byte == padding);
    clear.truncate(length);
    is_padded.then_some(clear)
}

/// The value is the nonce, the content and the tag.
fn decrypt_gcm(
    algorithm: &'static aead::Algorithm,
    secret: &[u8],
    store_key: &[u8],
    value: &[u8],
) -> Option<Vec<u8>> {
    let key = LessSafeKey::new(UnboundKey::new(algorithm, secret).ok()?);
    let (nonce, content) = value.split_first_chunk()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let mut clear = content.to_vec();
    let opened = key.open_in_place(nonce, Aad::from(store_key), &mut clear);
    let length = opened.ok()?.len();
    clear.truncate(length);
    Some(clear)
}

/// The value is the nonce and NaCl's secretbox: the tag and the content. The key of the tag is the
/// start of the key stream.
fn open_secretbox(secret: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = value.split_first_chunk::<24>()?;
    let (tag, content) = rest.split_first_chunk::<16>()?;
    let mut stream = XSalsa20::new_from_slices(secret, nonce).ok()?;
    let mut tag_key = [0; poly1305::KEY_SIZE];
    stream.apply_keystream(&mut tag_key);
    if Poly1305::new(&tag_key.into()).compute_unpadded(content) != *tag {
        return None;
    }
    let mut clear = content.to_vec();
    stream.apply_keystream(&mut clear);
    Some(clear)
}
