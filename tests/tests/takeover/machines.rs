//! [`Machines`]: the nodes of a lab as hosts without Kontiki.

use std::fs;
use std::io::{Read, Seek};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_base::testing::Wait;
use kontiki_tests::lab::TestLab;
use kontiki_tests::process;
use xtask::artefacts;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/takeover");
const COMMAND_TIMEOUT: &str = "420s";
const DEADLINE: Duration = Duration::from_secs(180);

pub(super) struct Machines {
    lab: TestLab,
    /// Has the archives of images, and the link `kontiki`.
    dir: PathBuf,
    upstream: PathBuf,
}

impl Machines {
    pub(super) fn start(masters: usize, workers: usize) -> Result<Machines> {
        let upstream = artefacts::kubernetes()?.join("bin");
        let (web, database) = (artefacts::web_image()?, artefacts::postgresql_image()?);
        let options = ["--workers", &workers.to_string(), "--disk-size", "8192"];
        let lab = TestLab::start_with_masters(masters, &options)?;
        let dir = lab.path().with_file_name("takeover");
        fs::create_dir(&dir)?;
        symlink(fs::canonicalize(lab.program())?, dir.join("kontiki"))?;
        symlink(web, dir.join("web.tar"))?;
        symlink(database, dir.join("postgresql.tar"))?;
        let arguments = [&*upstream.to_string_lossy(), &*dir.to_string_lossy()];
        process::run(&format!("{SCRIPTS}/images.sh"), &arguments)?;
        Ok(Machines { lab, dir, upstream })
    }

    /// Runs a script with the functions of `machine.sh` and the old cluster's kubeconfig, and
    /// returns its standard output.
    pub(super) fn run(&self, machine: &str, script: &str) -> Result<String> {
        let output = self.run_quietly(machine, script)?;
        if script.contains("takeover") {
            kontiki_vm::print_line(&format!("{machine}$ {script}\n{output}"));
        }
        Ok(output)
    }

    fn run_quietly(&self, machine: &str, script: &str) -> Result<String> {
        // Files, because a pipe would stay open as long as a service that the script starts.
        let mut files = [tempfile::tempfile()?, tempfile::tempfile()?];
        let status = (self.lab.exec_command(machine))
            .args(["timeout", COMMAND_TIMEOUT, "bash", "-eo", "pipefail", "-c"])
            .arg(format!(". {SCRIPTS}/machine.sh\n{script}"))
            .env(
                "PATH",
                format!("{}:{}", self.dir.display(), std::env::var("PATH")?),
            )
            .env("UPSTREAM", &self.upstream)
            .env("IMAGES", &self.dir)
            .env("LAB_CGROUP", self.lab.lab().cgroup_root()?)
            .stdin(Stdio::null())
            .stdout(files[0].try_clone()?)
            .stderr(files[1].try_clone()?)
            .status()?;
        let mut texts = [String::new(), String::new()];
        for (file, text) in files.iter_mut().zip(&mut texts) {
            file.rewind()?;
            file.read_to_string(text)?;
        }
        let [output, errors] = texts;
        ensure!(
            status.success(),
            "{machine}$ {script}\n{output}{errors}{status}"
        );
        Ok(output)
    }

    /// Repeats a script until it succeeds.
    pub(super) fn wait_for(&self, machine: &str, script: &str) -> Result<String> {
        let wait = Wait::at_most(DEADLINE).every(Duration::from_secs(1));
        let output = wait.try_until_blocking("it succeeds", || self.run_quietly(machine, script));
        output.with_context(|| self.lab.logs())
    }

    /// Creates a cluster with kubeadm. Routes connect the pods of its machines.
    pub(super) fn install_kubeadm(&self, masters: &[&str], workers: &[&str]) -> Result<()> {
        let all = [masters, workers].concat();
        for (number, name) in all.iter().enumerate() {
            let plane = if masters.contains(name) {
                "control-plane"
            } else {
                ""
            };
            let images = format!("pause kube-proxy coredns web postgresql {plane}");
            let others = all.iter().enumerate().filter(|(other, _)| *other != number);
            let routes =
                String::from_iter(others.map(|(n, name)| format!("route_pods {n} {name}\n")));
            self.run(
                name,
                &format!("install_kubeadm {number} {images}\n{routes}"),
            )?;
            if number == 0 {
                self.run(name, "init_kubeadm")?;
                continue;
            }
            let join = self.run(all[0], "kubeadm token create --print-join-command")?;
            let mut join = format!("{} --ignore-preflight-errors all", join.trim());
            if masters.contains(name) {
                let keys = self.run(all[0], "shared_files | base64 -w0")?;
                join = format!("echo {keys} | base64 -d | tar -C / -x; join_control_plane {join}");
            }
            self.run(name, &join)?;
        }
        Ok(())
    }

    pub(super) fn install_k3s(&self) -> Result<()> {
        let kine = artefacts::kine()?;
        let script = format!(
            "KINE={} install_k3s pause coredns web postgresql",
            kine.display()
        );
        self.run(super::MASTER, &script)?;
        let addons =
            "kubectl apply -f $HERE/k3s-packaged.yaml && kubectl get serviceaccount default";
        self.wait_for(super::MASTER, addons).map(drop)
    }
}
