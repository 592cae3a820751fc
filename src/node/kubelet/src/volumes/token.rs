//! Service-account tokens of pods, requested from the API server and cached until they are due for
//! renewal.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::{Clock, SystemClock};
use kontiki_model::authentication_v1::TokenRequest;
use kontiki_reconcile::{CallError, Client};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use crate::pod::view::Pod;

/// The maximum time until a token is renewed, regardless of its lifetime.
const RENEW_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);
/// The percentage of its lifetime after which a token is renewed.
const RENEW_AFTER_PERCENT: u32 = 80;
/// When the cache holds this many tokens, the tokens that are due for renewal are dropped.
const CACHED_MAX: usize = 4096;

/// Pod uid, audience, expiration in seconds.
type TokenKey = (String, Option<String>, i64);

/// A token in the form that CSI drivers receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceAccountToken {
    /// The token.
    pub token: String,
    /// The token's expiration time.
    pub expiration_timestamp: String,
}

impl ServiceAccountToken {
    fn has_expired(&self, now: Timestamp) -> bool {
        let expires_at = self.expiration_timestamp.parse::<Timestamp>();
        expires_at.is_ok_and(|at| at < now)
    }
}

struct CachedToken {
    token: ServiceAccountToken,
    renew_at: Instant,
    /// The times of the wall clock at which the token is used. Outside, the clock has been set.
    fresh: Range<Timestamp>,
}

impl CachedToken {
    fn is_fresh(&self) -> bool {
        self.renew_at > Instant::now() && self.fresh.contains(&SystemClock.now())
    }
}

/// The tokens of all pods.
pub struct TokenCache {
    client: Client,
    tokens: Mutex<HashMap<TokenKey, CachedToken>>,
}

impl TokenCache {
    /// An empty cache.
    pub fn new(client: Client) -> TokenCache {
        TokenCache {
            client,
            tokens: Mutex::default(),
        }
    }

    /// A token of the pod's service account for an audience. If the renewal of a cached token
    /// fails, that token is returned until it expires.
    ///
    /// # Errors
    /// The API server issues no token, and no valid token is cached.
    pub async fn get(
        &self,
        pod: &Pod,
        audience: Option<&str>,
        expiration_seconds: i64,
    ) -> Result<ServiceAccountToken, CallError> {
        let key = (
            pod.metadata.uid.clone(),
            audience.map(str::to_owned),
            expiration_seconds,
        );
        let cached = self
            .tokens
            .lock()
            .get(&key)
            .map(|t| (t.token.clone(), t.is_fresh()));
        if let Some((token, true)) = &cached {
            return Ok(token.clone());
        }
        match (
            self.request(pod, audience, expiration_seconds).await,
            cached,
        ) {
            (Ok(token), _) => {
                let validity =
                    Duration::from_secs(u64::try_from(expiration_seconds).unwrap_or(3600));
                let renew_after = (validity * RENEW_AFTER_PERCENT / 100).min(RENEW_AFTER_MAX);
                let mut tokens = self.tokens.lock();
                if tokens.len() >= CACHED_MAX {
                    tokens.retain(|_, t| t.is_fresh());
                }
                let now = SystemClock.now();
                tokens.insert(
                    key,
                    CachedToken {
                        token: token.clone(),
                        renew_at: Instant::now() + renew_after,
                        fresh: now..now.saturating_add(renew_after).unwrap_or(now),
                    },
                );
                Ok(token)
            }
            (Err(e), Some((token, _))) if !token.has_expired(SystemClock.now()) => {
                tracing::warn!(
                    error = kontiki_base::error_chain(&e),
                    "cannot renew a service-account token, using the cached one"
                );
                Ok(token)
            }
            (Err(e), _) => Err(e),
        }
    }

    async fn request(
        &self,
        pod: &Pod,
        audience: Option<&str>,
        expiration_seconds: i64,
    ) -> Result<ServiceAccountToken, CallError> {
        let metadata = &pod.metadata;
        let body = model!(authentication_v1::TokenRequest, {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {
                "audiences": audience.map_or_default(|a| vec![a]),
                "expirationSeconds": expiration_seconds,
                "boundObjectRef": {
                    "apiVersion": "v1", "kind": "Pod", "name": metadata.name, "uid": metadata.uid,
                },
            },
        });
        let account = pod
            .spec
            .service_account_name
            .as_deref()
            .filter(|s| !s.is_empty())
            .unwrap_or("default");
        let response = self
            .client
            .create_subresource(
                known::serviceaccounts(),
                (&metadata.namespace, account),
                "token",
                &body,
            )
            .await?;
        let status = TokenRequest::of(&response).status();
        let token = ServiceAccountToken {
            token: status.token().get().into(),
            expiration_timestamp: status.expiration_timestamp().get().into(),
        };
        if token.token.is_empty() {
            return Err(CallError::Malformed(
                "the response to a TokenRequest has no token".into(),
            ));
        }
        Ok(token)
    }

    /// Drops the tokens of a pod.
    pub fn forget_pod(&self, uid: &str) {
        self.tokens.lock().retain(|(u, _, _), _| u != uid);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use async_trait::async_trait;
    use bytes::Bytes;
    use kontiki_api::Resource;
    use kontiki_json::Value;
    use kontiki_reconcile::{Api, ListPage, ListParams, Request, WatchParams, WatchStream};
    use parking_lot::Mutex;

    use super::*;

    /// A fake API server that issues a new token at each call, unless it is down.
    #[derive(Default)]
    struct TokenApi {
        issued_count: AtomicU32,
        is_down: AtomicBool,
        last_request_body: Mutex<Value>,
        expiration_timestamp: &'static str,
    }

    fn unavailable() -> CallError {
        CallError::Unavailable {
            reason: "it is down".into(),
            maybe_executed: false,
        }
    }

    #[async_trait]
    impl Api for TokenApi {
        async fn call(&self, request: Request) -> Result<Bytes, CallError> {
            if self.is_down.load(Ordering::SeqCst) {
                return Err(unavailable());
            }
            assert_eq!(
                (
                    request.namespace.as_str(),
                    request.name.as_str(),
                    request.subresource
                ),
                ("n", "default", "token")
            );
            *self.last_request_body.lock() = serde_json::from_slice(&request.body).expect("JSON");
            let n = self.issued_count.fetch_add(1, Ordering::SeqCst);
            let status = json!({"token": format!("token-{n}"), "expirationTimestamp": self.expiration_timestamp});
            Ok(Bytes::from(json!({"status": status}).to_string()))
        }

        async fn list(&self, _: &'static Resource, _: ListParams) -> Result<ListPage, CallError> {
            Err(unavailable())
        }

        async fn watch(
            &self,
            _: &'static Resource,
            _: WatchParams,
        ) -> Result<WatchStream, CallError> {
            Err(unavailable())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_cached_until_its_renewal_succeeds() {
        let api = Arc::new(TokenApi {
            expiration_timestamp: "3000-01-01T00:00:00Z",
            ..TokenApi::default()
        });
        let tokens = TokenCache::new(Client::new(api.clone(), "kubelet"));
        let pod: Pod = kontiki_json::from_value(
            json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}}),
        )
        .expect("a pod");
        let first = tokens.get(&pod, Some("x"), 3600).await.expect("issued");
        assert_eq!(
            api.last_request_body.lock()["spec"]["audiences"],
            json!(["x"])
        );
        assert_eq!(
            tokens.get(&pod, Some("x"), 3600).await.expect("cached"),
            first
        );
        tokio::time::advance(Duration::from_secs(3000)).await;
        api.is_down.store(true, Ordering::SeqCst);
        assert_eq!(
            tokens
                .get(&pod, Some("x"), 3600)
                .await
                .expect("still cached"),
            first
        );
        api.is_down.store(false, Ordering::SeqCst);
        assert_ne!(
            tokens.get(&pod, Some("x"), 3600).await.expect("renewed"),
            first
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_token_is_not_returned_if_its_renewal_fails() {
        let api = Arc::new(TokenApi {
            expiration_timestamp: "2000-01-01T00:00:00Z",
            ..TokenApi::default()
        });
        let tokens = TokenCache::new(Client::new(api.clone(), "kubelet"));
        let pod: Pod =
            kontiki_json::from_value(json!({"metadata": {"namespace": "n"}})).expect("a pod");
        tokens.get(&pod, None, 3600).await.expect("issued");
        tokio::time::advance(Duration::from_secs(3601)).await;
        api.is_down.store(true, Ordering::SeqCst);
        assert!(tokens.get(&pod, None, 3600).await.is_err());
    }
}
