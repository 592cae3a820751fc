//! `kontiki machine`: creates, validates and compares machine configs, and manages machines through
//! their API ([`remote`]).
//!
//! A machine is a host that runs the node image, Kontiki's operating system. Its machine config is
//! the YAML document that configures it.

mod bootstrap;
mod init;
mod remote;
mod renew;
mod restore;
mod wait;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_base::logging;
use kontiki_config::machine::{MachineConfig, diff};

use crate::program::{Command, Program, block_on};

/// Creates, validates and compares machine configs, and manages machines of the node image
#[derive(Debug, clap::Parser)]
pub(crate) enum MachineCommand {
    /// Creates the machine configs of a new cluster, with common secrets: all machines can boot at
    /// the same time
    Init(init::MachineInit),
    /// Creates the cluster on one of its masters; the other machines wait for it
    Bootstrap(bootstrap::BootstrapArgs),
    /// Restores a snapshot on one of the masters; those without a store join it
    Restore(bootstrap::RestoreArgs),
    /// Creates new tokens for machines that are added or replaced later
    Renew(renew::RenewArgs),
    /// Waits until so many masters and nodes are ready
    Wait(wait::WaitArgs),
    /// Validates machine configs, and prints all errors
    Validate {
        /// The machine configs
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Prints the differences between two machine configs, and how they take effect
    Diff {
        /// The current machine config
        #[arg(value_name = "OLD")]
        old: PathBuf,
        /// The new machine config
        #[arg(value_name = "NEW")]
        new: PathBuf,
    },
    #[command(flatten)]
    Remote(remote::RemoteCommand),
}

impl Command for MachineCommand {
    const EXAMPLES: &str = "
        kontiki machine init --terraform  # For the terraform modules
        kontiki machine bootstrap --node 192.0.2.11 -f my-cluster/bootstrap.yaml  # Once, on one master
        kontiki machine restore today.snapshot --node 192.0.2.11  # On a master that was installed again
        kontiki machine renew  # Before terraform adds machines
        kontiki machine renew -f worker.yaml  # Before more machines are installed with this config
        kontiki machine wait --masters 3 --nodes 5  # After machines were added
        kontiki machine validate master-1.yaml worker.yaml  # Several at once
        kontiki machine diff old.yaml new.yaml  # Whether it needs a reboot
        kontiki machine status -n 192.0.2.11,192.0.2.12  # Also of machines that have not joined
        kontiki machine logs -n 192.0.2.11 --follow  # The log of the node
        kontiki machine config -n 192.0.2.11 > master-1.yaml  # To edit and apply it
        kontiki machine install -n 192.0.2.11 --code z1v1-62ph-sa1h-995j-vbcg -f master-1.yaml  # With the code on its console
        kontiki machine apply -n 192.0.2.11 -f master-1.yaml --dry-run  # What would change
        kontiki machine upgrade --image ./kontiki-0.3.0 -n 192.0.2.11  # A machine that has not joined
        kontiki machine debug -n 192.0.2.11 --image tools.tar -- ls /host  # Looks at its files
        kontiki machine recovery-key -n 192.0.2.11 > master-1.key  # Keep it apart from the machine
        kontiki machine unlock -n 192.0.2.11 -f master-1.key --code 7k2m-q9x4-0b3d-ht6w-z8c1  # After its TPM was replaced
        kontiki machine recover -n 192.0.2.11 --others-are-lost  # On the last master
        kontiki machine reboot -n 192.0.2.21  # Stops its pods first
        kontiki machine shutdown -n 192.0.2.21  # Stops its pods first
        kontiki machine reset -n 192.0.2.21  # After its Machine was deleted";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// Runs a subcommand.
///
/// # Errors
/// A file cannot be read or written, a machine config is invalid, or a machine refuses.
async fn run(command: &MachineCommand) -> Result<()> {
    // Snapshots that are skipped are logged.
    logging::init("error,kontiki_snapshot=warn", logging::LogFormat::Text)?;
    let mut out = crate::output::stdout();
    let text = match command {
        MachineCommand::Init(i) => init::run(i).await?,
        MachineCommand::Bootstrap(b) => return bootstrap::run(b, &mut out).await,
        MachineCommand::Restore(r) => return bootstrap::restore(r, &mut out).await,
        MachineCommand::Renew(r) => return renew::run(r, &mut out).await,
        MachineCommand::Wait(w) => return wait::run(w, &mut out).await,
        MachineCommand::Validate { files } => validate(files)?,
        MachineCommand::Diff { old, new } => diff::describe(&diff::changes(
            &read_machine_config(old)?,
            &read_machine_config(new)?,
        )),
        MachineCommand::Remote(r) => return remote::run(r, &mut out).await,
    };
    Ok(std::io::Write::write_all(&mut out, text.as_bytes())?)
}

fn read_machine_config(path: &Path) -> Result<MachineConfig> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    kontiki_machine::check::parse(&text).with_context(|| format!("{} is not valid", path.display()))
}

fn validate(paths: &[PathBuf]) -> Result<String> {
    let (mut out, mut errors) = (String::new(), Vec::new());
    for path in paths {
        match read_machine_config(path) {
            Ok(_) => writeln!(out, "{}: valid", path.display())?,
            Err(e) => errors.push(format!("{e:#}")),
        }
    }
    if !errors.is_empty() {
        bail!(errors.join("\n"));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("written");
        path
    }

    #[test]
    fn certificates_and_options_are_validated_too() {
        let dir = tempfile::tempdir().expect("a directory");
        init::tests::run_machine_init(dir.path(), false).expect("written");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect(name);
        // A machine config may have both the CA and its pin.
        let pin = read("master.yaml");
        let pin = pin.lines().find(|l| l.contains("caPin: ")).expect("a pin");
        let text = read(init::BOOTSTRAP_FILE).replace("cluster:\n", &format!("cluster:\n{pin}\n"));
        let pin = text.split_once("sha256:").expect("a pin").1;
        let other = text.replace(&pin[..64], &"0".repeat(64));
        let ranges = format!("{text}network: {{podCIDR: 10.96.0.0/16}}\n");
        let garbage = text.replacen("MII", "***", 1);
        for (text, want) in [
            (other, "is not the pin of `cluster.init.ca`"),
            (ranges, "overlap"),
            (garbage, "cluster.init.ca"),
            (
                text.replace("role: master", "role: boss"),
                "use one of master",
            ),
        ] {
            let path = write(dir.path(), "x.yaml", &text);
            let e = validate(&[path]).expect_err(want);
            assert!(format!("{e:#}").contains(want), "{e:#}");
        }
    }

    #[test]
    fn a_comparison_ends_with_the_effect_of_all_changes() {
        let text =
            "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master\ncluster: {init: {}}\n";
        let old = kontiki_machine::check::parse(text).expect("valid");
        let new = kontiki_machine::check::parse(&format!("{text}kernel: {{arguments: [quiet]}}\n"))
            .expect("valid");
        assert_eq!(
            diff::describe(&diff::changes(&old, &old)),
            "The configs are equivalent.\n"
        );
        let out = diff::describe(&diff::changes(&old, &new));
        assert!(
            out.ends_with("In all: the machine has to reboot.\n"),
            "{out}"
        );
    }
}
