//! Benchmark of joining a worker: the time from `kontiki join` on an empty machine to a Ready node,
//! and to its first running pod.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use kontiki_client::RestClient;
use kontiki_containerd::pause;
use kontiki_json::{Value, json};
use tokio::runtime::Runtime;

use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;

const JOINS: u8 = 5;
const DEADLINE: Duration = Duration::from_secs(60);
/// The interval between two checks, which is the resolution of the measured time.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const PODS: &str = "/api/v1/namespaces/default/pods";

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// A worker does not join, or runs no pod.
pub fn run(kontiki: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let host = TestHost::enter_new_network_namespace()?;
    // The number determines the master's name and address.
    let mut master = TestMaster::new(kontiki, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let cluster = JoinedCluster {
        api: RestClient::from_kubeconfig(&master.path("config/super-admin.kubeconfig"))?,
        runtime: Runtime::new()?,
    };
    let (mut ready, mut first_pod) = (Vec::new(), Vec::new());
    for n in 1..=JOINS {
        let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
        let line: Vec<&str> = line.split_whitespace().skip(1).collect();
        let mut worker = TestWorker::new(kontiki, n)?;
        let (node, pod) = (worker.name().to_owned(), format!("{PODS}/waits-{n}"));
        // The pod stays pending until there is a node.
        cluster.create_pod(&format!("waits-{n}"))?;
        let begun = Instant::now();
        worker.spawn(&line)?;
        let node = format!("/api/v1/nodes/{node}");
        cluster.wait(&node, is_node_ready)?;
        let joined = begun.elapsed();
        cluster.wait(&pod, |pod| pod["status"]["phase"] == "Running")?;
        ready.push(joined);
        first_pod.push(begun.elapsed().saturating_sub(joined));
        for path in [&format!("{pod}?gracePeriodSeconds=0"), &node] {
            cluster.call(Method::DELETE, path, Bytes::new())?;
        }
    }
    drop(master);
    drop(host);
    print(&format!(
        "`kontiki join` on an empty machine, {JOINS} times:"
    ));
    print(&line(
        "to node Ready, containerd's start included",
        &mut ready,
        3,
    ));
    print(&line(
        "from there to the first pod running",
        &mut first_pod,
        1,
    ));
    Ok(())
}

fn line(what: &str, took: &mut [Duration], goal_seconds: u32) -> String {
    took.sort();
    format!(
        "  {what}: {:.2} s median, {:.2} s worst (goal {goal_seconds} s)",
        took[took.len() / 2].as_secs_f64(),
        took[took.len() - 1].as_secs_f64()
    )
}

pub(super) fn is_node_ready(node: &Value) -> bool {
    let conditions = node["status"]["conditions"].as_array();
    let ready = |c: &Value| c["type"] == "Ready" && c["status"] == "True";
    conditions.is_some_and(|all| all.iter().any(ready))
}

struct JoinedCluster {
    api: RestClient,
    runtime: Runtime,
}

impl JoinedCluster {
    fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Value> {
        let call = self.api.request_raw(method, path, "application/json", body);
        let answer = self
            .runtime
            .block_on(call)
            .with_context(|| path.to_owned())?;
        Ok(serde_json::from_slice(&answer.body)?)
    }

    fn create_pod(&self, name: &str) -> Result<()> {
        let container = json!({"name": "pause", "image": pause::IMAGE, "imagePullPolicy": "Never"});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}});
        let pod = Bytes::from(pod.to_string());
        // The service account of the namespace may not exist yet.
        let create = || self.call(Method::POST, PODS, pod.clone()).map(drop);
        kontiki_tests::wait::until("the pod is created", DEADLINE, create)
    }

    fn wait(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
        let begun = Instant::now();
        loop {
            // The object may not exist yet.
            let seen = self.call(Method::GET, path, Bytes::new());
            if seen.as_ref().is_ok_and(&condition) {
                return Ok(());
            }
            ensure!(begun.elapsed() < DEADLINE, "{path}: {seen:?}");
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
}
