//! The API clients of a fault run, which record their history: writers that compare-and-swap
//! ConfigMaps, readers, and watchers that resume at another master. Each writer and reader stays
//! with one master, so that masters without a quorum get requests too. In a fault run
//! (`make faults`), faults are injected into a cluster while these clients use it.

use std::collections::BTreeMap;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::StreamExt;
use http::Method;
use kontiki_api::Reason;
use kontiki_api::catalogue::known;
use kontiki_base::testing::Wait;
use kontiki_client::{ConnectionTimeouts, Kubeconfig, RestClient, RestClientConfig};
use kontiki_reconcile::{Api, CallError, ListParams, WatchEvent, WatchParams};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::history::{
    Call, Event, History, Operation, Outcome, Version, WatchEventType, WatchHistory, WatchSegment,
};

/// The namespace of the workload's objects.
const NAMESPACE: &str = "faults";
/// The name prefix of the workload's objects. Other objects in the namespace are ignored.
const PREFIX: &str = "f-";
/// How long a set of objects is used. Then new ones follow, so that the history of each object
/// stays short enough to be checked.
const KEY_SET_LIFETIME: Duration = Duration::from_secs(20);
/// Objects in a set. With few of them, clients conflict often.
const KEYS: u64 = 6;
/// Writers at each master.
const WRITERS: usize = 2;
/// Readers at each master.
const READERS: usize = 2;
/// The number of watchers per master.
const WATCHERS: usize = 2;
/// How long a client waits for an answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest pause between two calls of a client.
const PAUSE_MS_MAX: u64 = 25;
/// The pause after a call that was not answered.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest time that a watcher stays at one master.
const WATCH_MS_MAX: u64 = 8000;
/// The name of an object that is written repeatedly to fill disks.
const BALLAST: &str = "ballast";
/// The size of that object; the limit is one mebibyte.
const BALLAST_BYTES: usize = 700 * 1024;
/// How long an operation may take after all faults are healed.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    resource_version: String,
}

impl Object {
    fn parse(bytes: &[u8]) -> Result<(String, Version)> {
        let o: Object = serde_json::from_slice(bytes)?;
        let version = Version {
            value: o
                .data
                .get("v")
                .context("not an object of the workload")?
                .parse()?,
            revision: o.metadata.resource_version.parse()?,
        };
        Ok((o.metadata.name, version))
    }
}

/// The address of a master.
#[derive(Clone, Debug)]
pub struct MasterAddress {
    /// For example `master-1`.
    pub name: String,
    /// For example `https://127.0.0.1:40001`.
    pub server: String,
}

struct WorkloadState {
    started: Instant,
    seed: u64,
    masters: Vec<(String, RestClient)>,
    next_value: AtomicU64,
    operations: Mutex<Vec<Operation>>,
    watch_histories: Vec<Mutex<WatchHistory>>,
    /// Responses other than successes and failed preconditions, counted by their text.
    unexpected: Mutex<BTreeMap<String, u64>>,
    stop: watch::Sender<StopLevel>,
}

/// The stage of shutdown, which says which clients have to stop. `All` includes the watchers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StopLevel {
    None,
    ReadersAndWriters,
    All,
}

/// The running clients.
pub struct Workload {
    state: Arc<WorkloadState>,
    readers_and_writers: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Workload {
    /// Starts the clients, with the credentials of a kubeconfig.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub async fn start(
        access: &Kubeconfig,
        masters: &[MasterAddress],
        seed: u64,
    ) -> Result<Workload> {
        let remote = |m: &MasterAddress| {
            let config = RestClientConfig {
                masters: vec![m.server.clone()],
                timeouts: ConnectionTimeouts::FAILOVER,
                ..RestClientConfig::from(access.clone())
            };
            Ok((m.name.clone(), RestClient::new(&config)?))
        };
        let masters: Vec<_> = masters.iter().map(remote).collect::<Result<_>>()?;
        let count = masters.len();
        let state = Arc::new(WorkloadState {
            started: Instant::now(),
            seed,
            masters,
            next_value: AtomicU64::new(1),
            operations: Mutex::default(),
            watch_histories: (0..count * WATCHERS).map(|_| Mutex::default()).collect(),
            unexpected: Mutex::default(),
            stop: watch::Sender::new(StopLevel::None),
        });
        state.create_namespace().await?;
        let (mut callers, mut watchers) = (JoinSet::new(), JoinSet::new());
        for n in 0..count * WATCHERS {
            watchers.spawn(state.clone().run_watcher(n));
        }
        for n in 0..count * WRITERS {
            callers.spawn(state.clone().run_writer(n));
        }
        for n in 0..count * READERS {
            callers.spawn(state.clone().run_reader(n));
        }
        Ok(Workload {
            state,
            readers_and_writers: callers,
            watchers,
        })
    }

    /// The current time of the history, in nanoseconds.
    pub fn now_ns(&self) -> u64 {
        self.state.now_ns()
    }

    /// Writes large objects through all masters for this long. A full disk still accepts writes
    /// until RocksDB's preallocated files are used up.
    pub async fn write_large_objects_for(&self, time: Duration) {
        let end = Instant::now() + time;
        let data = "x".repeat(BALLAST_BYTES);
        let object =
            kontiki_json::json!({"metadata": {"name": BALLAST}, "data": {"ballast": data}})
                .to_string();
        let collection = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
        let ballast_path = WorkloadState::path(BALLAST);
        let mut masters = (0..self.state.masters.len()).cycle();
        while Instant::now() < end {
            let master = masters.next().expect("a cluster has masters");
            let put = self
                .state
                .call(master, Method::PUT, &ballast_path, object.clone())
                .await;
            if put.is_err_and(|e| e.is_not_found()) {
                // The object may not exist yet. Creating it may fail, as the disks fill.
                let created = self
                    .state
                    .call(master, Method::POST, &collection, object.clone())
                    .await;
                let is_invalid = |e: &CallError| e.api_error().is_some_and(|e| e.code() == 422);
                assert!(
                    !created.is_err_and(|e| is_invalid(&e)),
                    "the ballast is not a valid object, so no disk fills"
                );
            }
        }
    }

    /// The times of the writes that were acknowledged since `from_ns`, in order.
    pub fn write_times_since(&self, from_ns: u64) -> Vec<u64> {
        let operations = self.state.operations.lock();
        let mut ends: Vec<u64> = operations
            .iter()
            .filter(|o| o.end_ns >= from_ns && !matches!(o.call, Call::Read(_)))
            .filter(|o| matches!(o.call.outcome(), Outcome::Done(_)))
            .map(|o| o.end_ns)
            .collect();
        ends.sort_unstable();
        ends
    }

    /// The longest time without an acknowledged write from `from_ns` until now.
    pub fn longest_gap_since(&self, from_ns: u64) -> Duration {
        longest_gap(from_ns, &self.write_times_since(from_ns), self.now_ns())
    }

    /// Responses other than successes and failed preconditions, with their counts.
    pub fn unexpected_responses(&self) -> BTreeMap<String, u64> {
        self.state.unexpected.lock().clone()
    }

    /// Stops the clients and returns the history. Watchers stop only after they have received the
    /// last event.
    ///
    /// # Errors
    /// The cluster does not respond, or a client panicked.
    pub async fn finish(mut self) -> Result<History> {
        let state = self.state.clone();
        state.stop.send_replace(StopLevel::ReadersAndWriters);
        while let Some(ended) = self.readers_and_writers.join_next().await {
            ended.context("a client panicked")?;
        }
        // Every watcher has to receive the event of this write.
        let last_revision = state.write_last().await?;
        let end = Instant::now() + HEALTHY_TIMEOUT;
        let behind = || {
            state.watch_histories.iter().any(|w| {
                w.lock()
                    .segments
                    .last()
                    .is_none_or(|s| s.to < last_revision)
            })
        };
        while behind() && Instant::now() < end {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        state.stop.send_replace(StopLevel::All);
        while let Some(ended) = self.watchers.join_next().await {
            ended.context("a watcher panicked")?;
        }
        let last = state.list_final().await?;
        Ok(History {
            operations: std::mem::take(&mut *state.operations.lock()),
            watched: state
                .watch_histories
                .iter()
                .map(|w| w.lock().clone())
                .collect(),
            last,
            last_revision,
        })
    }
}

impl WorkloadState {
    fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn should_stop(&self, at: StopLevel) -> bool {
        *self.stop.borrow() >= at
    }

    /// The random generator of the `n`th client of a kind: 1 for readers, 2 for writers, 3 for
    /// watchers.
    fn new_rng(&self, kind: u64, n: usize) -> StdRng {
        StdRng::seed_from_u64(self.seed ^ (kind << 32) ^ n as u64)
    }

    fn random_key(&self, random: &mut StdRng) -> String {
        let period = self.started.elapsed().as_secs() / KEY_SET_LIFETIME.as_secs();
        format!("{PREFIX}{period}-{}", random.random_range(0..KEYS))
    }

    fn path(key: &str) -> String {
        format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{key}")
    }

    /// Sends a request with a deadline. At the deadline the future is dropped, which cancels a
    /// request that has not been sent.
    async fn call(
        &self,
        master: usize,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Bytes, CallError> {
        let call =
            self.masters[master]
                .1
                .request_raw(method, path, "application/json", Bytes::from(body));
        match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(result) => result.map(|a| a.body),
            Err(_) => Err(CallError::Unavailable {
                reason: "no answer in time".into(),
                maybe_executed: true,
            }),
        }
    }

    fn count_unexpected(&self, e: &CallError) {
        let text = match e {
            CallError::Refused(e) => format!("{} {}", e.code(), e),
            CallError::Unavailable { .. } => "no answer".to_owned(),
            CallError::Malformed(why) => format!("malformed: {why}"),
        };
        *self.unexpected.lock().entry(text).or_default() += 1;
    }

    fn record(&self, client: &str, master: usize, key: &str, call: Call, start_ns: u64) {
        let operation = Operation {
            client: client.to_owned(),
            master: self.masters[master].0.clone(),
            key: key.to_owned(),
            call,
            start_ns,
            end_ns: self.now_ns(),
        };
        self.operations.lock().push(operation);
    }

    async fn pause(&self, random: &mut StdRng) {
        let pause = Duration::from_millis(random.random_range(0..=PAUSE_MS_MAX));
        tokio::time::sleep(pause).await;
    }

    /// Reads and records a key. `None` if the request failed.
    async fn read_key(&self, client: &str, master: usize, key: &str) -> Option<Option<Version>> {
        let start_ns = self.now_ns();
        let observed = match self
            .call(master, Method::GET, &Self::path(key), String::new())
            .await
        {
            Ok(body) => match Object::parse(&body) {
                Ok((_, version)) => Some(version),
                Err(e) => {
                    self.count_unexpected(&CallError::Malformed(e.to_string()));
                    return None;
                }
            },
            Err(e) if e.is_not_found() => None,
            Err(e) => {
                self.count_unexpected(&e);
                return None;
            }
        };
        self.record(client, master, key, Call::Read(observed), start_ns);
        Some(observed)
    }

    async fn run_reader(self: Arc<Self>, n: usize) {
        let (client, master) = (format!("reader-{n}"), n % self.masters.len());
        let mut random = self.new_rng(1, n);
        while !self.should_stop(StopLevel::ReadersAndWriters) {
            let key = self.random_key(&mut random);
            if self.read_key(&client, master, &key).await.is_none() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            self.pause(&mut random).await;
        }
    }

    async fn run_writer(self: Arc<Self>, n: usize) {
        let (client, master) = (format!("writer-{n}"), n % self.masters.len());
        let mut random = self.new_rng(2, n);
        while !self.should_stop(StopLevel::ReadersAndWriters) {
            let key = self.random_key(&mut random);
            match self.read_key(&client, master, &key).await {
                Some(observed) => {
                    let delete = random.random_ratio(1, 8);
                    self.conditional_write(&client, master, &key, observed, delete)
                        .await;
                }
                None => tokio::time::sleep(RETRY_DELAY).await,
            }
            self.pause(&mut random).await;
        }
    }

    /// Writes or deletes a key, on the condition that it has not changed since `observed` was read,
    /// and records the attempt.
    async fn conditional_write(
        &self,
        client: &str,
        master: usize,
        key: &str,
        observed: Option<Version>,
        delete: bool,
    ) {
        let value = self.next_value.fetch_add(1, Ordering::Relaxed);
        let path = Self::path(key);
        let collection = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
        let (method, path, body) = match observed {
            None => (Method::POST, &collection, object(key, value, None)),
            Some(v) if delete => {
                let precondition = kontiki_json::json!({"preconditions": {"resourceVersion": v.revision.to_string()}});
                (Method::DELETE, &path, precondition.to_string())
            }
            Some(v) => (Method::PUT, &path, object(key, value, Some(v.revision))),
        };
        let start_ns = self.now_ns();
        let answer = self.call(master, method, path, body).await;
        let outcome = match &answer {
            Ok(body) => Outcome::Done(
                Object::parse(body)
                    .ok()
                    .map(|(_, v)| v.revision)
                    .filter(|_| !(delete && observed.is_some())),
            ),
            Err(e) if e.is_conflict() || e.is_not_found() || e.is_already_exists() => {
                Outcome::Refused
            }
            Err(e) => {
                self.count_unexpected(e);
                Outcome::Unknown
            }
        };
        let call = match observed {
            None => Call::Create { value, outcome },
            Some(v) if delete => Call::Delete {
                from: v.value,
                outcome,
            },
            Some(v) => Call::Update {
                from: v.value,
                value,
                outcome,
            },
        };
        self.record(client, master, key, call, start_ns);
        if outcome == Outcome::Unknown {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Watches one master after another, each from where the previous watch ended.
    async fn run_watcher(self: Arc<Self>, n: usize) {
        let mut random = self.new_rng(3, n);
        let mut stop = self.stop.subscribe();
        self.watch_histories[n].lock().name = format!("watcher-{n}");
        let (mut master, mut refusals) = (n % self.masters.len(), 0);
        while !self.should_stop(StopLevel::All) {
            let last_revision = self.watch_histories[n].lock().segments.last().map(|s| s.to);
            let from = match last_revision {
                // A new list is only needed when no master can continue the watch.
                Some(from) if refusals < self.masters.len() => from,
                _ => match self.list(master).await {
                    Ok((revision, _)) => {
                        refusals = 0;
                        let segment = WatchSegment {
                            from: revision,
                            to: revision,
                            events: Vec::new(),
                        };
                        self.watch_histories[n].lock().segments.push(segment);
                        revision
                    }
                    Err(_) => {
                        master = (master + 1) % self.masters.len();
                        tokio::time::sleep(RETRY_DELAY).await;
                        continue;
                    }
                },
            };
            let duration =
                Duration::from_millis(random.random_range(WATCH_MS_MAX / 4..=WATCH_MS_MAX));
            let expired = tokio::select! {
                expired = self.watch_master(n, master, from) => expired,
                () = tokio::time::sleep(duration) => false,
                _ = stop.wait_for(|s| *s == StopLevel::All) => false,
            };
            let mut w = self.watch_histories[n].lock();
            w.resumed += 1;
            if expired {
                w.expired += 1;
                refusals += 1;
            } else {
                refusals = 0;
            }
            drop(w);
            master = (master + 1) % self.masters.len();
        }
    }

    /// Watches one master until the watch ends. True if the revision has expired there.
    async fn watch_master(&self, n: usize, master: usize, from: u64) -> bool {
        let params = WatchParams {
            namespace: NAMESPACE.to_owned(),
            resource_version: from.to_string(),
            ..WatchParams::default()
        };
        let mut events = match self.masters[master]
            .1
            .watch(known::configmaps(), params)
            .await
        {
            Ok(events) => events,
            Err(e) => {
                let expired = e.api_error().is_some_and(|r| r.reason() == Reason::Expired);
                if !expired {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                return expired;
            }
        };
        while let Some(event) = events.next().await {
            let (change, bytes) = match event {
                WatchEvent::Added(b) => (WatchEventType::Added, b),
                WatchEvent::Modified(b) => (WatchEventType::Modified, b),
                WatchEvent::Deleted(b) => (WatchEventType::Deleted, b),
                WatchEvent::Bookmark(revision) => {
                    let revision = revision.parse().unwrap_or(0);
                    self.update_segment(n, |s| s.to = s.to.max(revision));
                    continue;
                }
                WatchEvent::Error(e) => return e.reason() == Reason::Expired,
            };
            match Object::parse(&bytes) {
                Ok((key, v)) if key.starts_with(PREFIX) => self.update_segment(n, |s| {
                    s.to = s.to.max(v.revision);
                    s.events.push(Event {
                        revision: v.revision,
                        change,
                        key,
                        value: v.value,
                    });
                }),
                // Ignores an object that the control plane has created in the namespace.
                _ => {}
            }
        }
        false
    }

    /// Updates the current segment of a watcher: the events since its last list, with the revisions
    /// that they span.
    fn update_segment(&self, n: usize, update: impl FnOnce(&mut WatchSegment)) {
        if let Some(segment) = self.watch_histories[n].lock().segments.last_mut() {
            update(segment);
        }
    }

    /// Lists the workload's objects, with the revision of the list.
    async fn list(&self, master: usize) -> Result<(u64, BTreeMap<String, Version>)> {
        let params = ListParams {
            namespace: NAMESPACE.to_owned(),
            ..ListParams::default()
        };
        let list = self.masters[master].1.list(known::configmaps(), params);
        let page = tokio::time::timeout(CALL_TIMEOUT, list).await??;
        let objects = page.items.iter().filter_map(|i| Object::parse(i).ok());
        let objects = objects.filter(|(key, _)| key.starts_with(PREFIX)).collect();
        Ok((page.resource_version.parse()?, objects))
    }

    async fn create_namespace(&self) -> Result<()> {
        let body = kontiki_json::json!({"metadata": {"name": NAMESPACE}}).to_string();
        self.retry("create the namespace", async || {
            match self
                .call(0, Method::POST, "/api/v1/namespaces", body.clone())
                .await
            {
                Ok(_) => Ok(()),
                Err(e) if e.is_already_exists() => Ok(()),
                Err(e) => Err(e.into()),
            }
        })
        .await
    }

    /// Creates an object, and returns its revision.
    async fn write_last(&self) -> Result<u64> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
        self.retry("the last write", async || {
            // Each attempt uses another name, because an unanswered attempt may have succeeded.
            let value = self.next_value.fetch_add(1, Ordering::Relaxed);
            let key = format!("{PREFIX}end-{value}");
            let start_ns = self.now_ns();
            let answer = self
                .call(0, Method::POST, &path, object(&key, value, None))
                .await;
            let outcome = match &answer {
                Ok(body) => Outcome::Done(Some(Object::parse(body)?.1.revision)),
                Err(_) => Outcome::Unknown,
            };
            self.record("end", 0, &key, Call::Create { value, outcome }, start_ns);
            match outcome {
                Outcome::Done(Some(revision)) => Ok(revision),
                _ => bail!("{:?}", answer.err()),
            }
        })
        .await
    }

    /// The final objects. All masters have to agree.
    async fn list_final(&self) -> Result<BTreeMap<String, Version>> {
        let mut first: Option<BTreeMap<String, Version>> = None;
        for master in 0..self.masters.len() {
            let list = self
                .retry("the final list", async || self.list(master).await)
                .await?;
            let first = first.get_or_insert_with(|| list.1.clone());
            if *first != list.1 {
                bail!(
                    "{} has other objects than {}",
                    self.masters[master].0,
                    self.masters[0].0
                );
            }
        }
        first.context("the cluster has no masters")
    }

    /// Retries an operation until it succeeds. It is used only after all faults are healed.
    async fn retry<T>(&self, what: &str, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        Ok(Wait::at_most(HEALTHY_TIMEOUT)
            .every(RETRY_DELAY)
            .try_until(what, attempt)
            .await?)
    }
}

fn object(key: &str, value: u64, revision: Option<u64>) -> String {
    let mut object = kontiki_json::json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": key}, "data": {"v": value.to_string()},
    });
    if let Some(revision) = revision {
        object["metadata"]["resourceVersion"] = revision.to_string().into();
    }
    object.to_string()
}

/// The longest time without a write, including the times before the first and after the last one.
fn longest_gap(from_ns: u64, writes: &[u64], to_ns: u64) -> Duration {
    let ends = writes.iter().copied().chain([to_ns]);
    let (longest, _) = ends.fold((0, from_ns), |(longest, last), at| {
        (longest.max(at.saturating_sub(last)), at)
    });
    Duration::from_nanos(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_the_first_and_after_the_last_write_count() {
        let gap = |writes: &[u64]| longest_gap(100, writes, 200).as_nanos();
        assert_eq!(gap(&[]), 100);
        assert_eq!(gap(&[160]), 60);
        assert_eq!(gap(&[110, 115, 190]), 75);
        assert_eq!(gap(&[110, 120]), 80);
    }
}
