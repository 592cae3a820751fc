//! [`Cluster`]: the lab of a run, what is expected of it, and the commands that reach it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::testing::Wait;
use kontiki_json::Value;
use kontiki_machine::release::program_version;
use kontiki_vm::print_line;
use parking_lot::Mutex;

use crate::lab::TestLab;
use crate::lifecycle::Administrator;
use crate::process;
use crate::workload::MasterAddress;

/// It has the local volume, so it is never removed or locked out.
pub(super) const VOLUME_WORKER: &str = "worker-1";
pub(super) const SPARE_WORKER: &str = "worker-2";
pub(super) const WORKERS: [&str; 2] = [VOLUME_WORKER, SPARE_WORKER];
/// How long a request may keep failing while masters restart.
const RETRY_DEADLINE: Duration = Duration::from_mins(3);
/// The time for a command that waits for rollouts, behind those of other commands.
const COMMAND_DEADLINE: Duration = Duration::from_mins(12);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How an operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Completion {
    Done,
    /// With this documented message.
    Refused(&'static str),
    /// By a restore, or by the failure of the run.
    Interrupted,
}

/// What the cluster has acknowledged.
#[derive(Clone, Default)]
pub(super) struct Expected {
    /// The names of ConfigMaps.
    pub(super) writes: Vec<String>,
    pub(super) revision: u64,
    /// The latest release that was asked for. Those of a run have one length, and compare as text.
    pub(super) version_max: String,
    pub(super) releases_made: usize,
    pub(super) max_pods: Option<usize>,
    pub(super) ca_generation: u64,
    pub(super) revoked_kubeconfigs: Vec<PathBuf>,
    /// By the arguments of `kubectl get`.
    pub(super) uids: BTreeMap<&'static str, String>,
}

#[derive(Clone)]
pub(super) struct SavedSnapshot {
    /// The recovery file is beside it, with the extension `key`.
    pub(super) path: PathBuf,
    pub(super) writes: Vec<String>,
    pub(super) version_max: String,
}

pub(super) struct Cluster<'a> {
    pub(super) lab: &'a TestLab,
    pub(super) admin: Administrator<'a>,
    pub(super) masters: Vec<MasterAddress>,
    pub(super) expected: Mutex<Expected>,
    pub(super) snapshots: Mutex<Vec<SavedSnapshot>>,
    pub(super) counts: Mutex<BTreeMap<String, usize>>,
    /// Held by an operation on machines.
    pub(super) machines: Mutex<()>,
    /// Held by a command that may renew the administrator's kubeconfig, or retire its CA.
    pub(super) rotation: Mutex<()>,
    pub(super) is_interrupted: AtomicBool,
    names: AtomicUsize,
    last_state: Mutex<String>,
    dir: tempfile::TempDir,
    started: Instant,
}

pub(super) fn pause(seconds: u64) {
    let end = Instant::now() + Duration::from_secs(seconds);
    while let Some(rest) = end.checked_duration_since(Instant::now()) {
        std::thread::park_timeout(rest);
    }
}

pub(super) fn within<T>(
    what: &str,
    deadline: Duration,
    action: impl FnMut() -> Result<T>,
) -> Result<T> {
    let wait = Wait::at_most(deadline).every(POLL_INTERVAL);
    Ok(wait.try_until_blocking(what, action)?)
}

pub(super) fn retry<T>(what: &str, action: impl FnMut() -> Result<T>) -> Result<T> {
    within(what, RETRY_DEADLINE, action)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The reason and the message of a condition; empty until the leader has seen the spec.
pub(super) fn condition<'a>(config: &'a Value, kind: &str) -> (&'a str, &'a str) {
    let mut all = config["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    all.find(|c| {
        text(&c["type"]) == kind && c["observedGeneration"] == config["metadata"]["generation"]
    })
    .map_or(("", ""), |c| (text(&c["reason"]), text(&c["message"])))
}

impl<'a> Cluster<'a> {
    pub(super) fn new(lab: &'a TestLab) -> Result<Cluster<'a>> {
        Ok(Cluster {
            lab,
            admin: Administrator::new(lab)?,
            masters: lab.masters()?,
            expected: Mutex::new(Expected {
                version_max: program_version().to_owned(),
                ..Expected::default()
            }),
            snapshots: Mutex::default(),
            counts: Mutex::default(),
            machines: Mutex::default(),
            rotation: Mutex::default(),
            is_interrupted: AtomicBool::new(false),
            names: AtomicUsize::new(0),
            last_state: Mutex::default(),
            // The nodes share this directory with the host, unlike `/var` and `/run`.
            dir: tempfile::tempdir_in("/tmp")?,
            started: Instant::now(),
        })
    }

    /// Prints a line with the time in UTC, as in the logs, and since the start.
    pub(super) fn trace(&self, line: &str) {
        let now = std::time::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs();
        let time = format!(
            "{:02}:{:02}:{:02}",
            now / 3600 % 24,
            now / 60 % 60,
            now % 60
        );
        let elapsed = self.started.elapsed().as_secs();
        print_line(&format!("{time} {elapsed:>5} s  {}", line.trim_end()));
    }

    pub(super) fn count(&self, event: &str) {
        *self.counts.lock().entry(event.to_owned()).or_default() += 1;
    }

    /// Traces and counts an event.
    pub(super) fn record(&self, event: &str) {
        self.trace(event);
        self.count(event);
    }

    /// Traces the state if it has changed, and returns the ClusterConfig if a master answers.
    pub(super) fn trace_state(&self) -> Option<Value> {
        let config = self.read_config();
        let state = match &config {
            Ok(config) => format!(
                "  {} CA {}{} {:?} {:?}",
                text(&config["status"]["version"]),
                config["status"]["ca"]["generation"],
                text(&config["status"]["ca"]["phase"]),
                condition(config, "UpToDate"),
                condition(config, "Healthy")
            ),
            Err(error) => format!("  {error:#}"),
        };
        let mut last = self.last_state.lock();
        if *last != state {
            self.trace(&state);
            *last = state;
        }
        config.ok()
    }

    pub(super) fn master(&self, choice: usize) -> &str {
        &self.masters[choice % self.masters.len()].name
    }

    pub(super) fn new_name(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.names.fetch_add(1, Ordering::Relaxed))
    }

    /// A path that is also valid in the nodes.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn on_node(&self, node: &str, script: &str) -> Result<String> {
        // Process 1 of a node is the installed binary.
        let script = format!("kontiki() {{ timeout 120 /proc/1/exe \"$@\"; }}; {script}");
        self.lab
            .run_subcommand("exec", &[node, "--", "sh", "-ec", &script])
    }

    /// Runs a command that does not wait for a rollout.
    pub(super) fn kontiki(&self, line: &str) -> Result<String> {
        let mut command = Command::new("timeout");
        command
            .arg("90")
            .arg(self.lab.program())
            .args(line.split(' '));
        let output = command
            .arg("--kubeconfig")
            .arg(self.admin.kubeconfig())
            .output()?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "kontiki {line}: {}: {stdout}{stderr}",
            output.status
        );
        Ok(stdout)
    }

    /// Repeats kubectl until it succeeds.
    pub(super) fn kubectl(&self, line: &str) -> Result<String> {
        retry(line, || self.admin.kubectl(line))
    }

    fn read_config(&self) -> Result<Value> {
        let json = self.kontiki("get --raw /apis/kontiki.dev/v1/clusterconfigs/cluster")?;
        Ok(serde_json::from_str(&json)?)
    }

    pub(super) fn config(&self) -> Result<Value> {
        retry("the ClusterConfig is read", || self.read_config())
    }

    /// The patch must have no spaces.
    pub(super) fn patch_spec(&self, spec: &Value) -> Result<()> {
        let line = format!("patch clusterconfig cluster --type=merge -p {{\"spec\":{spec}}}");
        self.trace(&format!("kubectl {line}"));
        self.kubectl(&line).map(drop)
    }

    pub(super) fn push_image(&self) -> Result<()> {
        let line = format!("image push {}", xtask::artefacts::web_image()?);
        retry(&line, || self.kontiki(&line)).map(drop)
    }

    /// Ends the commands that wait for rollouts, as Ctrl-C does.
    pub(super) fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
    }

    /// Runs a command that waits for rollouts. It is repeated after an error that has none of the
    /// texts in `refusals`, as masters may be away.
    pub(super) fn follow(&self, line: &str, refusals: &[&'static str]) -> Result<Completion> {
        self.trace(&format!("kontiki {line}"));
        let deadline = Instant::now() + COMMAND_DEADLINE;
        let log = self.path(&self.new_name("stderr"));
        let mut last_error = String::new();
        let mut failing_since = Instant::now();
        let is_interrupted = || self.is_interrupted.load(Ordering::Relaxed);
        while !is_interrupted() {
            let mut child = Command::new(self.lab.program())
                .args(line.split(' '))
                .arg("--kubeconfig")
                .arg(self.admin.kubeconfig())
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(std::fs::File::create(&log)?)
                .spawn()
                .context("cannot run kontiki")?;
            while child.try_wait()?.is_none() && !is_interrupted() && Instant::now() < deadline {
                pause(1);
            }
            let _has_ended = child.kill();
            if child.wait()?.success() {
                return Ok(Completion::Done);
            } else if is_interrupted() {
                break;
            }
            let error = process::log_tail(&log);
            if error != last_error {
                self.trace(&format!("kontiki {line}: {error}"));
                failing_since = Instant::now();
            }
            if let Some(refusal) = refusals.iter().copied().find(|r| error.contains(*r)) {
                return Ok(Completion::Refused(refusal));
            }
            if Instant::now() >= deadline || failing_since.elapsed() > RETRY_DEADLINE {
                bail!("kontiki {line} does not succeed in time: {error}");
            }
            self.count("commands repeated after an error");
            last_error = error;
            pause(3);
        }
        Ok(Completion::Interrupted)
    }
}
