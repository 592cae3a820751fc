//! [`TestNode`]: runs a single-node `kontiki` process with a temporary directory, in the calling
//! thread's network namespace.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::wait::{Observer, StartupProbe};
use crate::{host, process};

/// Deadline for a node to become ready.
pub const START_DEADLINE: Duration = Duration::from_secs(90);
const NODE_NAME: &str = "node-1";

/// The role of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The API server alone, without controllers.
    Server,
    /// Master and worker in one process.
    SingleNode,
}

/// Changes to the command that starts a node.
#[derive(Clone, Debug, Default)]
pub struct Launch {
    /// A program, with its arguments, that runs the node in its own process.
    pub wrapper: Vec<String>,
    /// Further options of the node.
    pub options: Vec<String>,
    /// The size of an ext4 of its own for the data directory, with the default thresholds.
    pub data_disk_mib: Option<u64>,
}

/// A running node. Dropping it kills the process and removes everything that it created.
#[derive(Debug)]
pub struct TestNode {
    program: PathBuf,
    role: Role,
    launch: Launch,
    dir: tempfile::TempDir,
    child: Child,
    /// The time from the start of the process until `/readyz` succeeds (a server) or the Node is
    /// Ready.
    pub ready_after: Duration,
}

impl TestNode {
    /// Starts a node on an empty disk and waits until it is ready.
    ///
    /// # Errors
    /// The node does not become ready; the message has the end of its log.
    pub fn start(program: &Path, role: Role) -> Result<TestNode> {
        TestNode::start_with(program, role, Launch::default())
    }

    /// As [`TestNode::start`], with a changed command.
    ///
    /// # Errors
    /// The node does not become ready; the message has the end of its log.
    pub fn start_with(program: &Path, role: Role, launch: Launch) -> Result<TestNode> {
        let dir = tempfile::Builder::new().prefix("kontiki-test-").tempdir()?;
        if let Some(mib) = launch.data_disk_mib {
            mount_data_disk(dir.path(), mib)?;
        }
        let start = Instant::now();
        let child = spawn(program, role, &launch, dir.path())?;
        let mut node = TestNode {
            program: program.to_owned(),
            role,
            launch,
            dir,
            child,
            ready_after: Duration::ZERO,
        };
        node.wait_ready()?;
        node.ready_after = start.elapsed();
        Ok(node)
    }

    /// Waits until the node is ready.
    ///
    /// # Errors
    /// The node does not become ready; the message has the end of its log.
    pub fn wait_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_DEADLINE;
        let program = self.program.display().to_string();
        let config = self.path("config").display().to_string();
        let mut args = vec!["status", "--quiet", "--config-dir", &config];
        args.extend((self.role == Role::Server).then_some("--server-only"));
        let node = (self.role == Role::SingleNode).then_some(NODE_NAME);
        let mut probe = StartupProbe::new(self.kubeconfig(), node);
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the node ended with {status}:\n{}", self.log_tail());
            }
            let Err(why) = probe.check(|| process::run(&program, &args).map(drop)) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                bail!(
                    "the node is not ready after {START_DEADLINE:?}: {why:#}\n{}",
                    self.log_tail()
                );
            }
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The admin kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path("config").join("admin.kubeconfig")
    }

    /// A path under the node's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The parent cgroup of this node's pods, as in `/kontiki-test-x`.
    pub fn cgroup_root(&self) -> String {
        let [_, root] = cgroup_root(self.dir.path());
        root
    }

    /// The end of the node's log.
    pub fn log_tail(&self) -> String {
        process::log_tail(&self.path("log"))
    }

    /// Kills the process with SIGKILL. Its containers and other state remain.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Starts the process again after [`TestNode::kill`], on the same disk, and waits until it is
    /// ready.
    ///
    /// # Errors
    /// The node does not become ready.
    pub fn restart(&mut self) -> Result<()> {
        self.child = spawn(&self.program, self.role, &self.launch, self.dir.path())?;
        self.wait_ready()
    }

    /// As [`TestNode::restart`], without waiting for a node that cannot be healthy.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn spawn_again(&mut self) -> Result<()> {
        self.child = spawn(&self.program, self.role, &self.launch, self.dir.path())?;
        Ok(())
    }

    /// Replaces the further options for the next [`TestNode::restart`].
    pub fn set_options(&mut self, options: &[&str]) {
        self.launch.options = options.iter().map(|o| (*o).to_owned()).collect();
    }

    /// Runs kubectl against this node.
    ///
    /// # Errors
    /// kubectl fails; the message has its output.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        let out = self.kubectl_output(args)?;
        if !out.status.success() {
            bail!(
                "kubectl {}: {}",
                args.join(" "),
                String::from_utf8_lossy(&out.stderr).trim()
            );
        }
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// Runs kubectl against this node and returns its output and exit code.
    ///
    /// # Errors
    /// kubectl cannot be started.
    pub fn kubectl_output(&self, args: &[&str]) -> Result<Output> {
        self.kubectl_command(args)
            .output()
            .context("cannot run kubectl")
    }

    /// A kubectl command against this node, to be run by the caller.
    pub fn kubectl_command(&self, args: &[&str]) -> Command {
        let mut c = Command::new("kubectl");
        c.arg("--kubeconfig")
            .arg(self.kubeconfig())
            .arg("--cache-dir")
            .arg(self.path("kubectl"))
            .args(args);
        c
    }

    /// Runs a `kontiki` subcommand with this node's directories.
    ///
    /// # Errors
    /// The command fails; the message has its output.
    pub fn kontiki(&self, args: &[&str]) -> Result<String> {
        let mut all: Vec<String> = args.iter().map(|a| (*a).to_owned()).collect();
        all.extend(directories(self.dir.path()));
        all.extend(cgroup_root(self.dir.path()));
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        process::run(&self.program.display().to_string(), &all)
    }

    /// Reads and watches objects at this node.
    pub fn observer(&self) -> Observer<'_> {
        Observer::new(self.kubeconfig(), |args| self.kubectl(args))
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        // The process may have exited already; its state is removed in any case.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            report(&self.log_tail());
        }
        process::kill_pods(&self.cgroup_root());
        let reset = self.kontiki(&process::RESET);
        if self.launch.data_disk_mib.is_some() {
            let data = self.path("data").display().to_string();
            process::check_clean_up(process::run("umount", &["--recursive", &data]));
        }
        process::check_clean_up(reset);
    }
}

#[allow(clippy::print_stderr, reason = "a failing test shows the node's log")]
fn report(text: &str) {
    eprintln!("--- node ---\n{text}");
}

fn directories(dir: &Path) -> Vec<String> {
    process::DIRECTORY_OPTIONS
        .into_iter()
        .flat_map(|(flag, name)| [flag.to_owned(), dir.join(name).display().to_string()])
        .collect()
}

fn mount_data_disk(dir: &Path, mib: u64) -> Result<()> {
    let [image, data] = ["disk", "data"].map(|name| dir.join(name).display().to_string());
    File::create(&image)?.set_len(mib << 20)?;
    std::fs::create_dir(&data)?;
    process::run("/usr/sbin/mkfs.ext4", &["-q", &image])?;
    process::run("mount", &["-o", "loop", &image, &data])?;
    Ok(std::fs::remove_dir(dir.join("data/lost+found"))?)
}

fn spawn(program: &Path, role: Role, launch: &Launch, dir: &Path) -> Result<Child> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir.join("log"))?;
    let mut words = launch.wrapper.iter().map(Path::new).chain([program]);
    let first = words.next().unwrap_or(program);
    let mut command = Command::new(first);
    command.args(words);
    match role {
        Role::Server => command.args(["server", "--controllers="]),
        Role::SingleNode if launch.data_disk_mib.is_some() => {
            command.arg("up").args(cgroup_root(dir))
        }
        Role::SingleNode => command
            .arg("up")
            .args(cgroup_root(dir))
            // Disables disk eviction, because the test machine's disk may be nearly full.
            .args(["--kubelet-eviction-hard", "memory.available<100Mi"])
            .args(["--kubelet-image-gc-high-threshold-percent", "100"]),
    };
    command
        .args(&launch.options)
        .args(directories(dir))
        .args([
            "--node-ip",
            &host::TEST_HOST_IP.to_string(),
            "--node-name",
            NODE_NAME,
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .with_context(|| format!("cannot run {}", first.display()))
}

/// All nodes on a machine share its cgroup hierarchy, so each gets its own root cgroup.
fn cgroup_root(dir: &Path) -> [String; 2] {
    let name = dir
        .file_name()
        .map_or_default(|n| n.to_string_lossy().to_lowercase());
    ["--kubelet-cgroup-root".to_owned(), format!("/{name}")]
}
