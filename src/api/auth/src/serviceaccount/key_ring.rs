//! The cluster's ring of keys that sign and verify service account tokens, and their rotation. No
//! I/O.
//!
//! A new key verifies tokens at once, and starts signing after a delay, when all masters have it.
//! An old key verifies tokens until the last one that it signed has expired. Legacy tokens in
//! Secrets do not expire, so old keys keep verifying them; they are valid only while their Secret
//! contains them, so a stolen key alone cannot forge one.

use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::ApiError;
use kontiki_json::Value;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

use super::signing_key::{SignatureAlgorithm, SigningKey};
use super::{TOKEN_LIFETIME_MAX, legacy};
use crate::jws::UnverifiedJwt;

/// How long after its creation a key begins to sign.
pub const NEW_KEY_SIGNING_DELAY: Duration = Duration::from_secs(60);

/// A rotated key, which supersedes earlier ones.
#[derive(Clone, PartialEq, Eq)]
pub struct RotatedKey {
    /// The key (PKCS #8; ECDSA P-256 or RSA).
    pub pkcs8: Vec<u8>,
    /// When it was created.
    pub created: Timestamp,
    /// Whether the tokens of all earlier keys are invalid, because one of these has leaked.
    pub retires_earlier: bool,
}

impl RotatedKey {
    /// Generates an ECDSA P-256 key.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn generate(created: Timestamp) -> Result<RotatedKey, ApiError> {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random);
        let key =
            key.map_err(|_| ApiError::internal("the system's random number generator failed"))?;
        let pkcs8 = key.as_ref().to_vec();
        Ok(RotatedKey {
            pkcs8,
            created,
            retires_earlier: false,
        })
    }

    /// Reads a key that the operator has generated (PKCS #8 in PEM).
    ///
    /// # Errors
    /// The text has no private key.
    pub fn from_pem(pem: &str, created: Timestamp) -> Result<RotatedKey, kontiki_pki::Error> {
        let pkcs8 = kontiki_pki::tls::private_key(pem)?.secret_der().to_vec();
        Ok(RotatedKey {
            pkcs8,
            created,
            retires_earlier: false,
        })
    }
}

/// The keys of the cluster, oldest first. There is at least one.
pub(super) struct KeyRing(Vec<RingKey>);

struct RingKey {
    key: SigningKey,
    signs_from: Timestamp,
    is_retired: bool,
}

/// A key of the cluster and its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// The `kid` of its tokens.
    pub id: String,
    /// How it signs.
    pub algorithm: SignatureAlgorithm,
    /// When it began to sign, or will begin; `None` for the first key of the cluster.
    pub signs_from: Option<Timestamp>,
    /// Whether it signs new tokens.
    pub is_signing: bool,
    /// When its tokens become invalid, if a newer key has replaced it.
    pub valid_until: Option<Timestamp>,
}

impl KeyRing {
    /// The first key of the cluster.
    pub(super) fn new(first: SigningKey) -> KeyRing {
        KeyRing(vec![RingKey {
            key: first,
            signs_from: Timestamp::MIN,
            is_retired: false,
        }])
    }

    /// Adds a key that was created at this time, after all others.
    pub(super) fn add(&mut self, key: SigningKey, created: Timestamp) {
        let signs_from = created
            .saturating_add(NEW_KEY_SIGNING_DELAY)
            .unwrap_or(created);
        self.0.push(RingKey {
            key,
            signs_from,
            is_retired: false,
        });
    }

    /// Makes the tokens of all present keys invalid. Another key has to be added afterwards.
    pub(super) fn retire_all(&mut self) {
        self.0.iter_mut().for_each(|key| key.is_retired = true);
    }

    /// Whether the key is one of the cluster's, valid or not.
    pub(super) fn contains(&self, key: &SigningKey) -> bool {
        self.0.iter().any(|k| k.key.id() == key.id())
    }

    /// When the tokens of the key at this index become invalid.
    fn valid_until(&self, index: usize) -> Option<Timestamp> {
        let next = self.0.get(index + 1)?;
        let until = next.signs_from.saturating_add(TOKEN_LIFETIME_MAX);
        Some(until.unwrap_or(Timestamp::MAX))
    }

    /// The keys whose tokens are valid.
    fn valid_keys(&self, now: Timestamp) -> impl Iterator<Item = &RingKey> {
        let keys = self.0.iter().enumerate();
        let is_valid =
            move |i: usize| !self.0[i].is_retired && self.valid_until(i).is_none_or(|t| t > now);
        keys.filter(move |(i, _)| is_valid(*i)).map(|(_, k)| k)
    }

    /// The key that signs: the newest that all masters have.
    fn current_signing_key(&self, now: Timestamp) -> &RingKey {
        let usable = &self.0[self.0.partition_point(|k| k.is_retired)..];
        let mut newest_first = usable.iter().rev();
        newest_first
            .find(|k| k.signs_from <= now)
            .unwrap_or(&usable[0])
    }

    /// The public keys as JSON Web Keys.
    pub(super) fn jwks(&self, now: Timestamp) -> Vec<Value> {
        self.valid_keys(now).map(|k| k.key.jwk()).collect()
    }

    /// The signed JWT with these claims.
    pub(super) fn sign(&self, claims: &Value, now: Timestamp) -> Result<String, ApiError> {
        self.current_signing_key(now).key.sign(claims)
    }

    /// Returns the claims of a JWT that one of the keys has signed, if `accepts_claims` returns
    /// true for them.
    pub(super) fn verify(
        &self,
        token: &str,
        now: Timestamp,
        accepts_claims: impl FnOnce(&Value) -> bool,
    ) -> Option<Value> {
        let jwt = UnverifiedJwt::parse(token)?;
        // Claims are compared first, because that costs less than a signature.
        if !accepts_claims(&jwt.claims) {
            return None;
        }
        let (id, signature) = (jwt.header("kid"), jwt.signature()?);
        let algorithm = jwt.header("alg");
        let has_signed = |k: &RingKey| {
            (id.is_empty() || id == k.key.id())
                && k.key
                    .verifies_signature(algorithm, jwt.signing_input, &signature)
        };
        let is_verified = if legacy::is_legacy(&jwt.claims) {
            self.0.iter().any(has_signed)
        } else {
            self.valid_keys(now).any(has_signed)
        };
        is_verified.then_some(jwt.claims)
    }

    /// The keys whose tokens are valid, oldest first.
    pub(super) fn status(&self, now: Timestamp) -> Vec<KeyStatus> {
        let signing = self.current_signing_key(now).key.id();
        let keys = self.0.iter().enumerate().filter(|(_, k)| !k.is_retired);
        let status = keys.map(|(i, k)| KeyStatus {
            id: k.key.id().to_owned(),
            algorithm: k.key.algorithm(),
            signs_from: (k.signs_from > Timestamp::MIN).then_some(k.signs_from),
            is_signing: k.key.id() == signing,
            valid_until: self.valid_until(i),
        });
        status
            .filter(|k| k.valid_until.is_none_or(|t| t > now))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn key() -> SigningKey {
        let keys = kontiki_pki::ClusterKeys::create().expect("keys");
        SigningKey::from_pem(&keys.service_account_key_pem).expect("usable")
    }

    #[test]
    fn a_new_key_signs_when_all_masters_have_it_and_an_old_one_verifies_for_a_year() {
        let start: Timestamp = "2030-01-01T00:00:00Z".parse().expect("a time");
        let after = |seconds: u64| start + Duration::from_secs(seconds);
        let mut ring = KeyRing::new(key());
        let claims = json!({"sub": "a"});
        let old = ring.sign(&claims, start).expect("signed");
        ring.add(key(), start);
        let is_valid = |token: &str, now| ring.verify(token, now, |_| true).is_some();
        let id = |token: &str| token.split('.').next().map(str::to_owned);

        assert_eq!(
            id(&ring.sign(&claims, after(59)).expect("signed")),
            id(&old)
        );
        assert_eq!(ring.jwks(start).len(), 2, "both are published at once");
        let new = ring.sign(&claims, after(60)).expect("signed");
        assert_ne!(id(&new), id(&old));
        let year = 365 * 24 * 3600;
        assert!(is_valid(&old, after(year + 59)) && is_valid(&new, after(year + 59)));
        assert!(!is_valid(&old, after(year + 60)) && is_valid(&new, after(year + 60)));
        assert_eq!(ring.jwks(after(year + 60)).len(), 1);
        assert_eq!(ring.status(after(61)).len(), 2);
        assert!(ring.verify(&new, after(60), |_| false).is_none());
        let in_secret = json!({"iss": "kubernetes/serviceaccount"});
        let in_secret = ring.sign(&in_secret, start).expect("signed");
        assert!(is_valid(&in_secret, after(9 * year)), "it does not expire");
    }
}
