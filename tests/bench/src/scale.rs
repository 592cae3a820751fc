//! Benchmark of a control plane with many fake nodes: the rate from creating a
//! workload to its running pods, and the cost of a large cluster.
//!
//! Every step has a time limit, and reports its progress. The fake nodes share the machine's cores
//! with the master, so the CPU time of both is printed. Each step starts a lab: a local cluster of
//! `kontiki lab`.

pub mod changes;
mod cluster;
mod figures;
pub mod memory;
mod outages;
pub mod summary;
mod upstream_worker;
pub mod workers;
mod write_probe;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kontiki_json::{Value, json};
use rustix::process::{Resource, getrlimit};

use self::cluster::{Candidate, FakeNodeCluster, Progress};
use self::write_probe::WriteProbe;
use super::Programs;
use super::rounds::{self, Estimate};
use kontiki_tests::host::TestHost;
use kontiki_tests::process;

/// The default steps. The additional steps `failover` and `limit` use all resources of the machine.
pub const STEPS_DEFAULT: [&str; 4] = ["deployment", "job", "namespace", "cluster"];

/// The pods of the Deployment and the Job, and the objects of the namespace.
const OBJECTS: u64 = 5000;
const JOB_PARALLELISM: u64 = 1000;
/// The rounds of a comparison with a baseline, and the pods of each.
const COMPARED_ROUNDS: usize = 9;
const ROUND_PODS: u64 = 200;
/// The pods of each Deployment of a large cluster.
const REPLICAS: u64 = 1000;
const PODS_PER_NODE: u64 = 30;
/// The time limit for each 5,000 objects, in multiples of the span (the benchmark's `--seconds`).
const TIMEOUT_SPANS: u32 = 6;
/// The step `limit` ends when the machine has less free memory.
const AVAILABLE_KIB_MIN: u64 = 2 << 20;
/// The longest time for which the fake nodes are paused with SIGSTOP. They count as lost after 50
/// seconds minus the age of their Leases, so the pause must be shorter.
const PAUSE_MAX: Duration = Duration::from_secs(20);

const SERVICES_PATH: &str = "/api/v1/namespaces/default/services";
/// The option of fake nodes with which upstream and Kontiki get the same requests.
const KUBELET_ONLY: &str = "--kubelet-only";

type Print<'a> = &'a mut dyn FnMut(&str);

/// Runs the steps, each on a new lab, and prints their results line by line. `nodes` replaces the
/// number of nodes of each step. A cluster at rest is measured for `span`, and time limits are
/// multiples of it.
///
/// # Errors
/// A step is not known, a lab does not start, or the master refuses a request.
pub fn run(
    kontiki: &Path,
    steps: &[String],
    nodes: Option<u64>,
    span: Duration,
    print: Print<'_>,
) -> Result<()> {
    for step in steps {
        type Step = fn(&FakeNodeCluster, Duration, Print<'_>) -> Result<()>;
        let (nodes_default, measure): (u64, Step) = match step.as_str() {
            "deployment" => (100, measure_deployment),
            "job" => (100, measure_job),
            "namespace" => (1, measure_namespace_deletion),
            "cluster" => (1000, measure_large_cluster),
            "failover" => (1000, outages::measure_failover),
            "limit" => (5000, measure_limit),
            other => bail!(
                "the step {other} is not known; use some of {},failover,limit",
                STEPS_DEFAULT.join(",")
            ),
        };
        let masters = if step == "failover" { 3 } else { 1 };
        let cluster = FakeNodeCluster::start(kontiki, masters, nodes.unwrap_or(nodes_default))?;
        let (nodes, took) = (cluster.nodes, cluster.ready_after.as_secs_f64());
        print(&format!(
            "{step}: {nodes} fake nodes and their masters ({masters}) are ready after {took:.1} s"
        ));
        measure(&cluster, span, print)?;
    }
    Ok(())
}

/// The control planes that can be compared, with their names.
fn candidates<'a>(programs: Programs<'a>, print: Print<'_>) -> Vec<(&'static str, Candidate<'a>)> {
    let mut all = vec![("Kontiki", Candidate::Kontiki(programs.kontiki))];
    match programs.baseline {
        Some(program) => all.push(("baseline", Candidate::Kontiki(program))),
        None => print("LEFT OUT: an earlier build (make bench BASELINE=PATH/TO/kontiki)"),
    }
    match programs.reference {
        Some(program) => all.push(("upstream", Candidate::Upstream(program))),
        None => print(
            "LEFT OUT: upstream (REFERENCE=PATH/TO/kube-apiserver, beside kube-controller-manager and kube-scheduler)",
        ),
    }
    all
}

/// Compares the CPU of an idle master with that of an earlier build, under the same fake agents and
/// 1,000 Services. `nodes` replaces the sizes of the clusters.
///
/// # Errors
/// A master of this build does not start, or does not get all its nodes.
pub fn compare_at_rest(
    programs: Programs<'_>,
    nodes: Option<u64>,
    span: Duration,
    print: Print<'_>,
) -> Result<()> {
    let measure = |program, nodes| {
        let _host = TestHost::enter_new_network_namespace()?;
        let mut cluster = FakeNodeCluster::start_without_nodes(Candidate::Kontiki(program))?;
        create_services(&cluster)?;
        cluster.add_fake_nodes(programs.kontiki, nodes, &[])?;
        // Each watches its own Node and all Nodes.
        let count = || Ok(cluster.count_watches("nodes")?.saturating_sub(nodes));
        cluster.wait_for_count("nodes watch the others", nodes, count)?;
        master_load(&cluster, span)?;
        let load = master_load(&cluster, 6 * span)?;
        let (memory, lost) = (cluster.memory_mb()?.0, cluster.nodes_ever_lost()?);
        anyhow::Ok(format!(
            "{load:.1} % of a core, {:.0} µs a second for each node; {memory} MB; {lost} nodes were lost",
            load * 1e4 / nodes as f64
        ))
    };
    // A master gives half of its files to connections, and a node has two.
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let largest = (files / 4).saturating_sub(100).min(5000);
    for nodes in nodes.map_or(vec![500, largest], |nodes| vec![nodes]) {
        let load = measure(programs.kontiki, nodes)?;
        print(&format!("idle master of {nodes} nodes: {load}"));
        if let Some(baseline) = programs.baseline {
            let load = measure(baseline, nodes).unwrap_or_else(|e| format!("{e:#}"));
            print(&format!("  baseline: {load}"));
        }
    }
    Ok(())
}

/// Creates 1,000 Services with three endpoints each.
fn create_services(cluster: &FakeNodeCluster) -> Result<()> {
    const SERVICES: u32 = 1000;
    let ports = json!([{"port": 80}]);
    let service = |n| json!({"metadata": {"name": format!("s-{n}")}, "spec": {"ports": ports}});
    let slice = |n: u32| {
        let endpoint = |i| json!({"addresses": [format!("10.{i}.{}.{}", n / 250, 1 + n % 250)]});
        let labels = json!({"kubernetes.io/service-name": format!("s-{n}")});
        json!({
            "metadata": {"name": format!("s-{n}"), "labels": labels},
            "addressType": "IPv4", "ports": ports, "endpoints": ([224, 225, 226].map(endpoint)),
        })
    };
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    cluster.create_all(SERVICES_PATH, (0..SERVICES).map(service))?;
    cluster.create_all(slices, (0..SERVICES).map(slice))
}

/// Compares the master's CPU time for a pod with that of an earlier build, and with upstream's
/// whole control plane. The clusters take turns with small Deployments, and then with small Jobs.
///
/// # Errors
/// A cluster does not start, a master refuses a request, or pods do not start in time.
pub fn compare(programs: Programs<'_>, span: Duration, print: Print<'_>) -> Result<()> {
    const NODES: u64 = 100;
    // The clusters are dropped before their hosts.
    let (mut hosts, mut clusters) = (Vec::new(), Vec::new());
    for (name, candidate) in candidates(programs, print) {
        hosts.insert(0, TestHost::enter_new_network_namespace()?);
        let mut cluster = FakeNodeCluster::start_without_nodes(candidate)?;
        cluster.add_fake_nodes(programs.kontiki, NODES, &[KUBELET_ONLY])?;
        clusters.push((name, cluster));
    }
    print(&format!(
        "Control plane's CPU, median of {COMPARED_ROUNDS} rounds of {ROUND_PODS} pods on {NODES} fake nodes:"
    ));
    for (what, is_job) in [("a Deployment's pod", false), ("a Job's completion", true)] {
        let mut costs = vec![Vec::new(); clusters.len()];
        for round in 0..COMPARED_ROUNDS {
            for i in rounds::order(round, clusters.len()) {
                let (name, cluster) = &clusters[i];
                let progress = if is_job {
                    run_job(cluster, &format!("batch-{round}"), ROUND_PODS, span)?
                } else {
                    start_pods(cluster, ROUND_PODS, ROUND_PODS, span)?
                };
                ensure!(progress.is_complete(), "{name}, {what}: {progress}");
                costs[i].push(progress.master_ms_each());
            }
        }
        print(&format!("  {what}: {} ms", Estimate::new(costs[0].clone())));
        for ((name, _), other) in clusters.iter().zip(&costs).skip(1) {
            let (ratio, median) = (
                Estimate::ratio(&costs[0], other),
                Estimate::new(other.clone()).median,
            );
            print(&format!(
                "    {name} {median:.2} ms; this build costs {ratio:.3} of it, {}",
                ratio.verdict()
            ));
        }
    }
    Ok(())
}

fn template(app: &str) -> Value {
    let container = json!({"name": "c", "image": "example.com/app:1"});
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [container]}})
}

/// Creates Deployments with `replicas` pods each, until the cluster has `pods` more, and waits for
/// them.
fn start_pods(
    cluster: &FakeNodeCluster,
    pods: u64,
    replicas: u64,
    span: Duration,
) -> Result<Progress> {
    let path = "/apis/apps/v1/namespaces/default/deployments";
    let sum = |list: &Value, pointer: &str| -> u64 {
        let items = list["items"].as_array().into_iter().flatten();
        items.filter_map(|d| d.pointer(pointer)?.as_u64()).sum()
    };
    let before = sum(&cluster.get(path)?, "/spec/replicas");
    let start = cluster.cpu_usage()?;
    for first in (before..before + pods).step_by(usize::try_from(replicas)?) {
        let (name, replicas) = (format!("web-{first}"), replicas.min(before + pods - first));
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(&name)});
        cluster.create(path, &json!({"metadata": {"name": name}, "spec": spec}))?;
    }
    let limit = span * TIMEOUT_SPANS * u32::try_from(pods.div_ceil(OBJECTS))?;
    cluster.wait_for_progress(start, pods, limit, || {
        Ok(sum(&cluster.get(path)?, "/status/readyReplicas").saturating_sub(before))
    })
}

fn measure_deployment(cluster: &FakeNodeCluster, span: Duration, print: Print<'_>) -> Result<()> {
    let progress = start_pods(cluster, OBJECTS, OBJECTS, span)?;
    print(&format!(
        "  pods of one Deployment Ready: {progress} (goal 1,000/s)"
    ));
    Ok(())
}

fn run_job(
    cluster: &FakeNodeCluster,
    name: &str,
    completions: u64,
    span: Duration,
) -> Result<Progress> {
    let path = "/apis/batch/v1/namespaces/default/jobs";
    let mut template = template("batch");
    template["spec"]["restartPolicy"] = "Never".into();
    template["spec"]["containers"][0]["command"] = json!(["exit", "0"]);
    let spec =
        json!({"completions": completions, "parallelism": JOB_PARALLELISM, "template": template});
    let start = cluster.cpu_usage()?;
    cluster.create(path, &json!({"metadata": {"name": name}, "spec": spec}))?;
    cluster.wait_for_progress(start, completions, span * TIMEOUT_SPANS, || {
        let job = cluster.get(&format!("{path}/{name}"))?;
        Ok(job["status"]["succeeded"].as_u64().unwrap_or(0))
    })
}

fn measure_job(cluster: &FakeNodeCluster, span: Duration, print: Print<'_>) -> Result<()> {
    let progress = run_job(cluster, "batch", OBJECTS, span)?;
    print(&format!(
        "  completions of one Job, {JOB_PARALLELISM} in parallel: {progress} (goal 1,000/s)"
    ));
    Ok(())
}

fn measure_namespace_deletion(
    cluster: &FakeNodeCluster,
    span: Duration,
    print: Print<'_>,
) -> Result<()> {
    const NAMESPACES: &str = "/api/v1/namespaces";
    let path = format!("{NAMESPACES}/full");
    let kinds = ["configmaps", "secrets"];
    cluster.create(NAMESPACES, &json!({"metadata": {"name": "full"}}))?;
    for plural in kinds {
        let object = |n| json!({"metadata": {"name": format!("o-{n}")}, "data": {"key": "AAAA".repeat(250)}});
        cluster.create_all(&format!("{path}/{plural}"), (0..OBJECTS / 2).map(object))?;
    }
    let start = cluster.cpu_usage()?;
    cluster.delete(&path)?;
    let progress = cluster.wait_for_progress(start, OBJECTS, span * TIMEOUT_SPANS, || {
        let all = cluster.get(&format!("{NAMESPACES}?fieldSelector=metadata.name%3Dfull"))?;
        if all["items"][0].is_null() {
            return Ok(OBJECTS);
        }
        // The count of remaining objects includes the namespace itself.
        let mut left = 1;
        for plural in kinds {
            let page = cluster.get(&format!("{path}/{plural}?limit=1"))?;
            left += page["metadata"]["remainingItemCount"].as_u64().unwrap_or(0);
        }
        Ok(OBJECTS.saturating_sub(left))
    })?;
    print(&format!(
        "  objects deleted with their namespace: {progress} (goal 5 s)"
    ));
    Ok(())
}

/// Adds pods while measuring the latency of writes. Returns whether all pods have become ready.
fn add_pods(
    cluster: &FakeNodeCluster,
    pods: u64,
    span: Duration,
    print: Print<'_>,
) -> Result<bool> {
    let probe = WriteProbe::start(cluster)?;
    let progress = start_pods(cluster, pods, REPLICAS, span)?;
    print(&format!("  more pods Ready: {progress}"));
    print(&format!("    meanwhile: {}", probe.finish()?));
    let (master, nodes) = cluster.memory_mb()?;
    print(&format!(
        "    memory: master {master} MB, fake nodes {nodes} MB; disk {} MB; {} Events",
        cluster.disk_mb()?,
        cluster.count_events()?
    ));
    Ok(progress.is_complete())
}

fn pause(time: Duration) {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        std::thread::park_timeout(left);
    }
}

/// The share of a core that the master uses in this time, in percent.
fn master_load(cluster: &FakeNodeCluster, span: Duration) -> Result<f64> {
    let start = cluster.cpu_usage()?;
    pause(span);
    let used = cluster
        .cpu_usage()?
        .master_cpu
        .saturating_sub(start.master_cpu);
    Ok(100.0 * used.as_secs_f64() / start.sampled_at.elapsed().as_secs_f64())
}

fn measure_idle(cluster: &FakeNodeCluster, span: Duration, print: Print<'_>) -> Result<()> {
    let probe = WriteProbe::start(cluster)?;
    let load = master_load(cluster, span)?;
    let writes = probe.finish()?;
    print(&format!(
        "  at rest: master {load:.1} % of a core; {writes} (goals: p99 100 ms; 1 s)"
    ));
    Ok(())
}

fn measure_large_cluster(
    cluster: &FakeNodeCluster,
    span: Duration,
    print: Print<'_>,
) -> Result<()> {
    let third = cluster.nodes * PODS_PER_NODE / 3;
    if !add_pods(cluster, third, span, print)? {
        return Ok(());
    }
    measure_idle(cluster, span, print)?;
    // With the nodes paused, the remaining load comes from the controllers and the store.
    let load = cluster.with_paused_nodes(|| master_load(cluster, span.min(PAUSE_MAX)))?;
    print(&format!(
        "  with the nodes paused: master {load:.1} % of a core (goal 2 %)"
    ));
    if add_pods(cluster, 2 * third, span, print)? {
        measure_idle(cluster, span, print)?;
        let (master, _) = cluster.memory_mb()?;
        print(&format!(
            "  with {} pods: master {master} MB (goal 1,500 MB)",
            3 * third
        ));
    }
    Ok(())
}

/// Adds pods until nodes are lost, pods do not start in time, or memory runs low. Then restarts the
/// master.
fn measure_limit(cluster: &FakeNodeCluster, span: Duration, print: Print<'_>) -> Result<()> {
    measure_idle(cluster, span, print)?;
    let mut pods = 0;
    let reason = loop {
        let lost = cluster.nodes - cluster.count_ready_nodes()?;
        if lost > 0 {
            break format!("{lost} nodes are not ready");
        } else if pods >= cluster.nodes * PODS_PER_NODE {
            break format!("each node has {PODS_PER_NODE} pods");
        } else if process::available_memory_kib()? < AVAILABLE_KIB_MIN {
            break "the machine's memory is used up".to_owned();
        } else if !add_pods(cluster, 2 * OBJECTS, span, print)? {
            break "further pods do not start in time".to_owned();
        }
        pods += 2 * OBJECTS;
    };
    print(&format!("  ends at {pods} pods: {reason}"));
    measure_idle(cluster, span, print)?;
    outages::measure_restart(cluster, print)
}
