//! [`HostMaster`]: a master for workers in virtual machines. It runs on the host, because emulation
//! is twenty times slower.

use std::path::Path;

use anyhow::{Context, Result};
use kontiki_machine::release::KEYS_FILE;

use crate::node_vm::{self, Lan, Server};

/// The address of the host in a [`Lan`].
const MASTER_IP: &str = "192.0.2.254";

/// The master `master-1`. It trusts [`node_vm::release_key`], and is killed when this is dropped.
#[derive(Debug)]
pub struct HostMaster {
    _process: Server,
    dir: tempfile::TempDir,
}

impl HostMaster {
    /// Starts the master with further options, and does not wait for it.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start(lan: &Lan, kontiki: &Path, options: &str, log: &Path) -> Result<HostMaster> {
        let dir = tempfile::tempdir()?;
        let config_dir = dir.path().join("config");
        std::fs::create_dir(&config_dir)?;
        std::fs::write(
            config_dir.join(KEYS_FILE),
            node_vm::release_key()?.public_key(),
        )?;
        let directories = ["data", "config", "run", "kubelet-pod-logs"]
            .map(|name| format!("--{name}-dir '{}'", dir.path().join(name).display()));
        // The default keeps a tenth of the host's disk free of pushed images.
        let thresholds = "--kubelet-eviction-hard 'memory.available<100Mi'";
        let process = lan.spawn(&format!(
            "'{}' server {} --node-name master-1 --node-ip {MASTER_IP} {thresholds} {options} 2>>'{}'",
            kontiki.display(),
            directories.join(" "),
            log.display()
        ))?;
        Ok(HostMaster {
            _process: process,
            dir,
        })
    }

    /// The option that gives `kontiki` or `kubectl` all permissions.
    pub fn kubeconfig_flag(&self) -> String {
        let file = self.dir.path().join("config/super-admin.kubeconfig");
        format!("--kubeconfig={}", file.display())
    }
}

/// The config of a worker at 192.0.2.NUMBER that joins a [`HostMaster`] as `join` would.
///
/// # Errors
/// The command lacks the token or the CA pin.
pub fn worker_config(join: &str, name: &str, number: u8) -> Result<String> {
    let value = |flag: &str| {
        let mut words = join.split_whitespace().skip_while(|word| *word != flag);
        let missing = || format!("the join command has no {flag}");
        words.nth(1).with_context(missing)
    };
    let (token, pin) = (value("--token")?, value("--discovery-token-ca-cert-hash")?);
    Ok(format!(
        "apiVersion: kontiki.dev/v1
kind: MachineConfig
role: worker
cluster: {{endpoints: ['{MASTER_IP}:6443'], token: '{token}', caPin: '{pin}'}}
node: {{name: {name}}}
time: {{servers: []}}
network: {{links: [{{name: eth0, addresses: [192.0.2.{number}/24], routes: [{{via: {MASTER_IP}}}]}}]}}
"
    ))
}
