//! Authenticates the JWTs of OpenID Connect providers, as configured by upstream's
//! `AuthenticationConfiguration`.
//!
//! The configuration can be replaced at any time. The keys of each issuer are fetched over HTTPS in
//! the background, so an unresponsive issuer delays only its own users.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::user::{AUTHENTICATED, UserInfo};
use kontiki_api::{ApiError, object};
use kontiki_base::{Clock, Tasks};
use kontiki_cost::RwLock;
use kontiki_json::Value;

use super::{TokenAuthenticator, unauthorized};
use crate::expiring_cache::{CacheKey, ExpiringCache, cache_key};
use crate::jws::UnverifiedJwt;

mod configuration;
mod issuer;
mod issuer_keys;
mod key_set;
// The CEL expressions that map the claims of a token to a user, and that validate both.
mod mapping;

pub use configuration::{AnonymousAccess, AuthenticationConfiguration, JwtConfigurationError};
use issuer::Issuer;
use issuer_keys::IssuerKeys;
pub use issuer_keys::{FetchError, HttpsJsonClient};

/// How long a verified token is not verified again (upstream's success TTL).
const VERIFIED_TOKEN_CACHE_TTL: Duration = Duration::from_secs(10);
/// The maximum number of cached verified tokens.
const VERIFIED_TOKENS_MAX: usize = 4096;
/// How far the clock of an issuer may be ahead.
const CLOCK_SKEW_SECONDS_MAX: i64 = 300;

/// Authenticates the tokens of the configured issuers.
pub struct JwtAuthenticator {
    client: Arc<dyn HttpsJsonClient>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    /// The issuers, keyed by URL.
    issuers: RwLock<HashMap<String, Arc<ConfiguredIssuer>>>,
    verified_tokens: ExpiringCache<CacheKey, Arc<UserInfo>>,
}

struct ConfiguredIssuer {
    issuer: Issuer,
    keys: Arc<IssuerKeys>,
}

impl JwtAuthenticator {
    /// An authenticator without issuers. `client` fetches their discovery documents and key sets,
    /// in `tasks`.
    pub fn new(
        client: Arc<dyn HttpsJsonClient>,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> JwtAuthenticator {
        JwtAuthenticator {
            client,
            clock,
            tasks: tasks.clone(),
            issuers: RwLock::default(),
            verified_tokens: ExpiringCache::new(VERIFIED_TOKENS_MAX),
        }
    }

    /// Replaces the issuers. An issuer whose URLs and CA are unchanged keeps its fetched keys.
    pub fn configure(&self, configuration: AuthenticationConfiguration) {
        let old = self.issuers.read().clone();
        let configured = |issuer: Issuer| {
            let existing = old.get(&issuer.location.url);
            let existing = existing.filter(|o| o.issuer.location == issuer.location);
            let keys = existing.map_or_else(
                || IssuerKeys::start(&issuer.location, &self.client, &self.tasks),
                |o| o.keys.clone(),
            );
            let url = issuer.location.url.clone();
            (url, Arc::new(ConfiguredIssuer { issuer, keys }))
        };
        let issuers = configuration.issuers.into_iter().map(configured);
        *self.issuers.write() = issuers.collect();
        self.verified_tokens.clear();
    }

    /// Waits until the keys of all issuers have been fetched.
    pub async fn wait_for_keys(&self) {
        let issuers: Vec<_> = self.issuers.read().values().cloned().collect();
        for i in issuers {
            i.keys.wait_for_first_fetch().await;
        }
    }
}

#[async_trait]
impl TokenAuthenticator for JwtAuthenticator {
    async fn authenticate_token(&self, token: &str) -> Result<Option<UserInfo>, ApiError> {
        if self.issuers.read().is_empty() {
            return Ok(None);
        }
        let (key, now) = (cache_key(token), self.clock.now());
        if let Some(user) = self.verified_tokens.get(&key, now) {
            return Ok(Some((*user).clone()));
        }
        let Some(jwt) = UnverifiedJwt::parse(token) else {
            return Ok(None);
        };
        let url = match object::text(&jwt.claims, &["iss"]) {
            // Google's tokens may name their issuer with or without the scheme; upstream accepts
            // both.
            "accounts.google.com" => "https://accounts.google.com",
            url => url,
        };
        let Some(issuer) = self.issuers.read().get(url).cloned() else {
            return Ok(None);
        };
        match issuer.authenticate(&jwt, now).await {
            Ok(user) => {
                let expires = object::int(&jwt.claims, &["exp"]).unwrap_or_default();
                let expires = Timestamp::from_second(expires).unwrap_or(now);
                let until = expires.min(now + VERIFIED_TOKEN_CACHE_TTL);
                self.verified_tokens
                    .insert(key, Arc::new(user.clone()), now, until);
                Ok(Some(user))
            }
            Err(why) => {
                tracing::debug!(issuer = url, why, "rejected a token");
                Err(unauthorized())
            }
        }
    }
}

impl ConfiguredIssuer {
    /// Returns the user of a token.
    ///
    /// # Errors
    /// The reason why the token is rejected.
    async fn authenticate(
        &self,
        jwt: &UnverifiedJwt<'_>,
        now: Timestamp,
    ) -> Result<UserInfo, String> {
        check_times(&jwt.claims, now)?;
        self.issuer.check_audience(&jwt.claims)?;
        self.keys.verify(jwt).await?;
        let mut user = self.issuer.user_from_claims(&jwt.claims)?;
        if !user.is_in_group(AUTHENTICATED) {
            user.groups.push(AUTHENTICATED.to_owned());
        }
        Ok(user)
    }
}

fn check_times(claims: &Value, now: Timestamp) -> Result<(), String> {
    // Times may have fractions.
    let seconds = |key: &str| {
        #[allow(clippy::cast_possible_truncation, reason = "fractions are dropped")]
        let seconds = claims.get(key).and_then(Value::as_f64).map(|f| f as i64);
        seconds
    };
    let now = now.as_second();
    match (seconds("exp"), seconds("nbf")) {
        (None, _) => Err("it has no expiration".into()),
        (Some(exp), _) if exp <= now => Err("it has expired".into()),
        (_, Some(nbf)) if nbf > now + CLOCK_SKEW_SECONDS_MAX => Err("it is not valid yet".into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
