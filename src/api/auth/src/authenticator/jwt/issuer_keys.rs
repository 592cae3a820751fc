//! Fetches the public keys of a JWT issuer over HTTPS: periodically in the background, and on
//! demand when a token has an unknown key.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::object::text;
use kontiki_base::Tasks;
use kontiki_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::issuer::IssuerLocation;
use super::key_set::KeySet;
use crate::jws::UnverifiedJwt;

/// The path of the discovery document below the URL of an issuer.
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// The interval of the periodic refresh.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// The delay after a failure, and the minimum time between two fetches, so that tokens with unknown
/// keys cannot overload an issuer.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The timeout for fetching the discovery document and the key set together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

/// The error of an [`HttpsJsonClient`].
pub type FetchError = Box<dyn std::error::Error + Send + Sync>;

/// Fetches documents over HTTPS.
#[async_trait]
pub trait HttpsJsonClient: Send + Sync + 'static {
    /// Fetches the JSON document at an `https` URL. `ca_pem` holds the CAs of the server; if it is
    /// empty, the system's CAs are trusted.
    ///
    /// # Errors
    /// The request fails, or the response is not JSON.
    async fn get(&self, url: &str, ca_pem: &str) -> Result<Value, FetchError>;
}

/// The keys of an issuer. The background task ends when this is dropped.
pub(super) struct IssuerKeys {
    fetcher: Arc<Fetcher>,
    _tasks: Tasks,
}

struct Fetcher {
    source: IssuerLocation,
    client: Arc<dyn HttpsJsonClient>,
    /// `None` until the first successful fetch.
    keys: watch::Sender<Option<Arc<KeySet>>>,
    /// The time of the last fetch. Locked during a fetch, so that concurrent callers share its
    /// result.
    last_fetch: Mutex<Option<Instant>>,
}

impl IssuerKeys {
    /// Starts to fetch the keys.
    pub(super) fn start(
        source: &IssuerLocation,
        client: &Arc<dyn HttpsJsonClient>,
        tasks: &Tasks,
    ) -> Arc<IssuerKeys> {
        let fetcher = Arc::new(Fetcher {
            source: source.clone(),
            client: client.clone(),
            keys: watch::Sender::new(None),
            last_fetch: Mutex::default(),
        });
        let (tasks, task_fetcher) = (tasks.child(), fetcher.clone());
        tasks.spawn_transient_until_cancelled("keys of a token issuer", async move {
            loop {
                let delay = match task_fetcher.refresh().await {
                    Ok(()) => REFRESH_INTERVAL,
                    Err(why) => {
                        let issuer = &task_fetcher.source.url;
                        tracing::warn!(issuer, why, "the keys of a token issuer cannot be fetched");
                        RETRY_DELAY
                    }
                };
                tokio::time::sleep(delay).await;
            }
        });
        Arc::new(IssuerKeys {
            fetcher,
            _tasks: tasks,
        })
    }

    /// Waits until there are keys.
    pub(super) async fn wait_for_first_fetch(&self) {
        let mut fetched = self.fetcher.keys.subscribe();
        // It fails only if the sender is dropped, which `self` holds.
        drop(fetched.wait_for(Option::is_some).await);
    }

    /// Verifies the signature of a token. If its key is unknown, the keys are fetched again.
    ///
    /// # Errors
    /// The reason why the signature is not valid.
    pub(super) async fn verify(&self, jwt: &UnverifiedJwt<'_>) -> Result<(), String> {
        let keys = || self.fetcher.keys.borrow().clone();
        let cached_keys = keys().ok_or("the keys of its issuer are not known yet")?;
        if cached_keys.has_signed(jwt) {
            return Ok(());
        }
        self.fetcher.refresh().await?;
        let is_valid = keys().is_some_and(|k| !Arc::ptr_eq(&k, &cached_keys) && k.has_signed(jwt));
        is_valid
            .then_some(())
            .ok_or_else(|| "the signature matches none of the issuer's keys".into())
    }
}

impl Fetcher {
    /// Fetches the keys, unless they were fetched within [`RETRY_DELAY`].
    async fn refresh(&self) -> Result<(), String> {
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return Ok(());
        }
        *last_fetch = Some(Instant::now());
        let fetched = tokio::time::timeout(FETCH_TIMEOUT, self.fetch()).await;
        let keys = fetched.map_err(|_| format!("no answer within {FETCH_TIMEOUT:?}"))??;
        self.keys.send_replace(Some(Arc::new(keys)));
        Ok(())
    }

    async fn fetch(&self) -> Result<KeySet, String> {
        let IssuerLocation {
            url, discovery_url, ..
        } = &self.source;
        let default_url = || format!("{}{DISCOVERY_PATH}", url.trim_end_matches('/'));
        let discovery_url = discovery_url.clone().unwrap_or_else(default_url);
        let discovery = self.get(&discovery_url).await?;
        let issuer = text(&discovery, &["issuer"]);
        if issuer != url {
            return Err(format!("{discovery_url} is for the issuer {issuer:?}"));
        }
        let keys_url = text(&discovery, &["jwks_uri"]);
        if keys_url.is_empty() {
            return Err(format!("{discovery_url} has no jwks_uri"));
        }
        KeySet::parse(&self.get(keys_url).await?)
    }

    async fn get(&self, url: &str) -> Result<Value, String> {
        let document = self.client.get(url, &self.source.ca_pem).await;
        document.map_err(|e| format!("GET {url}: {}", kontiki_base::error_chain(&*e)))
    }
}
