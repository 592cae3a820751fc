//! Lets instances of AWS and Google Cloud join as workers with an identity that their cloud vouches
//! for, and finds out whether they still exist.
//!
//! Entry points: [`instance`] and [`identity_token`] on a worker, [`CloudWorkers`] on a master.
//!
//! Invariants: an identity is valid for one cluster, one node name and at most an hour. No part of
//! a token selects the server that checks it. An instance counts as deleted only if its cloud says
//! so, never after an error.

mod aws;
mod google;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::user::{AUTHENTICATED, UserInfo};
use kontiki_api::{ApiError, Reason};
use kontiki_auth::authenticator::TokenAuthenticator;
use kontiki_auth::expiring_cache::{CacheKey, ExpiringCache, cache_key};
use kontiki_base::{Clock, Tasks, error_chain};
use kontiki_config::Cloud;
use kontiki_machine::metadata::Instance;
use kontiki_pki::bootstrap::{BOOTSTRAPPERS_GROUP, INSTANCE_USER_PREFIX, WORKER_JOIN_GROUP};
use tokio::sync::Semaphore;

pub use transport::CloudError;
use transport::{Network, Transport};

const TOKEN_PREFIX: &str = "kontiki-instance.";
/// How many tokens are checked at once; further ones wait. Clients without any credential can cause
/// a check, and the cloud limits the requests of an account.
const CHECKS_MAX: usize = 8;
const VERIFIED_TOKENS_MAX: usize = 1024;
/// A join makes several requests.
const VERIFIED_TOKEN_TTL: Duration = Duration::from_secs(60);

/// The facts of this machine.
///
/// # Errors
/// The metadata service does not answer.
pub async fn instance(cloud: Cloud) -> Result<Instance, CloudError> {
    Network::new(cloud, None).instance().await
}

/// A bearer token with which this machine proves its identity to the cluster with this CA pin.
///
/// # Errors
/// The instance has no IAM role or service account, or the cloud has no identities.
pub async fn identity_token(cloud: Cloud, ca_pin: &str) -> Result<String, CloudError> {
    let network = Network::new(cloud, None);
    let proof = match cloud {
        Cloud::Aws => aws::identity_proof(&network, ca_pin).await?,
        Cloud::Google => google::identity_proof(&network, ca_pin).await?,
        Cloud::Hetzner | Cloud::Openstack => return Err(no_identities()),
    };
    Ok(format!("{TOKEN_PREFIX}{proof}"))
}

fn no_identities() -> CloudError {
    CloudError::Refused("instances have identities only with --cloud-name aws or google".into())
}

/// The instances that may join as workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerIdentity {
    cloud: Cloud,
    name: String,
    api_url: Option<String>,
}

impl WorkerIdentity {
    /// `name` is the ARN of an IAM role, or the address of a service account. `api_url` replaces
    /// the scheme and the host of all APIs.
    ///
    /// # Errors
    /// The name does not fit the cloud.
    pub fn new(
        cloud: Option<Cloud>,
        name: String,
        api_url: Option<String>,
    ) -> Result<WorkerIdentity, CloudError> {
        let cloud = cloud
            .filter(|c| c.has_identities())
            .ok_or_else(no_identities)?;
        let (is_valid, example) = match cloud {
            Cloud::Aws => (
                aws::session_prefix(&name).is_some(),
                "arn:aws:iam::123456789012:role/workers",
            ),
            _ => (
                name.ends_with(".gserviceaccount.com"),
                "workers@PROJECT.iam.gserviceaccount.com",
            ),
        };
        if !is_valid {
            return Err(CloudError::Refused(format!(
                "{name:?} is not valid; write it as {example}"
            )));
        }
        Ok(WorkerIdentity {
            cloud,
            name,
            api_url,
        })
    }
}

enum Verifier {
    Aws(aws::Verifier),
    Google(google::Verifier),
}

/// A master's view of the instances that are workers. It authenticates [`identity_token`]s, as
/// users who may request the certificate of one node.
pub struct CloudWorkers {
    transport: Arc<dyn Transport>,
    verifier: Verifier,
    checks: Semaphore,
    verified: ExpiringCache<CacheKey, String>,
    clock: Arc<dyn Clock>,
}

impl CloudWorkers {
    /// For the cluster with this CA pin. Google's keys are fetched in `tasks`.
    pub fn new(
        identity: &WorkerIdentity,
        ca_pin: &str,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> CloudWorkers {
        let network = Arc::new(Network::new(identity.cloud, identity.api_url.clone()));
        CloudWorkers::with_transport(network, identity, ca_pin, clock, tasks)
    }

    fn with_transport(
        transport: Arc<dyn Transport>,
        identity: &WorkerIdentity,
        ca_pin: &str,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> CloudWorkers {
        let verifier = match identity.cloud {
            Cloud::Aws => Verifier::Aws(aws::Verifier {
                role: identity.name.clone(),
                ca_pin: ca_pin.to_owned(),
            }),
            _ => Verifier::Google(google::Verifier::new(
                &transport,
                &identity.name,
                ca_pin,
                &clock,
                tasks,
            )),
        };
        CloudWorkers {
            transport,
            verifier,
            checks: Semaphore::new(CHECKS_MAX),
            verified: ExpiringCache::new(VERIFIED_TOKENS_MAX),
            clock,
        }
    }

    /// Whether the instance of a Node was deleted. It is false for a Node that does not have the
    /// name of its instance, or that is outside of this master's region.
    ///
    /// # Errors
    /// The cloud does not say.
    pub async fn is_deleted(&self, node: &str, provider_id: &str) -> Result<bool, CloudError> {
        let own = self.transport.instance().await?;
        // A node sets its provider ID itself, so only its name selects the instance.
        let (scope, _) = own.provider_id.split_once(&own.zone).unwrap_or_default();
        // A zone has the name of its region and a suffix. `europe-west10` is another region than
        // `europe-west1`.
        let suffix = provider_id.strip_prefix(&format!("{scope}{}", own.region));
        let is_ours = suffix.is_some_and(|s| !s.starts_with(|c: char| c.is_ascii_digit()));
        if !is_ours || !provider_id.ends_with(&format!("/{node}")) {
            return Ok(false);
        }
        match &self.verifier {
            Verifier::Aws(aws) => aws::is_deleted(&*self.transport, &own, &aws.role, node).await,
            Verifier::Google(_) => google::is_deleted(&*self.transport, &own, node).await,
        }
    }

    async fn node_name(&self, proof: &str) -> Result<String, CloudError> {
        let (key, now) = (cache_key(proof), self.clock.now());
        if let Some(name) = self.verified.get(&key, now) {
            return Ok(name);
        }
        let _permit = self.checks.acquire().await;
        let name = match &self.verifier {
            Verifier::Aws(verifier) => verifier.verify(&*self.transport, proof).await?,
            Verifier::Google(verifier) => verifier.verify(proof).await?,
        };
        self.verified
            .insert(key, name.clone(), now, now + VERIFIED_TOKEN_TTL);
        Ok(name)
    }
}

#[async_trait]
impl TokenAuthenticator for CloudWorkers {
    async fn authenticate_token(&self, token: &str) -> Result<Option<UserInfo>, ApiError> {
        let Some(proof) = token.strip_prefix(TOKEN_PREFIX) else {
            return Ok(None);
        };
        let name = self.node_name(proof).await.map_err(|e| {
            let why = error_chain(&e);
            tracing::debug!(why, "rejected the identity of an instance");
            ApiError::new(
                Reason::Unauthorized,
                format!("the identity of the instance is not accepted: {why}"),
            )
        })?;
        Ok(Some(UserInfo {
            name: format!("{INSTANCE_USER_PREFIX}{name}"),
            groups: [BOOTSTRAPPERS_GROUP, WORKER_JOIN_GROUP, AUTHENTICATED]
                .map(str::to_owned)
                .into(),
            ..UserInfo::default()
        }))
    }
}
