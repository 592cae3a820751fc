//! [`TestLab`]: starts a lab (a multi-node cluster in namespaces, run by `kontiki lab`) for a test,
//! and removes it on drop.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_host::testing::NetworkNamespace;
use kontiki_lab::{Lab, LabNodeStatus, LabStatus, NodeRole};

use crate::wait::Observer;
use crate::workload::MasterAddress;
use crate::{process, wait};

/// The context of a lab's kubeconfig that reaches any master.
pub const ANY_MASTER_CONTEXT: &str = "lab";

/// Deadline for a node to become ready.
pub const READY_DEADLINE: Duration = Duration::from_secs(60);

/// A lab with a directory of its own.
#[derive(Debug)]
pub struct TestLab {
    program: PathBuf,
    // Removed only after `drop` has shut the lab down.
    dir: tempfile::TempDir,
    lab: Lab,
    /// The time from the start of the command until all nodes were ready.
    pub ready_after: Duration,
}

impl TestLab {
    /// Starts a lab and waits until it is ready.
    ///
    /// # Errors
    /// The lab does not become ready; the message has the command's output and the ends of the
    /// logs.
    pub fn start_with_masters(masters: usize, extra_args: &[&str]) -> Result<TestLab> {
        TestLab::start_with_program(&process::kontiki_path()?, masters, extra_args)
    }

    /// Like [`TestLab::start_with_masters`], with a given `kontiki` binary.
    ///
    /// # Errors
    /// As [`TestLab::start_with_masters`].
    pub fn start_with_program(
        program: &Path,
        masters: usize,
        extra_args: &[&str],
    ) -> Result<TestLab> {
        TestLab::start(program, masters, extra_args, 1)
    }

    /// Like [`TestLab::start_with_masters`], with the timers of health checks and addons at a
    /// quarter of their lengths.
    ///
    /// # Errors
    /// As [`TestLab::start_with_masters`].
    pub fn start_with_short_timers(masters: usize, extra_args: &[&str]) -> Result<TestLab> {
        TestLab::start(&process::kontiki_path()?, masters, extra_args, 4)
    }

    fn start(
        program: &Path,
        masters: usize,
        extra_args: &[&str],
        timer_divisor: u32,
    ) -> Result<TestLab> {
        let program = program.to_owned();
        let dir = tempfile::Builder::new().prefix("kontiki-lab-").tempdir()?;
        let start = Instant::now();
        let lab_dir = dir.path().join("lab");
        let mut args = vec!["--masters".to_owned(), masters.to_string()];
        args.extend(extra_args.iter().map(|s| (*s).to_owned()));
        // The nodes inherit the environment.
        let out = command(&program, &lab_dir, "up", &args)
            .env("KONTIKI_TEST_TIMER_DIVISOR", timer_divisor.to_string())
            .output()?;
        if !out.status.success() {
            let why = String::from_utf8_lossy(&out.stderr).into_owned();
            let logs = logs(&lab_dir);
            let _best_effort = command(&program, &lab_dir, "down", &[]).output();
            bail!("lab up: {why}\n{logs}");
        }
        let lab = Lab::open(&lab_dir)?;
        Ok(TestLab {
            program,
            dir,
            lab,
            ready_after: start.elapsed(),
        })
    }

    /// The underlying [`Lab`].
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// The program that its nodes have installed.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// The lab's directory.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("lab")
    }

    /// `kontiki lab COMMAND` for this lab. The caller adds the arguments, and runs it.
    pub fn subcommand(&self, subcommand: &str) -> Command {
        command(&self.program, &self.path(), subcommand, &[])
    }

    /// Runs `kontiki lab COMMAND` for this lab.
    ///
    /// # Errors
    /// The command fails; the message has its output.
    pub fn run_subcommand(&self, subcommand: &str, args: &[&str]) -> Result<String> {
        let out = self.subcommand(subcommand).args(args).output()?;
        if !out.status.success() {
            match String::from_utf8_lossy(&out.stderr).trim() {
                "" => bail!("{}: {}", out.status, String::from_utf8_lossy(&out.stdout)),
                message => bail!("{message}"),
            }
        }
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// A command that runs in a node. The caller adds the program and its arguments.
    pub fn exec_command(&self, node: &str) -> Command {
        let args = [node.to_owned(), "--".to_owned()];
        command(&self.program, &self.path(), "exec", &args)
    }

    /// Connects a machine that is not a node to the nodes' link. It has the address 192.0.2.9, and
    /// no route out of the lab.
    ///
    /// # Errors
    /// The lab does not run, or has such a machine already.
    pub fn connect_outside_machine(&self) -> Result<NetworkNamespace> {
        let supervisor: kontiki_json::Value =
            serde_json::from_slice(&std::fs::read(self.path().join("supervisor.json"))?)?;
        let machine = NetworkNamespace::new("neighbour");
        let add = format!(
            "--net=/proc/{}/ns/net ip link add neighbour master lab up type veth peer name eth0 netns {}",
            supervisor["pid"],
            machine.name()
        );
        process::run("nsenter", &add.split(' ').collect::<Vec<_>>())?;
        machine.ip("addr add 192.0.2.9/24 dev eth0");
        machine.ip("link set eth0 up");
        Ok(machine)
    }

    /// Runs kubectl against any master.
    ///
    /// # Errors
    /// kubectl fails; the message has its output.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.kubectl_in_context(ANY_MASTER_CONTEXT, args)
    }

    /// Runs kubectl in a context of the lab's kubeconfig: the name of a master, or
    /// [`ANY_MASTER_CONTEXT`].
    ///
    /// # Errors
    /// kubectl fails; the message has its output.
    pub fn kubectl_in_context(&self, context: &str, args: &[&str]) -> Result<String> {
        let mut c = self.new_kubectl(context);
        c.arg("--request-timeout=5s").args(args);
        let out = c.output().context("cannot run kubectl")?;
        if !out.status.success() {
            bail!(
                "kubectl {}: {}",
                args.join(" "),
                String::from_utf8_lossy(&out.stderr).trim()
            );
        }
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// Reads and watches objects at any master.
    pub fn observer(&self) -> Observer<'_> {
        Observer::new(self.lab.kubeconfig(), |args| self.kubectl(args))
    }

    /// kubectl against any master, to be run by the caller. White space separates the arguments.
    pub fn kubectl_command(&self, arguments: &str) -> Command {
        let mut c = self.new_kubectl(ANY_MASTER_CONTEXT);
        c.arg("--request-timeout=5m")
            .args(arguments.split_whitespace());
        c
    }

    fn new_kubectl(&self, context: &str) -> Command {
        let mut c = Command::new("kubectl");
        c.arg("--kubeconfig").arg(self.lab.kubeconfig());
        c.arg("--cache-dir").arg(self.dir.path().join("kubectl"));
        c.args(["--context", context]);
        c
    }

    /// The status of a node.
    ///
    /// # Errors
    /// There is no such node.
    pub fn node(&self, name: &str) -> Result<LabNodeStatus> {
        let nodes = self.lab.status()?.nodes;
        nodes
            .into_iter()
            .find(|n| n.name == name)
            .with_context(|| format!("there is no node {name}"))
    }

    /// The names and API addresses of the masters.
    ///
    /// # Errors
    /// The lab does not run.
    pub fn masters(&self) -> Result<Vec<MasterAddress>> {
        let status: LabStatus = self.lab.status()?;
        let masters = status
            .nodes
            .into_iter()
            .filter(|n| n.role == NodeRole::Master);
        Ok(masters
            .map(|n| MasterAddress {
                name: n.name,
                server: n.server,
            })
            .collect())
    }

    /// Waits until a leader answers, and returns its name.
    ///
    /// # Errors
    /// No leader answers in time.
    pub fn leader(&self) -> Result<String> {
        wait::until("a master leads", READY_DEADLINE, || {
            let nodes = self.lab.status()?.nodes;
            let leader = nodes.iter().find(|n| n.leader && n.ready);
            leader
                .map(|n| n.name.clone())
                .with_context(|| format!("{nodes:?}"))
        })
    }

    /// Waits until every node is ready.
    ///
    /// # Errors
    /// A node does not become ready in time.
    pub fn wait_ready(&self) -> Result<()> {
        Ok(self.lab.wait_ready(None, READY_DEADLINE)?)
    }

    /// The ends of the logs of the supervisor and all nodes.
    pub fn logs(&self) -> String {
        logs(&self.path())
    }
}

impl Drop for TestLab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            report(&self.logs());
        }
        match command(&self.program, &self.path(), "down", &[]).output() {
            Ok(out) if out.status.success() => {}
            Ok(out) => report(&String::from_utf8_lossy(&out.stderr)),
            Err(e) => report(&e.to_string()),
        }
    }
}

#[allow(clippy::print_stderr, reason = "a failing test shows the lab's logs")]
fn report(text: &str) {
    eprintln!("--- lab ---\n{text}");
}

fn command(program: &Path, lab_dir: &Path, subcommand: &str, args: &[String]) -> Command {
    let mut c = Command::new(program);
    c.args(["lab", subcommand, "--dir"]).arg(lab_dir).args(args);
    c
}

fn logs(lab_dir: &Path) -> String {
    let mut paths = vec![lab_dir.join("supervisor.log")];
    if let Ok(nodes) = std::fs::read_dir(lab_dir.join("nodes")) {
        paths.extend(nodes.flatten().map(|n| n.path().join("log")));
    }
    paths.sort();
    let tail = |path: &PathBuf| format!("== {}\n{}\n", path.display(), process::log_tail(path));
    paths.iter().map(tail).collect()
}
