//! HTTP basic authentication with the hashes of htpasswd files: bcrypt, MD5 (`$apr1$`) and SHA-1
//! (`{SHA}`).

use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use ring::rand::SystemRandom;

use crate::proxy::limits::{BCRYPT_COST_MAX, PASSWORD_BYTES_MAX, VERIFIED_PASSWORDS_MAX};

/// The rounds of `$apr1$`.
const MD5_ROUNDS: usize = 1000;
const MD5_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Held while a hash is computed, so that passwords take one core at most.
static HASHING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The users of a route.
pub(crate) struct BasicAuth {
    pub(crate) realm: String,
    hashes: HashMap<String, String>,
    /// A cache of salted hashes of credentials that have been verified.
    verified_credentials: Mutex<HashSet<[u8; 32]>>,
    salt: [u8; 32],
    /// Held while a request waits for [`HASHING`], so that routes take turns.
    turn: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for BasicAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BasicAuth")
            .field("realm", &self.realm)
            .finish_non_exhaustive()
    }
}

impl BasicAuth {
    /// `users` are lines `NAME:HASH`.
    pub(crate) fn new(realm: &str, users: &[String]) -> BasicAuth {
        let entry = |line: &String| {
            line.trim()
                .split_once(':')
                .map(|(name, hash)| (name.to_owned(), hash.to_owned()))
        };
        let salt = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        BasicAuth {
            realm: realm.replace(['"', '\\'], ""),
            hashes: users.iter().filter_map(entry).collect(),
            verified_credentials: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            salt: salt.expect("the kernel gives random bytes").expose(),
        }
    }

    /// Whether an `Authorization` header has a valid user and password.
    pub(crate) async fn allows(&self, authorization: Option<&http::HeaderValue>) -> bool {
        let header = authorization
            .and_then(|v| v.to_str().ok())
            .and_then(|v| v.split_once(' '));
        let Some((_, encoded)) = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))
        else {
            return false;
        };
        let Ok(credentials) = STANDARD.decode(encoded.trim()) else {
            return false;
        };
        let Some((name, password)) = std::str::from_utf8(&credentials)
            .ok()
            .and_then(|c| c.split_once(':'))
        else {
            return false;
        };
        let Some(hash) = self.hashes.get(name) else {
            return false;
        };
        let salted = digest(&SHA256, &[&self.salt, &*credentials].concat());
        let key: [u8; 32] = salted.as_ref().try_into().expect("SHA-256 has 32 bytes");
        if self.verified_credentials.lock().contains(&key) {
            return true;
        }
        let _turn = self.turn.lock().await;
        // A browser sends many requests at once, of which the first may have passed by now.
        if self.verified_credentials.lock().contains(&key) {
            return true;
        }
        let _hashing = HASHING.lock().await;
        let is_valid = kontiki_base::run_cpu_bound(|| verify(password, hash));
        if is_valid {
            let mut verified = self.verified_credentials.lock();
            if verified.len() >= VERIFIED_PASSWORDS_MAX {
                verified.clear();
            }
            verified.insert(key);
        }
        is_valid
    }
}

/// Whether a password has this hash. Unknown kinds of hashes match no password, and neither do
/// hashes that take too long.
fn verify(password: &str, hash: &str) -> bool {
    if password.len() > PASSWORD_BYTES_MAX {
        return false;
    }
    if let Some(salted) = hash.strip_prefix("$apr1$") {
        let salt = salted.split('$').next().unwrap_or_default();
        return apr1(password.as_bytes(), salt.as_bytes()) == salted;
    }
    if let Some(sha) = hash.strip_prefix("{SHA}") {
        return STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes())) == sha;
    }
    let parts = hash.parse::<bcrypt::HashParts>();
    parts.is_ok_and(|parts| parts.get_cost() <= BCRYPT_COST_MAX)
        && bcrypt::verify(password, hash).unwrap_or_default()
}

/// `SALT$HASH` of Apache's variant of MD5-crypt.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    let salt = &salt[..salt.len().min(8)];
    let inner: [u8; 16] = Md5::new()
        .chain_update(password)
        .chain_update(salt)
        .chain_update(password)
        .finalize()
        .into();
    let mut outer = Md5::new()
        .chain_update(password)
        .chain_update("$apr1$")
        .chain_update(salt);
    for chunk in password.chunks(inner.len()) {
        outer.update(&inner[..chunk.len()]);
    }
    let mut length = password.len();
    while length > 0 {
        outer.update(if length & 1 == 1 {
            b"\0"
        } else {
            &password[..1]
        });
        length >>= 1;
    }
    let mut hash: [u8; 16] = outer.finalize().into();
    for round in 0..MD5_ROUNDS {
        let mut next = Md5::new();
        let is_odd = round % 2 == 1;
        next.update(if is_odd { password } else { &hash[..] });
        if round % 3 != 0 {
            next.update(salt);
        }
        if round % 7 != 0 {
            next.update(password);
        }
        next.update(if is_odd { &hash[..] } else { password });
        hash = next.finalize().into();
    }
    let mut text = String::from_utf8_lossy(salt).into_owned();
    text.push('$');
    let mut encode = |high: u8, middle: u8, low: u8, characters: usize| {
        let bits = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
        text.extend((0..characters).map(|i| char::from(MD5_ALPHABET[bits >> (6 * i) & 63])));
    };
    for (a, b, c) in [(0, 6, 12), (1, 7, 13), (2, 8, 14), (3, 9, 15), (4, 10, 5)] {
        encode(hash[a], hash[b], hash[c], 4);
    }
    encode(0, 0, hash[11], 2);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_htpasswd_hash_formats_are_verified() {
        for hash in [
            "$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/",
            "{SHA}0DPiKuNIrrVmD8IUCuw1hQxNqZc=",
            "$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC",
        ] {
            // The examples of Apache's documentation.
            let password = if hash.starts_with('{') {
                "admin"
            } else {
                "myPassword"
            };
            assert!(verify(password, hash), "{hash}");
            assert!(!verify("other", hash), "{hash}");
        }
        assert!(!verify("x", "plain"));
    }

    #[tokio::test]
    async fn only_users_with_their_password_are_allowed() {
        let auth = BasicAuth::new("shop", &["ann:{SHA}0DPiKuNIrrVmD8IUCuw1hQxNqZc=".into()]);
        let allows = async |text: &str| {
            let value = format!("Basic {}", STANDARD.encode(text));
            auth.allows(Some(&value.parse().expect("a header"))).await
        };
        assert!(allows("ann:admin").await);
        assert!(allows("ann:admin").await);
        assert!(!allows("ann:admin2").await);
        assert!(!allows("bob:admin").await);
        assert!(!auth.allows(None).await);

        // While another hash is computed, only known credentials get an answer.
        let _hashing = HASHING.lock().await;
        let at_once = |text| tokio::time::timeout(std::time::Duration::ZERO, allows(text));
        assert_eq!(at_once("ann:admin").await, Ok(true));
        assert!(at_once("ann:guess").await.is_err());
    }

    #[test]
    fn expensive_hashes_are_not_computed() {
        let cost_31 = "$2y$31$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC";
        assert!(!verify("myPassword", cost_31));
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        assert!(!verify(
            &long,
            &format!("$apr1${}", apr1(long.as_bytes(), b"salt"))
        ));
    }
}
