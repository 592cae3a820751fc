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

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use kontiki_base::logging;
use kontiki_machine::config::{ApiConfig, KeyPair};
use kontiki_machine::{MachineConfig, diff};
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{Ca, Identity};

use crate::config::KontikiConfig;
use crate::config::host_facts::HostFacts;

/// The subcommands of `machine`.
#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    /// Creates the machine configs of a new cluster, with common secrets: all machines can boot at
    /// the same time
    Init(init::MachineInit),
    /// Creates the cluster on one of its masters; the other machines wait for it
    Bootstrap(bootstrap::BootstrapArgs),
    /// Restores a snapshot on one of the masters; those without a store join it
    Restore(bootstrap::RestoreArgs),
    /// Creates new tokens for the machines that terraform adds or replaces
    Renew(renew::RenewArgs),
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

/// Runs a subcommand.
///
/// # Errors
/// A file cannot be read or written, a machine config is invalid, or a machine refuses.
pub(crate) async fn run(command: &MachineCommand) -> Result<()> {
    // Snapshots that are skipped are logged.
    logging::init("error,kontiki_snapshot=warn", logging::LogFormat::Text)?;
    let mut out = crate::commands::output::stdout();
    let text = match command {
        MachineCommand::Init(i) => init::run(i).await?,
        MachineCommand::Bootstrap(b) => return bootstrap::run(b, &mut out).await,
        MachineCommand::Restore(r) => return bootstrap::restore(r, &mut out).await,
        MachineCommand::Renew(r) => return renew::run(r, &mut out).await,
        MachineCommand::Validate { files } => validate(files)?,
        MachineCommand::Diff { old, new } => {
            describe_changes(&read_machine_config(old)?, &read_machine_config(new)?)?
        }
        MachineCommand::Remote(r) => return remote::run(r, &mut out).await,
    };
    Ok(std::io::Write::write_all(&mut out, text.as_bytes())?)
}

fn read_machine_config(path: &Path) -> Result<MachineConfig> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    parse_and_validate(&text).with_context(|| format!("{} is not valid", path.display()))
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

/// Parses a machine config, and also validates its certificates and node options, which
/// `kontiki_machine` cannot check.
pub(crate) fn parse_and_validate(text: &str) -> Result<MachineConfig> {
    let config = kontiki_machine::parse(text)?;
    if let Some(api) = &config.api {
        ReloadableCertificate::new(&api_identity(api)).context("api")?;
    }
    if let Some(pair) = config.cluster.init.as_ref().and_then(|i| i.ca.as_ref()) {
        check_ca(pair, config.cluster.ca_pin.as_deref())?;
    }
    // The options with which the machine would run `kontiki`: the config's `options`, and those
    // that its other fields imply.
    KontikiConfig::resolve(config.program_options(), &placeholder_host_facts(&config))
        .context("options")?;
    Ok(config)
}

/// Checks that a key pair is a CA with this pin (the hash of the CA's public key).
///
/// # Errors
/// The key pair is not usable, or has another pin.
pub(crate) fn check_ca(pair: &KeyPair, pin: Option<&str>) -> Result<()> {
    let ca = Ca::from_pem(&pair.certificate, pair.key.expose()).context("cluster.init.ca")?;
    let actual = ca.public_key_pin()?;
    if let Some(wanted) = pin.filter(|w| w.to_lowercase() != actual) {
        bail!("cluster.caPin: {wanted} is not the pin of `cluster.init.ca`, which is {actual}");
    }
    Ok(())
}

/// The serving certificate of the machine API.
pub(crate) fn api_identity(api: &ApiConfig) -> Identity {
    Identity {
        cert_pem: api.certificate.clone(),
        key_pem: api.key.expose().to_owned(),
    }
}

/// The machine may not exist yet, so placeholders stand in for a name or address that its config
/// does not set.
fn placeholder_host_facts(config: &MachineConfig) -> HostFacts {
    let addresses = config.network.links.iter().flat_map(|l| &l.addresses);
    let placeholders = [
        IpAddr::from([192, 0, 2, 1]),
        IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1]),
    ];
    let name = config.node.name.clone();
    HostFacts {
        name: Some(name.unwrap_or_else(|| "machine".into())),
        addresses: addresses
            .map(ipnet::IpNet::addr)
            .chain(placeholders)
            .collect(),
        networks: Vec::new(),
        cni_bin_dir: PathBuf::new(),
    }
}

/// Lists the differences, and how all of them take effect.
pub(crate) fn describe_changes(old: &MachineConfig, new: &MachineConfig) -> Result<String> {
    let changes = diff::changes(old, new);
    let mut out = String::new();
    for change in &changes {
        writeln!(out, "{change}")?;
    }
    match changes.iter().map(|c| c.required_action).max() {
        Some(action) => writeln!(out, "In all: {action}.")?,
        None => out.push_str("The configs are equivalent.\n"),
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
        // Earlier versions wrote machine configs with both CA and pin.
        let pin = read("master.yaml");
        let pin = pin.lines().find(|l| l.contains("caPin: ")).expect("a pin");
        let text = read(init::BOOTSTRAP_FILE).replace("cluster:\n", &format!("cluster:\n{pin}\n"));
        let pin = text.split_once("sha256:").expect("a pin").1;
        let other = text.replace(&pin[..64], &"0".repeat(64));
        let ranges = format!("{text}options: {{clusterCidr: 10.96.0.0/16}}\n");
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
        let old = parse_and_validate(text).expect("valid");
        let new =
            parse_and_validate(&format!("{text}kernel: {{arguments: [quiet]}}\n")).expect("valid");
        assert_eq!(
            describe_changes(&old, &old).expect("text"),
            "The configs are equivalent.\n"
        );
        let out = describe_changes(&old, &new).expect("text");
        assert!(
            out.ends_with("In all: the machine has to reboot.\n"),
            "{out}"
        );
    }
}
