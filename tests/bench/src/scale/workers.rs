//! A whole worker beside upstream's: pods from their creation to their deletion, and a Job.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::process;
use kontiki_tests::worker::TestWorker;

use super::cluster::{Candidate, ControlPlane, FakeNodeCluster};
use super::figures::{Row, measure_idle, print_table};
use super::upstream_worker::UpstreamWorker;
use super::{Print, Programs, SERVICES_PATH, candidates, pause};

/// With the first pod, the last number fills a node.
const POD_COUNTS: [u64; 3] = [10, 50, 109];
const JOB_RUNS: usize = 5;
const CRUN: &str = "/usr/bin/crun";
const IMAGE: &str = "nginx:stable";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const PODS: &str = "/api/v1/namespaces/default/pods";
const STEP_TIME_MAX: Duration = Duration::from_secs(180);

/// Prints a table as Markdown. Idle processes are measured for multiples of `span`.
///
/// # Errors
/// A cluster does not start, or a step does not end.
pub fn run(programs: Programs<'_>, span: Duration, print: Print<'_>) -> Result<()> {
    let all = candidates(programs, print).into_iter();
    let all = all.map(|(name, candidate)| (name, candidate, None));
    let with_crun = |program| {
        (
            "upstream with crun",
            Candidate::Upstream(program),
            Some(CRUN),
        )
    };
    let (mut names, mut columns) = (Vec::new(), Vec::new());
    for (name, candidate, runtime) in all.chain(programs.reference.map(with_crun)) {
        print(&format!("measuring {name}"));
        let (worker, mut rows) = (
            Worker::start(candidate, runtime.map(Path::new))?,
            Vec::new(),
        );
        for count in POD_COUNTS {
            rows.extend(worker.run_web_servers(count, span, print)?);
            rows.push(worker.delete_web_servers(count)?);
        }
        rows.push(worker.run_jobs()?);
        names.push(name);
        columns.push(rows);
    }
    print_table(&names, &columns, print);
    Ok(())
}

/// A cluster with one worker of either kind, which runs one web server.
pub(super) struct Worker {
    /// The fields are dropped in this order.
    _node: Box<dyn std::any::Any>,
    /// The command lines of all its processes contain this path.
    dir: PathBuf,
    cluster: FakeNodeCluster,
    _host: TestHost,
}

impl Worker {
    /// `runtime` replaces upstream's runc.
    pub(super) fn start(candidate: Candidate<'_>, runtime: Option<&Path>) -> Result<Worker> {
        let _host = TestHost::enter_new_network_namespace()?;
        let cluster = FakeNodeCluster::start_without_nodes(candidate)?;
        let image = xtask::artefacts::web_image()?;
        let (dir, _node): (_, Box<dyn std::any::Any>) = match (candidate, &cluster.control_plane) {
            (Candidate::Kontiki(program), ControlPlane::Master(master)) => {
                let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
                let mut node = TestWorker::new(program, 1)?;
                node.start(&Vec::from_iter(line.split_whitespace().skip(1)), master)?;
                node.run(&["image", "import", &image])?;
                (node.path(""), Box::new(node))
            }
            (Candidate::Upstream(program), plane) => {
                let kubeconfig = plane.kubeconfig();
                let node = UpstreamWorker::start(program, &kubeconfig, image.as_ref(), runtime)?;
                (node.dir().to_owned(), Box::new(node))
            }
            _ => bail!("a worker of Kontiki needs a master"),
        };
        let worker = Worker {
            _node,
            dir,
            cluster,
            _host,
        };
        // The first pod also waits for the node, and unpacks the image.
        worker.start_web_servers("first", 1)?;
        Ok(worker)
    }

    /// The seconds from a request until a number in an object has reached a value.
    fn time(
        &self,
        request: impl FnOnce() -> Result<()>,
        (path, wanted): (&str, u64),
        number: impl Fn(&Value) -> Option<u64>,
    ) -> Result<f64> {
        let start = self.cluster.cpu_usage()?;
        request()?;
        let read = || Ok(number(&self.cluster.get(path)?).unwrap_or(0));
        let progress = (self.cluster).wait_for_progress(start, wanted, STEP_TIME_MAX, read)?;
        ensure!(progress.is_complete(), "{path}: {progress}");
        Ok(progress.seconds())
    }

    /// Starts web servers with a probe, and returns the seconds until all are ready.
    fn start_web_servers(&self, name: &str, replicas: u64) -> Result<f64> {
        let labels = json!({"app": name});
        // A readiness probe would add its period to the start of some pods.
        let probe = json!({"httpGet": {"port": 80}});
        let container = json!({"name": "web", "image": IMAGE, "livenessProbe": probe});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
        let selector = json!({"matchLabels": labels});
        let spec = json!({"replicas": replicas, "selector": selector, "template": template});
        let service = json!({"selector": labels, "ports": [{"port": 80}]});
        let object = |spec: Value| json!({"metadata": {"name": name}, "spec": spec});
        self.cluster.create(SERVICES_PATH, &object(service))?;
        self.time(
            || self.cluster.create(DEPLOYMENTS, &object(spec)),
            (&format!("{DEPLOYMENTS}/{name}"), replicas),
            |deployment| deployment["status"]["readyReplicas"].as_u64(),
        )
    }

    /// Starts web servers, and measures the idle worker.
    pub(super) fn run_web_servers(
        &self,
        count: u64,
        span: Duration,
        print: Print<'_>,
    ) -> Result<[Row; 3]> {
        let seconds = self.start_web_servers(&format!("web-{count}"), count)?;
        pause(3 * span);
        let dir = self.dir.display().to_string();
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
        Ok([
            (
                format!("worker: {count} pods from creation to Ready"),
                format!("{seconds:.1} s"),
            ),
            (
                "worker with these pods: memory, runtime included".into(),
                format!("{memory:.0} MiB"),
            ),
            (
                "worker with these pods: idle CPU, of one core".into(),
                format!("{cpu:.2} %"),
            ),
        ])
    }

    fn delete_web_servers(&self, count: u64) -> Result<Row> {
        let deployment = format!("{DEPLOYMENTS}/web-{count}");
        let seconds = self.time(
            || self.cluster.delete(&deployment).map(drop),
            (&format!("{PODS}?labelSelector=app=web-{count}&limit=1"), 1),
            |pods| Some(pods["items"].as_array()?.is_empty().into()),
        )?;
        Ok(("their deletion".into(), format!("{seconds:.1} s")))
    }

    fn run_jobs(&self) -> Result<Row> {
        let container = json!({"name": "job", "image": IMAGE, "command": ["true"]});
        let pod = json!({"spec": {"containers": [container], "restartPolicy": "Never"}});
        let run = |number| {
            let name = format!("job-{number}");
            let job = json!({"metadata": {"name": name}, "spec": {"template": pod}});
            self.time(
                || self.cluster.create(JOBS, &job),
                (&format!("{JOBS}/{name}"), 1),
                |job| Some(job["status"]["completionTime"].is_string().into()),
            )
        };
        let mut seconds = (0..JOB_RUNS).map(run).collect::<Result<Vec<_>>>()?;
        seconds.sort_by(f64::total_cmp);
        let median = format!("{:.2} s", seconds[JOB_RUNS / 2]);
        Ok(("a Job from creation to completion".into(), median))
    }
}
