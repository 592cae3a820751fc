//! A whole worker beside upstream's: pods from their creation to their deletion.

mod node;
mod operations;

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;

use super::cluster::{Candidate, FakeNodeCluster};
use super::figures::{Row, measure_idle, print_table};
use super::{Print, Programs, SERVICES_PATH, candidates, pause};
use node::Node;

/// With the first pod, the last number fills a node.
const POD_COUNTS: [u64; 3] = [10, 50, 109];
/// The Deployment and the Service of the first pod.
const FIRST: &str = "first";
const CRUN: &str = "/usr/bin/crun";
const IMAGE: &str = "nginx:stable";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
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
        let (mut worker, mut rows) = (
            Worker::start(candidate, runtime.map(Path::new))?,
            Vec::new(),
        );
        for count in POD_COUNTS {
            rows.extend(worker.run_web_servers(count, span, print)?);
            rows.push(worker.delete_web_servers(count)?);
        }
        rows.extend([worker.run_jobs()?, worker.run_execs()?]);
        rows.extend(worker.load_service(span)?);
        rows.extend([worker.run_exec_probes(span)?, worker.reboot()?]);
        names.push(name);
        columns.push(rows);
    }
    print_table(&names, &columns, print);
    Ok(())
}

fn http_probe() -> Value {
    json!({"httpGet": {"port": 80}})
}

/// A cluster with one worker of either kind, which runs one web server.
pub(super) struct Worker {
    /// The fields are dropped in this order.
    node: Node,
    cluster: FakeNodeCluster,
    _host: TestHost,
}

impl Worker {
    /// `runtime` replaces upstream's runc.
    pub(super) fn start(candidate: Candidate<'_>, runtime: Option<&Path>) -> Result<Worker> {
        let _host = TestHost::enter_new_network_namespace()?;
        let cluster = FakeNodeCluster::start_without_nodes(candidate)?;
        let worker = Worker {
            node: Node::start(candidate, &cluster.control_plane, runtime)?,
            cluster,
            _host,
        };
        // The first pod also waits for the node, and unpacks the image.
        worker.start_web_servers(FIRST, 1, &http_probe())?;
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

    /// Starts web servers with a liveness probe, and returns the seconds until all are ready.
    fn start_web_servers(&self, name: &str, replicas: u64, probe: &Value) -> Result<f64> {
        let labels = json!({"app": name});
        // A readiness probe would add its period to the start of some pods.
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
        let seconds = self.start_web_servers(&format!("web-{count}"), count, &http_probe())?;
        pause(3 * span);
        let [agent, containerd, shims] = self.node.processes();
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
}
