//! Runs upstream's end-to-end specs against a lab (a local cluster of `kontiki lab`) with two
//! workers, or against two workers that boot the node image, for `make conformance`.
//!
//! Each spec runs in its own process of upstream's `e2e.test`, with a time limit. The process runs
//! in the network namespace of the first master, which has no route out of the machine.
//! Serial specs run alone, after the parallel ones. On the node image, those with tiny CPU limits
//! come last.

// Formats the results as Markdown and as a summary.
mod document;
pub mod gateway;
mod node_image;
mod outcome;
mod sets;
mod suite;
// An image registry on each worker, from which the specs' images are pulled.
mod worker_registry;

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_api::KubernetesVersion;
use parking_lot::Mutex;
use regex::Regex;
use rustix::process::{Pid, Signal, kill_process_group};

pub use outcome::Outcome;
pub use suite::{Spec, Suite};
pub use worker_registry::{SERVE_IMAGES_SUBCOMMAND, serve_images};

use node_image::NodeImageCluster;
use worker_registry::WorkerImageRegistry;

use crate::lab::TestLab;
use crate::process::{kontiki_path, program_serving};

const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
/// The disks are sparse. Each stress spec reserves 10 GiB for block volumes.
const DISK_MIB: &str = "65536";
/// Most specs of load balancers use port 80, so each needs an address of its own.
const LOAD_BALANCER_POOL: &str = "192.0.2.224/28";
/// The administrator's kubeconfig on a master.
const KUBECONFIG: &str = "/etc/kontiki/super-admin.kubeconfig";
/// The time for a spec to clean up and report after its time limit, before its processes are
/// killed.
const GRACE_PERIOD: Duration = Duration::from_secs(60);
/// How many specs that wait for the CPU limits of their pods run at a time. Beside other specs they
/// would starve the pods that request no CPU.
const THROTTLED_JOBS: usize = 14;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A set of specs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SpecSet {
    /// Those that every certified distribution has to pass.
    Conformance,
    /// All others that a lab can run.
    Extended,
    /// Those that depend on IPVS and cgroup v2, on the node image.
    Image,
}

/// The cluster of a run.
enum Cluster {
    Lab {
        _registries: Vec<WorkerImageRegistry>,
        lab: TestLab,
    },
    NodeImage(NodeImageCluster),
}

impl Cluster {
    fn start(options: &Options) -> Result<Cluster> {
        let pool = match options.set {
            SpecSet::Image => return NodeImageCluster::start(options).map(Cluster::NodeImage),
            SpecSet::Extended => Some(LOAD_BALANCER_POOL),
            SpecSet::Conformance => None,
        };
        let (lab, _registries) = start_lab(options, pool)?;
        Ok(Cluster::Lab { _registries, lab })
    }

    /// A command that runs upstream's test binary against the cluster.
    fn e2e_command(&self, e2e: &Path) -> Command {
        match self {
            Cluster::Lab { lab, .. } => {
                let mut command = lab.exec_command("master-1");
                command.arg(e2e).arg(format!("--kubeconfig={KUBECONFIG}"));
                command
            }
            Cluster::NodeImage(cluster) => cluster.e2e_command(e2e),
        }
    }
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Upstream's test binary.
    pub e2e_binary: PathBuf,
    /// An archive with the images that the specs name.
    pub images: Option<PathBuf>,
    /// A directory with the add-ons that specs expect, such as the controller of snapshots.
    pub manifests: Option<PathBuf>,
    /// The specs to run.
    pub set: SpecSet,
    /// The version that a lab serves.
    pub served: KubernetesVersion,
    /// Leaves out the specs whose names match. The results count them.
    pub skip: Option<Regex>,
    /// Runs only the specs whose names match.
    pub only: Option<Regex>,
    /// The number of the lab's masters.
    pub masters: usize,
    /// How many specs run at the same time.
    pub jobs: usize,
    /// How long a spec may take.
    pub spec_timeout: Duration,
    /// The directory, which has to exist, in which the whole output of each spec is kept.
    pub log_dir: PathBuf,
    /// Whether results in `log_dir` count, unless they are failures.
    pub resume: bool,
}

/// A spec and its outcome.
#[derive(Clone, Debug)]
pub struct SpecResult {
    /// The spec.
    pub spec: Spec,
    /// Its result.
    pub outcome: Outcome,
}

/// All runs, in the order of the suite.
#[derive(Clone, Debug)]
pub struct Results {
    /// The specs that were selected.
    pub set: SpecSet,
    /// The version that the cluster has served.
    pub served: KubernetesVersion,
    /// The pattern of [`Options::skip`], and the number of specs that it left out.
    pub left_out: Option<(String, usize)>,
    /// How many results are those of earlier runs.
    pub resumed: usize,
    /// The version of the test binary.
    pub version: String,
    /// The number of the lab's masters.
    pub masters: usize,
    /// The processor cores that the lab and the specs shared.
    pub cores: usize,
    /// From the start of the lab until the end of the last spec.
    pub duration: Duration,
    /// The specs that were run.
    pub spec_results: Vec<SpecResult>,
}

/// Runs a set of specs on a new cluster. `progress` receives each result as it arrives.
///
/// # Errors
/// The test binary, the lab or the images cannot be used. A failed spec is not an error.
pub fn run(options: &Options, progress: &mut dyn FnMut(&str)) -> Result<Results> {
    let suite = Suite::read(&options.e2e_binary)?;
    let matches = |regex: &Option<Regex>, s: &Spec| regex.as_ref().map(|r| r.is_match(&s.name));
    let (left_out, specs): (Vec<Spec>, Vec<Spec>) = suite
        .specs
        .into_iter()
        .filter(|s| options.set.contains(s))
        .filter(|s| matches(&options.only, s).unwrap_or(true))
        .partition(|s| matches(&options.skip, s).unwrap_or(false));
    if specs.is_empty() {
        bail!("no spec matches");
    }
    let cores = std::thread::available_parallelism()?.get();
    let begun = Instant::now();
    let cluster = Cluster::start(options)?;
    let (mut runs, mut due) = (Vec::new(), Vec::new());
    for (index, spec) in specs.into_iter().enumerate() {
        match earlier_outcome(options, &spec) {
            Some(outcome) => runs.push((index, SpecResult { spec, outcome })),
            None => due.push((index, spec)),
        }
    }
    let resumed = runs.len();
    progress(&format!(
        "{} specs of {}, {} at a time",
        due.len(),
        suite.version,
        options.jobs
    ));
    let (throttled, due): (Vec<_>, Vec<_>) =
        (due.into_iter()).partition(|(_, s)| options.set.is_throttled(s));
    let (serial, mut parallel): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|(_, s)| s.is_serial());
    // Slow specs start first, so that they overlap with the others.
    parallel.sort_by_key(|(_, s)| !s.is_slow());
    for (specs, jobs) in [
        (parallel, options.jobs),
        (serial, 1),
        (throttled, THROTTLED_JOBS),
    ] {
        runs.extend(run_all(&cluster, options, specs, jobs, progress)?);
    }
    runs.sort_by_key(|(index, _)| *index);
    Ok(Results {
        set: options.set,
        served: options.served,
        left_out: (options.skip.as_ref()).map(|skip| (skip.to_string(), left_out.len())),
        resumed,
        version: suite.version,
        masters: options.masters,
        cores,
        duration: begun.elapsed(),
        spec_results: runs.into_iter().map(|(_, run)| run).collect(),
    })
}

/// Starts a lab with the images and the manifests.
fn start_lab(options: &Options, pool: Option<&str>) -> Result<(TestLab, Vec<WorkerImageRegistry>)> {
    let workers = WORKERS.len().to_string();
    let mut flags = vec!["--workers", &workers, "--disk-size", DISK_MIB];
    if let Some(pool) = pool {
        flags.extend(["--network-load-balancer-pool", pool]);
    }
    let program = program_serving(&kontiki_path()?, options.served)?;
    let lab = TestLab::start_with_program(&program, options.masters, &flags)?;
    let mut registries = Vec::new();
    if let Some(archive) = &options.images {
        import_images(&lab, archive)?;
        for worker in WORKERS {
            registries.push(WorkerImageRegistry::start(&lab, worker, archive)?);
        }
    }
    if let Some(dir) = &options.manifests {
        let files = format!("--filename={}", dir.display());
        lab.kubectl(&["apply", "--server-side", "--recursive", &files])?;
    }
    Ok((lab, registries))
}

fn earlier_outcome(options: &Options, spec: &Spec) -> Option<Outcome> {
    let path = options.log_dir.join(spec.file_name());
    let output = options.resume.then(|| std::fs::read(path))?.ok()?;
    let outcome = Outcome::parse(&String::from_utf8_lossy(&output))?;
    (!matches!(outcome, Outcome::Failed { .. })).then_some(outcome)
}

fn import_images(lab: &TestLab, archive: &Path) -> Result<()> {
    let file = archive
        .to_str()
        .context("the archive's path is not UTF-8")?;
    std::thread::scope(|scope| {
        let imports = WORKERS.map(|w| {
            let args = [w, "--", "kontiki", "image", "import", file];
            scope.spawn(move || lab.run_subcommand("exec", &args))
        });
        for import in imports {
            let done = import
                .join()
                .map_err(|_| anyhow::anyhow!("an import panicked"))?;
            done.context("cannot load the images")?;
        }
        Ok(())
    })
}

/// Runs specs, `jobs` at a time. Each result is returned with its spec's number.
fn run_all(
    cluster: &Cluster,
    options: &Options,
    specs: Vec<(usize, Spec)>,
    jobs: usize,
    progress: &mut dyn FnMut(&str),
) -> Result<Vec<(usize, SpecResult)>> {
    let queue = &Mutex::new(VecDeque::from(specs));
    let (send, receive) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let send = send.clone();
            scope.spawn(move || {
                loop {
                    let Some((index, spec)) = queue.lock().pop_front() else {
                        return;
                    };
                    let begun = Instant::now();
                    let outcome = run_one(cluster, options, &spec);
                    if send.send((index, spec, outcome, begun.elapsed())).is_err() {
                        return;
                    }
                }
            });
        }
        drop(send);
        let mut runs = Vec::new();
        for (index, spec, outcome, took) in receive {
            let outcome = outcome.inspect_err(|_| queue.lock().clear())?;
            progress(&outcome.line(&spec.name, took));
            runs.push((index, SpecResult { spec, outcome }));
        }
        Ok(runs)
    })
}

fn run_one(cluster: &Cluster, options: &Options, spec: &Spec) -> Result<Outcome> {
    let path = options.log_dir.join(spec.file_name());
    let log = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    let mut command = cluster.e2e_command(&options.e2e_binary);
    command
        .args(["--provider=skeleton", "--ginkgo.no-color", "--ginkgo.v"])
        .arg(format!("--ginkgo.focus={}", spec.focus_regex()))
        .arg(format!(
            "--ginkgo.timeout={}s",
            options.spec_timeout.as_secs()
        ))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    let in_time = run_with_timeout(command, options.spec_timeout + GRACE_PERIOD)?;
    let output = std::fs::read(&path)?;
    let output = String::from_utf8_lossy(&output);
    Ok(Outcome::parse(&output).unwrap_or_else(|| Outcome::without_report(&output, in_time)))
}

/// Runs a command and its child processes to completion. Returns false if they were killed at the
/// time limit.
fn run_with_timeout(mut command: Command, limit: Duration) -> Result<bool> {
    let mut child = command
        .process_group(0)
        .spawn()
        .context("cannot start the test binary")?;
    let end = Instant::now() + limit;
    let mut in_time = true;
    while child.try_wait()?.is_none() {
        if in_time && Instant::now() > end {
            in_time = false;
            let group = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
            kill_process_group(group.context("a process id")?, Signal::KILL)?;
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
    Ok(in_time)
}

impl SpecResult {
    /// Whether the outcome fails the run: a failure without a known reason, or a conformance spec
    /// that has skipped itself.
    pub fn is_unexpected(&self, set: SpecSet) -> bool {
        match self.outcome {
            Outcome::Passed => false,
            Outcome::Skipped(_) => self.spec.is_conformance(),
            Outcome::Failed { .. } => set.failure_reason(&self.spec).is_none(),
        }
    }
}

impl Results {
    /// Replaces the section of this set in a Markdown page.
    ///
    /// # Errors
    /// The page lacks the comments that mark the section.
    pub fn update_page(&self, page: &str) -> Result<String> {
        document::update(page, self)
    }

    /// The totals by group, for a terminal.
    pub fn summary(&self) -> String {
        document::summary(self)
    }
}
