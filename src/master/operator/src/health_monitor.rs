//! [`HealthMonitor`]: asks the nodes for their checks and runs probe pods, when
//! `kontiki_cluster::health` says that they are due. The results stay in the leader's memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_base::Tasks;
use kontiki_cluster::checks::HealthReport;
use kontiki_cluster::gate::Verdict;
use kontiki_cluster::health::{
    CHECK_INTERVAL, ClusterHealth, HealthState, NodeAnswer, NodeHealth, ProbeResult, peers_of,
};
use kontiki_cluster::reasons::Hold;
use kontiki_config::HealthCheck;
use kontiki_config::RolloutSettings;
use kontiki_network::node_view::MODE_ANNOTATION;
use kontiki_reconcile::{CallError, Client};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::machines::KnownMachine;
use crate::ping_targets::PingTargets;
use crate::probe_pod::{self, PodProber, UNSCHEDULED};

/// Further requests wait.
const CONCURRENT_CHECKS_MAX: usize = 64;
/// In a large cluster nodes are asked at this rate, but often enough that no result gets stale.
const IDLE_CHECKS_PER_SECOND: u64 = 25;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// While a gate waits, nodes are asked at this rate, and each at most once a second.
const GATE_CHECKS_PER_SECOND: u64 = 100;
/// A probe has the time of a trial, but at least this.
const PROBE_TIME_MIN: Duration = Duration::from_secs(20);

/// What a task has finished, with the node and the time at which it began.
enum Finished {
    Check(String, Duration, NodeAnswer),
    Probe(String, Duration, ProbeResult),
    NoResult,
}

/// The measurements of one term.
pub(crate) struct HealthMonitor {
    pub(crate) nodes: ClusterHealth,
    prober: PodProber,
    targets: PingTargets,
    tasks: Tasks,
    changed: Arc<Notify>,
    started: Instant,
    permits: Arc<Semaphore>,
    /// At most one entry for each node in `asked`, and one of the prober.
    finished: Arc<Mutex<Vec<Finished>>>,
    asked: BTreeSet<String>,
    is_probing: bool,
    late_pods: BTreeMap<String, Timestamp>,
    next_pod_scan: Duration,
}

impl HealthMonitor {
    /// `changed` is notified of results that may change a condition.
    pub(crate) fn new(
        prober: PodProber,
        targets: PingTargets,
        changed: Arc<Notify>,
        tasks: Tasks,
    ) -> HealthMonitor {
        HealthMonitor {
            nodes: ClusterHealth::new(),
            prober,
            targets,
            tasks,
            changed,
            started: Instant::now(),
            permits: Arc::new(Semaphore::new(CONCURRENT_CHECKS_MAX)),
            finished: Arc::default(),
            asked: BTreeSet::new(),
            is_probing: false,
            late_pods: BTreeMap::new(),
            next_pod_scan: Duration::ZERO,
        }
    }

    /// The clock of the measurements.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// `None` for a machine that is not measured.
    pub(crate) fn state(&self, name: &str) -> Option<HealthState> {
        self.nodes.get(name).map(|node| node.state(self.now()))
    }

    /// Records the results that have arrived, and follows the set of machines.
    pub(crate) fn observe(&mut self, machines: &[KnownMachine], limits: &RolloutSettings) {
        let now = self.now();
        let mut before = std::mem::take(&mut self.nodes);
        let finished = std::mem::take(&mut *self.finished.lock());
        for result in finished {
            match result {
                Finished::Check(name, at, answer) => {
                    self.asked.remove(&name);
                    before
                        .entry(name)
                        .and_modify(|node| node.record_answer(at, answer));
                }
                Finished::Probe(name, at, result) => {
                    self.is_probing = false;
                    before
                        .entry(name)
                        .and_modify(|node| node.record_probe(at, result));
                }
                Finished::NoResult => self.is_probing = false,
            }
        }
        self.nodes = follow_machines(before, machines, limits, now);
    }

    /// Starts the checks that are due.
    pub(crate) fn start_checks(&mut self, machines: &[KnownMachine], verdict: &Verdict) {
        let now = self.now();
        let interval = check_interval(&self.nodes, verdict);
        self.targets.refresh(now);
        // While the mode changes, nodes with different modes need not reach one another.
        let mut rings: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for machine in machines {
            let node = self.nodes.get(&machine.name);
            if let Some(mode) = network_mode(machine)
                && node.is_some_and(NodeHealth::may_be_pinged)
            {
                rings.entry(mode).or_default().push(&machine.name);
            }
        }
        for machine in machines {
            let node = self.nodes.get(&machine.name);
            if !node.is_some_and(|node| node.is_check_due(now, interval))
                || !self.asked.insert(machine.name.clone())
            {
                continue;
            }
            let name = machine.name.clone();
            let ring = network_mode(machine).and_then(|mode| rings.get(mode));
            let peers = ring.map_or_default(|ring| peers_of(&name, ring));
            let pods = self.targets.on_nodes(&peers);
            let pinged = [peers, Vec::from_iter(pods.iter().map(String::as_str))].concat();
            let path = format!("/diagnostics/{}", HealthReport::part(&pinged));
            let client = self.prober.client.clone();
            let permits = self.permits.clone();
            let is_undecided = self.state(&name) == Some(HealthState::Undecided);
            self.spawn(is_undecided, async move {
                let _permit = permits.acquire().await;
                let answer = ask(&client, &name, &path).await;
                Finished::Check(name, now, answer)
            });
        }
    }

    /// Starts a probe pod if one is due, and none runs.
    pub(crate) fn start_probe(&mut self, limits: &RolloutSettings, verdict: &Verdict) {
        if self.is_probing {
            return;
        }
        let now = self.now();
        let prober = self.prober.clone();
        let is_scan_due = now >= self.next_pod_scan;
        if is_scan_due {
            self.next_pod_scan = now + CHECK_INTERVAL.get();
            // An earlier leader has left it.
            if prober.has_pod() {
                self.is_probing = true;
                self.spawn(false, async move {
                    prober.delete_pod().await;
                    Finished::NoResult
                });
                return;
            }
            self.late_pods = probe_pod::late_pods(&prober.pods.list(), Timestamp::now());
        }
        if limits.ignored_checks.contains(&HealthCheck::PodStart) {
            return;
        }
        if let Some((name, image)) =
            next_probe(&self.nodes, &self.late_pods, now, Timestamp::now(), verdict)
        {
            let limit = limits.trial_time().max(PROBE_TIME_MIN);
            self.is_probing = true;
            self.spawn(true, async move {
                let result = prober.probe(&name, &image, limit).await;
                Finished::Probe(name, now, result)
            });
        } else if is_scan_due
            && prober.has_webhooks()
            && let Some((name, image)) = dry_run_target(&self.nodes)
        {
            // A pod that cannot be created is never late.
            self.is_probing = true;
            self.spawn(false, async move {
                match prober.dry_run(&name, &image).await {
                    Some(failure) => Finished::Probe(name, now, failure),
                    None => Finished::NoResult,
                }
            });
        }
    }

    /// Without `starts_pass`, the result waits for the next pass.
    fn spawn(&self, starts_pass: bool, work: impl Future<Output = Finished> + Send + 'static) {
        let finished = self.finished.clone();
        let changed = self.changed.clone();
        let task = async move {
            let result = work.await;
            finished.lock().push(result);
            if starts_pass {
                changed.notify_one();
            }
        };
        self.tasks.spawn_transient_until_cancelled("health", task);
    }
}

/// The measurements of those machines that are measured now.
pub(crate) fn follow_machines(
    mut before: ClusterHealth,
    machines: &[KnownMachine],
    limits: &RolloutSettings,
    now: Duration,
) -> ClusterHealth {
    let mut nodes = ClusterHealth::new();
    for machine in machines.iter().filter(|m| m.takes_part()) {
        let node = before.remove(&machine.name);
        // No check would find that failure again, so it outlasts a restart.
        if !machine.is_measured() && !node.as_ref().is_some_and(NodeHealth::fails_probes) {
            continue;
        }

        let mut node = node.unwrap_or_else(|| NodeHealth::new(now));
        node.ignore(&limits.ignored_checks);
        if machine.observed().is_some_and(|o| o.is_on_trial) {
            node.restart_streaks(now, limits.trial_time());
        }
        nodes.insert(machine.name.clone(), node);
    }
    nodes
}

pub(crate) fn check_interval(nodes: &ClusterHealth, verdict: &Verdict) -> Duration {
    if *verdict == Verdict::Open {
        let interval = Duration::from_secs(nodes.len() as u64 / IDLE_CHECKS_PER_SECOND);
        interval.clamp(CHECK_INTERVAL.get(), CHECK_INTERVAL_MAX)
    } else {
        let seconds = 1 + nodes.len() as u64 / GATE_CHECKS_PER_SECOND;
        CHECK_INTERVAL.get().min(Duration::from_secs(seconds))
    }
}

/// The node and the image. While a gate waits for a probe, no other is due.
pub(crate) fn next_probe(
    nodes: &ClusterHealth,
    late_pods: &BTreeMap<String, Timestamp>,
    now: Duration,
    time: Timestamp,
    verdict: &Verdict,
) -> Option<(String, String)> {
    let all = nodes.iter();
    let usable = all.filter_map(|(name, node)| Some((name, node, node.probe_image()?)));
    for (index, (name, node, image)) in usable.enumerate() {
        let is_due = if let Verdict::Held(Hold::Probing(awaited)) = verdict {
            awaited == name && node.is_probe_due(now, true, None)
        } else {
            // Any node serves to check the scheduler.
            let unscheduled = late_pods.get(UNSCHEDULED).filter(|_| index == 0);
            let since = late_pods.get(name).max(unscheduled);
            let age = since.map(|since| probe_pod::age(*since, time));
            node.is_probe_due(now, false, age)
        };
        if is_due {
            return Some((name.clone(), image.to_owned()));
        }
    }
    None
}

/// The node and the image. `None` while probes fail, as those are repeated anyway.
fn dry_run_target(nodes: &ClusterHealth) -> Option<(String, String)> {
    if nodes.values().any(NodeHealth::fails_probes) {
        return None;
    }
    nodes
        .iter()
        .find_map(|(name, node)| Some((name.clone(), node.probe_image()?.to_owned())))
}

fn network_mode(machine: &KnownMachine) -> Option<&str> {
    let annotations = &machine.node.as_ref()?.metadata.annotations;
    annotations.get(MODE_ANNOTATION).map(String::as_str)
}

async fn ask(client: &Client, node: &str, path: &str) -> NodeAnswer {
    let why = match client.api().get_from_kubelet(node, path).await {
        Ok(body) => {
            return match serde_json::from_slice(&body) {
                Ok(report) => NodeAnswer::Report(report),
                Err(_) => NodeAnswer::Silent("its report cannot be decoded".into()),
            };
        }
        Err(CallError::Unavailable { reason, .. }) => reason,
        Err(error) => error.to_string(),
    };
    NodeAnswer::Silent(format!(
        "the leader does not reach its kubelet, so `exec` and `logs` fail ({why})"
    ))
}
