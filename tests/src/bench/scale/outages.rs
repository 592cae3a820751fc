//! What a large cluster does when its leader is killed, or when its only master restarts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use http::Method;
use jiff::Timestamp;
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig};
use kontiki_json::json;

use super::cluster::FakeNodeCluster;
use super::write_probe::LEASES;
use super::{PODS_PER_NODE, Print, REPLICAS, master_load, start_pods, template};
use crate::wait;

const DEADLINE: Duration = Duration::from_secs(300);
/// Longer than the time after which a silent node counts as lost.
const OBSERVATION_TIME: Duration = Duration::from_secs(60);
/// A member waits longer for its leader until a minute after an overload.
const REST_TIME: Duration = Duration::from_secs(65);
/// Listing all Leases costs the master time that the nodes need.
const LEASES_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Fills the cluster, kills the leader, and measures until the ReplicaSet controller has made a
/// pod.
pub(super) fn measure_failover(
    cluster: &FakeNodeCluster,
    span: Duration,
    print: Print<'_>,
) -> Result<()> {
    let progress = start_pods(cluster, cluster.nodes * PODS_PER_NODE, REPLICAS, span)?;
    print(&format!("  pods Ready: {progress}"));
    let load = master_load(cluster, REST_TIME)?;
    print(&format!("  at rest: all masters {load:.1} % of a core"));
    let lab = cluster.lab()?;
    let (leader, admin) = (lab.leader()?, Kubeconfig::read(&lab.lab().kubeconfig())?);
    let mut survivors = Vec::new();
    for master in lab.masters()?.into_iter().filter(|m| m.name != leader) {
        survivors.push(RestClient::new(&RestClientConfig {
            masters: vec![master.server],
            ..admin.clone().into()
        })?);
    }
    let count_lists = || -> Result<_> {
        let metrics = survivors.iter().map(|api| get(cluster, api, "/metrics"));
        Ok(lists_by_resource(&metrics.collect::<Result<String>>()?))
    };
    let lists_before = count_lists()?;
    let sets = "/apis/apps/v1/namespaces/kube-public/replicasets";
    let spec =
        json!({"selector": {"matchLabels": {"app": "after"}}, "template": template("after")});
    let set = json!({"metadata": {"generateName": "after-"}, "spec": spec});
    let (killed_at, started) = (Timestamp::now(), Instant::now());
    lab.lab().kill(&[leader])?;
    wait::until("a write succeeds", DEADLINE, || {
        let body = set.to_string().into();
        let create = survivors[0].request_raw(Method::POST, sets, "application/json", body);
        Ok(cluster.runtime.block_on(create)?)
    })?;
    let writes_after = started.elapsed().as_secs_f64();
    wait::until("a pod is made", DEADLINE, || {
        let sets = get(cluster, &survivors[0], sets)?;
        anyhow::ensure!(
            sets.contains("fullyLabeledReplicas"),
            "no ReplicaSet has a pod"
        );
        Ok(())
    })?;
    print(&format!(
        "  the leader is killed: writes after {writes_after:.2} s, controllers after {:.2} s (goal 2 s)",
        started.elapsed().as_secs_f64()
    ));
    observe_nodes(cluster, killed_at, print)?;
    let mut lists = count_lists()?;
    lists.retain(|resource, count| {
        *count -= lists_before.get(resource).unwrap_or(&0);
        *count > 0
    });
    print(&format!("  lists meanwhile: {lists:?} (goal none)"));
    Ok(())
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
        std::thread::park_timeout(LEASES_POLL_INTERVAL);
        let leases = cluster.get(LEASES)?;
        let times = leases["items"].as_array().into_iter().flatten();
        let times =
            times.filter_map(|l| l["spec"]["renewTime"].as_str()?.parse::<Timestamp>().ok());
        let back = times.filter(|time| *time > outage).count();
        anyhow::ensure!(back as u64 >= cluster.nodes, "only {back} nodes are back");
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
