//! [`EventRecorder`]: writes Events about objects, with upstream's reasons and messages.
//!
//! As in client-go's event correlator, a repeated Event raises the count of the existing one, and
//! the Events about one object are limited by a token bucket.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, Resource, object};
use kontiki_base::{Clock, Tasks, error_chain};
use kontiki_json::{Value, json};
use tokio::sync::mpsc;

use crate::api::{CallError, PatchKind};
use crate::client::{Client, NO_SUBRESOURCE};

/// The maximum number of Events that wait to be written. Further Events are dropped and counted in
/// the log.
const WAITING_EVENTS_MAX: usize = 1000;
/// The maximum number of concurrent writes of a component's Events.
const WRITES_MAX: usize = 32;
/// The maximum number of entries in each cache of the writer. At the limit the cache is cleared.
const CACHE_ENTRIES_MAX: usize = 2048;
/// The size of the token bucket: Events that a component may write about one object in a burst.
const BURST_EVENTS_MAX: f64 = 25.0;
/// The time after which the bucket gets one more token.
const REFILL_INTERVAL: Duration = Duration::from_secs(300);
/// Attempts to write an Event while the API cannot be reached.
const WRITE_ATTEMPTS_MAX: u32 = 3;
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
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
#[derive(Clone, Debug)]
pub struct EventRecorder(mpsc::Sender<RecordedEvent>);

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
        let (sender, mut waiting) = mpsc::channel::<RecordedEvent>(WAITING_EVENTS_MAX);
        let mut writer = EventWriter {
            client,
            component,
            host: host.into(),
            clock,
            written: HashMap::new(),
            tokens: HashMap::new(),
            serial: 0,
        };
        tasks.spawn_until_cancelled(format!("events-{component}"), async move {
            let mut events = Vec::new();
            while waiting.recv_many(&mut events, WRITES_MAX).await > 0 {
                writer.write(std::mem::take(&mut events)).await;
            }
            // All recorders have been dropped. The task waits for the end of its group, because
            // the group fails if a supervised task exits earlier.
            std::future::pending::<()>().await;
        });
        EventRecorder(sender)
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
        if let Err(e) = self.0.try_send(event) {
            // Events are dropped under overload. Logging each of them would add to the load.
            let dropped = DROPPED.fetch_add(1, Ordering::Relaxed) + 1;
            if dropped.is_power_of_two() {
                tracing::warn!(error = error_chain(&e), dropped, "events were dropped");
            }
        }
    }
}

struct EventWriter {
    client: Client,
    component: &'static str,
    host: String,
    clock: Arc<dyn Clock>,
    /// The name and count of the Event with this content.
    written: HashMap<RecordedEvent, (String, u32)>,
    /// By object: the tokens left, and when they were last refilled.
    tokens: HashMap<String, (f64, Timestamp)>,
    /// The suffix of the last Event's name: the time in nanoseconds, incremented if two Events have
    /// the same time.
    serial: i128,
}

impl EventWriter {
    /// Writes Events about different objects concurrently, and Events about the same object in
    /// order.
    async fn write(&mut self, mut waiting: Vec<RecordedEvent>) {
        let now = self.clock.now();
        waiting.retain(|event| self.try_acquire_token(&event.involved_object, now));
        while !waiting.is_empty() {
            let mut objects = HashSet::new();
            let (events, later): (Vec<_>, Vec<_>) = waiting
                .into_iter()
                .partition(|event| objects.insert(event.involved_object.clone()));
            let writes: Vec<EventWrite> = events.iter().map(|e| self.plan(e, now)).collect();
            let results = join_all(writes.iter().map(|w| w.execute(&self.client))).await;
            if self.written.len() + events.len() > CACHE_ENTRIES_MAX {
                self.written.clear();
            }
            for (event, result) in events.into_iter().zip(results) {
                match result {
                    Ok(written) => drop(self.written.insert(event, written)),
                    // Events in a namespace that is being deleted are refused, for example. They
                    // are not worth a warning.
                    Err(e) => tracing::debug!(
                        error = error_chain(&e),
                        reason = event.reason,
                        "an event was not written"
                    ),
                }
            }
            waiting = later;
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
        let mut object = event_object(event, self.component, &self.host, now);
        object["metadata"] = json!({"namespace": namespace, "name": name});
        EventWrite {
            existing: self.written.get(event).cloned(),
            namespace: namespace.to_owned(),
            name,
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
    object: Value,
}

impl EventWrite {
    /// Returns the name and count of the written Event.
    async fn execute(&self, client: &Client) -> Result<(String, u32), CallError> {
        let mut attempt = 1;
        loop {
            match self.try_execute(client).await {
                Err(CallError::Unavailable { .. }) if attempt < WRITE_ATTEMPTS_MAX => {
                    tokio::time::sleep(WRITE_RETRY_DELAY).await;
                    attempt += 1;
                }
                result => return result,
            }
        }
    }

    async fn try_execute(&self, client: &Client) -> Result<(String, u32), CallError> {
        let resource = known::events();
        if let Some((name, count)) = &self.existing {
            let patch = json!({"count": count + 1, "lastTimestamp": self.object["lastTimestamp"]});
            let key = (self.namespace.as_str(), name.as_str());
            match client
                .patch(resource, key, NO_SUBRESOURCE, PatchKind::Merge, &patch)
                .await
            {
                // The Event has expired.
                Err(e) if e.is_not_found() => {}
                result => return result.map(|_| (name.clone(), count + 1)),
            }
        }
        client
            .create(resource, &self.namespace, &self.object)
            .await?;
        Ok((self.name.clone(), 1))
    }
}

fn event_object(event: &RecordedEvent, component: &str, host: &str, now: Timestamp) -> Value {
    let about = &event.involved_object;
    let mut involved = json!({"apiVersion": about.api_version, "kind": about.kind, "name": about.name, "uid": about.uid});
    for (k, v) in [
        ("namespace", &about.namespace),
        ("fieldPath", &about.field_path),
    ] {
        if !v.is_empty() {
            involved[k] = v.as_str().into();
        }
    }
    let mut source = json!({"component": component});
    if !host.is_empty() {
        source["host"] = host.into();
    }
    let mut object = json!({
        "apiVersion": "v1", "kind": "Event",
        "involvedObject": involved, "reason": event.reason, "message": event.message, "type": event.event_type.as_str(),
        "source": source, "count": 1,
        "firstTimestamp": object::time_text(now), "lastTimestamp": object::time_text(now),
        "reportingComponent": component, "reportingInstance": host,
    });
    if !event.action.is_empty() {
        object["action"] = event.action.as_str().into();
    }
    object
}

#[cfg(test)]
mod tests {
    use kontiki_base::FakeClock;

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
}
