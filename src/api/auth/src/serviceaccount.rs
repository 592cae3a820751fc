//! Issues and authenticates service account tokens (JWTs). Reads ServiceAccounts and bound objects
//! from the watch cache.
//!
//! Tokens from a `TokenRequest` expire and may be bound to an object; legacy tokens in Secrets do
//! not expire.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::user::{AUTHENTICATED, UserInfo};
use kontiki_api::{ApiError, object};
use kontiki_base::Clock;
use kontiki_cost::RwLock;
use kontiki_json::{Value, json};

use crate::ConsistentReader;
use crate::authenticator::{TokenAuthenticator, unauthorized};
use crate::expiring_cache::cache_key;

mod claims;
mod issuer;
mod key_ring;
mod legacy;
mod signing_key;
pub mod token_request;
mod verified_tokens;

pub use issuer::TokenIssuer;
use key_ring::KeyRing;
pub use key_ring::{KeyStatus, NEW_KEY_SIGNING_DELAY, RotatedKey};
pub use legacy::SecretPatcher;
pub use signing_key::SignatureAlgorithm;
use signing_key::SigningKey;
pub use token_request::IssuedToken;
use verified_tokens::{Dependency, DependencyRevisions, VerifiedTokens};

/// The maximum lifetime of a token from a `TokenRequest`, and so the time for which a replaced key
/// is needed.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The prefix of the user names of service accounts.
const USERNAME_PREFIX: &str = "system:serviceaccount:";
/// The group of all service accounts.
const ALL_ACCOUNTS_GROUP: &str = "system:serviceaccounts";

/// The user name of a service account.
pub fn username(namespace: &str, name: &str) -> String {
    format!("{USERNAME_PREFIX}{namespace}:{name}")
}

/// Namespace and name of the service account with this user name.
pub fn split_username(username: &str) -> Option<(&str, &str)> {
    let (namespace, name) = username.strip_prefix(USERNAME_PREFIX)?.split_once(':')?;
    (!name.contains(':')).then_some((namespace, name))
}

/// The groups of the service accounts of a namespace.
pub fn group_names(namespace: &str) -> Vec<String> {
    vec![
        ALL_ACCOUNTS_GROUP.to_owned(),
        format!("{ALL_ACCOUNTS_GROUP}:{namespace}"),
    ]
}

/// The authenticated user of a service account.
fn user_info(
    namespace: &str,
    name: &str,
    uid: &str,
    extra: Vec<(String, Vec<String>)>,
) -> UserInfo {
    let mut groups = group_names(namespace);
    groups.push(AUTHENTICATED.into());
    UserInfo {
        name: username(namespace, name),
        uid: uid.to_owned(),
        groups,
        extra,
    }
}

/// Issues and verifies tokens of service accounts.
pub struct ServiceAccountTokens {
    initial_key_pem: String,
    keys: RwLock<KeyRing>,
    issuer: TokenIssuer,
    objects: Arc<dyn ConsistentReader>,
    secrets: Arc<dyn SecretPatcher>,
    clock: Arc<dyn Clock>,
    verified_tokens: VerifiedTokens,
}

impl ServiceAccountTokens {
    /// Creates the issuer with the cluster's initial signing key (PKCS #8; ECDSA P-256 or RSA).
    ///
    /// # Errors
    /// The key is not usable.
    pub fn new(
        key_pem: &str,
        issuer: TokenIssuer,
        objects: Arc<dyn ConsistentReader>,
        secrets: Arc<dyn SecretPatcher>,
        clock: Arc<dyn Clock>,
    ) -> Result<ServiceAccountTokens, kontiki_pki::Error> {
        Ok(ServiceAccountTokens {
            initial_key_pem: key_pem.to_owned(),
            keys: RwLock::new(KeyRing::new(SigningKey::from_pem(key_pem)?)),
            issuer,
            objects,
            secrets,
            clock,
            verified_tokens: VerifiedTokens::new(),
        })
    }

    /// Replaces the signing keys that rotation has added after the initial key. `newer` is ordered
    /// oldest first.
    ///
    /// # Errors
    /// A key is not usable. The keys stay as they are.
    pub fn set_rotated_keys(&self, newer: &[RotatedKey]) -> Result<(), kontiki_pki::Error> {
        let mut keys = KeyRing::new(SigningKey::from_pem(&self.initial_key_pem)?);
        for key in newer {
            if key.retires_earlier {
                keys.retire_all();
            }
            keys.add(SigningKey::from_pkcs8(&key.pkcs8)?, key.created);
        }
        *self.keys.write() = keys;
        self.verified_tokens.clear();
        Ok(())
    }

    /// The keys whose tokens are valid, oldest first.
    pub fn keys(&self) -> Vec<KeyStatus> {
        self.keys.read().status(self.clock.now())
    }

    /// Checks a key before it is added, and returns how it signs.
    ///
    /// # Errors
    /// The key is not usable, or the cluster has had it before.
    pub fn check_new_key(&self, key: &RotatedKey) -> Result<SignatureAlgorithm, ApiError> {
        let key = SigningKey::from_pkcs8(&key.pkcs8);
        let key = key.map_err(|e| ApiError::bad_request(e.to_string()))?;
        if self.keys.read().contains(&key) {
            return Err(ApiError::bad_request("the cluster already has this key"));
        }
        Ok(key.algorithm())
    }

    /// The issuer.
    pub fn issuer(&self) -> &TokenIssuer {
        &self.issuer
    }

    /// The public keys as a JSON Web Key Set.
    pub fn jwks(&self) -> Value {
        json!({"keys": self.keys.read().jwks(self.clock.now())})
    }

    fn sign(&self, claims: &Value) -> Result<String, ApiError> {
        self.keys.read().sign(claims, self.clock.now())
    }

    /// The claims of a token with a valid signature, issuer and time.
    fn verify(&self, token: &str) -> Option<Value> {
        let now = self.clock.now();
        let accepts_claims = |claims: &Value| {
            legacy::is_legacy(claims)
                || claims::has_valid_issuer_and_times(claims, &self.issuer, now)
        };
        let claims = self.keys.read().verify(token, now, accepts_claims)?;
        if legacy::is_legacy(&claims) {
            return Some(claims);
        }
        claims::with_current_issuer(claims, &self.issuer, &*self.objects, now)
    }

    /// The service account of a verified token, if it and all objects that the token is bound to
    /// exist.
    fn user_of(&self, token: &str, claims: &Value) -> Option<UserInfo> {
        if legacy::is_legacy(claims) {
            legacy::user(token, claims, &*self.objects)
        } else {
            claims::user(claims, &*self.objects, self.clock.now())
        }
    }

    /// Returns the user of a token for one of these audiences, and the matching audiences. Without
    /// audiences the token must be for this API server.
    ///
    /// # Errors
    /// The reason why the token is invalid, in upstream's wording.
    pub(crate) fn review(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<(UserInfo, Vec<String>), String> {
        const INVALID: &str = "invalid bearer token";
        let claims = self.verify(token).ok_or(INVALID)?;
        // The accepted issuer URLs are also the audiences of this API server.
        let api_audiences: Vec<&str> = self.issuer.urls().collect();
        let requested = if audiences.is_empty() {
            &api_audiences[..]
        } else {
            audiences
        };
        let matching = self.matching_audiences(&claims, requested);
        if matching.is_empty() {
            let token_audiences = object::list(&claims, &["aud"]).iter();
            let token_audiences: Vec<&str> = token_audiences.filter_map(Value::as_str).collect();
            return Err(format!(
                "[{INVALID}, token audiences {} is invalid for the target audiences {}]",
                go_quoted_list(&token_audiences),
                go_quoted_list(requested)
            ));
        }
        let user = self.user_of(token, &claims).ok_or(INVALID)?;
        Ok((user, matching))
    }

    /// The requested audiences that the token is for. Tokens without audiences are for this API.
    fn matching_audiences(&self, claims: &Value, requested: &[&str]) -> Vec<String> {
        let has_audience = |audience: &str| match claims.get("aud") {
            None => self.issuer.names_this_cluster(audience),
            Some(_) => object::list(claims, &["aud"])
                .iter()
                .any(|a| a.as_str() == Some(audience)),
        };
        let matching = requested.iter().filter(|a| has_audience(a));
        matching.map(|a| (*a).to_owned()).collect()
    }
}

/// The objects that the validity of a token depends on.
fn dependencies(claims: &Value) -> Vec<Dependency> {
    if legacy::is_legacy(claims) {
        legacy::dependencies(claims)
    } else {
        claims::dependencies(claims)
    }
}

/// Formats a list like Go's `%q`, as in upstream's messages.
fn go_quoted_list(texts: &[&str]) -> String {
    let texts: Vec<String> = texts.iter().map(|t| format!("{t:?}")).collect();
    format!("[{}]", texts.join(" "))
}

/// Authenticates the tokens that [`ServiceAccountTokens`] issues.
pub struct ServiceAccountAuthenticator(pub Arc<ServiceAccountTokens>);

#[async_trait]
impl TokenAuthenticator for ServiceAccountAuthenticator {
    async fn authenticate_token(&self, token: &str) -> Result<Option<UserInfo>, ApiError> {
        let tokens = &self.0;
        let (key, now) = (cache_key(token), tokens.clock.now());
        if let Some(user) = tokens.verified_tokens.get(&key, &*tokens.objects, now) {
            return Ok(Some(user));
        }
        let Some(claims) = tokens.verify(token) else {
            return Ok(None);
        };
        let api_audiences: Vec<&str> = tokens.issuer.urls().collect();
        if tokens
            .matching_audiences(&claims, &api_audiences)
            .is_empty()
        {
            return Err(unauthorized());
        }
        let read_user = || {
            let revisions = DependencyRevisions::read(dependencies(&claims), &*tokens.objects);
            Some((tokens.user_of(token, &claims)?, revisions))
        };
        let mut found = read_user();
        // Another master may have created the bound objects a moment ago. `read_index` waits until
        // the cache has the newest state.
        if found.is_none() && tokens.objects.read_index().await.is_ok() {
            found = read_user();
        }
        if legacy::is_legacy(&claims) {
            let (objects, secrets) = (&*tokens.objects, &*tokens.secrets);
            // The use of a legacy token whose Secret has the label
            // `kubernetes.io/legacy-token-invalid-since` is recorded, too, so that an administrator
            // sees that it is still needed.
            if found.is_some() || legacy::is_invalidated(token, &claims, objects) {
                legacy::record_use(&claims, objects, secrets, now).await;
            }
        }
        let (user, revisions) = found.ok_or_else(unauthorized)?;
        tokens
            .verified_tokens
            .insert(key, &user, revisions, &claims, now);
        Ok(Some(user))
    }
}
