//! The preflight checks before a worker joins: verifies the version skew, and reads the cluster's
//! configuration from the API. Changes nothing.

use bytes::Bytes;
use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, KubernetesVersion, Reason};
use kontiki_client::RestClient;
use kontiki_json::Value;
use kontiki_reconcile::{CallError, Client};
use serde::Deserialize;

use crate::kubeadm::{self, ClusterConfiguration};
use crate::retry;

/// Upstream's version skew policy: a kubelet may be this many minor versions older than the API
/// server, and never newer.
const OLDER_MINORS_MAX: u32 = 3;

/// Why a machine cannot join.
#[derive(Debug, thiserror::Error)]
pub enum PreflightError {
    /// The API server does not respond, or refuses the call.
    #[error("the cluster's configuration cannot be read")]
    Call(#[from] CallError),
    /// The token is not valid for workers.
    #[error(
        "this token is not valid for joining workers; create one with `kontiki token create` on a master"
    )]
    Forbidden,
    /// The version skew is not supported.
    #[error(
        "this machine runs {own} and the cluster {cluster}: a worker may be up to {OLDER_MINORS_MAX} minor versions older than its masters and \
         never newer; install the cluster's version"
    )]
    Version {
        /// The version of this machine.
        own: String,
        /// The version of the cluster.
        cluster: String,
    },
    /// The cluster's configuration is incomplete.
    #[error("the cluster's configuration lacks what a worker needs: {reason}")]
    Configuration {
        /// The missing or invalid part.
        reason: kubeadm::ConfigMapError,
    },
}

/// How long a refused cloud identity is retried: a master that has just started may not have
/// fetched the cloud's public keys yet.
pub fn cloud_identity_timeout(error: &PreflightError) -> Option<std::time::Duration> {
    matches!(error, PreflightError::Call(CallError::Refused(e)) if e.code() == 401)
        .then_some(retry::AMBIGUOUS_ERROR_TIMEOUT)
}

/// Checks whether a machine with `own_version` may join, and reads the cluster's configuration.
/// Waits for a cluster that has not published it yet. Changes nothing.
///
/// # Errors
/// [`PreflightError`]
pub async fn run(
    rest_client: &RestClient,
    client: &Client,
    own_version: &str,
) -> Result<ClusterConfiguration, PreflightError> {
    let get_version = move || async move {
        // The request has no body, so its content type is empty.
        let request = rest_client.request_raw(http::Method::GET, "/version", "", Bytes::new());
        request.await.map(|response| response.body)
    };
    run_with(get_version, client, own_version).await
}

async fn run_with<F: Future<Output = Result<Bytes, CallError>>>(
    get_version: impl Fn() -> F,
    client: &Client,
    own_version: &str,
) -> Result<ClusterConfiguration, PreflightError> {
    let timeout_for = |error: &PreflightError| match error {
        PreflightError::Call(e) => retry::bootstrap_object_timeout(e),
        _ => None,
    };
    let attempt = || check(get_version(), client, own_version);
    retry::wait_for("the cluster's configuration", timeout_for, attempt).await
}

/// Reads the cluster's configuration once, whatever its version.
///
/// # Errors
/// It cannot be read, or is not valid.
pub async fn read_configuration(client: &Client) -> Result<ClusterConfiguration, PreflightError> {
    let config_map = |name| client.get::<Value>(known::configmaps(), kubeadm::NAMESPACE, name);
    let (cluster, kubelet) = tokio::join!(
        config_map(kubeadm::KUBEADM_CONFIG),
        config_map(kubeadm::KUBELET_CONFIG)
    );
    let refused = |e: CallError| match e.api_error().map(ApiError::reason) {
        Some(Reason::Forbidden) => PreflightError::Forbidden,
        _ => PreflightError::Call(e),
    };
    let (cluster, kubelet) = (cluster.map_err(refused)?, kubelet.map_err(refused)?);
    kubeadm::parse_config_maps(&cluster, &kubelet)
        .map_err(|reason| PreflightError::Configuration { reason })
}

async fn check(
    version: impl Future<Output = Result<Bytes, CallError>>,
    client: &Client,
    own_version: &str,
) -> Result<ClusterConfiguration, PreflightError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Version {
        git_version: String,
    }
    // Concurrent requests: the round trip to a remote cluster can be long.
    let (version, configuration) = tokio::join!(version, read_configuration(client));
    let version: Version =
        serde_json::from_slice(&version?).map_err(|e| CallError::Malformed(e.to_string()))?;
    check_version(own_version, &version.git_version)?;
    configuration
}

fn check_version(local_version: &str, cluster: &str) -> Result<(), PreflightError> {
    let is_supported = || {
        let ((own_major, own_minor), (major, minor)) =
            (parse_version(local_version)?, parse_version(cluster)?);
        // Until an upgrade is finalized, masters serve an older version than their release has.
        let newest = KubernetesVersion::of_masters(cluster).map_or(minor, |v| minor.max(v.minor()));
        Some(
            own_major == major
                && own_minor <= newest
                && minor <= own_minor.saturating_add(OLDER_MINORS_MAX),
        )
    };
    if is_supported() == Some(true) {
        return Ok(());
    }
    Err(PreflightError::Version {
        own: local_version.to_owned(),
        cluster: cluster.to_owned(),
    })
}

/// Major and minor of `v1.36.2+…`.
fn parse_version(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.strip_prefix('v')?.split('.');
    let mut number = || parts.next()?.parse().ok();
    Some((number()?, number()?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_reconcile::fake::FakeApi;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::kubeadm::tests::configuration;

    #[test]
    fn a_worker_of_the_masters_release_joins_before_the_upgrade_is_finalized() {
        let own = "v1.37.4+kontiki0.2.0";
        assert!(check_version(own, "v1.36.2+kontiki0.2.0").is_ok());
        assert!(check_version(own, "v1.36.2+kontiki0.1.0").is_err());
    }

    #[test]
    fn workers_are_not_newer_than_their_masters() {
        for (own, is_supported) in [
            ("v1.36.2+kontiki0.1.0", true),
            ("v1.36.9", true),
            ("v1.33.0", true),
            ("v1.32.9", false),
            ("v1.37.0", false),
            ("v2.36.0", false),
            ("1.36", false),
        ] {
            assert_eq!(check_version(own, "v1.36.2").is_ok(), is_supported, "{own}");
        }
        let e = check_version("v1.37.0", "v1.36.2").expect_err("newer");
        assert!(
            e.to_string().contains("install the cluster's version"),
            "{e}"
        );
    }

    async fn run_against(api: &FakeApi) -> Result<ClusterConfiguration, PreflightError> {
        let get_version = || std::future::ready(Ok(Bytes::from(r#"{"gitVersion":"v1.36.2"}"#)));
        run_with(get_version, &Client::new(api.api(), "test"), "v1.36.2").await
    }

    #[tokio::test(start_paused = true)]
    async fn the_checks_wait_for_a_new_cluster() {
        let api = FakeApi::default();
        let initialize = async {
            for o in kubeadm::objects(&configuration(), "v1.36.2") {
                sleep(Duration::from_secs(40)).await;
                api.put(o.resource, o.object);
            }
        };
        let (found, ()) = tokio::join!(run_against(&api), initialize);
        assert_eq!(found.expect("initialized"), configuration());
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_is_bounded_and_wrong_credentials_fail_at_once() {
        for (reason, minutes) in [
            (Reason::Unauthorized, 0),
            (Reason::Forbidden, 0),
            (Reason::NotFound, 5),
            (Reason::ServiceUnavailable, 5),
        ] {
            let api = FakeApi::default();
            api.fail_when(move |_| Some(CallError::Refused(ApiError::new(reason, "refused"))));
            let start = Instant::now();
            run_against(&api).await.expect_err("refused");
            assert_eq!(start.elapsed().as_secs() / 60, minutes, "{reason:?}");
            assert_eq!(start.elapsed().is_zero(), minutes == 0, "{reason:?}");
        }
    }
}
