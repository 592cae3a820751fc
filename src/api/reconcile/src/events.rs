//! [`EventRecorder`]: writes Events about objects, with upstream's reasons and messages.
//!
//! As in client-go's event correlator, a repeated Event raises the count of the existing one, and
//! the Events about one object are limited by a token bucket. Events that follow each other closely
//! are written at the same time, so that they share a TLS record and an entry of the Raft log.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, Reason, Resource, model, object};
use kontiki_base::{Backoff, CancellationToken, Clock, Tasks, error_chain};
use kontiki_json::Value;
use tokio::sync::mpsc;

use crate::api::{CallError, PatchKind};
use crate::client::{Client, NO_SUBRESOURCE};

/// The maximum number of Events that wait to be written: a new leader records one for each node.
/// Further Events are dropped and counted in the log.
const WAITING_EVENTS_MAX: usize = 16_384;
/// The maximum number of concurrent writes of a node's component, which flow control has to queue.
const NODE_WRITES_MAX: usize = 32;
/// The same on a master. It is more than the scheduler's concurrent bindings, which each have an
/// Event.
const MASTER_WRITES_MAX: usize = 512;
/// How long an Event waits for further ones.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// How long the remaining Events may delay the end of their component.
const FLUSH_TIME_MAX: Duration = Duration::from_millis(500);
/// The maximum number of entries in each cache of the writer. At the limit the cache is cleared.
const CACHE_ENTRIES_MAX: usize = 2048;
/// The size of the token bucket: Events that a component may write about one object in a burst.
const BURST_EVENTS_MAX: f64 = 25.0;
/// The time after which the bucket gets one more token.
const REFILL_INTERVAL: Duration = Duration::from_secs(300);
/// Attempts to write an Event while the API is unreachable or overloaded, as in client-go.
const WRITE_ATTEMPTS_MAX: u32 = 12;
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// The namespace of Events about cluster-scoped objects.
const NAMESPACE_DEFAULT: &str = "default";

/// The Events that all recorders of the process have dropped.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The object that an Event is about (`involvedObject`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ObjectRef {
    /// `group/version` of its kind.
    pub api_version: String,
    /// The kind of the object.
    pub kind: &'static str,
    /// The namespace; empty for a cluster-scoped object.
    pub namespace: String,
    /// The name of the object.
    pub name: String,
    /// The uid of the object.
    pub uid: String,
    /// The part of the object, as in `spec.containers{web}`, or empty.
    pub field_path: String,
}

impl ObjectRef {
    /// A reference to an object of this resource.
    pub fn new(resource: &Resource, metadata: &ObjectMeta) -> ObjectRef {
        ObjectRef {
            api_version: resource.api_version(),
            kind: resource.kind,
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
            field_path: String::new(),
        }
    }

    /// A reference to a Node. As in upstream, its uid is its name, by which `kubectl describe node`
    /// selects events.
    pub fn node(name: &str) -> ObjectRef {
        ObjectRef {
            api_version: "v1".to_owned(),
            kind: "Node",
            name: name.to_owned(),
            uid: name.to_owned(),
            ..ObjectRef::default()
        }
    }
}

/// The `type` of an Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    /// Something happened as intended.
    Normal,
    /// Something failed, or may need attention.
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct RecordedEvent {
    involved_object: ObjectRef,
    event_type: EventType,
    reason: String,
    message: String,
    action: String,
}

/// Records the Events of a component. Clones share the same queue; recording never blocks.
#[derive(Clone)]
pub struct EventRecorder {
    queue: mpsc::Sender<(RecordedEvent, Timestamp)>,
    clock: Arc<dyn Clock>,
}

impl std::fmt::Debug for EventRecorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EventRecorder")
    }
}

impl EventRecorder {
    /// Starts a recorder for a component, such as `kubelet`. `host` is the node that it runs on, or
    /// empty.
    pub fn start(
        tasks: &Tasks,
        client: Client,
        component: &'static str,
        host: impl Into<String>,
        clock: Arc<dyn Clock>,
    ) -> EventRecorder {
        let (queue, waiting) = mpsc::channel(WAITING_EVENTS_MAX);
        let writer = EventWriter {
            client,
            component,
            host: host.into(),
            written: HashMap::new(),
            tokens: HashMap::new(),
            serial: 0,
        };
        let stop = tasks.token().clone();
        tasks.spawn(format!("events-{component}"), async move {
            let flush_deadline = async {
                stop.cancelled().await;
                tokio::time::sleep(FLUSH_TIME_MAX).await;
            };
            tokio::select! {
                // The group fails if a task ends before it, also when all recorders are dropped.
                () = writer.run(waiting, &stop) => stop.cancelled().await,
                () = flush_deadline => {}
            }
        });
        EventRecorder { queue, clock }
    }

    /// Records an Event of type `Normal`.
    pub fn normal(&self, about: ObjectRef, reason: &str, message: impl Into<String>) {
        self.record(about, EventType::Normal, reason, message);
    }

    /// Records an Event of type `Warning`.
    pub fn warning(&self, about: ObjectRef, reason: &str, message: impl Into<String>) {
        self.record(about, EventType::Warning, reason, message);
    }

    /// Records an Event of this type.
    pub fn record(
        &self,
        about: ObjectRef,
        event_type: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        self.record_with_action(about, event_type, reason, "", message);
    }

    /// Records an Event with an `action`, such as `Binding`. An empty action is left out.
    pub fn record_with_action(
        &self,
        about: ObjectRef,
        event_type: EventType,
        reason: &str,
        action: &str,
        message: impl Into<String>,
    ) {
        let event = RecordedEvent {
            involved_object: about,
            event_type,
            reason: reason.to_owned(),
            message: message.into(),
            action: action.to_owned(),
        };
        // A closed queue belongs to a component that has stopped.
        if let Err(e @ mpsc::error::TrySendError::Full(_)) =
            self.queue.try_send((event, self.clock.now()))
        {
            count_dropped_event(&e);
        }
    }
}

/// Events are dropped under overload. Logging each of them would add to the load.
fn count_dropped_event(cause: &(dyn std::error::Error + 'static)) {
    let dropped = DROPPED.fetch_add(1, Ordering::Relaxed) + 1;
    if dropped.is_power_of_two() {
        tracing::warn!(error = error_chain(cause), dropped, "events were dropped");
    }
}

/// Whether a later attempt may succeed.
fn is_transient(error: &CallError) -> bool {
    match error {
        CallError::Unavailable { .. } => true,
        CallError::Refused(e) => match e.reason() {
            // Without a delay, it is admission that limits some Events. Further attempts would hold
            // up all others.
            Reason::TooManyRequests => e.0.retry_after_seconds > 0,
            reason => reason == Reason::ServiceUnavailable,
        },
        CallError::Malformed(_) => false,
    }
}

/// Splits a batch into rounds of concurrent writes. A warning keeps its place among the Events
/// about its object, because readers take the newest of them for the cause of a failure.
fn split_into_rounds(
    batch: impl Iterator<Item = (RecordedEvent, Timestamp)>,
) -> Vec<Vec<(RecordedEvent, Timestamp)>> {
    let mut rounds: Vec<Vec<(RecordedEvent, Timestamp)>> = Vec::new();
    // By the object's uid: the round of its last Event, and the position there.
    let mut last: HashMap<String, (usize, usize)> = HashMap::new();
    for (event, at) in batch {
        let uid = event.involved_object.uid.clone();
        let round = last.get(&uid).map_or(0, |&(round, position)| {
            let previous = &rounds[round][position].0;
            let has_warning = [previous, &event]
                .iter()
                .any(|e| e.event_type == EventType::Warning);
            round + usize::from(has_warning && *previous != event)
        });
        rounds.resize_with(rounds.len().max(round + 1), Vec::new);
        last.insert(uid, (round, rounds[round].len()));
        rounds[round].push((event, at));
    }
    rounds
}

struct EventWriter {
    client: Client,
    component: &'static str,
    host: String,
    /// The name and count of the Event with this content.
    written: HashMap<RecordedEvent, (String, u32)>,
    /// By object: the tokens left, and when they were last refilled.
    tokens: HashMap<String, (f64, Timestamp)>,
    /// The suffix of the last Event's name: the time in nanoseconds, incremented if two Events have
    /// the same time.
    serial: i128,
}

impl EventWriter {
    /// Writes batches until the queue is empty and either `stop` is cancelled or no recorder is
    /// left.
    async fn run(
        mut self,
        mut waiting: mpsc::Receiver<(RecordedEvent, Timestamp)>,
        stop: &CancellationToken,
    ) {
        let writes_max = if self.host.is_empty() {
            MASTER_WRITES_MAX
        } else {
            NODE_WRITES_MAX
        };
        loop {
            let first = tokio::select! {
                biased;
                first = waiting.recv() => first,
                () = stop.cancelled() => None,
            };
            let Some(first) = first else { return };
            if waiting.len() < NODE_WRITES_MAX {
                stop.run_until_cancelled(tokio::time::sleep(BATCH_DELAY))
                    .await;
            }
            let more = std::iter::from_fn(|| waiting.try_recv().ok());
            let batch = std::iter::once(first).chain(more).take(writes_max);
            for round in split_into_rounds(batch) {
                self.write(round).await;
            }
        }
    }

    /// Writes Events concurrently. Their names keep their order, and equal ones share a write.
    async fn write(&mut self, batch: Vec<(RecordedEvent, Timestamp)>) {
        let mut writes: Vec<(RecordedEvent, EventWrite)> = Vec::new();
        let mut positions: HashMap<&RecordedEvent, usize> = HashMap::new();
        for (event, at) in &batch {
            if !self.try_acquire_token(&event.involved_object, *at) {
                continue;
            }
            let position = *positions.entry(event).or_insert(writes.len());
            match writes.get_mut(position) {
                Some((_, write)) => write.repeat(*at),
                None => writes.push((event.clone(), self.plan(event, *at))),
            }
        }
        let results = join_all(writes.iter().map(|(_, w)| w.execute(&self.client))).await;
        if self.written.len() + writes.len() > CACHE_ENTRIES_MAX {
            self.written.clear();
        }
        for ((event, _), result) in writes.into_iter().zip(results) {
            match result {
                Ok(written) => drop(self.written.insert(event, written)),
                Err(e) if is_transient(&e) => count_dropped_event(&e),
                // Events in a namespace that is being deleted are refused, for example. They are
                // not worth a warning.
                Err(e) => tracing::debug!(
                    error = error_chain(&e),
                    reason = event.reason,
                    "an event was not written"
                ),
            }
        }
    }

    fn try_acquire_token(&mut self, about: &ObjectRef, now: Timestamp) -> bool {
        if self.tokens.len() >= CACHE_ENTRIES_MAX {
            self.tokens.clear();
        }
        let key = format!(
            "{}/{}/{}/{}",
            about.kind, about.namespace, about.name, about.uid
        );
        let (tokens_left, refilled_at) = self.tokens.entry(key).or_insert((BURST_EVENTS_MAX, now));
        let refilled =
            now.duration_since(*refilled_at).as_secs_f64().max(0.0) / REFILL_INTERVAL.as_secs_f64();
        *tokens_left = (*tokens_left + refilled).min(BURST_EVENTS_MAX);
        *refilled_at = now;
        if *tokens_left < 1.0 {
            let object = &about.name;
            tracing::debug!(
                object,
                "dropped an event: rate limit for the object exceeded"
            );
            return false;
        }
        *tokens_left -= 1.0;
        true
    }

    fn plan(&mut self, event: &RecordedEvent, now: Timestamp) -> EventWrite {
        self.serial = (self.serial + 1).max(now.as_nanosecond());
        let namespace = Some(event.involved_object.namespace.as_str()).filter(|n| !n.is_empty());
        let namespace = namespace.unwrap_or(NAMESPACE_DEFAULT);
        let name = format!("{}.{:x}", event.involved_object.name, self.serial);
        let object = event_object(event, (namespace, &name), self.component, &self.host, now);
        EventWrite {
            existing: self.written.get(event).cloned(),
            namespace: namespace.to_owned(),
            name,
            occurrences: 1,
            object,
        }
    }
}

/// The write of an Event: it increments the count of an existing Event, or creates a new Event.
struct EventWrite {
    /// The name and count of the Event with the same content.
    existing: Option<(String, u32)>,
    namespace: String,
    name: String,
    /// How often the Event has occurred since its last write.
    occurrences: u32,
    object: Value,
}

impl EventWrite {
    fn repeat(&mut self, at: Timestamp) {
        self.occurrences += 1;
        let changes = model!(core_v1::Event, {
            "count": self.occurrences, "lastTimestamp": object::time_text(at),
        });
        for (field, value) in changes.as_object().into_iter().flatten() {
            self.object[field.as_str()] = value.clone();
        }
    }

    /// Returns the name and count of the written Event.
    async fn execute(&self, client: &Client) -> Result<(String, u32), CallError> {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        let mut attempt = 1;
        loop {
            match self.try_execute(client).await {
                // The response to an earlier attempt was lost.
                Err(e) if e.is_already_exists() && attempt > 1 => {
                    return Ok((self.name.clone(), self.occurrences));
                }
                Err(e) if is_transient(&e) && attempt < WRITE_ATTEMPTS_MAX => {
                    tokio::time::sleep(backoff.next_delay()).await;
                    attempt += 1;
                }
                result => return result,
            }
        }
    }

    async fn try_execute(&self, client: &Client) -> Result<(String, u32), CallError> {
        let resource = known::events();
        if let Some((name, count)) = &self.existing {
            let count = count + self.occurrences;
            let patch = model!(core_v1::Event, {
                "count": count, "lastTimestamp": self.object["lastTimestamp"],
            });
            let key = (self.namespace.as_str(), name.as_str());
            match client
                .patch(resource, key, NO_SUBRESOURCE, PatchKind::Merge, &patch)
                .await
            {
                // The Event has expired.
                Err(e) if e.is_not_found() => {}
                result => return result.map(|_| (name.clone(), count)),
            }
        }
        client
            .create(resource, &self.namespace, &self.object)
            .await?;
        Ok((self.name.clone(), self.occurrences))
    }
}

fn event_object(
    event: &RecordedEvent,
    (namespace, name): (&str, &str),
    component: &str,
    host: &str,
    now: Timestamp,
) -> Value {
    let about = &event.involved_object;
    let non_empty = |text| Some(text).filter(|t: &&str| !t.is_empty());
    model!(core_v1::Event, {
        "apiVersion": "v1", "kind": "Event",
        "involvedObject": {
            "apiVersion": about.api_version, "kind": about.kind, "name": about.name,
            "uid": about.uid, "namespace"?: non_empty(&about.namespace),
            "fieldPath"?: non_empty(&about.field_path),
        },
        "reason": event.reason, "message": event.message, "type": event.event_type.as_str(),
        "source": {"component": component, "host"?: non_empty(host)}, "count": 1,
        "firstTimestamp": object::time_text(now), "lastTimestamp": object::time_text(now),
        "reportingComponent": component, "reportingInstance": host,
        "action"?: non_empty(&event.action), "metadata": {"namespace": namespace, "name": name},
    })
}

#[cfg(test)]
mod tests {
    use kontiki_base::FakeClock;
    use kontiki_json::json;

    use super::*;
    use crate::fake::FakeApi;

    fn pod_ref(name: &str) -> ObjectRef {
        let m = ObjectMeta {
            namespace: "ns".into(),
            name: name.into(),
            uid: "u".into(),
            ..ObjectMeta::default()
        };
        ObjectRef::new(known::pods(), &m)
    }

    fn start_recorder() -> (FakeApi, Tasks, EventRecorder, FakeClock) {
        let clock = FakeClock::at(Timestamp::from_second(1_000_000).expect("in range"));
        let (fake, tasks) = (FakeApi::new(Arc::new(clock.clone())), Tasks::default());
        let client = Client::new(fake.api(), "test");
        let recorder =
            EventRecorder::start(&tasks, client, "tester", "host", Arc::new(clock.clone()));
        (fake, tasks, recorder, clock)
    }

    #[tokio::test]
    async fn repeated_events_are_counted_in_one_object() {
        let (fake, tasks, recorder, clock) = start_recorder();
        recorder.warning(pod_ref("a"), "Failed", "no");
        recorder.warning(pod_ref("a"), "Failed", "no");
        let r = known::events();
        fake.wait_for(r, "counted", |e| e.len() == 1 && e[0]["count"] == 2)
            .await;
        assert_eq!(fake.requests().len(), 1, "both share a write");
        recorder.warning(pod_ref("a"), "Failed", "no");
        fake.wait_for(r, "counted again", |e| e.len() == 1 && e[0]["count"] == 3)
            .await;
        clock.advance(Duration::from_millis(1));
        recorder.normal(pod_ref("a"), "Pulled", "yes");
        fake.wait_for(r, "written", |e| e.len() == 2).await;
        let e = &fake.objects(r)[0];
        assert_eq!(
            (&e["involvedObject"]["name"], &e["source"]["component"]),
            (&json!("a"), &json!("tester"))
        );
        tasks.stop().await;
    }

    #[tokio::test]
    async fn events_about_one_object_are_limited() {
        let (fake, tasks, recorder, clock) = start_recorder();
        for i in 0..40 {
            clock.advance(Duration::from_millis(1));
            recorder.normal(pod_ref("a"), "Said", format!("{i}"));
        }
        recorder.normal(pod_ref("b"), "Said", "last");
        fake.wait_for(known::events(), "written", |e| {
            e.iter().any(|e| e["message"] == "last")
        })
        .await;
        assert_eq!(fake.objects(known::events()).len(), 26);
        tasks.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_for_each_of_5000_nodes_outlasts_an_overloaded_master() {
        let (fake, tasks, recorder, clock) = start_recorder();
        let recorded_at = object::time_text(clock.now());
        let overloaded = kontiki_api::ApiError::too_many_requests("later", 1);
        fake.fail_when(move |_| Some(CallError::Refused(overloaded.clone())));
        for i in 0..5000 {
            recorder.normal(ObjectRef::node(&format!("n{i}")), "RegisteredNode", "");
        }
        tokio::time::sleep(Duration::from_secs(15)).await;
        clock.advance(Duration::from_secs(15));
        fake.fail_when(|_| None);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let events = fake.objects(known::events());
        assert_eq!(events.len(), 5000);
        assert!(events.iter().all(|e| e["firstTimestamp"] == recorded_at));
        tasks.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_that_admission_limits_does_not_delay_later_ones() {
        let (fake, tasks, recorder, _) = start_recorder();
        let limited = CallError::Refused(kontiki_api::ApiError::too_many_requests("limited", 0));
        fake.fail_when(move |request| (request.namespace == "ns").then(|| limited.clone()));
        for about in [pod_ref("a"), ObjectRef::node("n")] {
            recorder.normal(about, "Said", "");
            tokio::time::sleep(BATCH_DELAY * 2).await;
        }
        assert_eq!(fake.objects(known::events()).len(), 1);
        tasks.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_component_that_stops_writes_its_last_events_together() {
        let (fake, tasks, recorder, _) = start_recorder();
        fake.set_latency(FLUSH_TIME_MAX * 2 / 3);
        for reason in ["Pulled", "Created", "Started"] {
            recorder.normal(pod_ref("a"), reason, "");
        }
        tasks.stop().await;
        let events = fake.objects(known::events());
        let reasons = Vec::from_iter(events.iter().map(|e| e["reason"].clone()));
        assert_eq!(reasons, ["Pulled", "Created", "Started"]);
    }

    #[test]
    fn a_warning_is_written_after_earlier_events_about_its_object_and_before_later_ones() {
        let event = |text: &str| {
            let (node, reason) = text.split_at(1);
            let event_type = if reason == "Failed" {
                EventType::Warning
            } else {
                EventType::Normal
            };
            let event = RecordedEvent {
                involved_object: ObjectRef::node(node),
                event_type,
                reason: reason.into(),
                message: text.into(),
                action: String::new(),
            };
            (event, Timestamp::UNIX_EPOCH)
        };
        let batch = [
            "aPulled", "aCreated", "aFailed", "aFailed", "bFailed", "aPulled",
        ];
        let rounds = split_into_rounds(batch.into_iter().map(event));
        let rounds = rounds
            .iter()
            .map(|round| Vec::from_iter(round.iter().map(|(e, _)| &*e.message)).join(" "));
        assert_eq!(
            Vec::from_iter(rounds),
            ["aPulled aCreated bFailed", "aFailed aFailed", "aPulled"]
        );
    }
}
