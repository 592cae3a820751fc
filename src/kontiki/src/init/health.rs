//! Polls the API server for the readiness of the node, and shows the result on the console of the
//! node image.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_client::{ConnectionTimeouts, Kubeconfig, RestClient, RestClientConfig};
use kontiki_machine::MachineRole;
use kontiki_membership::MembershipRecord;
use kontiki_os::console::{self, Console};
use kontiki_reconcile::COMPONENT_FAILED;
use serde::Deserialize;

use crate::certificates::local_url;
use crate::config::host_facts::HostFacts;
use crate::config::{self, KontikiConfig};
use crate::worker::agent::JoinedWorker;

/// Poll intervals until the node is ready, and after that.
const INTERVAL_UNREADY: Duration = Duration::from_secs(2);
const INTERVAL_READY: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
struct NodeView {
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    r#type: String,
    status: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    message: String,
}

/// Updates the console until the process exits.
pub(super) async fn poll_readiness(role: MachineRole, console: &Console) -> Infallible {
    let mut remote = None;
    loop {
        let is_ready = match check(role, &mut remote).await {
            Ok(()) => {
                console.update(|s| {
                    s.health = console::READY.into();
                    s.error = None;
                });
                true
            }
            Err(e) => {
                console.update(|s| s.health = format!("not ready: {e:#}"));
                false
            }
        };
        let wait = if is_ready {
            INTERVAL_READY
        } else {
            INTERVAL_UNREADY
        };
        tokio::time::sleep(wait).await;
    }
}

/// Checks the conditions of the node, or `/readyz` of a master without pods. The API client is
/// kept in `remote`.
///
/// # Errors
/// The reason why the node is not ready.
async fn check(role: MachineRole, remote: &mut Option<(RestClient, String)>) -> Result<()> {
    let (api, node) = match remote {
        Some(connected) => connected,
        none => {
            // There are no flags, and `None` selects the configuration file at its default path.
            let mut options = config::merge_config_file(config::Options::default(), None)?;
            let record = MembershipRecord::read(&config::data_dir(&options))?;
            let name = record.and_then(|record| config::registered_name(&record, &options));
            options.node_name = options.node_name.or(name);
            // The addresses of the pod bridge do not count as addresses of the host.
            let host = HostFacts::read(options.pod_bridge.as_deref()).await;
            let config = KontikiConfig::resolve(options, &host)?;
            none.insert((connect(role, &config)?, config.node_name))
        }
    };
    let get = |path: String| async move {
        // The request has no content type and no body.
        api.request_raw(http::Method::GET, &path, "", Bytes::new())
            .await
    };
    if !role.runs_pods() {
        get("/readyz".into()).await?;
        return Ok(());
    }
    let answer = get(format!("/api/v1/nodes/{node}")).await?;
    let node: NodeView = serde_json::from_slice(&answer.body)?;
    let mut conditions = node.status.conditions.iter();
    if let Some(failed) = conditions.clone().find(|c| c.reason == COMPONENT_FAILED) {
        bail!("{}: {}", failed.r#type, failed.message);
    }
    match conditions.find(|c| c.r#type == "Ready") {
        Some(c) if c.status == "True" => Ok(()),
        Some(c) => bail!("{}", c.message),
        None => bail!("the node has no status yet"),
    }
}

fn connect(role: MachineRole, config: &KontikiConfig) -> Result<RestClient> {
    if role.is_master() {
        let path = config.config_dir.join("admin.kubeconfig");
        if !path.exists() {
            bail!(
                "the master is starting. A new cluster needs `kontiki machine bootstrap` on one of its masters"
            );
        }
        let remote = RestClientConfig {
            masters: vec![local_url(config)],
            timeouts: ConnectionTimeouts::FAILOVER,
            ..Kubeconfig::read(&path)?.into()
        };
        return Ok(RestClient::new(&remote)?);
    }
    let joined = JoinedWorker::read(config)?.context("the node has not joined yet")?;
    joined.rest_client(ConnectionTimeouts::FAILOVER)
}
