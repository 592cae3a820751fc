//! What a large cluster does when its leader is killed, or when its only master restarts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::select_ok;
use http::Method;
use jiff::Timestamp;
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig};
use kontiki_json::json;

use super::cluster::FakeNodeCluster;
use super::write_probe::LEASES;
use super::{PODS_PER_NODE, Print, REPLICAS, master_load, start_pods, template};
use kontiki_tests::wait;
use kontiki_tests::workload::MasterAddress;

const DEADLINE: Duration = Duration::from_secs(300);
/// Longer than the time after which a silent node counts as lost.
const OBSERVATION_TIME: Duration = Duration::from_secs(60);
/// Listing all Leases or metrics costs the master time that the nodes need.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two attempts to write after the leader is killed, and their number.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const WRITES_MAX: u32 = 300;

/// Fills the cluster, and kills the leader twice: at once, and when the masters are at rest.
pub(super) fn measure_failover(
    cluster: &FakeNodeCluster,
    span: Duration,
    print: Print<'_>,
) -> Result<()> {
    let progress = start_pods(cluster, cluster.nodes * PODS_PER_NODE, REPLICAS, span)?;
    print(&format!("  pods Ready: {progress}"));
    let load = master_load(cluster, span)?;
    print(&format!("  then all masters use {load:.1} % of a core"));
    kill_leader(cluster, "busy", print)?;
    let lab = cluster.lab()?;
    lab.lab().heal(None)?;
    lab.wait_ready()?;
    let masters = connect_to_masters(cluster)?;
    wait::until("no time-out is extended", DEADLINE, || {
        std::thread::park_timeout(POLL_INTERVAL);
        let extension = timeout_extension(&metrics(cluster, &masters)?)?;
        ensure!(extension == 0.0, "the extension is {extension:.2} s");
        Ok(())
    })?;
    kill_leader(cluster, "quiet", print)
}

/// Kills the leader, and measures until the ReplicaSet controller has made a pod. `state` describes
/// the cluster, and is the label of that pod.
fn kill_leader(cluster: &FakeNodeCluster, state: &str, print: Print<'_>) -> Result<()> {
    const SETS: &str = "/apis/apps/v1/namespaces/kube-public/replicasets";
    let lab = cluster.lab()?;
    let (leader, mut survivors) = (lab.leader()?, connect_to_masters(cluster)?);
    survivors.remove(&leader);
    let api = survivors.values().next().context("no master survives")?;
    let before = metrics(cluster, &survivors)?;
    let mut template = template(state);
    // The node would list a ConfigMap for the pod, which would count as a repeated list.
    template["spec"]["automountServiceAccountToken"] = false.into();
    let spec = json!({"selector": {"matchLabels": {"app": state}}, "template": template});
    let set =
        json!({"metadata": {"generateName": "after-", "labels": {"app": state}}, "spec": spec});

    let (killed_at, started) = (Timestamp::now(), Instant::now());
    lab.lab().kill(&[leader])?;
    // A write that was forwarded to the dead leader waits for the time-out of that connection, so
    // attempts do not wait for each other.
    let attempt = async |n| {
        tokio::time::sleep(WRITE_INTERVAL * n).await;
        let body = set.to_string().into();
        (api.request_raw(Method::POST, SETS, "application/json", body)).await
    };
    let attempts = select_ok((0..WRITES_MAX).map(|n| Box::pin(attempt(n))));
    drop(cluster.runtime.block_on(attempts)?);
    let writes_after = started.elapsed().as_secs_f64();
    wait::until("a pod is made", DEADLINE, || {
        let sets = get(cluster, api, &format!("{SETS}?labelSelector=app%3D{state}"))?;
        ensure!(
            sets.contains("fullyLabeledReplicas"),
            "no ReplicaSet has a pod"
        );
        Ok(())
    })?;
    let controllers_after = started.elapsed().as_secs_f64();
    print(&format!(
        "  {state}, with time-outs extended by {:.2} s, the leader is killed: writes after {writes_after:.2} s, controllers after {controllers_after:.2} s (goal 2 s)",
        timeout_extension(&before)?
    ));

    observe_nodes(cluster, killed_at, print)?;
    let lists_before = lists_by_resource(&before);
    let mut lists = lists_by_resource(&metrics(cluster, &survivors)?);
    lists.retain(|resource, count| {
        *count -= lists_before.get(resource).unwrap_or(&0);
        *count > 0
    });
    print(&format!("  lists meanwhile: {lists:?} (goal none)"));
    Ok(())
}

/// A client of each master, by its name.
fn connect_to_masters(cluster: &FakeNodeCluster) -> Result<BTreeMap<String, RestClient>> {
    let lab = cluster.lab()?;
    let admin = Kubeconfig::read(&lab.lab().kubeconfig())?;
    let connect = |master: MasterAddress| {
        let config = RestClientConfig {
            masters: vec![master.server],
            ..admin.clone().into()
        };
        Ok((master.name, RestClient::new(&config)?))
    };
    lab.masters()?.into_iter().map(connect).collect()
}

/// The metrics of these masters, one after the other.
fn metrics(cluster: &FakeNodeCluster, masters: &BTreeMap<String, RestClient>) -> Result<String> {
    let metrics = masters.values().map(|api| get(cluster, api, "/metrics"));
    metrics.collect()
}

/// The longest extension of the election timeout in masters' metrics, in seconds.
fn timeout_extension(metrics: &str) -> Result<f64> {
    let extensions = metrics.lines().filter_map(|line| {
        let seconds = line.strip_prefix("kontiki_store_timeout_extension_seconds ")?;
        seconds.parse().ok()
    });
    let longest = extensions.reduce(f64::max);
    longest.context("no master reports the extension of its time-outs")
}

fn get(cluster: &FakeNodeCluster, api: &RestClient, path: &str) -> Result<String> {
    let request = api.request_raw(Method::GET, path, "", "".into());
    let response = cluster.runtime.block_on(request)?;
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// The number of lists in masters' metrics, without those that the benchmark sends.
fn lists_by_resource(metrics: &str) -> BTreeMap<String, u64> {
    let mut lists = count_requests(metrics, "verb=\"LIST\"");
    lists.retain(|resource, _| !["replicasets", "leases", "events"].contains(&resource.as_str()));
    lists
}

/// The number of requests with this label, by resource.
fn count_requests(metrics: &str, label: &str) -> BTreeMap<String, u64> {
    let series = metrics.lines().filter_map(|line| {
        let (labels, count) = line
            .strip_prefix("apiserver_request_total{")?
            .rsplit_once(' ')?;
        let (resource, _) = labels.split_once(",resource=\"")?.1.split_once('"')?;
        labels
            .contains(label)
            .then_some((resource, count.parse::<u64>().ok()?))
    });
    let mut counts = BTreeMap::new();
    for (resource, count) in series {
        *counts.entry(resource.to_owned()).or_default() += count;
    }
    counts
}

/// Restarts the only master, so that all nodes connect at once.
pub(super) fn measure_restart(cluster: &FakeNodeCluster, print: Print<'_>) -> Result<()> {
    let (lab, started) = (cluster.lab()?.lab(), Instant::now());
    lab.restart("master-1")?;
    let stopped_at = Timestamp::now();
    lab.wait_ready(None, DEADLINE)?;
    let took = started.elapsed().as_secs_f64();
    print(&format!("  the master restarts: ready after {took:.1} s"));
    observe_nodes(cluster, stopped_at, print)?;
    let metrics = get(cluster, &cluster.connect()?, "/metrics")?;
    let rejected = count_requests(&metrics, "code=\"429\"");
    print(&format!(
        "  since the start: lists {:?}, requests rejected with 429 {rejected:?}",
        lists_by_resource(&metrics)
    ));
    Ok(())
}

/// Prints when all nodes have renewed their Leases after an outage, and whether any was lost.
fn observe_nodes(cluster: &FakeNodeCluster, outage: Timestamp, print: Print<'_>) -> Result<()> {
    let observed_until = Instant::now() + OBSERVATION_TIME;
    wait::until("all nodes are back", DEADLINE, || {
        std::thread::park_timeout(POLL_INTERVAL);
        let leases = cluster.get(LEASES)?;
        let times = leases["items"].as_array().into_iter().flatten();
        let times =
            times.filter_map(|l| l["spec"]["renewTime"].as_str()?.parse::<Timestamp>().ok());
        let back = times.filter(|time| *time > outage).count();
        ensure!(back as u64 >= cluster.nodes, "only {back} nodes are back");
        Ok(())
    })?;
    let back_after = Timestamp::now().duration_since(outage).as_secs_f64();
    std::thread::park_timeout(observed_until.saturating_duration_since(Instant::now()));
    print(&format!(
        "  all Leases are renewed after {back_after:.0} s; nodes ever declared lost: {} (goal 0)",
        cluster.nodes_ever_lost()?
    ));
    Ok(())
}
