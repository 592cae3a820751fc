//! What users wait for on a worker, apart from starts and deletions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::process;

use super::{FIRST, IMAGE, PODS, Worker, http_probe};
use crate::scale::figures::{Row, measure_idle};
use crate::scale::{SERVICES_PATH, pause};

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const RUNS: usize = 9;
const PROBED_PODS: u64 = 10;
/// They run beside the first pod and the probed ones.
const REBOOTED_PODS: u64 = 39;

fn median(run: impl Fn(usize) -> Result<f64>) -> Result<f64> {
    let mut all = (0..RUNS).map(run).collect::<Result<Vec<_>>>()?;
    all.sort_by(f64::total_cmp);
    Ok(all[RUNS / 2])
}

impl Worker {
    pub(super) fn run_jobs(&self) -> Result<Row> {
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
        let median = format!("{:.2} s", median(run)?);
        Ok(("a Job from creation to completion".into(), median))
    }

    /// The time includes the start of kubectl.
    pub(super) fn run_execs(&self) -> Result<Row> {
        let kubeconfig = self.cluster.control_plane.kubeconfig();
        let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
        let pods = self
            .cluster
            .get(&format!("{PODS}?labelSelector=app={FIRST}"))?;
        let pod = pods["items"][0]["metadata"]["name"].as_str();
        let pod = pod.context("the first pod exists")?;
        let seconds = median(|_| {
            let start = Instant::now();
            process::run("kubectl", &[&kubeconfig, "exec", pod, "--", "true"])?;
            Ok(start.elapsed().as_secs_f64())
        })?;
        Ok(("kubectl exec".into(), format!("{:.0} ms", seconds * 1e3)))
    }

    /// Requests from the node to one web server, which logs each.
    pub(super) fn load_service(&self, span: Duration) -> Result<[Row; 2]> {
        let service = self.cluster.get(&format!("{SERVICES_PATH}/{FIRST}"))?;
        let address = service["spec"]["clusterIP"].as_str();
        let url = format!("http://{}/", address.context("it has an address")?);
        let load = |connection: &str| -> Result<String> {
            let (time, header) = (
                format!("-d{}", span.as_secs()),
                format!("-HConnection: {connection}"),
            );
            let text = process::run("wrk", &["-t1", "-c16", "--latency", &time, &header, &url])?;
            ensure!(!text.contains("Non-2xx"), "{text}");
            let after = |key| {
                let mut lines = text.lines().map(str::trim);
                let value = lines.find_map(|line| line.strip_prefix(key));
                value.map(str::trim).with_context(|| text.clone())
            };
            let rate: f64 = after("Requests/sec:")?.parse()?;
            Ok(format!("{rate:.0}, {}", after("99%")?))
        };
        Ok([
            (
                "a Service: requests per second, 99th percentile".into(),
                load("keep-alive")?,
            ),
            (
                "the same, with a connection for each".into(),
                load("close")?,
            ),
        ])
    }

    pub(super) fn run_exec_probes(&self, span: Duration) -> Result<Row> {
        let probe = json!({"exec": {"command": ["true"]}, "periodSeconds": 1});
        self.start_web_servers("probed", PROBED_PODS, &probe)?;
        pause(span);
        let [used] = measure_idle([&self.node.processes().concat()], 3 * span)?;
        let title = format!("CPU with {PROBED_PODS} exec probes a second, of one core");
        Ok((title, format!("{:.1} %", used.cpu_percent)))
    }

    pub(super) fn reboot(&mut self) -> Result<Row> {
        self.start_web_servers("rebooted", REBOOTED_PODS, &http_probe())?;
        let count = 1 + PROBED_PODS + REBOOTED_PODS;
        let is_back = |pod: &&Value| {
            let status = &pod["status"]["containerStatuses"][0];
            status["ready"] == true && status["restartCount"] != 0
        };
        self.node.cut_power()?;
        self.node.boot()?;
        let seconds = self.time(
            || Ok(()),
            (&format!("{PODS}?labelSelector=app"), count),
            |pods| Some(pods["items"].as_array()?.iter().filter(is_back).count() as u64),
        )?;
        let title = format!("after a power cut, from the agent's start to {count} pods Ready");
        Ok((title, format!("{seconds:.1} s")))
    }
}
