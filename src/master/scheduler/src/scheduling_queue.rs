//! [`SchedulingQueue`]: the pods that wait for a node. Active pods are ordered by priority and
//! waiting time, failed pods wait for their backoff, and unschedulable pods wait for an event that
//! may make them schedulable. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster_event::ClusterEvent;
use crate::plugins::Plugin;
use crate::pod::Pod;

/// The backoff after the first failure. It doubles with each further one.
pub const BACKOFF_INITIAL: Duration = Duration::from_secs(1);
/// The longest backoff.
pub const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Unschedulable pods are retried after this time even without an event (upstream's
/// `podMaxInUnschedulablePodsDuration`).
pub const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The maximum number of events kept for pods that are being scheduled or bound. A pod that has
/// missed older events is retried.
const EVENTS_MAX: usize = 10_000;

/// The sort key of active pods: priority, start of the wait, creation time, serial number.
type ActiveKey = (Reverse<i32>, Instant, Option<String>, u64);

#[derive(Clone, Debug)]
enum QueuePosition {
    Active(ActiveKey),
    /// The pod waits until this time.
    Backoff(Instant),
    /// The pod waits until this time, after an error that is unrelated to the pod.
    ErrorBackoff(Instant),
    /// The pod waits for an event since this time. These plugins have rejected it.
    Unschedulable(Instant, BTreeSet<Plugin>),
    /// The pod is being scheduled or bound. Cluster events are numbered, and this is the number of
    /// the first one after the attempt began. If the attempt fails, the events from there on decide
    /// whether the pod is retried.
    InFlight(u64),
}

#[derive(Debug)]
struct QueuedPod {
    pod: Arc<Pod>,
    /// The number of attempts that found no node.
    failures: u32,
    /// The number of consecutive errors.
    errors: u32,
    position: QueuePosition,
    history: AttemptHistory,
}

/// How long and how often the scheduler has tried to place a pod.
#[derive(Clone, Copy, Debug)]
pub struct AttemptHistory {
    /// When the pod entered the queue.
    pub queued_at: Instant,
    /// The number of attempts, with the one in flight.
    pub attempts: u32,
}

/// The number of pods in each part of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingPodCounts {
    /// Pods that are ready for an attempt.
    pub active: usize,
    /// Pods that wait for the end of their backoff.
    pub backoff: usize,
    /// Pods that wait for a change in the cluster.
    pub unschedulable: usize,
}

/// The pods without a node. The current time is passed in by the caller.
#[derive(Debug, Default)]
pub struct SchedulingQueue {
    /// The pods by serial number. Each uid has one serial number, which `serials` records and the
    /// sets below hold.
    pods: HashMap<u64, QueuedPod>,
    serials: HashMap<String, u64>,
    last_serial: u64,
    active: BTreeSet<ActiveKey>,
    backoff: BTreeSet<(Instant, u64)>,
    error_backoff: BTreeSet<(Instant, u64)>,
    unschedulable: BTreeSet<(Instant, u64)>,
    /// Unschedulable pods by the plugins that have rejected them.
    rejected_by_plugin: BTreeMap<Plugin, BTreeSet<u64>>,
    /// The pods that are being scheduled or bound: the event number of `InFlight`, and the serial
    /// number.
    in_flight: BTreeSet<(u64, u64)>,
    /// The latest events, as far as a pod in flight may need them.
    events: VecDeque<ClusterEvent>,
    /// The number of the event after the last.
    next_event_number: u64,
}

impl SchedulingQueue {
    /// Adds or updates a pod without a node. An unschedulable pod is only retried if its spec or
    /// labels have changed.
    pub fn update(&mut self, pod: Arc<Pod>, now: Instant) {
        let Some(serial) = self.serials.get(&pod.metadata.uid).copied() else {
            self.last_serial += 1;
            self.serials
                .insert(pod.metadata.uid.clone(), self.last_serial);
            let key = active_key(&pod, now, self.last_serial);
            let queued = QueuedPod {
                pod,
                failures: 0,
                errors: 0,
                position: QueuePosition::Active(key.clone()),
                history: AttemptHistory {
                    queued_at: now,
                    attempts: 0,
                },
            };
            self.pods.insert(self.last_serial, queued);
            self.active.insert(key);
            return;
        };
        let Some(queued) = self.pods.get_mut(&serial) else {
            return;
        };
        let old = std::mem::replace(&mut queued.pod, pod.clone());
        if old.spec == pod.spec && old.metadata.labels == pod.metadata.labels {
            return;
        }
        match queued.position.clone() {
            QueuePosition::Active(key) => {
                let key = active_key(&pod, key.1, serial);
                self.move_to(serial, QueuePosition::Active(key));
            }
            QueuePosition::Unschedulable(since, _) => self.retry(serial, since, now),
            // The running attempt uses the old spec. Event number 0 counts as a missed event, so
            // the pod is retried afterwards.
            QueuePosition::InFlight(_) => self.move_to(serial, QueuePosition::InFlight(0)),
            QueuePosition::Backoff(_) | QueuePosition::ErrorBackoff(_) => {}
        }
    }

    /// Removes a pod that is assigned or deleted.
    pub fn remove(&mut self, uid: &str) {
        if let Some(serial) = self.serials.remove(uid) {
            self.remove_from_sub_queue(serial);
            self.pods.remove(&serial);
            self.drop_unneeded_events();
        }
    }

    /// Whether the pod is known: neither assigned nor deleted.
    pub fn contains(&self, uid: &str) -> bool {
        self.serials.contains_key(uid)
    }

    /// The next pod to schedule. The caller must call [`SchedulingQueue::requeue`] or
    /// [`SchedulingQueue::remove`] for it.
    pub fn pop(&mut self, now: Instant) -> Option<Arc<Pod>> {
        for serial in self.expired_serials(now) {
            self.activate(serial, now);
        }
        let next = self.active.first().map(|key| key.3);
        // While no pod is active, pods do not have to wait for the end of their backoff.
        let serial = next.or_else(|| self.backoff.first().map(|(_, serial)| *serial))?;
        // Event numbers start at 1, so that 0 can stand for a missed event.
        self.next_event_number = self.next_event_number.max(1);
        self.move_to(serial, QueuePosition::InFlight(self.next_event_number));
        let queued = self.pods.get_mut(&serial)?;
        queued.history.attempts = queued.history.attempts.saturating_add(1);
        Some(queued.pod.clone())
    }

    /// The history of a pod that is in the queue or in flight.
    pub fn history(&self, uid: &str) -> Option<AttemptHistory> {
        Some(self.pods.get(self.serials.get(uid)?)?.history)
    }

    /// The pods whose backoff or time-out has ended.
    fn expired_serials(&self, now: Instant) -> Vec<u64> {
        let ended = |set: &BTreeSet<(Instant, u64)>, delay: Duration| -> Vec<u64> {
            let ended = set.iter().take_while(|(since, _)| *since + delay <= now);
            ended.map(|(_, serial)| *serial).collect()
        };
        let mut serials = ended(&self.backoff, Duration::ZERO);
        serials.extend(ended(&self.error_backoff, Duration::ZERO));
        serials.extend(ended(&self.unschedulable, UNSCHEDULABLE_TIMEOUT));
        serials
    }

    /// Requeues a pod that was not bound. `plugins` are the plugins that rejected it; empty if it
    /// failed because of an error.
    pub fn requeue(&mut self, uid: &str, plugins: BTreeSet<Plugin>, now: Instant) {
        let Some(serial) = self.serials.get(uid).copied() else {
            return;
        };
        let Some(queued) = self.pods.get_mut(&serial) else {
            return;
        };
        let QueuePosition::InFlight(since) = queued.position else {
            return;
        };
        if plugins.is_empty() {
            queued.errors += 1;
            let due = now + backoff(queued.errors);
            self.move_to(serial, QueuePosition::ErrorBackoff(due));
        } else {
            queued.failures += 1;
            queued.errors = 0;
            let (pod, due) = (queued.pod.clone(), now + backoff(queued.failures));
            let may_become_schedulable = self.missed_events(since).is_none_or(|mut events| {
                events.any(|e| plugins.iter().any(|p| p.may_become_schedulable(&pod, e)))
            });
            let position = if may_become_schedulable {
                QueuePosition::Backoff(due)
            } else {
                QueuePosition::Unschedulable(now, plugins)
            };
            self.move_to(serial, position);
        }
        self.drop_unneeded_events();
    }

    /// The events since a number. `None` if some of them are no longer known.
    fn missed_events(&self, since: u64) -> Option<impl Iterator<Item = &ClusterEvent>> {
        let missed = usize::try_from(self.next_event_number - since).unwrap_or(usize::MAX);
        let skipped = self.events.len().checked_sub(missed)?;
        Some(self.events.iter().skip(skipped))
    }

    /// Retries the unschedulable pods that an event may help, after their backoff.
    pub fn retry_on_event(&mut self, event: ClusterEvent, now: Instant) {
        let mut helped = BTreeSet::new();
        for (plugin, serials) in self
            .rejected_by_plugin
            .iter()
            .filter(|(p, _)| p.is_relevant_event(&event))
        {
            let pods = serials.iter().filter_map(|s| Some((s, self.pods.get(s)?)));
            let pods = pods.filter(|(_, q)| plugin.may_become_schedulable(&q.pod, &event));
            helped.extend(pods.map(|(serial, _)| *serial));
        }
        for serial in helped {
            self.retry_unschedulable(serial, now);
        }
        if !self.in_flight.is_empty() {
            self.next_event_number += 1;
            self.events.push_back(event);
            if self.events.len() > EVENTS_MAX {
                self.events.pop_front();
            }
        }
    }

    /// Retries a pod if it is unschedulable.
    pub fn retry_pod(&mut self, uid: &str, now: Instant) {
        if let Some(serial) = self.serials.get(uid).copied() {
            self.retry_unschedulable(serial, now);
        }
    }

    fn retry_unschedulable(&mut self, serial: u64, now: Instant) {
        let position = self.pods.get(&serial).map(|q| &q.position);
        if let Some(QueuePosition::Unschedulable(since, _)) = position {
            self.retry(serial, *since, now);
        }
    }

    /// When the next pod becomes active without an event.
    pub fn next_retry_time(&self) -> Option<Instant> {
        let first = |set: &BTreeSet<(Instant, u64)>| set.first().map(|(at, _)| *at);
        let timeout = first(&self.unschedulable).map(|since| since + UNSCHEDULABLE_TIMEOUT);
        let backoff = first(&self.backoff)
            .into_iter()
            .chain(first(&self.error_backoff));
        backoff.chain(timeout).min()
    }

    /// The numbers of active, backing off and unschedulable pods.
    pub fn pending_pods(&self) -> PendingPodCounts {
        PendingPodCounts {
            active: self.active.len(),
            backoff: self.backoff.len() + self.error_backoff.len(),
            unschedulable: self.unschedulable.len(),
        }
    }

    fn retry(&mut self, serial: u64, since: Instant, now: Instant) {
        let failures = self.pods.get(&serial).map_or(0, |q| q.failures);
        let due = since + backoff(failures);
        if due <= now {
            self.activate(serial, now);
        } else {
            self.move_to(serial, QueuePosition::Backoff(due));
        }
    }

    fn activate(&mut self, serial: u64, now: Instant) {
        if let Some(queued) = self.pods.get(&serial) {
            let key = active_key(&queued.pod, now, serial);
            self.move_to(serial, QueuePosition::Active(key));
        }
    }

    /// Drops the events that no pod in flight needs.
    fn drop_unneeded_events(&mut self) {
        let needed = self
            .in_flight
            .first()
            .map(|(since, _)| self.next_event_number - since);
        let needed = usize::try_from(needed.unwrap_or(0)).unwrap_or(usize::MAX);
        let unneeded = self.events.len().saturating_sub(needed);
        self.events.drain(..unneeded);
    }

    fn move_to(&mut self, serial: u64, position: QueuePosition) {
        self.remove_from_sub_queue(serial);
        let Some(queued) = self.pods.get_mut(&serial) else {
            return;
        };
        match &position {
            QueuePosition::Active(key) => {
                self.active.insert(key.clone());
            }
            QueuePosition::Backoff(due) => {
                self.backoff.insert((*due, serial));
            }
            QueuePosition::ErrorBackoff(due) => {
                self.error_backoff.insert((*due, serial));
            }
            QueuePosition::Unschedulable(since, plugins) => {
                self.unschedulable.insert((*since, serial));
                for p in plugins {
                    self.rejected_by_plugin
                        .entry(*p)
                        .or_default()
                        .insert(serial);
                }
            }
            QueuePosition::InFlight(since) => {
                self.in_flight.insert((*since, serial));
            }
        }
        queued.position = position;
    }

    /// Removes a pod from the sub-queue that it is in.
    fn remove_from_sub_queue(&mut self, serial: u64) {
        match self.pods.get(&serial).map(|q| &q.position) {
            None => {}
            Some(QueuePosition::Active(key)) => {
                self.active.remove(key);
            }
            Some(QueuePosition::Backoff(due)) => {
                self.backoff.remove(&(*due, serial));
            }
            Some(QueuePosition::ErrorBackoff(due)) => {
                self.error_backoff.remove(&(*due, serial));
            }
            Some(QueuePosition::Unschedulable(since, plugins)) => {
                self.unschedulable.remove(&(*since, serial));
                for p in plugins {
                    if let Some(serials) = self.rejected_by_plugin.get_mut(p) {
                        serials.remove(&serial);
                    }
                }
            }
            Some(QueuePosition::InFlight(since)) => {
                self.in_flight.remove(&(*since, serial));
            }
        }
    }
}

fn active_key(pod: &Pod, since: Instant, serial: u64) -> ActiveKey {
    let created = pod.metadata.creation_timestamp.clone();
    (Reverse(pod.spec.priority), since, created, serial)
}

fn backoff(failures: u32) -> Duration {
    let doubled = 1_u32.checked_shl(failures.saturating_sub(1));
    let delay = BACKOFF_INITIAL.saturating_mul(doubled.unwrap_or(u32::MAX));
    delay.min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, priority: i32, created: &str) -> Arc<Pod> {
        let mut p = Pod::default();
        p.metadata.uid = uid.into();
        p.metadata.creation_timestamp = Some(created.into());
        Arc::make_mut(&mut p.spec).priority = priority;
        Arc::new(p)
    }

    fn pop(q: &mut SchedulingQueue, now: Instant) -> Option<String> {
        q.pop(now).map(|p| p.metadata.uid.clone())
    }

    #[test]
    fn pods_are_ordered_by_priority_and_age() {
        let (mut q, now) = (SchedulingQueue::default(), Instant::now());
        for (uid, priority, created) in [
            ("young", 0, "2"),
            ("old", 0, "1"),
            ("important", 9, "3"),
            ("gone", 99, "0"),
        ] {
            q.update(pod(uid, priority, created), now);
        }
        q.remove("gone");
        assert_eq!(
            std::array::from_fn(|_| pop(&mut q, now)),
            ["important", "old", "young"].map(|s| Some(s.to_owned()))
        );
        assert_eq!(pop(&mut q, now), None);
    }

    fn pod_removed_event() -> ClusterEvent {
        ClusterEvent::PodRemoved(pod("other", 0, "0"))
    }

    fn pod_assigned_event() -> ClusterEvent {
        ClusterEvent::PodAssigned(pod("other", 0, "0"))
    }

    #[test]
    fn an_unschedulable_pod_waits_for_a_helpful_event() {
        let (mut q, start) = (SchedulingQueue::default(), Instant::now());
        let fit: BTreeSet<Plugin> = [Plugin::NodeResourcesFit].into();
        q.update(pod("p", 0, "1"), start);
        pop(&mut q, start);
        q.requeue("p", fit.clone(), start);
        let later = start + Duration::from_secs(60);
        q.retry_on_event(pod_assigned_event(), later);
        assert_eq!(pop(&mut q, later), None, "the event does not help");
        q.retry_on_event(pod_removed_event(), later);
        assert_eq!(pop(&mut q, later).as_deref(), Some("p"));
        q.requeue("p", fit, later);
        assert_eq!(q.next_retry_time(), Some(later + UNSCHEDULABLE_TIMEOUT));
        assert!(
            pop(&mut q, later + UNSCHEDULABLE_TIMEOUT).is_some(),
            "the pod is retried without an event"
        );
    }

    #[test]
    fn other_pods_come_before_those_in_backoff() {
        let (mut q, now) = (SchedulingQueue::default(), Instant::now());
        for _ in 0..2 {
            q.update(pod("p", 9, "1"), now);
            assert_eq!(pop(&mut q, now).as_deref(), Some("p"));
            q.requeue("p", [Plugin::NodeResourcesFit].into(), now);
            q.retry_on_event(pod_removed_event(), now);
        }
        assert_eq!(q.next_retry_time(), Some(now + BACKOFF_INITIAL * 2));
        q.update(pod("new", 0, "2"), now);
        assert_eq!(pop(&mut q, now).as_deref(), Some("new"));
        assert_eq!(
            pop(&mut q, now).as_deref(),
            Some("p"),
            "nothing else is active"
        );
        q.requeue("p", BTreeSet::new(), now);
        assert_eq!(
            pop(&mut q, now),
            None,
            "the pod waits for its backoff after an error"
        );
        assert!(pop(&mut q, now + BACKOFF_INITIAL).is_some());
    }

    #[test]
    fn events_during_a_scheduling_attempt_count() {
        let (mut q, now) = (SchedulingQueue::default(), Instant::now());
        let fit: BTreeSet<Plugin> = [Plugin::NodeResourcesFit].into();
        for uid in ["a", "b", "c"] {
            q.update(pod(uid, 0, uid), now);
        }
        pop(&mut q, now);
        q.retry_on_event(pod_removed_event(), now);
        pop(&mut q, now);
        q.retry_on_event(pod_assigned_event(), now);
        q.requeue("a", fit.clone(), now);
        q.requeue("b", fit.clone(), now);
        assert_eq!(
            q.pending_pods(),
            PendingPodCounts {
                active: 1,
                backoff: 1,
                unschedulable: 1
            },
            "the event was before b was popped"
        );
        assert!(q.events.is_empty(), "no pod in flight needs them");
        assert_eq!(pop(&mut q, now).as_deref(), Some("c"));
        for _ in 0..=EVENTS_MAX {
            q.retry_on_event(pod_assigned_event(), now);
        }
        assert_eq!(q.events.len(), EVENTS_MAX);
        q.requeue("c", fit, now);
        assert_eq!(
            q.pending_pods(),
            PendingPodCounts {
                active: 0,
                backoff: 2,
                unschedulable: 1
            },
            "an event was missed"
        );
    }

    #[test]
    fn an_unschedulable_pod_is_retried_when_its_spec_changes() {
        let (mut q, now) = (SchedulingQueue::default(), Instant::now());
        q.update(pod("p", 0, "1"), now);
        pop(&mut q, now);
        q.requeue("p", [Plugin::NodeAffinity].into(), now);
        let later = now + BACKOFF_MAX;
        q.update(pod("p", 0, "1"), later);
        assert_eq!(pop(&mut q, later), None);
        q.update(pod("p", 1, "1"), later);
        assert!(pop(&mut q, later).is_some());
        q.update(pod("p", 2, "1"), later);
        q.requeue("p", [Plugin::NodeAffinity].into(), later);
        assert_eq!(
            q.pending_pods(),
            PendingPodCounts {
                active: 0,
                backoff: 1,
                unschedulable: 0
            },
            "the pod has changed during the attempt"
        );
    }

    #[test]
    fn the_backoff_doubles_up_to_its_limit() {
        assert_eq!(
            [1, 2, 3, 4, 5, 40].map(|n| backoff(n).as_secs()),
            [1, 2, 4, 8, 10, 10]
        );
    }
}
