//! The subcommands of `kontiki machine` that call the machine API of remote machines.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Subcommand, ValueEnum};
use futures::TryStreamExt;
use kontiki_client::Kubeconfig;
use kontiki_os::api::{
    ClientError, EMERGENCY_GROUP, InstallRequest, LogSource, MachineAction, MachineClient,
    RecoverRequest, ResetRequest, StatusResponse,
};
use kontiki_os::console;
use kontiki_pki::{Identity, SetupCode};
use tokio::time::Instant;

use crate::cluster_access::ClusterAccess;
use crate::kept_data::{self, DeletionArgs};
use crate::output;
use crate::report::OutputFormat;

const MIB: u64 = 1 << 20;
/// The machine reverts an upgrade that is not ready after ten minutes, and needs time to boot the
/// old version.
const UPGRADE_TIMEOUT: Duration = Duration::from_mins(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The target machines, and the credentials for them.
#[derive(Debug, clap::Args)]
pub(crate) struct MachineTargets {
    /// The machines, by address or name
    #[arg(
        long,
        short,
        value_name = "HOST,HOST",
        required = true,
        value_delimiter = ','
    )]
    nodes: Vec<String>,
    /// The code on the machine's console: for `unlock`, or in maintenance mode in place of a
    /// kubeconfig
    #[arg(long, value_name = "CODE")]
    code: Option<SetupCode>,
    #[command(flatten)]
    access: ClusterAccess,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum RemoteCommand {
    /// Prints name, version, health and the last error of machines
    Status {
        #[command(flatten)]
        machines: MachineTargets,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Prints the logs of a machine
    Logs(LogsArgs),
    /// Prints the machine config, with its secrets
    Config(MachineTargets),
    /// Gives a machine in maintenance mode its config, and installs it if it runs from the ISO
    Install(InstallArgs),
    /// Applies another machine config; a later change at its original source overrides it
    Apply(ApplyArgs),
    /// Upgrades machines to another version of the image, one at a time; each waits until the
    /// previous machine is ready
    Upgrade(UpgradeArgs),
    /// Runs a privileged container on a machine, with or without a cluster; the machine's files are
    /// in /host
    Debug(DebugArgs),
    /// Prints the key that opens the encrypted disks of a machine without its TPM
    RecoveryKey(MachineTargets),
    /// Opens the state disk of a machine with its recovery key, and seals a new key in its TPM
    Unlock(UnlockArgs),
    /// Makes a master the only one of its cluster, when more than half are permanently lost
    Recover(RecoverArgs),
    /// Reboots machines
    Reboot(MachineTargets),
    /// Shuts machines down
    Shutdown(MachineTargets),
    /// Stops the node of machines, removes its state, images and keys, and reboots them. It keeps
    /// volumes, snapshots and the recovery file
    Reset(ResetArgs),
}

/// Options of `machine debug`.
#[derive(Debug, clap::Args)]
pub(crate) struct DebugArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// The archive of the image (docker save or OCI layout)
    #[arg(long, value_name = "FILE")]
    image: PathBuf,
    /// The command and its arguments. It gets the standard input, but no terminal
    #[arg(last = true)]
    command: Vec<String>,
}

const NEEDS_CODE: &str =
    "pass the code on the machine's console as --code, so that no other machine can read the key";

/// Options of `machine unlock`.
#[derive(Debug, clap::Args)]
pub(crate) struct UnlockArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// The file with the output of `kontiki machine recovery-key`
    #[arg(long, short, value_name = "FILE")]
    filename: PathBuf,
}

/// Options of `machine recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// Confirms that too many masters are permanently lost to restore a quorum
    #[arg(long)]
    others_are_lost: bool,
    /// Goes on with what remains of a database that has lost acknowledged writes
    #[arg(long)]
    accept_data_loss: bool,
}

/// Options of `machine reset`.
#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    machines: MachineTargets,
    #[command(flatten)]
    confirmation: output::Confirmation,
    #[command(flatten)]
    deleted: DeletionArgs,
}

/// Options of `machine logs`.
#[derive(Debug, clap::Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// The source of the log
    #[arg(long, value_enum, default_value_t = LogProgram::Node)]
    of: LogProgram,
    /// The number of lines from the end
    #[arg(long, value_name = "LINES", default_value_t = 100)]
    tail: u32,
    /// Prints new lines as they are logged
    #[arg(long, short)]
    follow: bool,
}

/// The programs with a log.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogProgram {
    /// The Kontiki node process
    Node,
    /// The kernel and process 1
    Kernel,
    /// The container runtime
    Containerd,
}

/// Options of `machine install`.
#[derive(Debug, clap::Args)]
pub(crate) struct InstallArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// The machine config
    #[arg(long, short, value_name = "FILE", requires = "code")]
    filename: PathBuf,
    /// The disk, as in /dev/sda [default: the only empty one]
    #[arg(long, value_name = "DEVICE")]
    disk: Option<String>,
    /// Deletes all data of the disk
    #[arg(long, requires = "disk")]
    erase: bool,
}

/// Options of `machine apply`.
#[derive(Debug, clap::Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// The machine config
    #[arg(long, short, value_name = "FILE")]
    filename: PathBuf,
    /// Only prints what would change
    #[arg(long)]
    dry_run: bool,
}

/// Options of `machine upgrade`.
#[derive(Debug, clap::Args)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    machines: MachineTargets,
    /// The directory of a release, or the one that `make image` writes
    #[arg(long, value_name = "DIR")]
    image: PathBuf,
    /// Accepts a release that is older than the running version
    #[arg(long)]
    allow_downgrade: bool,
}

/// Runs a subcommand on each machine in turn.
///
/// # Errors
/// The subcommand failed on some machines. It still ran on the others, unless it is an upgrade.
pub(crate) async fn run(command: &RemoteCommand, out: &mut impl Write) -> Result<()> {
    let machines = match command {
        RemoteCommand::Status { machines: m, .. }
        | RemoteCommand::Config(m)
        | RemoteCommand::RecoveryKey(m)
        | RemoteCommand::Reboot(m)
        | RemoteCommand::Shutdown(m) => m,
        RemoteCommand::Reset(r) => &r.machines,
        RemoteCommand::Recover(r) => &r.machines,
        RemoteCommand::Logs(l) => &l.machines,
        RemoteCommand::Debug(d) => &d.machines,
        RemoteCommand::Unlock(u) => &u.machines,
        RemoteCommand::Install(i) => &i.machines,
        RemoteCommand::Apply(a) => &a.machines,
        RemoteCommand::Upgrade(u) => &u.machines,
    };
    let is_for_one = matches!(
        command,
        RemoteCommand::Debug(_) | RemoteCommand::Unlock(_) | RemoteCommand::Recover(_)
    ) || matches!(command, RemoteCommand::Status { format, .. } if !format.is_text());
    if is_for_one && machines.nodes.len() > 1 {
        bail!("this command takes one machine in --nodes");
    }
    let maintenance_code = match command {
        RemoteCommand::Unlock(_) if machines.code.is_none() => bail!(NEEDS_CODE),
        RemoteCommand::Unlock(_) => None,
        _ => machines.code.as_ref(),
    };
    let (ca_pem, identity) = if let Some(code) = maintenance_code {
        code.credentials(EMERGENCY_GROUP)?
    } else {
        let kubeconfig = machines.access.read()?;
        let identity = client_identity(&kubeconfig)?;
        (kubeconfig.ca_pem, identity)
    };
    let mut failed = Vec::new();
    for node in &machines.nodes {
        if machines.nodes.len() > 1 {
            writeln!(out, "{node}:")?;
        }
        if let Err(e) = run_on(node, &ca_pem, &identity, command, out).await {
            failed.push(format!("{node}: {e:#}"));
            if matches!(command, RemoteCommand::Upgrade(_)) {
                failed.push("The remaining machines were not changed.".into());
                break;
            }
        }
    }
    if !failed.is_empty() {
        bail!(failed.join("\n"));
    }
    Ok(())
}

/// The client certificate for the machine API.
///
/// # Errors
/// The kubeconfig has no client certificate.
pub(super) fn client_identity(kubeconfig: &Kubeconfig) -> Result<Identity> {
    let identity = kubeconfig.identity.clone();
    identity
        .context("the user of this kubeconfig has no client certificate, which machines require")
}

async fn run_on(
    node: &str,
    ca_pem: &str,
    identity: &Identity,
    command: &RemoteCommand,
    out: &mut impl Write,
) -> Result<()> {
    let connect = || MachineClient::connect(node, ca_pem, identity);
    let mut machine = connect().await?;
    match command {
        RemoteCommand::Status { format, .. } => {
            let s = machine.status().await?;
            let data = kontiki_json::json!({
                "name": s.name, "version": s.version, "slot": s.slot, "addresses": s.addresses, "role": s.role, "health": s.health, "error": s.error,
                "kernel": s.kernel, "uptimeSeconds": s.uptime_seconds, "memoryBytes": s.memory_bytes, "memoryAvailableBytes": s.memory_available_bytes,
                "diskBytes": s.disk_bytes, "diskAvailableBytes": s.disk_available_bytes,
            });
            format.print(&data, || format_status(&s), out)?;
        }
        RemoteCommand::Config(_) => write!(out, "{}", machine.config().await?)?,
        RemoteCommand::Install(i) => {
            let document = std::fs::read_to_string(&i.filename)
                .with_context(|| format!("cannot read {}", i.filename.display()))?;
            let request = InstallRequest {
                document,
                disk: i.disk.clone().unwrap_or_default(),
                erase: i.erase,
            };
            writeln!(out, "{}", machine.install(request).await?)?;
        }
        RemoteCommand::Apply(a) => {
            let machine_config = std::fs::read_to_string(&a.filename)
                .with_context(|| format!("cannot read {}", a.filename.display()))?;
            // A config that cannot be read may be a master's as well.
            let parsed = kontiki_config::machine::parse(&machine_config).ok();
            if parsed.is_none_or(|config| config.role.is_master()) {
                machine = MachineClient::connect_to_master(node, ca_pem, identity).await?;
            }
            write!(
                out,
                "{}",
                machine.apply_config(machine_config, a.dry_run).await?
            )?;
        }
        RemoteCommand::Logs(l) => {
            let source = match l.of {
                LogProgram::Node => LogSource::Node,
                LogProgram::Kernel => LogSource::Kernel,
                LogProgram::Containerd => LogSource::Containerd,
            };
            let mut parts = machine.logs(source, l.tail, l.follow).await?;
            while let Some(text) = parts.try_next().await? {
                out.write_all(text.as_bytes())?;
                out.flush()?;
            }
        }
        RemoteCommand::Upgrade(u) => {
            let before = machine.status().await?;
            machine.upgrade(&u.image, u.allow_downgrade).await?;
            writeln!(out, "has the new version, and boots it")?;
            let poll_status = async || connect().await?.status().await;
            let after = wait_for_upgrade(&before, poll_status).await?;
            writeln!(out, "ready with {}", after.version)?;
        }
        RemoteCommand::Debug(d) => {
            let archive = tokio::fs::File::open(&d.image).await;
            let archive = archive.with_context(|| format!("cannot read {}", d.image.display()))?;
            let output: [&mut dyn Write; 2] = [out, &mut std::io::stderr()];
            let code = machine.debug(archive, d.command.clone(), tokio::io::stdin(), output);
            // The async runtime would wait for the standard input when it ends.
            std::process::exit(code.await.unwrap_or_else(|e| {
                let _closed = writeln!(std::io::stderr(), "error: {node}: {e}");
                1
            }));
        }
        RemoteCommand::RecoveryKey(_) => {
            output::make_private()?;
            writeln!(out, "{}", machine.recovery_key().await?)?;
        }
        RemoteCommand::Unlock(u) => {
            let key = std::fs::read_to_string(&u.filename)
                .with_context(|| format!("cannot read {}", u.filename.display()))?;
            let code = u.machines.code.as_ref().context(NEEDS_CODE)?;
            machine.unlock(&key, code).await?;
            writeln!(
                out,
                "the state disk is open, and the TPM opens it again from now on"
            )?;
        }
        RemoteCommand::Recover(r) => {
            let request = RecoverRequest {
                others_are_lost: r.others_are_lost,
                accept_data_loss: r.accept_data_loss,
            };
            write!(out, "{}", machine.recover(request).await?)?;
        }
        RemoteCommand::Reboot(_) => machine.start_action(MachineAction::Reboot).await?,
        RemoteCommand::Shutdown(_) => machine.start_action(MachineAction::Shutdown).await?,
        RemoteCommand::Reset(r) => {
            let deleted = ResetRequest::from(r.deleted);
            let deletes_all =
                deleted.delete_volumes && deleted.delete_snapshots && deleted.delete_recovery_file;
            let data = machine.kept_data().await?;
            match &data {
                Some(data) => kept_data::confirm_reset(r.confirmation, data, deleted)?,
                None if deletes_all => {
                    r.confirmation.ask("this deletes all data of the machine")?;
                }
                None => bail!(
                    "it runs a release whose reset deletes volumes, snapshots and the recovery file: upgrade it first, or give all three --delete options"
                ),
            }
            machine.start_action(MachineAction::Reset(deleted)).await?;
            kept_data::print(&data.unwrap_or_default(), deleted, out)?;
        }
    }
    Ok(())
}

/// Waits until the machine has booted from the other A/B image slot and its node is ready.
async fn wait_for_upgrade(
    before: &StatusResponse,
    status: impl AsyncFn() -> Result<StatusResponse, ClientError>,
) -> Result<StatusResponse> {
    let start = Instant::now();
    let mut notice = output::WaitNotice::new("the new version");
    while start.elapsed() < UPGRADE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(current) = status().await else {
            notice.report("the machine does not answer while it boots");
            continue;
        };
        notice.report(&format!("the machine is {}", current.health));
        if current.boot_id == before.boot_id {
            continue;
        }
        if current.slot == before.slot {
            bail!(
                "the new version did not start, or its node was not ready in time: the machine has rolled back to its previous version"
            );
        }
        if current.health == console::READY {
            return Ok(current);
        }
    }
    bail!(
        "its node is not ready after {} minutes; `kontiki machine status` or its console say why",
        UPGRADE_TIMEOUT.as_secs() / 60
    )
}

/// Formats the status, without empty fields.
fn format_status(status: &StatusResponse) -> String {
    let free = |available: u64, total: u64| {
        format!("{} of {} MiB available", available / MIB, total / MIB)
    };
    let lines = [
        ("version", status.version.clone()),
        ("slot", status.slot.clone()),
        ("name", status.name.clone()),
        ("address", status.addresses.join(", ")),
        ("role", status.role.clone()),
        ("health", status.health.clone()),
        ("error", status.error.clone()),
        ("kernel", status.kernel.clone()),
        ("up", format!("{} s", status.uptime_seconds)),
        (
            "memory",
            format!(
                "{}, {} in use",
                free(status.memory_available_bytes, status.memory_bytes),
                status.memory_used_bytes / MIB
            ),
        ),
        ("disk", free(status.disk_available_bytes, status.disk_bytes)),
    ];
    let non_empty = lines.into_iter().filter(|(_, text)| !text.is_empty());
    non_empty
        .map(|(label, text)| format!("{label:<8} {text}\n"))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_upgrade_ends_when_the_new_slot_is_ready_or_was_reverted() {
        let status = |boot_id: &str, slot: &str, health: &str| StatusResponse {
            boot_id: boot_id.into(),
            slot: slot.into(),
            health: health.into(),
            ..StatusResponse::default()
        };
        let before = status("1", "root-a", "ready");
        let unreachable = || Err(ClientError::Refused("it boots".into()));
        let outcome_of = async |answers: [Result<StatusResponse, ClientError>; 4]| {
            let answers = RefCell::new(answers.into_iter());
            let next = async || answers.borrow_mut().next().unwrap_or_else(unreachable);
            wait_for_upgrade(&before, next)
                .await
                .map_err(|e| e.to_string())
        };
        let (not_rebooted, starting) = (before.clone(), status("2", "root-b", "starting"));
        let ready = status("2", "root-b", "ready");
        let outcome = outcome_of([
            Ok(not_rebooted.clone()),
            unreachable(),
            Ok(starting.clone()),
            Ok(ready.clone()),
        ])
        .await;
        assert_eq!(outcome, Ok(ready));
        let rolled_back = status("3", "root-a", "starting");
        let e = outcome_of([
            Ok(not_rebooted),
            unreachable(),
            Ok(starting.clone()),
            Ok(rolled_back),
        ])
        .await;
        assert!(
            e.expect_err("the machine booted the old slot")
                .contains("has rolled back")
        );
        let e = outcome_of([unreachable(), unreachable(), unreachable(), Ok(starting)]).await;
        assert!(e.expect_err("it hangs").contains("after 15 minutes"));
    }

    #[test]
    fn empty_fields_of_the_status_are_omitted() {
        let status = StatusResponse {
            name: "raft-1".into(),
            memory_bytes: 512 * MIB,
            memory_available_bytes: 256 * MIB,
            memory_used_bytes: 128 * MIB,
            ..StatusResponse::default()
        };
        let want = "name     raft-1\nup       0 s\nmemory   256 of 512 MiB available, 128 in use\ndisk     0 of 0 MiB available\n";
        assert_eq!(format_status(&status), want);
    }
}
