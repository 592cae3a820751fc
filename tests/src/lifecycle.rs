//! The changes in the life of a cluster, made in a lab: upgrades, a rollback and a CA rotation.
//! [`Traffic`] shows what pods notice of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::Architecture;
use kontiki_base::testing::Wait;
use kontiki_client::Kubeconfig;
use kontiki_json::{Value, json};
use kontiki_machine::release::{KEYS_FILE, PROGRAM_FILE, program_version};

use crate::lab::TestLab;
use crate::wait::Observer;

/// The version of the release to which tests upgrade.
pub const LATER_VERSION: &str = "9.0.0";
/// The time for one change, also if machines are killed meanwhile.
const DEADLINE: Duration = Duration::from_mins(6);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A change of the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// To [`LATER_VERSION`].
    Upgrade,
    /// To the version of the program.
    Rollback,
    /// Ends the possibility of a rollback.
    Finalize,
    /// New CAs are distributed, and then issue.
    RotateCa,
    /// The old CAs are no longer trusted.
    RetireCa,
}

impl Step {
    /// The life of a cluster.
    pub const ALL: [Step; 6] = [
        Step::Upgrade,
        Step::Rollback,
        Step::Upgrade,
        Step::Finalize,
        Step::RotateCa,
        Step::RetireCa,
    ];
}

/// Works on a lab as its administrator, with a kubeconfig of its own.
#[derive(Debug)]
pub struct Administrator<'a> {
    lab: &'a TestLab,
    dir: tempfile::TempDir,
}

/// Adds options to a command line, before the `--` of a command for a container.
fn with_options<'a>(arguments: &[&'a str], options: &[&'a str]) -> Vec<&'a str> {
    let end = arguments.iter().position(|argument| *argument == "--");
    let (own, command) = arguments.split_at(end.unwrap_or(arguments.len()));
    [own, options, command].concat()
}

impl<'a> Administrator<'a> {
    /// Makes all nodes trust the key of test releases.
    ///
    /// # Errors
    /// The lab does not run, or does not become up to date.
    pub fn new(lab: &'a TestLab) -> Result<Administrator<'a>> {
        let admin = Administrator {
            lab,
            dir: tempfile::tempdir()?,
        };
        let script = format!(
            "echo {} > /etc/kontiki/{KEYS_FILE}",
            kontiki_vm::node_vm::release_key()?.public_key().trim()
        );
        for node in lab.lab().status()?.nodes {
            lab.run_subcommand("exec", &[&node.name, "--", "sh", "-ec", &script])?;
        }
        std::fs::copy(lab.lab().kubeconfig(), admin.kubeconfig())?;
        admin.wait_for_state("UpToDate")?;
        let own =
            admin.kontiki("kubeconfig create administrator --group kubeadm:cluster-admins")?;
        std::fs::write(admin.kubeconfig(), own)?;
        Ok(admin)
    }

    /// The path of its kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }

    /// Runs a program with the administrator's kubeconfig.
    ///
    /// # Errors
    /// It fails; the message has its output.
    pub fn run(&self, program: &Path, arguments: &[&str]) -> Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        let arguments = with_options(arguments, &[&kubeconfig]);
        crate::process::run(&program.to_string_lossy(), &arguments)
    }

    /// Runs `kontiki` with the words of a line.
    ///
    /// # Errors
    /// It fails; the message has its output.
    pub fn kontiki(&self, line: &str) -> Result<String> {
        self.run(self.lab.program(), &Vec::from_iter(line.split(' ')))
    }

    /// Runs kubectl with the words of a line.
    ///
    /// # Errors
    /// It fails; the message has its output.
    pub fn kubectl(&self, line: &str) -> Result<String> {
        let cache = format!("--cache-dir={}", self.dir.path().join("cache").display());
        let words = Vec::from_iter(line.split(' '));
        let words = with_options(&words, &[&cache, "--request-timeout=5s"]);
        self.run(Path::new("kubectl"), &words)
    }

    /// Reads and watches objects with its kubeconfig.
    pub fn observer(&self) -> Observer<'_> {
        Observer::new(self.kubeconfig(), |args| self.kubectl(&args.join(" ")))
    }

    /// Creates or changes the objects of a manifest.
    ///
    /// # Errors
    /// They are refused.
    pub fn apply(&self, manifest: &str) -> Result<String> {
        let path = self.dir.path().join("manifest.yaml");
        std::fs::write(&path, manifest)?;
        self.kubectl(&format!("apply -f {}", path.display()))
    }

    /// Merges fields into the spec of an object, such as `clusterconfig/cluster`.
    ///
    /// # Errors
    /// The change is refused.
    pub fn patch_spec(&self, object: &str, spec: &Value) -> Result<String> {
        let path = self.dir.path().join("patch.json");
        std::fs::write(&path, json!({"spec": spec}).to_string())?;
        self.kubectl(&format!(
            "patch {object} --type=merge --patch-file={}",
            path.display()
        ))
    }

    /// Repeats an action until it succeeds.
    ///
    /// # Errors
    /// It does not; the message has its last error, and the state of the machines.
    pub fn until<T>(&self, what: &str, mut action: impl FnMut() -> Result<T>) -> Result<T> {
        let wait = Wait::at_most(DEADLINE).every(POLL_INTERVAL);
        let result = wait.try_until_blocking(what, || action().map_err(|e| format!("{e:#}")));
        result.with_context(|| self.state_of_machines())
    }

    /// As [`Administrator::until`], for a condition on the objects that it reads through its
    /// argument.
    ///
    /// # Errors
    /// It does not hold; the message has its last error, and the state of the machines.
    pub fn watch_until<T>(
        &self,
        what: &str,
        condition: impl FnMut(&Observer<'_>) -> Result<T>,
    ) -> Result<T> {
        let result = self.observer().until(what, DEADLINE, condition);
        result.with_context(|| self.state_of_machines())
    }

    fn state_of_machines(&self) -> String {
        let table = self.kubectl("get clusterconfigs,machines.kontiki.dev -o wide");
        table.unwrap_or_default()
    }

    /// Waits until kubectl prints a text, and returns all that it prints.
    ///
    /// # Errors
    /// It does not.
    pub fn wait_for(&self, line: &str, text: &str) -> Result<String> {
        self.watch_until(&format!("kubectl {line} prints {text:?}"), |api| {
            let output = api.read_line(line)?;
            ensure!(output.contains(text), "{output}");
            Ok(output)
        })
    }

    /// Waits until the leader has seen the spec, and its condition `UpToDate` has this reason.
    /// Returns the message.
    ///
    /// # Errors
    /// It has another reason for too long, or the change was undone.
    pub fn wait_for_state(&self, reason: &str) -> Result<String> {
        let (found, message) = self.watch_until(&format!("the cluster is {reason}"), |api| {
            let config = api.object("clusterconfig", "cluster")?;
            let conditions = config["status"]["conditions"]
                .as_array()
                .into_iter()
                .flatten();
            let mut current =
                conditions.filter(|c| c["observedGeneration"] == config["metadata"]["generation"]);
            let state = current
                .find(|c| c["type"] == "UpToDate")
                .context("the leader has not seen the spec")?;
            ensure!(
                state["reason"] == reason || state["reason"] == "RolledBack",
                "{state}"
            );
            Ok((
                state["reason"].clone(),
                state["message"].as_str().unwrap_or_default().to_owned(),
            ))
        })?;
        ensure!(found == reason, "{message}");
        Ok(message)
    }

    /// Pushes the program of the lab as a release with another version.
    ///
    /// # Errors
    /// It cannot be signed or pushed.
    pub fn push_release(&self, version: &str) -> Result<()> {
        self.push(version, |to| {
            kontiki_vm::copy_with_version(self.lab.program(), version, to)
        })
    }

    /// Pushes a release whose program `write` puts at a path.
    ///
    /// # Errors
    /// It cannot be written, signed or pushed.
    pub fn push(&self, version: &str, write: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        let dir = tempfile::tempdir()?;
        let program = dir.path().join(PROGRAM_FILE);
        write(&program)?;
        kontiki_vm::sign_release(dir.path(), Architecture::CURRENT, version, &[program])?;
        self.kontiki(&format!("upgrade push {}", dir.path().display()))
            .map(drop)
    }

    /// Checks that all machines run a release.
    ///
    /// # Errors
    /// One runs another.
    pub fn check_version(&self, version: &str) -> Result<()> {
        let versions = self.until("the Machines are listed", || {
            self.kubectl("get machines.kontiki.dev -o jsonpath={.items[*].status.observed.version}")
        })?;
        ensure!(
            versions.split(' ').all(|v| v == version),
            "the machines run {versions}, not {version}"
        );
        Ok(())
    }

    /// Takes a step, and waits until all machines have it. The upgrade needs its release.
    ///
    /// # Errors
    /// The step is undone, or does not end.
    pub fn take(&self, step: Step) -> Result<()> {
        let patch = |spec: Value| {
            self.until("the spec is changed", || {
                self.patch_spec("clusterconfig/cluster", &spec)
            })
        };
        let rotate = |line: &str, state: &str| {
            self.until(line, || {
                let result = self.kontiki(line);
                let found = self.kubectl("get clusterconfig/cluster -o jsonpath={.status.ca.generation}/{.status.ca.phase}/{.status.ca.failure}")?;
                // A step whose answer was lost cannot be asked for again.
                match result {
                    Err(e) if found != state => bail!("{found}: {e:#}"),
                    _ => Ok(found),
                }
            })
            .and_then(|found| (found == state).then_some(found.clone()).context(found))
        };
        match step {
            Step::Upgrade => patch(json!({"version": LATER_VERSION})),
            Step::Rollback => patch(json!({"version": program_version()})),
            Step::Finalize => patch(json!({"finalizedVersion": LATER_VERSION})).and_then(|_| {
                self.wait_for(
                    "get clusterconfig/cluster -o jsonpath={.status.finalizedVersion}",
                    LATER_VERSION,
                )
            }),
            Step::RotateCa => rotate("certs rotate-ca", "2/Issuing/"),
            // The lab itself has connected with the old CA.
            Step::RetireCa => rotate("certs rotate-ca --retire --force --yes", "2//"),
        }?;
        self.wait_for_state("UpToDate")?;
        match step {
            Step::Upgrade => self.check_version(LATER_VERSION),
            Step::Rollback => self.check_version(program_version()),
            _ => Ok(()),
        }
    }

    /// Credentials like those of a pod: today's CA, and the token of a ServiceAccount with all
    /// rights.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn pod_credentials(&self) -> Result<Kubeconfig> {
        self.kubectl("create serviceaccount load")?;
        self.kubectl("create clusterrolebinding load --clusterrole=cluster-admin --serviceaccount=default:load")?;
        let token = self
            .kubectl("create token load --duration=24h")?
            .trim()
            .to_owned();
        Ok(Kubeconfig {
            identity: None,
            token: Some(token),
            ..Kubeconfig::read(&self.kubeconfig())?
        })
    }
}

/// Pods on each worker that call a Service, an Ingress and the DNS server several times a second.
#[derive(Debug)]
pub struct Traffic<'a> {
    admin: &'a Administrator<'a>,
    /// The number of lines of each client that have been counted.
    counted: BTreeMap<String, usize>,
    containers: String,
}

/// What the pods have seen.
#[derive(Debug, Default)]
pub struct TrafficReport {
    /// The number of requests.
    pub requests: usize,
    /// A line for each that has failed.
    pub failures: Vec<String>,
    /// Whether a container was restarted or replaced.
    pub has_restarts: bool,
}

impl<'a> Traffic<'a> {
    /// Starts the pods, and waits until their requests succeed.
    ///
    /// # Errors
    /// They do not.
    pub fn start(admin: &'a Administrator<'a>) -> Result<Traffic<'a>> {
        admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
        admin.apply(include_str!("../manifests/traffic.yaml"))?;
        let mut traffic = Traffic {
            admin,
            counted: BTreeMap::new(),
            containers: String::new(),
        };
        admin.until("all requests succeed", || {
            admin.kubectl("rollout status daemonset/web daemonset/client --timeout=3s")?;
            let report = traffic.report()?;
            ensure!(
                report.requests > 5 && report.failures.is_empty() && !report.has_restarts,
                "{report:?}"
            );
            Ok(())
        })?;
        Ok(traffic)
    }

    /// What has happened since the last call.
    ///
    /// # Errors
    /// The logs cannot be read.
    pub fn report(&mut self) -> Result<TrafficReport> {
        let containers = self
            .admin
            .kubectl("get pods -o jsonpath={.items[*].status.containerStatuses[*].containerID}")?;
        let mut report = TrafficReport {
            has_restarts: containers != self.containers,
            ..TrafficReport::default()
        };
        self.containers = containers;
        for pod in self
            .admin
            .kubectl("get pods -l app=client -o name")?
            .lines()
        {
            let log = self.admin.kubectl(&format!("logs --timestamps {pod}"))?;
            let counted = self.counted.insert(pod.to_owned(), log.lines().count());
            for line in log.lines().skip(counted.unwrap_or_default()) {
                report.requests += 1;
                report
                    .failures
                    .extend((!line.ends_with(" ok")).then(|| format!("{pod}: {line}")));
            }
        }
        Ok(report)
    }
}
