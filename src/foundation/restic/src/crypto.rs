//! restic's encryption, AES-256-CTR with Poly1305-AES, and its key files.

use std::fmt;

use aes::cipher::{BlockCipherEncrypt, KeyInit, KeyIvInit, StreamCipher};
use aes::{Aes128, Aes256};
use base64::prelude::{BASE64_STANDARD, Engine};
use poly1305::Poly1305;
use poly1305::universal_hash::UniversalHash;
use serde::{Deserialize, Serialize};
use serde_json::json;

const NONCE_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// Passwords are random keys, so the cost of scrypt protects nothing.
const SCRYPT_LOG_N: u8 = 10;
const SCRYPT_R: u32 = 8;

/// The key of a repository.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterKey {
    encrypt: [u8; 32],
    mac_k: [u8; 16],
    mac_r: [u8; 16],
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MasterKey").finish_non_exhaustive()
    }
}

impl From<[u8; 64]> for MasterKey {
    fn from(bytes: [u8; 64]) -> MasterKey {
        MasterKey {
            encrypt: std::array::from_fn(|i| bytes[i]),
            mac_k: std::array::from_fn(|i| bytes[32 + i]),
            mac_r: std::array::from_fn(|i| bytes[48 + i]),
        }
    }
}

impl MasterKey {
    fn apply_keystream(&self, nonce: &[u8; NONCE_BYTES], data: &mut [u8]) {
        ctr::Ctr128BE::<Aes256>::new(&self.encrypt.into(), nonce.into()).apply_keystream(data);
    }

    fn tag(&self, nonce: &[u8; NONCE_BYTES], encrypted: &[u8]) -> [u8; TAG_BYTES] {
        let mut pad = (*nonce).into();
        Aes128::new(&self.mac_k.into()).encrypt_block(&mut pad);
        let mut key = [0; 32];
        key[..16].copy_from_slice(&self.mac_r);
        key[16..].copy_from_slice(&pad);
        let mut mac = Poly1305::new(&key.into());
        // Only `update_padded` takes several blocks at a time.
        let (blocks, rest) = encrypted.split_at(encrypted.len() / 64 * 64);
        mac.update_padded(blocks);
        mac.compute_unpadded(rest).into()
    }

    /// Appends the nonce, the encrypted content and the tag.
    pub(crate) fn seal_into(&self, content: &[u8], out: &mut Vec<u8>) {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(content);
        self.apply_keystream(&nonce, &mut out[start..]);
        let tag = self.tag(&nonce, &out[start..]);
        out.extend_from_slice(&tag);
    }

    pub(crate) fn seal(&self, content: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(NONCE_BYTES + content.len() + TAG_BYTES);
        self.seal_into(content, &mut out);
        out
    }

    /// `None` if it is damaged, or has another key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk()?;
        let (encrypted, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
        // One comparison of integers takes the same time for all values.
        if u128::from_ne_bytes(self.tag(nonce, encrypted)) != u128::from_ne_bytes(*tag) {
            return None;
        }
        let mut content = encrypted.to_vec();
        self.apply_keystream(nonce, &mut content);
        Some(content)
    }

    /// The file from which restic gets this key with the password.
    pub(crate) fn key_file(&self, password: &str) -> Vec<u8> {
        let salt: [u8; 64] = rand::random();
        let mut derived = [0; 64];
        let params = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, 1).expect("valid constants");
        scrypt::scrypt(password.as_bytes(), &salt, &params, &mut derived).expect("a valid length");
        let text = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
        let key = json!({
            "mac": {"k": text(&self.mac_k), "r": text(&self.mac_r)},
            "encrypt": text(&self.encrypt),
        });
        let sealed = MasterKey::from(derived).seal(key.to_string().as_bytes());
        let file = json!({
            "created": jiff::Timestamp::now(), "username": "kontiki", "hostname": "kontiki",
            "kdf": "scrypt", "N": 1 << SCRYPT_LOG_N, "r": SCRYPT_R, "p": 1,
            "salt": text(&salt), "data": text(&sealed),
        });
        file.to_string().into_bytes()
    }
}
