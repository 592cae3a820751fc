//! Benchmark of a failover: kills the leader of three master processes under load, and measures how
//! long writes fail at the other masters, and when the scheduler and controllers resume. A *trial*
//! creates a Deployment with one pod, and measures the time until the pod is bound.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_json::{Value, json};
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::load;
use super::masters::{Masters, MemberStatus};
use kontiki_tests::host::TestHost;
use kontiki_tests::http::{ApiClientConfig, Connection};

const MASTERS: usize = 3;
const WRITERS_PER_MASTER: usize = 4;
const KILLS: usize = 20;
const TERMINATIONS: usize = 10;
/// The number of trials without a failover, for comparison. A trial creates a Deployment with one
/// pod, and measures the time until the pod is bound.
const BASELINE_ROUNDS: usize = 3;
/// Undisturbed load before each round.
const UNDISTURBED_TIME: Duration = Duration::from_secs(2);
/// Load after the trial's pod is bound, in which writes are still counted.
const LOAD_AFTER_BINDING: Duration = Duration::from_secs(1);
/// A write or trial that takes longer fails the measurement.
const DEADLINE: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// An accepted write.
#[derive(Clone, Copy, Debug)]
struct AcceptedWrite {
    master: usize,
    at: Instant,
}

/// The accepted writes.
type AcceptedWrites = Arc<Mutex<Vec<AcceptedWrite>>>;

/// The results of a round.
#[derive(Clone, Copy, Debug)]
struct FailoverTimes {
    /// The longest time without an accepted write.
    write_gap: Duration,
    /// From the acceptance of a Deployment until the scheduler has bound its pod.
    bound_after: Duration,
}

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// Masters do not start or do not recover, or a trial is lost.
pub fn run(kontiki: &Path, parent_dir: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let host = TestHost::enter_new_network_namespace()?;
    let mut masters = Masters::start(kontiki, parent_dir)?;
    masters.grow_to(MASTERS)?;
    let client_configs = (0..MASTERS)
        .map(|n| masters.client_config(n))
        .collect::<Result<Vec<_>>>()?;
    masters
        .runtime()
        .block_on(create_node(&client_configs[0]))?;
    let accepted_writes: AcceptedWrites = Arc::default();
    let mut writers = JoinSet::new();
    for (master, access) in client_configs.iter().enumerate() {
        for n in 0..WRITERS_PER_MASTER {
            let (access, accepted_writes) = (access.clone(), Arc::clone(&accepted_writes));
            let name = format!("writer-{master}-{n}");
            writers.spawn_on(
                write_continuously(access, master, name, accepted_writes),
                masters.runtime().handle(),
            );
        }
    }
    let mut cluster = LoadedCluster {
        masters,
        client_configs,
        accepted_writes,
        trials: 0,
    };
    let rate = cluster.rate();
    print(&format!(
        "Failover of {MASTERS} masters on one machine under load ({WRITERS_PER_MASTER} writers at each, {rate:.0} writes/s over HTTPS, fsync on):"
    ));
    let mut baseline = Vec::new();
    for _ in 0..BASELINE_ROUNDS {
        baseline.push(cluster.time_to_bind_pod(0)?);
    }
    baseline.sort();
    print(&format!(
        "  without a failover a new Deployment's pod is bound after {:.0} ms",
        ms(baseline[BASELINE_ROUNDS / 2])
    ));
    let goals = "(goal 600 ms, 1,500 ms; etcd's election timeout alone is 1,000 ms)";
    let kills = cluster.measure_failovers(KILLS, Signal::KILL)?;
    report("SIGKILL of the leader", goals, &kills, print);
    let terminations = cluster.measure_failovers(TERMINATIONS, Signal::TERM)?;
    report(
        "SIGTERM of the leader",
        "(goal 150 ms)",
        &terminations,
        print,
    );
    drop(writers);
    drop(cluster);
    drop(host);
    Ok(())
}

fn ms(d: Duration) -> f64 {
    d.as_secs_f64() * 1e3
}

fn report(what: &str, goals: &str, rounds: &[FailoverTimes], print: &mut dyn FnMut(&str)) {
    let sorted = |of: fn(&FailoverTimes) -> Duration| {
        let mut all: Vec<Duration> = rounds.iter().map(of).collect();
        all.sort();
        all
    };
    let (write_gap, bound_after) = (sorted(|r| r.write_gap), sorted(|r| r.bound_after));
    let (middle, last) = (rounds.len() / 2, rounds.len() - 1);
    print(&format!(
        "  {what}, {} times: no write accepted at the others for {:.0} ms median, {:.0} ms worst {goals}",
        rounds.len(),
        ms(write_gap[middle]),
        ms(write_gap[last])
    ));
    print(&format!(
        "    a Deployment created as soon as that works has its pod bound after {:.0} ms median, {:.0} ms worst (goal 300 ms; upstream's \
         controllers wait 15,000 ms for a lease)",
        ms(bound_after[middle]),
        ms(bound_after[last])
    ));
}

/// The running cluster under load.
struct LoadedCluster {
    masters: Masters,
    client_configs: Vec<ApiClientConfig>,
    accepted_writes: AcceptedWrites,
    trials: usize,
}

impl LoadedCluster {
    /// Lets the load run for a while and returns the number of accepted writes per second.
    fn rate(&mut self) -> f64 {
        self.sleep(UNDISTURBED_TIME);
        self.accepted_writes.lock().clear();
        self.sleep(UNDISTURBED_TIME);
        self.accepted_writes.lock().len() as f64 / UNDISTURBED_TIME.as_secs_f64()
    }

    fn sleep(&self, span: Duration) {
        self.masters
            .runtime()
            .block_on(async { tokio::time::sleep(span).await });
    }

    fn measure_failovers(&mut self, count: usize, signal: Signal) -> Result<Vec<FailoverTimes>> {
        (0..count).map(|_| self.measure_failover(signal)).collect()
    }

    fn measure_failover(&mut self, signal: Signal) -> Result<FailoverTimes> {
        let leader = self.masters.leader_seen_by(0)?;
        let survivor = (leader + 1) % MASTERS;
        self.sleep(UNDISTURBED_TIME);
        self.accepted_writes.lock().clear();
        let begun = Instant::now();
        self.masters.signal(leader, signal)?;
        if signal == Signal::KILL {
            // The old leader must be gone, so that only the new leader can accept the next write.
            self.wait_for_exit(leader)?;
        }
        let bound_after = self.time_to_bind_pod(survivor)?;
        self.wait_for_exit(leader)?;
        self.sleep(LOAD_AFTER_BINDING);
        let others = self.write_times_excluding(leader);
        let write_gap = longest_gap(&others, begun).context("no write was accepted")?;

        self.masters.restart(leader)?;
        self.masters.wait_ready(leader)?;
        self.masters
            .wait_for_members_seen_by(survivor, "all vote again", |members| {
                members.len() == MASTERS && members.iter().all(MemberStatus::is_caught_up_voter)
            })?;
        Ok(FailoverTimes {
            write_gap,
            bound_after,
        })
    }

    /// Waits until a master's process has exited, while the writers keep running.
    fn wait_for_exit(&mut self, n: usize) -> Result<()> {
        let begun = Instant::now();
        while !self.masters.has_exited(n)? {
            if begun.elapsed() > DEADLINE {
                bail!("a master did not exit");
            }
            self.sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn write_times_excluding(&self, excluded_master: usize) -> Vec<Instant> {
        let accepted_writes = self.accepted_writes.lock();
        let others = accepted_writes
            .iter()
            .filter(|a| a.master != excluded_master);
        others.map(|a| a.at).collect()
    }

    /// Creates a Deployment at a master; returns the time from its acceptance until its pod was
    /// bound.
    fn time_to_bind_pod(&mut self, master: usize) -> Result<Duration> {
        self.trials += 1;
        let name = format!("trial-{}", self.trials);
        let access = &self.client_configs[master];
        self.masters.runtime().block_on(async {
            tokio::time::timeout(DEADLINE, create_deployment(access, &name))
                .await
                .with_context(|| format!("{name} has no bound pod before the deadline"))?
        })
    }
}

/// The longest time between two consecutive writes, of which the later one is not before `from`.
fn longest_gap(accepted: &[Instant], from: Instant) -> Option<Duration> {
    let mut sorted = accepted.to_vec();
    sorted.sort();
    let after = sorted.windows(2).filter(|pair| pair[1] >= from);
    after.map(|pair| pair[1] - pair[0]).max()
}

/// Updates one object repeatedly at one master, also after that master has restarted.
async fn write_continuously(
    access: ApiClientConfig,
    master: usize,
    name: String,
    accepted_writes: AcceptedWrites,
) {
    let path = format!("{CONFIG_MAPS}/{name}");
    let mut connection = None;
    let mut exists = false;
    for round in 0..u64::MAX {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
            "data": {"round": round.to_string(), "payload": "x".repeat(load::VALUE_BYTES)}});
        let (method, path) = if exists {
            ("PUT", path.as_str())
        } else {
            ("POST", CONFIG_MAPS)
        };
        match call(&mut connection, &access, method, path, &object).await {
            Ok(_) => {
                exists = true;
                let at = Instant::now();
                accepted_writes.lock().push(AcceptedWrite { master, at });
            }
            Err(e) => {
                exists |= is_conflict(&e);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Sends a request, reusing the connection as long as it works.
async fn call(
    connection: &mut Option<Connection>,
    access: &ApiClientConfig,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Bytes> {
    let mut open = match connection.take() {
        Some(c) if !c.is_closed() => c,
        _ => tokio::time::timeout(DEADLINE, access.connect()).await??,
    };
    let body = if body.is_null() {
        Bytes::new()
    } else {
        Bytes::from(body.to_string())
    };
    let answer = tokio::time::timeout(DEADLINE, open.call(method, path, body)).await?;
    *connection = Some(open);
    answer
}

/// The object exists already: an earlier request was accepted, although its answer was lost.
fn is_conflict(e: &anyhow::Error) -> bool {
    e.to_string().contains(": 409 ")
}

async fn create_deployment(access: &ApiClientConfig, name: &str) -> Result<Duration> {
    let labels = json!({"trial": name});
    // The pods' node has no kubelet, so it gets taints after a while.
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": 1, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {
            "tolerations": [{"operator": "Exists"}], "containers": [{"name": "c", "image": "i"}]}}}});
    let mut connection = None;
    let path = "/apis/apps/v1/namespaces/default/deployments";
    loop {
        match call(&mut connection, access, "POST", path, &deployment).await {
            Ok(_) => break,
            Err(e) if is_conflict(&e) => break,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
    let accepted = Instant::now();
    let pods = format!("/api/v1/namespaces/default/pods?labelSelector=trial%3D{name}");
    loop {
        if let Ok(list) = call(&mut connection, access, "GET", &pods, &Value::Null).await {
            let list: Value = serde_json::from_slice(&list)?;
            if list
                .pointer("/items/0/spec/nodeName")
                .is_some_and(Value::is_string)
            {
                return Ok(accepted.elapsed());
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// A Node for the trials' pods, without a kubelet.
async fn create_node(access: &ApiClientConfig) -> Result<()> {
    let capacity = json!({"cpu": "64", "memory": "256Gi", "pods": "1000"});
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "trials"},
        "status": {"capacity": capacity, "allocatable": capacity, "conditions": [{"type": "Ready", "status": "True"}]}});
    let mut connection = access.connect().await?;
    let created = connection
        .call("POST", "/api/v1/nodes", Bytes::from(node.to_string()))
        .await?;
    let mut created: Value = serde_json::from_slice(&created)?;
    created["status"] = node["status"].clone();
    // Controllers write to the node, too.
    if let Some(metadata) = created["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
    }
    connection
        .call(
            "PUT",
            "/api/v1/nodes/trials/status",
            Bytes::from(created.to_string()),
        )
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_ends_after_the_failure() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let accepted = [at(400), at(0), at(10), at(11), at(440)];
        assert_eq!(
            longest_gap(&accepted, at(200)),
            Some(Duration::from_millis(389))
        );
        assert_eq!(
            longest_gap(&accepted, at(401)),
            Some(Duration::from_millis(40))
        );
        assert_eq!(longest_gap(&[at(0)], at(0)), None);
    }
}
