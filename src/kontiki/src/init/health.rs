//! Polls the API server for the readiness of the node, and shows the result on the console of the
//! node image.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_cli::{api_client, raw};
use kontiki_client::{ConnectionTimeouts, Kubeconfig, RestClient, RestClientConfig};
use kontiki_machine::MachineRole;
use kontiki_os::console::{self, Console};
use kontiki_updater::Applied;

use crate::certificates::{SUPER_ADMIN_KUBECONFIG, local_url};
use crate::config::host_facts::HostFacts;
use crate::config::{self, KontikiConfig};
use crate::worker::agent::JoinedWorker;

/// Poll intervals until the node is ready, and after that.
const INTERVAL_UNREADY: Duration = Duration::from_secs(2);
const INTERVAL_READY: Duration = Duration::from_secs(20);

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
                // The node may have new certificates by now.
                remote = None;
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
            let options = config::merge_config_file(config::Options::default(), None)?;
            // The addresses of the pod bridge do not count as addresses of the host.
            let host = HostFacts::read(options.pod_bridge.as_deref()).await;
            let applied = Applied::read(&config::updater_dirs(&options));
            let config = crate::declared_node::resolve(&options, applied.as_ref(), &host)?;
            none.insert((connect(role, &config)?, config.node_name))
        }
    };
    if !role.runs_pods() {
        raw::get(api, "/readyz").await?;
        return Ok(());
    }
    let client = api_client(api);
    match kontiki_cli::status::node_problem(&client, node, true).await? {
        Some(problem) => bail!(problem),
        None => Ok(()),
    }
}

fn connect(role: MachineRole, config: &KontikiConfig) -> Result<RestClient> {
    if role.is_master() {
        let path = config.config_dir.join(SUPER_ADMIN_KUBECONFIG);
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
