//! Read-only API queries to the cluster in a lab (a local test cluster): its masters, the readiness
//! of nodes, and removed nodes.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use jiff::Timestamp;
use kontiki_client::{ConnectionTimeouts, Kubeconfig, RestClient, RestClientConfig};
use kontiki_json::Value;
use kontiki_model::coordination_v1::Lease;
use kontiki_reconcile::views::NodeView;
use serde::Deserialize;

use crate::Error;

use crate::topology::{NodeConfig, NodeRole};

/// The timeout of each query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The kubeconfig in the root file system of a master to which flow control does not apply, so that
/// the lab sees its nodes under any load.
const ADMIN_KUBECONFIG: &str = "etc/kontiki/super-admin.kubeconfig";
const PKI_DIR: &str = "etc/kontiki/pki";

/// The credentials for the cluster, which its first master creates.
#[derive(Clone, Debug)]
pub(crate) struct ClusterCredentials {
    pub(crate) admin: Kubeconfig,
}

impl ClusterCredentials {
    /// Reads the credentials from a master; `None` until the master has written them.
    pub(crate) fn read(root: &Path) -> Result<Option<ClusterCredentials>, Error> {
        let path = root.join(ADMIN_KUBECONFIG);
        if !path.exists() {
            return Ok(None);
        }
        let admin =
            Kubeconfig::read(&path).map_err(|e| pki_error("read the admin kubeconfig", e))?;
        Ok(Some(ClusterCredentials { admin }))
    }

    /// An API client for one master.
    pub(crate) fn client(&self, node: &NodeConfig) -> Result<RestClient, Error> {
        let config = RestClientConfig {
            masters: vec![format!("https://{}", node.api_address())],
            timeouts: ConnectionTimeouts::FAILOVER,
            ..RestClientConfig::from(self.admin.clone())
        };
        RestClient::new(&config).map_err(|e| pki_error("prepare calls", e))
    }

    /// The hash of the CA's public key, with which joining nodes verify the cluster.
    pub(crate) fn ca_cert_hash(&self) -> Result<String, Error> {
        kontiki_pki::ca::public_key_pin(&self.admin.ca_pem)
            .map_err(|e| pki_error("read the cluster's CA", e))
    }
}

/// Reads the certificate and the key of the cluster's CA from a master.
pub(crate) fn read_ca(root: &Path) -> Result<kontiki_pki::Identity, Error> {
    let keys = kontiki_pki::ClusterKeys::load(&root.join(PKI_DIR));
    let keys = keys.map_err(|e| pki_error("read the cluster's CA", e))?;
    let keys = keys.ok_or_else(|| Error::Refused("the master has no CA yet".into()))?;
    Ok(kontiki_pki::Identity {
        cert_pem: keys.ca_cert_pem,
        key_pem: keys.ca_key_pem,
    })
}

/// Wraps an error of an operation on the keys or certificates of the cluster.
pub(crate) fn pki_error(
    operation: &str,
    source: impl std::error::Error + Send + Sync + 'static,
) -> Error {
    Error::Keys {
        what: operation.to_owned(),
        source: Box::new(source),
    }
}

/// Whether `/readyz` of a master succeeds.
pub(crate) async fn is_master_ready(client: &RestClient) -> bool {
    let call = client.request_raw(Method::GET, "/readyz", "", Bytes::new());
    matches!(tokio::time::timeout(QUERY_TIMEOUT, call).await, Ok(Ok(_)))
}

/// Whether the Node of a worker is ready, and its Lease was renewed `since` the start of the
/// worker. After a failure the Ready condition alone stays true for a while.
pub(crate) async fn is_worker_ready(client: &RestClient, name: &str, since: Timestamp) -> bool {
    let get = async |path: String| {
        let call = client.request_raw(Method::GET, &path, "", Bytes::new());
        match tokio::time::timeout(QUERY_TIMEOUT, call).await {
            Ok(Ok(answer)) => Some(answer.body),
            _ => None,
        }
    };
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = get(format!("{leases}/{name}")).await;
    let renewed_at = lease.and_then(|l| renew_time(&l));
    if renewed_at.is_none_or(|t| t <= since) {
        return false;
    }
    let node = get(format!("/api/v1/nodes/{name}")).await;
    node.is_some_and(|n| has_ready_condition(&n))
}

/// Whether a master that has joined is missing in the list of `masters`.
pub(crate) fn is_removed_master(node: &NodeConfig, masters: &[MasterView]) -> bool {
    let is_member = masters.iter().any(|m| m.name == node.name);
    node.role == NodeRole::Master && node.has_joined && !masters.is_empty() && !is_member
}

/// Whether the API has no Node of this name, which means that the worker has left the cluster.
pub(crate) async fn is_node_deleted(client: &RestClient, name: &str) -> bool {
    let path = format!("/api/v1/nodes/{name}");
    let call = client.request_raw(Method::GET, &path, "", Bytes::new());
    match tokio::time::timeout(QUERY_TIMEOUT, call).await {
        Ok(Err(e)) => e.is_not_found(),
        _ => false,
    }
}

fn renew_time(lease: &[u8]) -> Option<Timestamp> {
    let lease: Value = serde_json::from_slice(lease).ok()?;
    Lease::of(&lease).spec().renew_time().timestamp()
}

/// A member of the Raft cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct MasterView {
    pub(crate) name: String,
    pub(crate) role: String,
    pub(crate) leader: bool,
}

#[derive(Deserialize)]
struct MastersView {
    members: Vec<MasterView>,
}

/// Lists the masters of the cluster; empty if the queried master does not respond.
pub(crate) async fn masters(client: &RestClient) -> Vec<MasterView> {
    let call = client.request_raw(Method::GET, "/kontiki/v1/members", "", Bytes::new());
    let Ok(Ok(answer)) = tokio::time::timeout(QUERY_TIMEOUT, call).await else {
        return Vec::new();
    };
    serde_json::from_slice::<MastersView>(&answer.body).map_or_else(|_| Vec::new(), |v| v.members)
}

/// The largest number of voters in a cluster.
const VOTERS_MAX: usize = 5;

/// Returns a learner that the cluster is going to promote, given that it keeps the number of voters
/// odd.
pub(crate) fn next_learner_to_promote(masters: &[MasterView]) -> Option<&str> {
    let is_voter = |m: &&MasterView| m.role == "voter";
    let count = masters.len().min(VOTERS_MAX);
    let voters = count.saturating_sub((count + 1) % 2);
    if masters.iter().filter(is_voter).count() >= voters {
        return None;
    }
    let learner = masters.iter().find(|m| !is_voter(m));
    learner.map(|m| m.name.as_str())
}

fn has_ready_condition(node: &[u8]) -> bool {
    serde_json::from_slice::<NodeView>(node).is_ok_and(|n| n.is_ready())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_is_the_ready_condition() {
        let node = |status: &str| {
            format!(r#"{{"status":{{"conditions":[{{"type":"Ready","status":"{status}"}}]}}}}"#)
        };
        assert!(has_ready_condition(node("True").as_bytes()));
        assert!(!has_ready_condition(node("Unknown").as_bytes()));
        assert!(!has_ready_condition(b"{}"));
        assert!(!has_ready_condition(b"nonsense"));
    }

    #[test]
    fn the_renew_time_of_a_lease_is_parsed() {
        let lease =
            br#"{"spec":{"holderIdentity":"w1","renewTime":"2030-01-01T00:00:00.500000Z"}}"#;
        let want: Timestamp = "2030-01-01T00:00:00.5Z".parse().expect("a time");
        assert_eq!(renew_time(lease), Some(want));
        assert_eq!(renew_time(b"{}"), None);
    }

    #[test]
    fn learners_are_promoted_to_an_odd_number_of_voters() {
        let masters = |voters: usize, all: usize| -> Vec<MasterView> {
            let master = |n: usize| MasterView {
                name: format!("master-{n}"),
                role: if n <= voters { "voter" } else { "learner" }.to_owned(),
                leader: n == 1,
            };
            (1..=all).map(master).collect()
        };
        for (voters, all) in [(1, 1), (1, 2), (3, 3), (3, 4), (5, 5), (5, 7)] {
            assert_eq!(
                next_learner_to_promote(&masters(voters, all)),
                None,
                "{voters} of {all}"
            );
        }
        assert_eq!(next_learner_to_promote(&masters(1, 3)), Some("master-2"));
        assert_eq!(next_learner_to_promote(&masters(3, 5)), Some("master-4"));
    }
}
