//! `kontiki init`: gives process 1 of the node image its access to the node.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use kontiki_client::{ConnectionTimeouts, Kubeconfig, RestClient, RestClientConfig};
use kontiki_config::machine::MachineRole;
use kontiki_config::{Layers, Settings};
use kontiki_installation::certificates::{SUPER_ADMIN_KUBECONFIG, local_url};
use kontiki_installation::version::VERSION;
use kontiki_installation::{JoinedWorker, KontikiConfig, config, host_facts, machine_stop};
use kontiki_os::console::{self, Console};
use kontiki_os::init::{self, ImageNode};
use kontiki_pki::ClusterTrust;
use kontiki_updater::{Applied, UpdaterDirs};

use kontiki_config::HostFacts;
use kontiki_os::api::KeptData;

use crate::program::{Command, Program};
use crate::raw::{self, api_client};

/// Poll intervals until the node is ready, and after that.
const INTERVAL_UNREADY: Duration = Duration::from_secs(2);
const INTERVAL_READY: Duration = Duration::from_secs(20);

/// Runs as process 1 of the node image
#[derive(Debug, clap::Parser)]
pub(crate) struct InitCommand {
    /// Runs as the child of process 1; the child does the actual work and is restarted if it exits
    #[arg(long, hide = true)]
    worker: bool,
}

impl Command for InitCommand {
    const EXAMPLES: &str = "";

    fn run(self, _: &Program) -> Result<()> {
        let dirs = config::updater_dirs(&Layers::default());
        init::run(self.worker, Arc::new(DefaultNode(dirs)))
    }
}

/// The node in the default directories.
struct DefaultNode(UpdaterDirs);

#[async_trait]
impl ImageNode for DefaultNode {
    fn version(&self) -> &str {
        *VERSION
    }

    fn trust(&self) -> Option<ClusterTrust> {
        self.0.trust()
    }

    fn revocations_file(&self) -> PathBuf {
        self.0.revocations()
    }

    async fn poll_readiness(&self, role: MachineRole, console: &Console) -> Infallible {
        poll_readiness(role, console).await
    }

    async fn terminate_pods(&self) {
        machine_stop::request_pod_termination(&self.0.run).await;
    }

    async fn kept_data(&self) -> Result<KeptData> {
        // The directories of the node image are fixed, and its network may be what is broken.
        let config = KontikiConfig::resolve(&Layers::default(), &HostFacts::fake())?;
        Ok(crate::kept_data::read(&config))
    }
}

/// Updates the console until the process exits.
async fn poll_readiness(role: MachineRole, console: &Console) -> Infallible {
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
            let local = config::local_layers(&Settings::default(), None)?;
            let host = host_facts::read_for(&local).await;
            let applied = Applied::read(&config::updater_dirs(&local));
            let config = config::resolve(&local, applied.as_ref(), &host)?;
            none.insert((connect(role, &config)?, config.node.name.clone()))
        }
    };
    if !role.runs_pods() {
        raw::get(api, "/readyz").await?;
        return Ok(());
    }
    let client = api_client(api);
    match crate::commands::cluster::status::node_problem(&client, node, true).await? {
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
