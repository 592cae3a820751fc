//! `kontiki machine bootstrap`: creates a cluster on one of its masters, through the machine API.
//! All other machines wait until that master responds, and then join.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use kontiki_client::{Kubeconfig, RestClient};
use kontiki_os::api::MachineClient;
use kontiki_reconcile::CallError;
use tokio::time::Instant;

use super::init::BOOTSTRAP_FILE;
use crate::commands::cluster_access::ClusterAccess;

/// How long the first master may take until its API server answers.
const START_TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Options of `machine bootstrap`.
#[derive(Debug, clap::Args)]
pub(crate) struct BootstrapArgs {
    /// The master, by address or name [default: the server of the kubeconfig, which may be a load
    /// balancer in front of the masters]
    #[arg(long, value_name = "HOST")]
    node: Option<String>,
    /// The CA and tokens of the cluster, from `kontiki machine init`
    #[arg(long, short, value_name = "FILE", default_value = BOOTSTRAP_FILE)]
    filename: PathBuf,
    #[command(flatten)]
    access: ClusterAccess,
}

pub(super) async fn run(args: &BootstrapArgs, out: &mut impl Write) -> Result<()> {
    let machine_config = super::read_machine_config(&args.filename)?;
    let init = machine_config.cluster.init.with_context(|| {
        format!(
            "{} cannot bootstrap a cluster: there is no `cluster.init`",
            args.filename.display()
        )
    })?;
    let path = args.access.kubeconfig_path();
    let kubeconfig = Kubeconfig::read(&path)?;
    let remote = RestClient::new(&kubeconfig.clone().into())?;
    if api_server_responds(&remote).await {
        bail!(
            "a cluster answers at {}: it is already bootstrapped",
            kubeconfig.server
        );
    }
    // While a master waits for its cluster, it forwards the API server's port to its machine API.
    let server = kubeconfig.server.trim_start_matches("https://");
    let node = args.node.as_deref().unwrap_or(server.trim_end_matches('/'));
    let identity = super::remote::client_identity(&kubeconfig, &path)?;
    let mut machine = MachineClient::connect_to_master(node, &kubeconfig.ca_pem, &identity).await?;
    machine.bootstrap(&init).await?;
    let started_at = Instant::now();
    while !api_server_responds(&remote).await {
        ensure!(
            started_at.elapsed() < START_TIMEOUT,
            "the machine is bootstrapped, but no API server answers at {} yet: `kontiki machine status` or its console say why",
            kubeconfig.server
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    writeln!(
        out,
        "the cluster is bootstrapped; its other machines join automatically"
    )?;
    Ok(())
}

/// Whether a master responds, ready or not. The request has no body, so its content type is empty.
async fn api_server_responds(remote: &RestClient) -> bool {
    let answer = remote
        .request_raw(http::Method::GET, "/readyz", "", Bytes::new())
        .await;
    !matches!(answer, Err(CallError::Unavailable { .. }))
}
