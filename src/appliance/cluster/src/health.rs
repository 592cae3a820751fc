//! [`NodeHealth`]: what the leader has measured of a node, what follows from it, and when it
//! measures again. Times are those of the leader's monotonic clock, from any start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::LifecycleTimer;
use crate::checks::{CheckFailure, HealthReport};
use crate::untrusted::clean_text;
use kontiki_config::HealthCheck;

/// The time between two checks of a node that works, and of one that does not.
pub const CHECK_INTERVAL: LifecycleTimer = LifecycleTimer::from_secs(20);
const RECHECK_INTERVAL: LifecycleTimer = LifecycleTimer::from_secs(5);
/// A failure shows in conditions when it has lasted this long.
const CONFIRM_TIME: LifecycleTimer = LifecycleTimer::from_secs(20);
/// A result or a status of this age counts as unknown.
pub const STALE_TIME: Duration = Duration::from_secs(90);
/// The least time between two probes that waiting pods cause on a node.
const PROBE_INTERVAL: LifecycleTimer = LifecycleTimer::from_secs(120);
const PROBE_BACKOFF_MAX: LifecycleTimer = LifecycleTimer::from_secs(300);
/// With two peers, one broken node does not make its neighbour fail.
pub const PEERS_MAX: usize = 2;
/// So many pods of each peer are pinged, as a pod may ignore pings.
pub const PODS_PER_PEER_MAX: usize = 3;

/// The nodes that are measured, by name.
pub type ClusterHealth = BTreeMap<String, NodeHealth>;

/// The result of asking a node for its checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeAnswer {
    /// It has run them.
    Report(HealthReport),
    /// Its kubelet was not reached, with this error.
    Silent(String),
}

/// The result of a probe pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// It ran.
    Started,
    /// The node is full or not ready, or a policy has refused the pod.
    Skipped,
    /// It did not run, for this reason.
    Failed(String),
}

/// What the measurements say about a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthState {
    /// All checks pass.
    Passing,
    /// These have failed for some time.
    Failing(Vec<CheckFailure>),
    /// The first answer or the confirmation of a failure is pending. The condition stays as it is,
    /// so that neither a new leader nor a lost packet causes writes.
    Undecided,
    /// The node does not report, and that is ignored.
    NotMeasured,
    /// The last result is too old.
    Stale,
}

/// The consecutive failures of one check.
#[derive(Clone, Debug)]
struct FailureStreak {
    first_at: Duration,
    /// The part of it in which the node was restarting.
    excused: Duration,
    last_at: Duration,
    message: String,
}

impl FailureStreak {
    fn length(&self) -> Duration {
        self.last_at.saturating_sub(self.first_at + self.excused)
    }
}

/// The measurements of one node. Each has the time at which it began.
#[derive(Clone, Debug, Default)]
pub struct NodeHealth {
    added_at: Duration,
    pub(crate) checked_at: Option<Duration>,
    /// `None` unless the last answer was a report.
    pause_image: Option<String>,
    pub(crate) probe: Option<(Duration, ProbeResult)>,
    streaks: BTreeMap<HealthCheck, FailureStreak>,
}

impl NodeHealth {
    /// A node that has not been measured.
    pub fn new(now: Duration) -> NodeHealth {
        NodeHealth {
            added_at: now,
            ..NodeHealth::default()
        }
    }

    /// Records the answer to a request that began `at`.
    pub fn record_answer(&mut self, at: Duration, answer: NodeAnswer) {
        self.checked_at = Some(at);
        self.pause_image = None;
        match answer {
            // Silence says nothing about the other checks.
            NodeAnswer::Silent(why) => self.record_failure(at, HealthCheck::Kubelet, &why),
            NodeAnswer::Report(mut report) => {
                // The leader measures these itself.
                report
                    .failures
                    .retain(|f| !matches!(f.check, HealthCheck::Kubelet | HealthCheck::PodStart));
                self.streaks.retain(|check, _| {
                    *check == HealthCheck::PodStart
                        || report.failures.iter().any(|f| f.check == *check)
                });
                for failure in &report.failures {
                    self.record_failure(at, failure.check, &failure.message);
                }
                self.pause_image = Some(report.pause_image);
            }
        }
    }

    /// Records the result of a probe that began `at`.
    pub fn record_probe(&mut self, at: Duration, result: ProbeResult) {
        if let ProbeResult::Failed(why) = &result {
            self.record_failure(at, HealthCheck::PodStart, why);
        } else {
            self.streaks.remove(&HealthCheck::PodStart);
        }
        self.probe = Some((at, result));
    }

    fn record_failure(&mut self, at: Duration, check: HealthCheck, message: &str) {
        let before = self.streaks.get(&check);
        let streak = FailureStreak {
            first_at: before.map_or(at, |s| s.first_at),
            excused: before.map_or(Duration::ZERO, |s| s.excused),
            last_at: at,
            message: clean_text(message),
        };
        self.streaks.insert(check, streak);
    }

    /// Drops the failures of these checks.
    pub fn ignore(&mut self, checks: &BTreeSet<HealthCheck>) {
        self.streaks.retain(|check, _| !checks.contains(check));
    }

    /// Counts failures from now on, as the node is restarting with a change. That is its own word,
    /// so it excuses no more than the time of a trial.
    pub fn restart_streaks(&mut self, now: Duration, trial_time: Duration) {
        for streak in self.streaks.values_mut() {
            streak.excused = now.saturating_sub(streak.first_at).min(trial_time);
        }
    }

    /// The checks that fail, each with the time for which it has.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (CheckFailure, Duration)> {
        self.streaks.iter().map(|(check, streak)| {
            let failure = CheckFailure {
                check: *check,
                message: streak.message.clone(),
            };
            (failure, streak.length())
        })
    }

    /// Whether the last answer was a report.
    pub(crate) fn has_report(&self) -> bool {
        self.pause_image.is_some()
    }

    /// Whether the last probe has failed.
    pub fn fails_probes(&self) -> bool {
        self.streaks.contains_key(&HealthCheck::PodStart)
    }

    /// Whether others can expect an answer from it. A silent node may be off.
    pub fn may_be_pinged(&self) -> bool {
        self.checked_at.is_none() || self.has_report()
    }

    /// The image for a probe pod; `None` if the node is known to take no pods.
    pub fn probe_image(&self) -> Option<&str> {
        let has_capacity = !self.streaks.contains_key(&HealthCheck::Capacity);
        self.pause_image.as_deref().filter(|_| has_capacity)
    }

    /// What the measurements say.
    pub fn state(&self, now: Duration) -> HealthState {
        let lasting = self
            .failures()
            .filter(|(_, time)| *time >= CONFIRM_TIME.get());
        let confirmed = Vec::from_iter(lasting.map(|(failure, _)| failure));
        if now >= self.checked_at.unwrap_or(self.added_at) + STALE_TIME {
            HealthState::Stale
        } else if !confirmed.is_empty() {
            HealthState::Failing(confirmed)
        } else if self.checked_at.is_none() || !self.streaks.is_empty() {
            HealthState::Undecided
        } else if self.has_report() {
            HealthState::Passing
        } else {
            HealthState::NotMeasured
        }
    }

    /// Whether the node is asked now, if nodes that work are asked at this interval.
    pub fn is_check_due(&self, now: Duration, interval: Duration) -> bool {
        let interval = match self.streaks.is_empty() {
            true => interval,
            false => interval.min(RECHECK_INTERVAL.get()),
        };
        self.checked_at.is_none_or(|at| now >= at + interval)
    }

    /// Whether a probe pod is started now. A gate may await one. `pod_waits_for` is the age of the
    /// youngest pod that is late to start: only a probe shows whether the fault is the pod's own.
    pub fn is_probe_due(
        &self,
        now: Duration,
        is_awaited: bool,
        pod_waits_for: Option<Duration>,
    ) -> bool {
        let delay = match (self.streaks.get(&HealthCheck::PodStart), pod_waits_for) {
            _ if self.probe_image().is_none() => return false,
            (None, _) if is_awaited => Duration::ZERO,
            (Some(_), _) if is_awaited => RECHECK_INTERVAL.get(),
            (Some(streak), _) => streak
                .length()
                .clamp(RECHECK_INTERVAL.get(), PROBE_BACKOFF_MAX.get()),
            (None, Some(age)) => age.max(PROBE_INTERVAL.get()),
            (None, None) => return false,
        };
        self.probe.as_ref().is_none_or(|(at, _)| now >= *at + delay)
    }
}

/// The nodes that a node pings: its successors in a ring of sorted names.
pub fn peers_of<'a>(name: &str, ring: &[&'a str]) -> Vec<&'a str> {
    let (before, after) = ring.split_at(ring.partition_point(|other| *other <= name));
    let others = after.iter().chain(before).filter(|other| **other != name);
    others.take(PEERS_MAX).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn passing() -> NodeHealth {
        let mut node = NodeHealth::default();
        node.record_answer(at(0), NodeAnswer::Report(HealthReport::default()));
        node
    }

    #[test]
    fn only_a_lasting_failure_counts_and_no_result_lasts() {
        assert_eq!(NodeHealth::default().state(at(1)), HealthState::Undecided);
        assert_eq!(NodeHealth::default().state(at(90)), HealthState::Stale);
        let mut node = passing();
        assert_eq!(node.state(at(89)), HealthState::Passing);
        assert_eq!(node.state(at(90)), HealthState::Stale);
        node.record_answer(at(20), NodeAnswer::Silent("refused".into()));
        assert_eq!(node.state(at(60)), HealthState::Undecided);
        node.record_answer(at(60), NodeAnswer::Silent("refused".into()));
        assert!(matches!(node.state(at(60)), HealthState::Failing(_)));
        node.ignore(&[HealthCheck::Kubelet].into());
        assert_eq!(node.state(at(65)), HealthState::NotMeasured);
    }

    #[test]
    fn an_idle_node_gets_no_probe_and_a_stuck_pod_causes_one() {
        let mut node = passing();
        assert!(!node.is_probe_due(at(1000), false, None));
        assert!(node.is_probe_due(at(1000), false, Some(at(60))));
        node.record_probe(at(1000), ProbeResult::Started);
        assert!(!node.is_probe_due(at(9000), false, Some(at(8060))));
        assert!(node.is_probe_due(at(9000), false, Some(at(60))));
        node.record_probe(at(9000), ProbeResult::Failed("no network".into()));
        assert!(node.is_probe_due(at(9060), false, None));
    }

    #[test]
    fn each_node_pings_and_is_pinged_by_at_most_two() {
        for size in [1, 2, 3, 500] {
            let names = Vec::from_iter((0..size).map(|n: usize| format!("n{n:03}")));
            let ring = Vec::from_iter(names.iter().map(String::as_str));
            let pinged = Vec::from_iter(ring.iter().flat_map(|name| peers_of(name, &ring)));
            for name in &ring {
                let pings = pinged.iter().filter(|peer| *peer == name).count();
                assert_eq!(pings, PEERS_MAX.min(size - 1));
                assert!(!peers_of(name, &ring).contains(name));
            }
        }
    }
}
