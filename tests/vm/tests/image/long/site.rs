//! [`Site`]: what an administrator does with machines of the node image.

use std::path::{Path, PathBuf};

use anyhow::Result;
use kontiki_base::Architecture;
use kontiki_image::NodeImageFiles;
use kontiki_vm::node_vm::{self, Lan};
use kontiki_vm::{ClusterConfigs, QemuProcess, print_line};

use super::CLUSTER_TIMEOUT;

pub(super) const ADDRESS: &str = "192.0.2.1";

/// A cluster of one master, and the administrator's side of it.
pub(super) struct Site {
    pub(super) lan: Lan,
    pub(super) configs: ClusterConfigs,
    pub(super) kontiki: PathBuf,
}

impl Site {
    pub(super) fn new() -> Result<Site> {
        let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
        let arguments = ["--endpoint", "192.0.2.1:6443", "--pods-on-masters"];
        Ok(Site {
            lan: Lan::new(),
            configs: ClusterConfigs::new(&kontiki, &arguments)?,
            kontiki,
        })
    }

    /// Runs a shell script in the directory of the configs. `machine` calls the machine API, and
    /// `debug` runs a script on the machine.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let script = format!(
            r#"set -e; cd {}; export KUBECONFIG=admin.kubeconfig; PATH={}:$PATH; IMAGE={}
            machine() {{ verb=$1; shift; kontiki machine $verb --nodes {ADDRESS} "$@"; }}
            debug() {{ echo "$1" | machine debug --image $IMAGE -- sh -e; }}
            {script}"#,
            self.configs.dir().display(),
            self.kontiki.with_file_name("").display(),
            xtask::artefacts::web_image()?,
        );
        let output = self.lan.run(Path::new("sh"), &["-c", &script]);
        output.inspect(|text| print_line(text))
    }

    pub(super) fn run_until(&self, script: &str) -> Result<String> {
        let last = node_vm::retry_until(CLUSTER_TIMEOUT, || self.run(script), |_| true);
        last.inspect_err(|_| {
            drop(self.run("machine logs; machine logs --of kernel; kubectl get events"));
        })
    }

    pub(super) fn refusal(&self, script: &str) -> String {
        self.run(script).expect_err(script).to_string()
    }

    pub(super) fn bootstrap(&self, machine: &mut QemuProcess) -> Result<()> {
        wait_for(machine, "starting the node")?;
        self.run("kontiki machine bootstrap --wait-for-masters 1 --wait-for-nodes 1")?;
        node_vm::wait_until_ready(machine, print_line)
    }

    /// Signs a release of the image, with this root file system, and upgrades to it.
    pub(super) fn upgrade(&self, image: &NodeImageFiles, root: &Path) -> Result<String> {
        let dir = tempfile::tempdir()?;
        let files = NodeImageFiles::in_dir(dir.path());
        std::fs::copy(&image.uki, &files.uki)?;
        std::fs::copy(root, &files.root)?;
        node_vm::release_key()?.sign_files(
            Architecture::CURRENT,
            dir.path(),
            &[files.uki, files.root],
        )?;
        self.run(&format!("machine upgrade --image {}", dir.path().display()))
    }
}

pub(super) fn wait_for(machine: &mut QemuProcess, text: &str) -> Result<String> {
    node_vm::wait_for_line(machine, text, &mut print_line)
}
