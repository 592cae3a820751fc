//! `kontiki takeover`: takes over a cluster of k3s or kubeadm, or puts it back.

mod convert;
mod plan;
mod revert;

use std::ffi::OsStr;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use kontiki_client::{Kubeconfig, RestClient};
use kontiki_config::flags::show;
use kontiki_installation::own_files;
use kontiki_takeover::{Journal, OldInstallation, Root, Step, finish, host};

use crate::cluster_access::ClusterAccess;
use crate::node::{self, NodeArgs};
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on, require_root};
use crate::raw;
use crate::report::OutputFormat;
use plan::{MachinePlan, PlanArgs};

/// Takes over a cluster of k3s or kubeadm in place, or puts it back
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TakeoverCommand {
    /// Says what a conversion of this machine would do, and changes nothing. Takes the flags of all
    /// settings, and exits with 3 if something blocks
    #[command(mut_args = show(node::is_directory))]
    Plan {
        #[command(flatten)]
        plan: PlanArgs,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Converts this machine, or goes on with an interrupted conversion. Begin on a machine of the
    /// control plane
    #[command(mut_args = show(node::is_directory))]
    Convert {
        #[command(flatten)]
        plan: PlanArgs,
        /// On the further machines of a control plane: stops it, waits for the first master, and
        /// joins that
        #[arg(long, conflicts_with = "store")]
        join: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// After the last machine: replaces kube-proxy, CoreDNS and local-path as the plan has said
    Finish {
        #[command(flatten)]
        access: ClusterAccess,
    },
    /// Puts k3s or kubeadm back on this machine. Begin on the masters
    #[command(mut_args = show(node::is_directory))]
    Revert {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Creates the first master on a new machine, from a copy of an old one's files
    #[command(mut_args = show(node::is_directory))]
    Import {
        /// The copy of the old machine's root directory
        #[arg(value_name = "DIR")]
        root: PathBuf,
        #[command(flatten)]
        plan: PlanArgs,
    },
}

impl Command for TakeoverCommand {
    const EXAMPLES: &str = "
        kontiki takeover plan  # On a machine of k3s or kubeadm, while it runs
        kontiki takeover convert  # On the control plane, and then on each worker
        kontiki takeover convert --accept kubelet/feature-gates --yes  # Without an option that Kontiki lacks
        kontiki takeover finish  # On a master, after the last worker
        kontiki takeover revert  # On the masters, and then on each worker
        kontiki takeover import /mnt/old --store snapshot.db  # When the old machine is gone";

    fn run(self, _: &Program) -> Result<()> {
        if !matches!(self, TakeoverCommand::Finish { .. }) {
            require_root("takeover")?;
            // The directories of volumes get the modes that the node gives them.
            rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        }
        block_on(async {
            match self {
                TakeoverCommand::Plan { plan, format } => plan::run(&plan, format).await,
                TakeoverCommand::Convert {
                    plan,
                    join,
                    confirmation,
                } => convert::run(&plan, join, confirmation).await,
                TakeoverCommand::Finish { access } => finish(&access.connect()?).await,
                TakeoverCommand::Revert { node, confirmation } => {
                    revert::run(&node, confirmation).await
                }
                TakeoverCommand::Import { root, plan } => import(root, &plan).await,
            }
        })
    }
}

async fn finish(client: &RestClient) -> Result<()> {
    let Some(done) = finish::run(&raw::api_client(client)).await? else {
        return output::print("The cluster has no takeover to finish.");
    };
    done.iter().try_for_each(|line| output::print(line))?;
    output::print("The takeover is finished.")
}

async fn import(root: PathBuf, args: &PlanArgs) -> Result<()> {
    let (_, dirs) = args.node.begin()?;
    ensure_is_unused(&dirs.data)?;
    let old = OldInstallation::read(&Root(root), &dirs.config)?.for_new_machine();
    let planned = MachinePlan::of(old, args).await?;
    writeln!(output::stdout(), "{}", planned.text())?;
    planned.check()?;
    planned.check_other_masters_are_stopped().await?;
    dirs.begin_membership()?;
    host::configure_new_machine(&planned.plan, &args.config_file())?;
    let objects = planned.import()?;
    output::print(&format!(
        "Imported {objects} objects. Start the master with `kontiki server`, at the address that the old nodes know."
    ))
}

/// Keeps a second command of a takeover from running.
fn lock(run_dir: &Path) -> Result<std::fs::File> {
    let file = std::fs::File::create(run_dir.with_file_name("kontiki-takeover.lock"))?;
    let locked = file.try_lock();
    locked.context("another `kontiki takeover` runs on this machine")?;
    Ok(file)
}

fn ensure_is_unused(data_dir: &Path) -> Result<()> {
    match Journal::read(data_dir)? {
        Some(journal) if journal.has(Step::Verify) && !journal.has(Step::BeginRevert) => {
            bail!("this machine is converted; `kontiki takeover revert` puts it back")
        }
        Some(_) => bail!(
            "the conversion of this machine has begun; `kontiki takeover convert` completes it, and `kontiki takeover revert` undoes it"
        ),
        None => {}
    }
    ensure!(
        !own_files::is_data_dir_used(data_dir),
        "this machine is a node of Kontiki already, in {}. If that node is of no use, `kontiki reset` deletes it",
        data_dir.display()
    );
    Ok(())
}

/// A client, if Kontiki answers at the server of a kubeconfig.
async fn connect_to_kontiki(access: Kubeconfig) -> Result<RestClient> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Version {
        git_version: String,
    }
    let server = access.server.clone();
    let client = RestClient::new(&access.into())?;
    let answer = raw::get(&client, "/version").await;
    let answer = answer.with_context(|| format!("{server} does not answer"))?;
    let version = serde_json::from_slice::<Version>(&answer.body)?.git_version;
    ensure!(
        version.contains("+kontiki"),
        "{server} is the old API server"
    );
    Ok(client)
}

/// Runs a command of this program for the node of a configuration file, and returns its output.
/// What it waits for goes to the standard error.
async fn run_own(
    arguments: &[&dyn AsRef<OsStr>],
    config_file: &Path,
    token: Option<&str>,
) -> Result<String> {
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    command.args(arguments).arg("--config").arg(config_file);
    command.env_remove("KUBECONFIG").env_remove("KONTIKI_TOKEN");
    command.envs(token.map(|token| ("KONTIKI_TOKEN", token)));
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let output = child.wait_with_output().await?;
    ensure!(
        output.status.success(),
        "`kontiki {}` has failed",
        arguments[0].as_ref().display()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
