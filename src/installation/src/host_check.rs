//! Checks that a host can run a node, before anything on it or in the cluster is changed.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_config::machine::MachineRole;
use kontiki_config::{NetworkMode, ProxyMode};
use kontiki_host::command::find_program;
use kontiki_host::nft::NFT;

use crate::checks::{Severity, kernel};
use crate::config::KontikiConfig;
use crate::{runtime, service};

/// The services of other distributions that run a kubelet.
const OTHER_KUBELETS: [&str; 7] = [
    "kubelet",
    "k3s",
    "k3s-agent",
    "rke2-server",
    "rke2-agent",
    "k0sworker",
    "snap.microk8s.daemon-kubelite",
];

/// The first version with the CRI `v1`.
const CONTAINERD_MIN: (u32, u32) = (1, 6);
/// An emulated machine needs seconds to load a program.
const VERSION_TIMEOUT: Duration = Duration::from_secs(120);
/// containerd copies it for each pod.
const HOSTS_FILE: &str = "/etc/hosts";
/// The newest feature that the proxy uses: a number in the key of a map.
const NFT_TRIAL: &str = "table ip kontiki-trial {
    map endpoints { typeof ip daddr . tcp dport . numgen random mod 2 : ip daddr . tcp dport; }
}
";

/// Checks the programs and the other services of the host.
///
/// # Errors
/// The message says what to install or to stop.
pub async fn check_software(role: MachineRole, config: &KontikiConfig) -> Result<()> {
    if !role.runs_pods() {
        return Ok(());
    }
    if let Some(other) = service::first_active(&OTHER_KUBELETS).await {
        bail!(
            "the service {other} runs a kubelet on this machine, and two of them would remove each other's pods and rules. Uninstall it first; nothing was changed"
        );
    }
    check_programs(config).await
}

/// Checks the programs with which a node runs pods.
///
/// # Errors
/// The message says what to install.
pub async fn check_programs(config: &KontikiConfig) -> Result<()> {
    let missing = missing_packages(config);
    ensure!(
        missing.is_empty(),
        "a node that runs pods needs more packages. On Debian: apt-get install {}",
        missing.join(" ")
    );
    ensure!(
        Path::new(HOSTS_FILE).exists(),
        "no pod starts without {HOSTS_FILE}. Create it: echo '127.0.0.1 localhost' > {HOSTS_FILE}"
    );
    try_runtime(config).await?;
    // Only root can try it.
    if config.proxy.mode != ProxyMode::None && rustix::process::geteuid().is_root() {
        let tried = NFT
            .run(&["--check", "--file", "-"], NFT_TRIAL.as_bytes())
            .await;
        tried.context("nft cannot program Services; they need nftables 1.0.3 or newer")?;
    }
    Ok(runtime::containerd_config(config).check_handlers()?)
}

/// Starts the programs of the runtime, which may be too old, damaged, or on a mount with `noexec`.
async fn try_runtime(config: &KontikiConfig) -> Result<()> {
    let runtime = runtime::containerd_config(config);
    if runtime.is_externally_managed {
        return Ok(());
    }
    let runc = find_program("runc", &runtime.search_path()).context("there is no runc")?;
    let (containerd, _) = tokio::try_join!(version_of(&runtime.binary), version_of(&runc))?;
    check_containerd_version(&containerd)
        .with_context(|| format!("{} is too old", runtime.binary.display()))
}

async fn version_of(program: &Path) -> Result<String> {
    let mut command = tokio::process::Command::new(program);
    let output = command.arg("--version").kill_on_drop(true).output();
    let failed = || format!("{} does not run on this host", program.display());
    let output = tokio::time::timeout(VERSION_TIMEOUT, output).await;
    let output = output.with_context(failed)?.with_context(failed)?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", failed(), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `text` is as in `containerd github.com/containerd/containerd 1.4.13~ds1 1.4.13~ds1-1`.
fn check_containerd_version(text: &str) -> Result<()> {
    let version = text.split(' ').nth(2).unwrap_or_default();
    let mut numbers = version.trim_start_matches('v').split('.').map(str::parse);
    if let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) {
        ensure!(
            (major, minor) >= CONTAINERD_MIN,
            "it has version {version}, and a node needs {}.{} or newer; the packages of a release bring one",
            CONTAINERD_MIN.0,
            CONTAINERD_MIN.1
        );
    }
    Ok(())
}

/// Checks that the kernel can run pods. `mode` is that of the built-in pod network; `None` without
/// one, or while it is not known.
///
/// # Errors
/// The message has all that is missing, with the remedies.
pub fn check_kernel(mode: Option<NetworkMode>) -> Result<()> {
    let problems = [kernel::cgroups(), kernel::modules(mode)]
        .into_iter()
        .filter_map(Result::err);
    let failures = problems.filter(|(severity, _)| *severity == Severity::Failed);
    let texts = Vec::from_iter(failures.map(|(_, text)| text));
    ensure!(
        texts.is_empty(),
        "this machine cannot run pods, so nothing was changed: {}",
        texts.join(". Also, ")
    );
    Ok(())
}

/// Debian's packages for the programs that are missing.
fn missing_packages(config: &KontikiConfig) -> Vec<&'static str> {
    let runtime = runtime::containerd_config(config);
    let has = |program| find_program(program, &runtime.search_path()).is_some();
    let packages = [
        (
            "containerd",
            runtime.is_externally_managed || runtime.binary.is_file(),
        ),
        ("runc", runtime.is_externally_managed || has("runc")),
        ("nftables", has("nft")),
    ];
    let missing = packages.into_iter().filter(|(_, is_present)| !is_present);
    missing.map(|(package, _)| package).collect()
}

/// Warns about the variables for proxies and S3, as the service does not inherit them.
pub fn warn_about_environment() {
    let saved = std::fs::read_to_string(service::ENVIRONMENT_FILE).unwrap_or_default();
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let is_used = name.starts_with("AWS_") || name.to_uppercase().ends_with("_PROXY");
        if is_used && !saved.contains(&format!("{name}=")) {
            let file = service::ENVIRONMENT_FILE;
            tracing::warn!("the service does not inherit {name}; if it needs it, set it in {file}");
        }
    }
}

/// Checks that no other program has the node's ports.
///
/// # Errors
/// One is in use.
pub fn check_ports(role: MachineRole, config: &KontikiConfig) -> Result<()> {
    let address = config.node.bind_address;
    if role.is_master() {
        check_port_is_free(address, config.api.port, "another API server")?;
        check_port_is_free(address, config.store.peer_port, "etcd")?;
    }
    if role.runs_pods() {
        check_port_is_free(address, config.kubelet.port, "a kubelet")?;
    }
    Ok(())
}

/// Checks that a port is free, before the cluster adds this machine. `program` is the likely owner
/// of the port.
pub fn check_port_is_free(address: IpAddr, port: u16, program: &str) -> Result<()> {
    std::net::TcpListener::bind(SocketAddr::new(address, port))
        .map(drop)
        .with_context(|| format!("cannot listen on port {port}; {program} may already be running"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containerd_of_debian_11_is_too_old() {
        let check = |version| check_containerd_version(&format!("containerd module {version} x"));
        let error = check("1.4.13~ds1").expect_err("too old").to_string();
        assert!(
            error.contains("1.4.13~ds1, and a node needs 1.6"),
            "{error}"
        );
        for version in ["1.6.20~ds1", "v1.7.27", "2.1.9", "unknown"] {
            assert!(check(version).is_ok(), "{version}");
        }
    }

    #[tokio::test]
    async fn a_file_that_does_not_run_is_named() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let error = version_of(file.path()).await.expect_err("no program");
        let want = format!("{} does not run", file.path().display());
        assert!(error.to_string().starts_with(&want), "{error}");
    }
}
