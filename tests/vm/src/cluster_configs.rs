//! [`ClusterConfigs`]: generates the machine configs of a test cluster with `kontiki machine init`,
//! in a temporary directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use kontiki_image::command;

/// The machine configs of a cluster, and the administrator's kubeconfig, in a temporary directory.
#[derive(Debug)]
pub struct ClusterConfigs {
    kontiki: PathBuf,
    dir: tempfile::TempDir,
}

impl ClusterConfigs {
    /// Runs `kontiki machine init` with these arguments.
    ///
    /// # Errors
    /// The command fails.
    pub fn new(kontiki: &Path, arguments: &[&str]) -> Result<ClusterConfigs> {
        let dir = tempfile::tempdir()?;
        let mut init = Command::new(kontiki);
        init.args(["machine", "init", "--dir"]).arg(dir.path());
        command::run(init.args(arguments))?;
        Ok(ClusterConfigs {
            kontiki: kontiki.into(),
            dir,
        })
    }

    /// The directory of the configs, which callers may write to.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Reads a config and appends fields. Time servers are disabled, as test machines cannot reach
    /// any.
    ///
    /// # Errors
    /// The config does not exist.
    pub fn machine_config(&self, name: &str, more: &str) -> Result<String> {
        let text = std::fs::read_to_string(self.dir.path().join(name))?;
        Ok(format!("{text}\ntime: {{servers: []}}\n{more}\n"))
    }

    /// The arguments of `kontiki` to bootstrap the cluster on a node, without the kubeconfig.
    pub fn bootstrap_args(&self, node: &str) -> [String; 6] {
        let file = self.dir.path().join("bootstrap.yaml");
        let file = file.to_string_lossy();
        ["machine", "bootstrap", "--filename", &file, "--node", node].map(str::to_owned)
    }

    /// The path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> String {
        let path = self.dir.path().join("admin.kubeconfig");
        path.to_string_lossy().into_owned()
    }

    /// Writes a copy of the kubeconfig for another server, given as `HOST:PORT`, and returns its
    /// path.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn kubeconfig_for(&self, server: &str) -> Result<String> {
        let text = std::fs::read_to_string(self.kubeconfig())?;
        let (before, old) = text
            .split_once("https://")
            .context("the kubeconfig has no server")?;
        let is_server_char = |c: char| c.is_alphanumeric() || ".:-".contains(c);
        let rest = old.trim_start_matches(is_server_char);
        let path = self.dir.path().join("other.kubeconfig");
        std::fs::write(&path, format!("{before}https://{server}{rest}"))?;
        Ok(path.to_string_lossy().into_owned())
    }

    /// Runs `kontiki` with this kubeconfig and returns its standard output.
    ///
    /// # Errors
    /// The command fails.
    pub fn run_kontiki(&self, kubeconfig: &str, arguments: &[&str]) -> Result<String> {
        let mut kontiki = Command::new(&self.kontiki);
        command::run(kontiki.args(arguments).args(["--kubeconfig", kubeconfig]))
    }
}
