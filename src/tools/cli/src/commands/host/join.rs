//! `kontiki join`: validates the command line, then [`master`] joins as a master (`--server` and
//! `--role server` mean master), or [`worker`] as a worker.

pub(crate) mod master;
// `--wait`: waits until a master answers.
mod waiting;
pub(crate) mod worker;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;

use anyhow::{Context, Result, bail};
use futures::FutureExt;
use kontiki_api::{ApiError, Reason};
use kontiki_client::Kubeconfig;
use kontiki_client::discovery::{self, DiscoveryError, Trust};
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;
use kontiki_config::{Cloud, HostFacts, Layers, Origin};
use kontiki_installation::{KontikiConfig, host_facts};
use kontiki_join::retry;
use kontiki_membership::ClusterSettings;
use kontiki_pki::{BootstrapToken, Identity};

use crate::output;
use crate::program::{Command, Program, require_root};
use crate::start::StartArgs;

/// The number of hex digits of a pin: the SHA-256 hash of the CA's public key, as in
/// `--discovery-token-ca-cert-hash`.
const PIN_DIGITS: usize = 64;

/// Joins a cluster as a worker, or with --server as a master, and starts it
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(|_| true))]
pub(crate) struct JoinCommand {
    /// Masters of the cluster; the first that answers is used
    #[arg(value_name = "HOST:PORT", required_unless_present = "discovery_file")]
    masters: Vec<String>,
    /// Joins as a master
    #[arg(long)]
    server: bool,
    /// With --server: runs pods too, as `kontiki up` does
    #[arg(long, requires = "server")]
    worker: bool,
    /// With --server: waits until one of these masters answers, for machines that boot before the
    /// cluster exists
    #[arg(long, requires = "server")]
    wait: bool,
    /// The bootstrap token, from `kontiki token create` on a master (with `--role server` for
    /// masters)
    #[arg(
        long,
        value_name = "TOKEN",
        env = "KONTIKI_TOKEN",
        hide_env_values = true
    )]
    token: Option<String>,
    /// A kubeconfig with address and CA of the cluster, instead of HOST:PORT and pin; it may hold
    /// the token
    #[arg(long, value_name = "FILE", conflicts_with_all = ["discovery_token_ca_cert_hash", "discovery_token_unsafe_skip_ca_verification"])]
    discovery_file: Option<PathBuf>,
    /// The cluster's CA must have this pin, as sha256:HEX; several may be given
    #[arg(long, value_name = "PIN")]
    discovery_token_ca_cert_hash: Vec<String>,
    /// Trusts the CA of every server that knows the token, without a pin
    #[arg(long, conflicts_with = "discovery_token_ca_cert_hash")]
    discovery_token_unsafe_skip_ca_verification: bool,
    #[command(flatten)]
    start: StartArgs,
}

impl Command for JoinCommand {
    const EXAMPLES: &str = "
        kontiki join 192.0.2.11:6443 --token TOKEN --discovery-token-ca-cert-hash sha256:HEX  # As `kontiki token create --print-join-command` prints it";

    fn run(self, program: &Program) -> Result<()> {
        if let Some(token) = &self.token {
            hide_token(token);
        }
        let role = match (self.server, self.worker) {
            (true, true) => MachineRole::MasterWorker,
            (true, false) => MachineRole::Master,
            (false, _) => MachineRole::Worker,
        };
        if role.runs_pods() {
            require_root("join")?;
        }
        let join = |local, config| self.join(local, config).boxed_local();
        self.start.run(role, Some(&join), program)
    }
}

impl JoinCommand {
    /// Returns the configuration with the settings of the cluster.
    async fn join(&self, local: Layers, config: KontikiConfig) -> Result<KontikiConfig> {
        if worker::is_change_of_masters(self, &config)? {
            worker::change_masters(&master_urls(self)?, &config).await?;
            return Ok(config);
        }
        let target = JoinTarget::read(self, config.cloud.name)?;
        if self.server {
            Box::pin(master::join(&target, local, config)).await
        } else {
            Box::pin(worker::join(&target, local, config)).await
        }
    }
}

/// Replaces this process with one that has the token in its environment. `join` runs for as long as
/// the node does, and every user of the machine can read its arguments.
fn hide_token(token: &str) {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let joined = format!("--token={token}");
    let Some(at) = arguments
        .iter()
        .position(|a| a == "--token" || *a == *joined)
    else {
        return;
    };
    let count = if arguments[at] == "--token" { 2 } else { 1 };
    arguments.drain(at..at + count);
    let error = std::env::current_exe().map(|program| {
        let mut command = process::Command::new(program);
        command
            .arg0(&arguments[0])
            .args(&arguments[1..])
            .env("KONTIKI_TOKEN", token);
        kontiki_host::exec::replace_program(&mut command)
    });
    let (Ok(error) | Err(error)) = error;
    output::print_error(&format!(
        "kontiki: the token stays visible in the list of processes: {error}"
    ));
}

/// The cluster to join, and the credentials for it.
pub(crate) struct JoinTarget {
    /// The URLs of the masters, as `https://HOST:PORT`.
    masters: Vec<String>,
    token: Option<BootstrapToken>,
    /// The client certificate of a discovery file, which can replace the token.
    identity: Option<Identity>,
    /// The cloud whose identity of this instance replaces the token.
    cloud: Option<Cloud>,
    trust: Trust,
    /// Whether to wait until a master answers.
    waits_for_master: bool,
}

impl JoinTarget {
    /// Validates the options, and reads the discovery file.
    ///
    /// # Errors
    /// An option is missing or invalid; the message has the remedy.
    pub(crate) fn read(args: &JoinCommand, cloud: Option<Cloud>) -> Result<JoinTarget> {
        let file = args.discovery_file.as_deref().map(Kubeconfig::read);
        let file = file.transpose()?;
        let role = if args.server { " --role server" } else { "" };
        let hint = format!("`kontiki token create{role}` on a master creates one");
        let file_token = file.as_ref().and_then(|f| f.token.as_ref());
        let token = match args.token.as_ref().or(file_token) {
            Some(text) => Some(BootstrapToken::parse(text.trim()).with_context(|| {
                format!(
                    "--token is not a token: six characters of a-z and 0-9, a dot, and sixteen more; {hint}"
                )
            })?),
            None => None,
        };
        let identity = file.as_ref().and_then(|f| f.identity.clone());
        let cloud = cloud.filter(|c| c.has_identities() && token.is_none() && identity.is_none());
        if token.is_none() && (identity.is_none() && cloud.is_none() || args.server) {
            bail!("there is no --token; {hint}");
        }
        let mut masters = master_urls(args)?;
        if let (true, Some(f)) = (masters.is_empty(), &file) {
            masters.push(master_url(&f.server)?);
        }
        let trust = match &file {
            // The file contains the CA, so a pin is not necessary.
            Some(f) => Trust::Pins(vec![
                kontiki_pki::ca::public_key_pin(&f.ca_pem)
                    .context("the CA of the discovery file is not usable")?,
            ]),
            None => trust(args, token.as_ref())?,
        };
        Ok(JoinTarget {
            masters,
            token,
            identity,
            cloud,
            trust,
            waits_for_master: args.wait,
        })
    }

    /// Waits until the cluster accepts joins, and returns its verified CA as PEM.
    async fn discover_ca(&self) -> Result<String, DiscoveryError> {
        let subject = "the cluster to publish cluster-info";
        retry::wait_for(subject, retry::discovery_timeout, || {
            self.discover_ca_once()
        })
        .await
    }

    /// Gets the cluster's CA from a master, as PEM, and verifies it.
    async fn discover_ca_once(&self) -> Result<String, DiscoveryError> {
        let ca_pem = discovery::cluster_ca(&self.masters, &self.trust).await?;
        if matches!(self.trust, Trust::Signature(_)) {
            tracing::warn!(
                "the cluster's CA is trusted because cluster-info is signed with the token; there was no pin"
            );
        }
        Ok(ca_pem)
    }

    /// Whether one of these CAs has one of the pins, or one that they have replaced on this
    /// machine. Without pins every CA matches.
    fn matches_ca(&self, ca_pem: &str, config: &KontikiConfig) -> bool {
        let Trust::Pins(pins) = &self.trust else {
            return true;
        };
        let trust = config
            .updater_dirs()
            .trust()
            .filter(|trust| trust.knows_any_of(ca_pem));
        let known = trust.map_or_else(
            || kontiki_pki::ca::public_key_pins(ca_pem),
            |trust| trust.pins(),
        );
        known.iter().any(|pin| pins.contains(pin))
    }

    /// The error message for a token that the cluster refuses. `role` is the `--role` option for
    /// the suggested command, or empty.
    fn unknown_token_message(&self, role: &str) -> String {
        let id = self.token.as_ref().map_or("", BootstrapToken::id);
        format!(
            "the cluster does not know token {id}: it is mistyped, or was deleted or used up, or has expired; create a new one on a master \
             with `kontiki token create{role}`"
        )
    }
}

/// Determines from the options how the cluster's CA is verified.
fn trust(args: &JoinCommand, token: Option<&BootstrapToken>) -> Result<Trust> {
    let pins: Vec<String> = args
        .discovery_token_ca_cert_hash
        .iter()
        .map(|p| p.trim().to_lowercase())
        .collect();
    for pin in &pins {
        let digits = pin.strip_prefix("sha256:").unwrap_or_default();
        if digits.len() != PIN_DIGITS || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
            bail!(
                "--discovery-token-ca-cert-hash {pin:?} is not a pin: sha256: and {PIN_DIGITS} hex digits, as `kontiki token create \
                 --print-join-command` on a master prints it"
            );
        }
    }
    match (token, args.discovery_token_unsafe_skip_ca_verification) {
        _ if !pins.is_empty() => Ok(Trust::Pins(pins)),
        (Some(token), true) => Ok(Trust::Signature(token.clone())),
        _ => bail!(
            "there is no pin of the cluster's CA: give --discovery-token-ca-cert-hash as `kontiki token create --print-join-command` \
             on a master prints it, or trust every server that knows the token with --discovery-token-unsafe-skip-ca-verification"
        ),
    }
}

/// The URLs of the masters on the command line.
pub(crate) fn master_urls(args: &JoinCommand) -> Result<Vec<String>> {
    args.masters.iter().map(|m| master_url(m)).collect()
}

/// The URL for `HOST:PORT`, with or without `https://`.
fn master_url(text: &str) -> Result<String> {
    let bare = text.trim_start_matches("https://").trim_end_matches('/');
    let port = bare.rsplit_once(':').map(|(_, p)| p.parse::<u16>());
    if !matches!(port, Some(Ok(_))) || bare.contains('/') {
        bail!("{text:?} is not the address of a master; write it as HOST:6443");
    }
    Ok(format!("https://{bare}"))
}

/// Resolves the options again, with the cluster's settings as defaults. `config` has the name of
/// this host.
async fn with_cluster_settings(
    options: Layers,
    settings: &ClusterSettings,
    config: &KontikiConfig,
) -> Result<KontikiConfig> {
    let host = HostFacts {
        name: Some(config.node.name.clone()),
        ..host_facts::read(&config.network.bridge).await
    };
    let defaults = settings.as_defaults(&options.merged());
    Ok(KontikiConfig::resolve(
        &options.with_defaults(Origin::Joined, defaults),
        &host,
    )?)
}

/// Whether the cluster does not know a token, as opposed to refusing it for a reason.
fn is_unknown_token(error: &ApiError) -> bool {
    // Decides by text: both are a 401, also from masters of earlier releases.
    error.reason() == Reason::Unauthorized && error.to_string() == "Unauthorized"
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const TOKEN: &str = "abcdef.0123456789abcdef";

    fn read(args: &[&str]) -> Result<JoinTarget, String> {
        let join = JoinCommand::parse_from(["join"].iter().chain(args));
        JoinTarget::read(&join, None).map_err(|e| e.to_string())
    }

    #[test]
    fn invalid_options_are_refused_with_the_remedy() {
        let pin = format!("sha256:{}", "A".repeat(64));
        let (at, hash) = ("192.0.2.1:6443", "--discovery-token-ca-cert-hash");
        let target = read(&[at, "--token", TOKEN, hash, &pin]).expect("valid");
        assert_eq!(target.masters, ["https://192.0.2.1:6443"]);
        assert!(matches!(&target.trust, Trust::Pins(p) if *p == [pin.to_lowercase()]));
        for (args, want) in [
            (&[at, hash, &pin][..], "`kontiki token create` on a master"),
            (&[at, "--server", hash, &pin], "create --role server`"),
            (
                &[at, "--token", "abc", hash, &pin],
                "--token is not a token",
            ),
            (&[at, "--token", TOKEN], "there is no pin"),
            (&[at, "--token", TOKEN, hash, "sha256:ab"], "is not a pin"),
            (
                &[at, "192.0.2.2", "--token", TOKEN, hash, &pin],
                "write it as HOST:6443",
            ),
        ] {
            let e = read(args).err().expect(want);
            assert!(e.contains(want), "{e}");
        }
        let skip = "--discovery-token-unsafe-skip-ca-verification";
        let target = read(&[at, "--server", "--token", TOKEN, skip]).expect("valid");
        assert!(matches!(target.trust, Trust::Signature(_)));
    }

    #[test]
    fn a_discovery_file_has_address_and_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster-info");
        let ca = kontiki_pki::Ca::create("kubernetes").expect("a CA");
        let text = kontiki_pki::kubeconfig::without_user("https://192.0.2.1:6443", ca.cert_pem());
        std::fs::write(&path, text).expect("written");
        let file = path.display().to_string();
        let target = read(&["--discovery-file", &file, "--token", TOKEN]).expect("valid");
        assert_eq!(target.masters, ["https://192.0.2.1:6443"]);
        let facts = HostFacts::fake();
        let config = KontikiConfig::resolve(&Default::default(), &facts).expect("valid");
        assert!(target.matches_ca(ca.cert_pem(), &config));
        let e = read(&["--discovery-file", &file]).err().expect("no token");
        assert!(e.contains("there is no --token"), "{e}");
        // A kubeconfig with a certificate needs no token.
        let id = ca
            .issue(&kontiki_pki::CertificateProfile::client("u", "g"))
            .expect("issued");
        let text =
            kontiki_pki::kubeconfig::with_identity("c", "https://h:6443", ca.cert_pem(), "u", &id);
        std::fs::write(&path, text).expect("written");
        assert!(
            read(&["--discovery-file", &file])
                .expect("valid")
                .identity
                .is_some()
        );
    }

    #[test]
    fn the_scheme_of_master_addresses_is_optional() {
        for (text, want) in [
            ("m1:6443", Some("https://m1:6443")),
            ("https://m1:6443/", Some("https://m1:6443")),
            ("[fd00::1]:6443", Some("https://[fd00::1]:6443")),
            ("m1", None),
            ("m1:x", None),
            ("http://m1:6443", None),
        ] {
            assert_eq!(master_url(text).ok().as_deref(), want, "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn discovery_waits_for_a_master_that_does_not_listen_yet() {
        let skip = "--discovery-token-unsafe-skip-ca-verification";
        let target = read(&["127.0.0.1:1", "--token", TOKEN, skip]).expect("valid");
        let start = tokio::time::Instant::now();
        let e = target.discover_ca().await.expect_err("nothing listens");
        assert!(matches!(e, DiscoveryError::Call(_)), "{e}");
        let seconds = start.elapsed().as_secs();
        assert!((30..60).contains(&seconds), "{seconds} s");
    }
}
