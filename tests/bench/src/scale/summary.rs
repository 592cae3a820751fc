//! The table of the README: a master and a whole worker, of this build, of an earlier one and of
//! upstream, one after the other under the same load.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kontiki_json::json;
use kontiki_tests::host::TestHost;
use kontiki_tests::process;
use kontiki_tests::worker::TestWorker;

use super::cluster::{Candidate, ControlPlane, FakeNodeCluster};
use super::upstream_worker::UpstreamWorker;
use super::{KUBELET_ONLY, Print, Programs, SERVICES_PATH, candidates, pause, start_pods};

const WORKER_PODS: u64 = 50;
const FAKE_NODES: u64 = 100;
const FAKE_PODS: u64 = 2000;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const START_TIME_MAX: Duration = Duration::from_secs(180);
const MIB: f64 = 1024.0 * 1024.0;

/// The title of a row, and its figure.
type Row = (&'static str, String);

/// Prints the table as Markdown. Idle processes are measured for multiples of `span`.
///
/// # Errors
/// A cluster does not start, or its pods do not get ready.
pub fn run(programs: Programs<'_>, span: Duration, print: Print<'_>) -> Result<()> {
    let (mut names, mut columns) = (Vec::new(), Vec::new());
    for (name, candidate) in candidates(programs, print) {
        print(&format!("measuring {name}"));
        let mut rows = measure_master(programs.kontiki, candidate, span)?;
        rows.extend(measure_worker(candidate, span, print)?);
        names.push(name);
        columns.push(rows);
    }
    print(&format!("\n| | {} |", names.join(" | ")));
    print(&format!("|---|{}", "---|".repeat(names.len())));
    for (index, (title, _)) in columns[0].iter().enumerate() {
        let figures = Vec::from_iter(columns.iter().map(|rows| rows[index].1.as_str()));
        print(&format!("| {title} | {} |", figures.join(" | ")));
    }
    Ok(())
}

/// What some processes use at rest.
#[derive(Clone, Copy, Default)]
struct IdleUse {
    /// The proportional set size.
    memory_mib: f64,
    /// Of one core, with that of the programs that they run.
    cpu_percent: f64,
    written_mib_per_day: f64,
}

/// Measures groups of processes at the same time.
fn measure_idle<const N: usize>(groups: [&[u32]; N], time: Duration) -> Result<[IdleUse; N]> {
    let counters = |pid: u32| {
        let cpu = process::cpu_time(pid)? + process::children_cpu_time(pid)?;
        anyhow::Ok((cpu.as_secs_f64(), process::written_bytes(pid)? as f64))
    };
    let before = groups.concat().into_iter().map(counters);
    let mut before = before.collect::<Result<Vec<_>>>()?.into_iter();
    let started = Instant::now();
    pause(time);
    let (seconds, mut uses) = (started.elapsed().as_secs_f64(), [IdleUse::default(); N]);
    for (pids, used) in groups.into_iter().zip(&mut uses) {
        for (&pid, (cpu_before, written_before)) in pids.iter().zip(&mut before) {
            let (cpu, written) = counters(pid)?;
            used.memory_mib += process::pss_kib(pid)? as f64 / 1024.0;
            used.cpu_percent += 100.0 * (cpu - cpu_before) / seconds;
            used.written_mib_per_day += (written - written_before) / MIB * 86_400.0 / seconds;
        }
    }
    Ok(uses)
}

fn measure_master(kontiki: &Path, candidate: Candidate<'_>, span: Duration) -> Result<Vec<Row>> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut cluster = FakeNodeCluster::start_without_nodes(candidate)?;
    pause(span);
    let [idle] = measure_idle([&cluster.master_pids], 3 * span)?;
    cluster.add_fake_nodes(kontiki, FAKE_NODES, &[KUBELET_ONLY])?;
    let progress = start_pods(&cluster, FAKE_PODS, FAKE_PODS, 3 * span)?;
    ensure!(progress.is_complete(), "{progress}");
    let start = format!("{:.2} s", cluster.ready_after.as_secs_f64());
    let written = format!("{:.0} MiB", idle.written_mib_per_day);
    let rate = format!("{:.0}", FAKE_PODS as f64 / progress.seconds());
    Ok(vec![
        ("master: start to ready", start),
        (
            "master without nodes: memory",
            format!("{:.0} MiB", idle.memory_mib),
        ),
        (
            "master without nodes: CPU, of one core",
            format!("{:.2} %", idle.cpu_percent),
        ),
        ("master without nodes: disk writes per day", written),
        ("master: pods started per second on fake nodes", rate),
    ])
}

/// A running worker of either kind.
enum Worker {
    Kontiki(Box<TestWorker>),
    Upstream(Box<UpstreamWorker>),
}

impl Worker {
    /// Starts a worker that has the image `nginx:stable`.
    fn start(candidate: Candidate<'_>, cluster: &FakeNodeCluster) -> Result<Worker> {
        let image = xtask::artefacts::web_image()?;
        match (candidate, &cluster.control_plane) {
            (Candidate::Kontiki(program), ControlPlane::Master(master)) => {
                let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
                let mut worker = TestWorker::new(program, 1)?;
                worker.start(&Vec::from_iter(line.split_whitespace().skip(1)), master)?;
                worker.run(&["image", "import", &image])?;
                Ok(Worker::Kontiki(Box::new(worker)))
            }
            (Candidate::Upstream(program), plane) => {
                let worker = UpstreamWorker::start(program, &plane.kubeconfig(), image.as_ref())?;
                Ok(Worker::Upstream(Box::new(worker)))
            }
            _ => bail!("a worker of Kontiki needs a master"),
        }
    }

    /// The command lines of all its processes contain this path.
    fn dir(&self) -> PathBuf {
        match self {
            Worker::Kontiki(worker) => worker.path(""),
            Worker::Upstream(worker) => worker.dir().to_owned(),
        }
    }
}

/// Starts web servers with a probe, and returns the seconds until all are ready.
fn start_web_servers(cluster: &FakeNodeCluster, name: &str, replicas: u64) -> Result<f64> {
    let labels = json!({"app": name});
    // A readiness probe would add its period to the start of some pods.
    let probe = json!({"httpGet": {"port": 80}});
    let container = json!({"name": "web", "image": "nginx:stable", "livenessProbe": probe});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    let ports = json!([{"port": 80}]);
    let service = json!({"metadata": {"name": name}, "spec": {"selector": labels, "ports": ports}});
    cluster.create(SERVICES_PATH, &service)?;
    let start = cluster.cpu_usage()?;
    cluster.create(
        DEPLOYMENTS,
        &json!({"metadata": {"name": name}, "spec": spec}),
    )?;
    let progress = cluster.wait_for_progress(start, replicas, START_TIME_MAX, || {
        let deployment = cluster.get(&format!("{DEPLOYMENTS}/{name}"))?;
        Ok(deployment["status"]["readyReplicas"].as_u64().unwrap_or(0))
    })?;
    ensure!(progress.is_complete(), "pods on the worker: {progress}");
    Ok(progress.seconds())
}

fn measure_worker(candidate: Candidate<'_>, span: Duration, print: Print<'_>) -> Result<Vec<Row>> {
    let _host = TestHost::enter_new_network_namespace()?;
    let cluster = FakeNodeCluster::start_without_nodes(candidate)?;
    let worker = Worker::start(candidate, &cluster)?;
    // The first pod also waits for the node, and unpacks the image.
    start_web_servers(&cluster, "first", 1)?;
    let seconds = start_web_servers(&cluster, "web", WORKER_PODS)?;
    pause(3 * span);
    let dir = worker.dir().display().to_string();
    let [shims, containerd, agent] = ["containerd-shim", "containerd", ""].map(|kind| {
        let is_of_kind = |command: &str| {
            let program = command.split(' ').next().unwrap_or_default();
            let program = program.rsplit('/').next().unwrap_or_default();
            let mut kinds = ["containerd-shim", "containerd", ""].into_iter();
            kinds.find(|kind| program.starts_with(kind)) == Some(kind)
        };
        Vec::from_iter(process::find_all(|_, command| {
            command.contains(&dir) && is_of_kind(command)
        }))
    });
    let parts = measure_idle([&agent, &containerd, &shims], 6 * span)?;
    for (name, part) in ["agent", "containerd", "shims"].iter().zip(parts) {
        let (memory, cpu) = (part.memory_mib, part.cpu_percent);
        print(&format!("  {name}: {memory:.0} MiB, {cpu:.2} % of a core"));
    }
    let memory: f64 = parts.iter().map(|part| part.memory_mib).sum();
    let cpu: f64 = parts.iter().map(|part| part.cpu_percent).sum();
    Ok(vec![
        (
            "worker: 50 pods from creation to Ready",
            format!("{seconds:.1} s"),
        ),
        (
            "worker with these pods: memory, runtime included",
            format!("{memory:.0} MiB"),
        ),
        (
            "worker with these pods: idle CPU, of one core",
            format!("{cpu:.2} %"),
        ),
    ])
}
