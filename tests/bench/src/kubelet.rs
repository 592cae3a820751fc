//! Benchmark of a worker's kubelet with a real containerd: pod starts, volume claims, exec, logs,
//! and the cost of idle pods. The "agent" in the output is the worker's `kontiki` process, which
//! contains the kubelet.

mod cluster;
mod containerd_baseline;
pub mod volumes;

use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use kontiki_api::catalogue::known;
use kontiki_json::json;
use kontiki_kubelet::runtime::cri::Runtime;
use rustix::process::Signal;

use cluster::{BenchCluster, pod};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;
use kontiki_tests::worker::TestWorker;

const IMAGE: &str = "docker.io/library/nginx:stable";
const PODS_AT_ONCE: usize = 50;
const IDLE_PODS: usize = 110;
/// The number of samples for quick operations.
const SAMPLES: usize = 5;
const EXECS: usize = 20;
const LOG_LINES: usize = 1_000_000;
/// The length of a log line, including the newline.
const LOG_LINE_BYTES: usize = 100;
/// The kubelet's slowest periodic work is done once a minute.
const IDLE_SPAN: Duration = Duration::from_secs(60);

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// The worker does not join, or a pod does not become ready.
pub fn run(kontiki: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let _host = TestHost::enter_new_network_namespace()?;
    // The number of a master or worker is the end of its name and address.
    let mut master = TestMaster::new(kontiki, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
    let mut worker = TestWorker::new(kontiki, 1)?;
    worker.start(
        &line.split_whitespace().skip(1).collect::<Vec<_>>(),
        &master,
    )?;
    worker.run(&["image", "import", &image])?;
    let executor = tokio::runtime::Runtime::new()?;
    executor.block_on(async {
        let cluster = BenchCluster::connect(&master).await?;
        let runtime = Runtime::new(&worker.path("run/containerd.sock"));
        measure_pod_starts(&cluster, &worker, &runtime, print).await?;
        measure_exec(&cluster, &runtime, print).await?;
        measure_logs(&cluster, &master, &worker, print).await?;
        measure_idle(&cluster, &worker, print).await
    })
}

/// The given percentile of the times, in milliseconds.
fn percentile_ms(times: &mut [Duration], percent: usize) -> u128 {
    times.sort_unstable();
    times[(times.len() * percent).div_ceil(100) - 1].as_millis()
}

async fn measure_pod_starts(
    cluster: &BenchCluster,
    worker: &TestWorker,
    runtime: &Runtime,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    // The first pod also sets up the node's network.
    cluster.start_pods(&[pod("first")]).await?;
    // The kubelet is paused, because it would remove sandboxes that do not belong to its pods.
    process::signal(worker.pid()?, Signal::STOP)?;
    let containerd_times =
        containerd_baseline::measure(runtime, worker, SAMPLES, PODS_AT_ONCE).await;
    process::signal(worker.pid()?, Signal::CONT)?;
    let (mut sequential_containerd, mut concurrent_containerd) = containerd_times?;

    let (mut one, mut claimed) = (Vec::new(), Vec::new());
    for n in 0..SAMPLES {
        one.extend(cluster.start_pods(&[pod(&format!("one-{n}"))]).await?);
        let name = format!("claim-{n}");
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec});
        let mut pod_with_claim = pod(&name);
        pod_with_claim["spec"]["volumes"] =
            json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
        pod_with_claim["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "v", "mountPath": "/data"}]);
        let begun = Instant::now();
        cluster
            .client
            .create(known::persistentvolumeclaims(), "default", &claim)
            .await?;
        cluster.start_pods(&[pod_with_claim]).await?;
        claimed.push(begun.elapsed());
    }
    let one = percentile_ms(&mut one, 50);
    print(&format!(
        "one pod, created to Ready: {one} ms; containerd alone {} ms (goal: 400 ms more)",
        percentile_ms(&mut sequential_containerd, 50)
    ));
    print(&format!(
        "a pod with a new claim, created to Ready: {} ms, without the claim {one} ms (goal: 300 ms more)",
        percentile_ms(&mut claimed, 50)
    ));

    let pods: Vec<_> = (0..PODS_AT_ONCE)
        .map(|n| pod(&format!("many-{n}")))
        .collect();
    let cpu = process::cpu_time(worker.pid()?)?;
    let mut many = cluster.start_pods(&pods).await?;
    let cpu = process::cpu_time(worker.pid()?)?.saturating_sub(cpu);
    print(&format!(
        "{PODS_AT_ONCE} pods at once, created to Ready: p50 {} ms, p99 {} ms; containerd alone {} and {} ms (goal: 400 and 1,000 ms more); {} ms of the agent's CPU in all",
        percentile_ms(&mut many, 50),
        percentile_ms(&mut many, 99),
        percentile_ms(&mut concurrent_containerd, 50),
        percentile_ms(&mut concurrent_containerd, 99),
        cpu.as_millis()
    ));
    Ok(())
}

async fn measure_exec(
    cluster: &BenchCluster,
    runtime: &Runtime,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    let first: kontiki_json::Value = cluster
        .client
        .get(known::pods(), "default", "first")
        .await?;
    let id = first["status"]["containerStatuses"][0]["containerID"].as_str();
    let id = id
        .context("the pod has no container id")?
        .trim_start_matches("containerd://");
    let (mut through_api, mut through_cri) = (Vec::new(), Vec::new());
    for _ in 0..EXECS {
        let begun = Instant::now();
        cluster.exec("first", "true").await?;
        through_api.push(begun.elapsed());
        let begun = Instant::now();
        runtime
            .exec_sync(id, &["true".to_owned()], Duration::from_secs(30))
            .await?;
        through_cri.push(begun.elapsed());
    }
    print(&format!(
        "exec of `true` through the API server: {} ms (goal 50); containerd alone {} ms",
        percentile_ms(&mut through_api, 50),
        percentile_ms(&mut through_cri, 50)
    ));
    Ok(())
}

async fn measure_logs(
    cluster: &BenchCluster,
    master: &TestMaster,
    worker: &TestWorker,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    // The container exits, because the log of a running container would be rotated.
    let mut completed_pod = pod("logs");
    completed_pod["spec"]["restartPolicy"] = "Never".into();
    completed_pod["spec"]["containers"][0]["command"] = json!(["true"]);
    cluster.start_pods(&[completed_pod]).await?;
    let completed_pod: kontiki_json::Value =
        cluster.client.get(known::pods(), "default", "logs").await?;
    let path = worker.path(&format!(
        "pods/default_logs_{}/c/0.log",
        kontiki_api::object::uid(&completed_pod)
    ));
    let mut file = BufWriter::new(std::fs::File::create(&path)?);
    let text = "x".repeat(LOG_LINE_BYTES - 1);
    for n in 0..LOG_LINES {
        writeln!(file, "2026-01-01T00:00:00.{n:09}Z stdout F {text}")?;
    }
    file.flush()?;
    let bytes = LOG_LINES * LOG_LINE_BYTES;
    let rate = |begun: Instant| bytes as u128 / begun.elapsed().as_micros().max(1);

    let (begun, mut received) = (Instant::now(), 0);
    let mut stream = cluster
        .api
        .get_stream("/api/v1/namespaces/default/pods/logs/log")
        .await?;
    while let Some(block) = stream.next().await {
        received += block?.len();
    }
    let direct = rate(begun);
    ensure!(received == bytes, "the log has {received} bytes");
    let mut kubectl = Command::new("kubectl");
    kubectl
        .arg("--kubeconfig")
        .arg(master.path("config/super-admin.kubeconfig"));
    kubectl.arg("--cache-dir").arg(master.path("kubectl"));
    let begun = Instant::now();
    ensure!(
        kubectl
            .args(["logs", "logs"])
            .stdout(Stdio::null())
            .status()?
            .success()
    );
    print(&format!(
        "log of {} MB in lines of {LOG_LINE_BYTES} bytes: {direct} MB/s from the API server (goal 200), {} MB/s with kubectl, which writes each line by itself",
        bytes / 1_000_000,
        rate(begun)
    ));
    Ok(std::fs::remove_file(path)?)
}

async fn measure_idle(
    cluster: &BenchCluster,
    worker: &TestWorker,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    let running = 1 + 2 * SAMPLES + PODS_AT_ONCE;
    let pods: Vec<_> = (running..IDLE_PODS)
        .map(|n| pod(&format!("idle-{n}")))
        .collect();
    cluster.start_pods(&pods).await?;
    let pid = worker.pid()?;
    let (cpu, begun) = (process::cpu_time(pid)?, Instant::now());
    tokio::time::sleep(IDLE_SPAN).await;
    let used = process::cpu_time(pid)?.saturating_sub(cpu);
    print(&format!(
        "agent with {IDLE_PODS} idle pods: RSS {} MiB (goal 80), {:.2} % of a core (goal 1)",
        process::rss_kib(pid)? / 1024,
        used.as_secs_f64() / begun.elapsed().as_secs_f64() * 100.0
    ));
    Ok(())
}
