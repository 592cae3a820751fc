//! The pod lifecycle event generator (PLEG): lists all sandboxes and containers of the runtime (a
//! relist), after each runtime event and periodically, and reports the pods that have changed.
//!
//! The runtime can send an event before its lists show the change, so events stay pending until
//! they do ([`pending_events`]).

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use kontiki_api::ObjectMeta;
use kontiki_base::{Tasks, error_chain};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::metrics::KubeletMetrics;
use crate::runtime::cri::{Runtime, RuntimeError, v1 as cri};
use crate::runtime::labels::{POD_NAME_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL};
use crate::runtime::runtime_status::ContainerState;

mod pending_events;

use pending_events::PendingEvents;

/// The relist period while the event stream is open.
const RELIST_PERIOD_WITH_EVENTS: Duration = Duration::from_secs(15);
/// The relist period without an event stream, and after a failed relist.
const RELIST_PERIOD_WITHOUT_EVENTS: Duration = Duration::from_secs(1);
/// The delay between an event and its relist, so that a burst of events shares one relist.
const EVENT_BATCH_DELAY: Duration = Duration::from_millis(5);
/// The delay before a broken event stream is opened again.
const EVENT_STREAM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A sandbox or container in the runtime's lists.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ListedItem {
    /// The UID of the item's pod; empty if the kubelet did not create the item.
    pod_uid: String,
    phase: ContainerState,
}

/// All sandboxes and containers, by id.
type ListedItems = HashMap<String, ListedItem>;

/// The result of a relist.
#[derive(Debug, Default)]
pub(crate) struct Relist {
    /// Name, namespace and uid of all pods that have a sandbox or container, by uid.
    pub(crate) pods: HashMap<String, ObjectMeta>,
    /// The uids of pods with a sandbox or container that has appeared, vanished or changed its
    /// state.
    pub(crate) changed: BTreeSet<String>,
}

/// The state shared between the event reader task and the relist task.
#[derive(Default)]
struct EventState {
    pending: Mutex<PendingEvents>,
    is_stream_open: AtomicBool,
    changed: Notify,
}

/// Starts the generator. `on_relist` is called after each successful relist. No relist runs before
/// `ready` has completed, because its changes would be lost.
pub(crate) fn start(
    runtime: &Runtime,
    metrics: &KubeletMetrics,
    tasks: &Tasks,
    ready: impl Future<Output = ()> + Send + 'static,
    on_relist: impl Fn(Relist) + Send + Sync + 'static,
) {
    let events = Arc::new(EventState::default());
    let (client, event_state) = (runtime.clone(), events.clone());
    tasks.spawn_until_cancelled("pleg-events", async move {
        read_events(&client, &event_state).await;
    });
    let (runtime, metrics) = (runtime.clone(), metrics.clone());
    tasks.spawn_until_cancelled("pleg", async move {
        ready.await;
        relist_periodically(&runtime, &metrics, &events, on_relist).await;
    });
}

async fn read_events(runtime: &Runtime, events: &EventState) {
    let read_stream = async || -> Result<(), RuntimeError> {
        let mut stream = runtime.events().await?;
        events.is_stream_open.store(true, Ordering::Relaxed);
        events.changed.notify_one();
        while let Some(e) = stream.try_next().await? {
            events.pending.lock().add(e);
            events.changed.notify_one();
        }
        Ok(())
    };
    loop {
        let result = read_stream().await;
        events.is_stream_open.store(false, Ordering::Relaxed);
        events.changed.notify_one();
        if let Err(e) = &result {
            if e.is_unimplemented() {
                tracing::info!(
                    "the runtime does not provide container events, relisting every second"
                );
                return std::future::pending().await;
            }
            tracing::debug!(
                error = error_chain(e),
                "the runtime's event stream has failed"
            );
        }
        tokio::time::sleep(EVENT_STREAM_RETRY_DELAY).await;
    }
}

async fn relist_periodically(
    runtime: &Runtime,
    metrics: &KubeletMetrics,
    events: &EventState,
    on_relist: impl Fn(Relist),
) {
    let mut previous = ListedItems::new();
    let mut next_relist_in = None;
    let mut last_start: Option<Instant> = None;
    loop {
        let period = next_relist_in.unwrap_or(if events.is_stream_open.load(Ordering::Relaxed) {
            RELIST_PERIOD_WITH_EVENTS
        } else {
            RELIST_PERIOD_WITHOUT_EVENTS
        });
        // An event during a relist ends the next wait at once: `Notify` keeps the permit.
        let wait = tokio::time::timeout(period, events.changed.notified());
        if wait.await.is_ok() {
            tokio::time::sleep(EVENT_BATCH_DELAY).await;
        }
        if let Some(started) = last_start.replace(Instant::now()) {
            let interval = started.elapsed().as_secs_f64();
            metrics.relist_interval_seconds.observe(interval);
        }
        next_relist_in = match list(runtime, metrics).await {
            Ok((items, pods)) => {
                let changed = changed_pods(&previous, &items);
                previous = items;
                on_relist(Relist { pods, changed });
                events.pending.lock().observe_relist(&previous)
            }
            Err(e) => {
                tracing::debug!(
                    error = error_chain(&e),
                    "cannot list the runtime's containers"
                );
                Some(RELIST_PERIOD_WITHOUT_EVENTS)
            }
        };
    }
}

fn sandbox_phase(sandbox: &cri::PodSandbox) -> ContainerState {
    match sandbox.state() {
        cri::PodSandboxState::SandboxReady => ContainerState::Running,
        cri::PodSandboxState::SandboxNotready => ContainerState::Exited,
    }
}

/// Lists all sandboxes and containers, and the pods that they belong to by uid.
async fn list(
    runtime: &Runtime,
    metrics: &KubeletMetrics,
) -> Result<(ListedItems, HashMap<String, ObjectMeta>), RuntimeError> {
    let started = Instant::now();
    let sandboxes = runtime.sandboxes().await?;
    let containers = runtime.containers().await?;
    let elapsed = started.elapsed().as_secs_f64();
    metrics.relist_seconds.observe(elapsed);
    let now = jiff::Timestamp::now();
    metrics.relist_last_seen.set(now.as_second());
    let sandboxes: Vec<_> = sandboxes
        .into_iter()
        .map(|s| (sandbox_phase(&s), s.id, s.labels))
        .collect();
    let containers: Vec<_> = containers
        .into_iter()
        .map(|c| (ContainerState::from(c.state()), c.id, c.labels))
        .collect();
    let count = |all: &[(ContainerState, String, HashMap<String, String>)], phase| {
        let count = all.iter().filter(|(p, ..)| *p == phase).count();
        i64::try_from(count).unwrap_or(i64::MAX)
    };
    metrics
        .running_pods
        .set(count(&sandboxes, ContainerState::Running));
    for (state, phase) in [
        ("created", ContainerState::Created),
        ("running", ContainerState::Running),
        ("exited", ContainerState::Exited),
        ("unknown", ContainerState::Unknown),
    ] {
        let labels = [("container_state", state)];
        let gauge = metrics.running_containers.get_or_create(&labels);
        gauge.set(count(&containers, phase));
    }
    let (mut items, mut pods) = (ListedItems::new(), HashMap::new());
    for (phase, id, labels) in sandboxes.into_iter().chain(containers) {
        let label = |k: &str| labels.get(k).cloned().unwrap_or_default();
        let pod_uid = label(POD_UID_LABEL);
        if !pod_uid.is_empty() {
            let pod = pods.entry(pod_uid.clone());
            pod.or_insert_with(|| ObjectMeta {
                name: label(POD_NAME_LABEL),
                namespace: label(POD_NAMESPACE_LABEL),
                uid: pod_uid.clone(),
                ..ObjectMeta::default()
            });
        }
        items.insert(id, ListedItem { pod_uid, phase });
    }
    Ok((items, pods))
}

/// Returns the UIDs of the pods with a sandbox or container that has appeared, disappeared or
/// changed its phase.
fn changed_pods(previous: &ListedItems, current: &ListedItems) -> BTreeSet<String> {
    let new = current
        .iter()
        .filter(|(id, i)| previous.get(*id) != Some(*i));
    let vanished = previous.iter().filter(|(id, _)| !current.contains_key(*id));
    let uids = new.chain(vanished).map(|(_, i)| i.pod_uid.clone());
    uids.filter(|u| !u.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_base::Metrics;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test]
    async fn no_change_is_reported_before_the_receiver_is_ready() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("cri.sock");
        // The address is the /24 network of the fake's pods.
        let _served = FakeRuntime::serve(&socket, [10, 244, 0, 0].into()).expect("a free socket");
        let runtime = Runtime::new(&socket);
        let sandbox = cri::PodSandboxConfig {
            labels: [(POD_UID_LABEL.to_owned(), "u".to_owned())].into(),
            ..cri::PodSandboxConfig::default()
        };
        let request = cri::RunPodSandboxRequest {
            config: Some(sandbox),
            ..cri::RunPodSandboxRequest::default()
        };
        runtime.run_pod_sandbox(request).await.expect("created");

        let metrics = KubeletMetrics::new(&Metrics::default());
        let (ready, is_ready) = oneshot::channel::<()>();
        let (relists, mut reported) = mpsc::unbounded_channel();
        let is_ready = async { is_ready.await.expect("sent") };
        start(&runtime, &metrics, &Tasks::default(), is_ready, move |r| {
            let _test_has_ended = relists.send(r.changed);
        });
        let early = tokio::time::timeout(Duration::from_millis(100), reported.recv()).await;
        assert!(early.is_err(), "{early:?}");
        ready.send(()).expect("it waits");
        let first = tokio::time::timeout(Duration::from_secs(10), reported.recv()).await;
        let first = first.expect("in time").expect("reported");
        assert!(first.contains("u"), "{first:?}");
    }

    #[test]
    fn pods_with_new_changed_or_vanished_items_are_reported() {
        let items = |of: &[(&str, &str, ContainerState)]| -> ListedItems {
            let item = |uid: &str, phase| ListedItem {
                pod_uid: uid.to_owned(),
                phase,
            };
            of.iter()
                .map(|(id, uid, phase)| ((*id).to_owned(), item(uid, *phase)))
                .collect()
        };
        let (running, exited) = (ContainerState::Running, ContainerState::Exited);
        let previous = items(&[
            ("a", "p1", running),
            ("b", "p2", running),
            ("c", "p3", running),
        ]);
        let current = items(&[
            ("a", "p1", running),
            ("b", "p2", exited),
            ("d", "p4", running),
            ("e", "", running),
        ]);
        let changed = changed_pods(&previous, &current);
        assert!(changed.iter().eq(["p2", "p3", "p4"]), "{changed:?}");
    }
}
