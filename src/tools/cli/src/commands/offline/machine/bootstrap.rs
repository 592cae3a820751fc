//! `kontiki machine bootstrap` and `restore`: create a cluster on one of its masters, empty or from
//! a snapshot, through the machine API. All other machines wait until that master responds, and
//! then join.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_client::RestClient;
use kontiki_os::api::{ClientError, MachineClient};
use kontiki_pki::BootstrapToken;
use kontiki_pki::files::{self, ReadableBy};
use kontiki_reconcile::CallError;
use tokio::time::Instant;

use super::init::{BOOTSTRAP_FILE, snapshot_beside};
use super::restore::{PreparedRestore, SnapshotAccess, renew_tokens};
use super::wait::{MACHINES_TIMEOUT, POLL_INTERVAL, wait_for_machines};
use crate::cluster_access::ClusterAccess;
use crate::kubeconfig_files::Part;
use crate::output::WaitNotice;

/// How long the first master may take until its API server answers.
const START_TIMEOUT: Duration = Duration::from_mins(5);

/// Options of `machine bootstrap`.
#[derive(Debug, clap::Args)]
pub(crate) struct BootstrapArgs {
    /// The master, by address or name [default: the server of the kubeconfig, which may be a load
    /// balancer in front of the masters]
    #[arg(long, value_name = "HOST", alias = "nodes")]
    node: Option<String>,
    /// The CA and tokens of the cluster, from `kontiki machine init`
    #[arg(long, short, value_name = "FILE", default_value = BOOTSTRAP_FILE)]
    filename: PathBuf,
    /// Writes this address into the kubeconfig of `kontiki machine init` first
    #[arg(long, value_name = "HOST:PORT", requires = "kubeconfig")]
    server: Option<String>,
    /// Waits until a master has booted, and then until so many serve the API, with which their
    /// token ends. The cluster may exist already
    #[arg(long, value_name = "N")]
    wait_for_masters: Option<usize>,
    /// Also waits until so many nodes are Ready
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        requires = "wait_for_masters"
    )]
    wait_for_nodes: usize,
    #[command(flatten)]
    access: ClusterAccess,
}

/// Options of `machine restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// A file, s3://BUCKET/PREFIX/NAME, or a name in the master's own snapshot destination. A
    /// directory or s3://BUCKET/PREFIX stands for its newest whole snapshot
    #[arg(value_name = "SNAPSHOT")]
    snapshot: String,
    #[command(flatten)]
    access: SnapshotAccess,
    /// Moves the master's store aside, after the snapshot was verified
    #[arg(long)]
    replace_store: bool,
    #[command(flatten)]
    bootstrap: BootstrapArgs,
}

/// With the configs of `machine init --from-snapshot` this restores their snapshot: the workers of
/// that cluster would follow an empty one with its CA, and stop their pods.
pub(super) async fn run(args: &BootstrapArgs, out: &mut impl Write) -> Result<()> {
    let (file, access) = (
        snapshot_beside(&args.filename),
        SnapshotAccess::to_own_copy(),
    );
    let name = file.to_string_lossy();
    let snapshot = file.exists().then_some((&*name, &access));
    create_cluster(args, snapshot, false, out).await
}

pub(super) async fn restore(args: &RestoreArgs, out: &mut impl Write) -> Result<()> {
    let snapshot = Some((&*args.snapshot, &args.access));
    create_cluster(&args.bootstrap, snapshot, args.replace_store, out).await
}

async fn create_cluster(
    args: &BootstrapArgs,
    snapshot: Option<(&str, &SnapshotAccess)>,
    replace_store: bool,
    out: &mut impl Write,
) -> Result<()> {
    let machine_config = super::read_machine_config(&args.filename)?;
    let mut init = machine_config.cluster.init.with_context(|| {
        format!(
            "{} cannot bootstrap a cluster: there is no `cluster.init`",
            args.filename.display()
        )
    })?;
    let master_token = init.master_token.as_ref();
    let master_token = master_token.and_then(|token| BootstrapToken::parse(token.expose()));
    if args.wait_for_masters == Some(1) {
        init.master_token = None;
    }
    let mut kubeconfig = args.access.read()?;
    let identity = super::remote::client_identity(&kubeconfig)?;
    if let Some(server) = &args.server {
        kubeconfig.server = format!("https://{server}");
        let change = (Part::Cluster, "server", kubeconfig.server.clone());
        args.access.files()?.update(&[change])?;
    }
    let remote = RestClient::new(&kubeconfig.clone().into())?;
    let dir = args.filename.parent().unwrap_or(Path::new("."));
    let restore = match snapshot {
        Some(s) => Some(PreparedRestore::new(s, replace_store, dir, &kubeconfig.ca_pem).await?),
        None => None,
    };
    // While a master waits for its cluster, it forwards the API server's port to its machine API.
    let server = kubeconfig.server.trim_start_matches("https://");
    let node = args.node.as_deref().unwrap_or(server.trim_end_matches('/'));
    // A second request could reach another master, and create a second cluster.
    let extension = if restore.is_some() {
        "restoring"
    } else {
        "sent"
    };
    let marker = args.filename.with_extension(extension);
    let waits = args.wait_for_masters.is_some();
    let mut deadline = Instant::now() + MACHINES_TIMEOUT;
    let mut notice = WaitNotice::new(format!("a master at {node} to boot with its config"));
    loop {
        // A master without a quorum responds too, and its store may be replaced.
        let exists = match readyz(&remote).await {
            Err(CallError::Unavailable { .. }) => false,
            answer => answer.is_ok() || !replace_store,
        };
        if exists {
            ensure!(
                waits && (restore.is_none() || marker.exists()),
                "a cluster answers at {}: {}",
                kubeconfig.server,
                if restore.is_some() {
                    "nothing is restored. If it has lost its quorum for good, run `kontiki machine recover`, or add --replace-store"
                } else {
                    "it is already bootstrapped"
                }
            );
            break;
        }
        if waits && marker.exists() {
            break;
        }
        match MachineClient::connect_to_master(node, &kubeconfig.ca_pem, &identity).await {
            Err(e @ (ClientError::Unreachable { .. } | ClientError::NotMaster(_))) if waits => {
                let why = kontiki_base::error_chain(&e);
                ensure!(
                    !e.is_expired_certificate(),
                    "the machines' certificates are older than a week: run `kontiki machine init` in an empty directory, and create the machines again"
                );
                ensure!(
                    Instant::now() < deadline,
                    "no master has answered at {node}: {why}"
                );
                let cause = anyhow::Error::new(e).root_cause().to_string();
                notice.report(&format!("{cause}. Its console shows its status"));
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            machine => {
                let mut machine = machine?;
                if waits {
                    files::write(&marker, node, ReadableBy::Owner)?;
                }
                break match &restore {
                    Some(restore) => {
                        let sent = restore.send(&mut machine, out).await;
                        sent.inspect_err(|_| drop(std::fs::remove_file(&marker)))?;
                    }
                    None => machine.bootstrap(&init).await?,
                };
            }
        }
    }
    deadline = Instant::now() + START_TIMEOUT;
    let mut notice = WaitNotice::new(format!("the API server at {}", kubeconfig.server));
    while let Err(e @ CallError::Unavailable { .. }) = readyz(&remote).await {
        notice.report(&kontiki_base::error_chain(&e));
        ensure!(
            Instant::now() < deadline,
            "the machine has the request, but no API server answers at {} yet: `kontiki machine status` or its console say why. If no master has the cluster, delete {} and try again",
            kubeconfig.server,
            marker.display()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let done = if restore.is_some() {
        renew_tokens(&remote, &init).await?;
        "the cluster is restored. For an hour, machines without a store join it automatically; reset masters that have one"
    } else {
        "the cluster is bootstrapped; its other machines join automatically"
    };
    writeln!(out, "{done}")?;
    if let Some(masters) = args.wait_for_masters {
        let wanted = (masters, args.wait_for_nodes);
        wait_for_machines(&remote, wanted, master_token.as_ref(), out).await?;
    }
    if restore.is_some() {
        // A cluster is bootstrapped once, but may be restored again.
        kontiki_base::files::ignore_not_found(std::fs::remove_file(&marker))?;
    }
    Ok(())
}

async fn readyz(remote: &RestClient) -> Result<(), CallError> {
    crate::raw::get(remote, "/readyz").await.map(drop)
}
