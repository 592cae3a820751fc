//! Tests several API servers on one in-memory store: concurrent writes, a master with a stale
//! cache, and a master without a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use http::Method;
use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_raft::{
    ChangePage, KeyValue, Leadership, MemoryStore, Observer, ObserverRegistration, Range,
    RangePage, Revision, StatePart, Store, StoreChange, StoreError, StoreMetrics, Txn, TxnOutcome,
};
use kontiki_reconcile::{CallError, Client, DeleteOptions, PatchKind};
use tokio::sync::watch;

use super::addresses::start_with_ranges;
use super::{CONFIGMAPS, TestApiServer, configmap, start_on_store};

/// A wrapper of the shared store for one master. It can delay changes or simulate the loss of the
/// quorum.
pub(super) struct LaggingStore {
    store: Arc<MemoryStore>,
    shared: Arc<LaggingStoreState>,
}

/// The delayed changes and the injected fault of one master.
#[derive(Default)]
struct LaggingStoreState {
    /// Whether changes are delayed until a read needs them.
    is_delaying: AtomicBool,
    fault: Mutex<Option<StoreFault>>,
    state: Mutex<AppliedChanges>,
}

/// The changes that a master's observers have received, and those that are still delayed.
#[derive(Default)]
struct AppliedChanges {
    applied: Revision,
    delayed: Vec<DelayedChanges>,
}

type DelayedChanges = (Arc<dyn Observer>, Vec<Arc<StoreChange>>);

/// A failure that a [`LaggingStore`] simulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreFault {
    /// Reads and writes fail.
    NoQuorum,
    /// Writes succeed, but their responses are lost.
    ResponsesLost,
    /// Writes take effect, and their responses wait until the fault is cleared.
    ResponsesDelayed,
    /// Reads never return.
    ReadsHang,
}

impl LaggingStoreState {
    fn flush(&self) {
        let mut state = self.state.lock();
        for (observer, changes) in std::mem::take(&mut state.delayed) {
            observer.apply_changes(&changes);
            state.applied = changes.last().map_or(state.applied, |c| c.revision);
        }
    }
}

/// Passes changes to an observer of the master unless they are being delayed.
struct DelayingObserver(Arc<LaggingStoreState>, Arc<dyn Observer>);

impl Observer for DelayingObserver {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
        let mut state = self.0.state.lock();
        state.applied = revision;
        self.1.replace_state(parts, revision);
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        let delayed = (self.1.clone(), changes.to_vec());
        self.0.state.lock().delayed.push(delayed);
        if !self.0.is_delaying.load(Ordering::SeqCst) {
            self.0.flush();
        }
    }
}

impl LaggingStore {
    fn new(store: &Arc<MemoryStore>) -> Arc<LaggingStore> {
        Arc::new(LaggingStore {
            store: store.clone(),
            shared: Arc::default(),
        })
    }

    fn delay_changes(&self) {
        self.shared.is_delaying.store(true, Ordering::SeqCst);
    }

    /// Delivers the delayed changes, and later ones at once.
    fn deliver_changes(&self) {
        self.shared.is_delaying.store(false, Ordering::SeqCst);
        self.shared.flush();
    }

    fn inject_fault(&self, fault: StoreFault) {
        *self.shared.fault.lock() = Some(fault);
    }

    fn clear_fault(&self) {
        *self.shared.fault.lock() = None;
    }

    fn current_fault(&self) -> Option<StoreFault> {
        *self.shared.fault.lock()
    }
}

fn no_quorum_error() -> StoreError {
    StoreError::Unavailable {
        reason: "no quorum, on purpose".into(),
    }
}

#[async_trait]
impl Store for LaggingStore {
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError> {
        if self.current_fault() == Some(StoreFault::NoQuorum) {
            return Err(no_quorum_error());
        }
        let outcome = self.store.txn(txn).await;
        self.shared.flush();
        while self.current_fault() == Some(StoreFault::ResponsesDelayed) {
            tokio::task::yield_now().await;
        }
        if self.current_fault() == Some(StoreFault::ResponsesLost) {
            let reason = "the answer was lost, on purpose".into();
            return Err(StoreError::OutcomeUnknown { reason });
        }
        outcome
    }

    async fn read_index(&self) -> Result<Revision, StoreError> {
        match self.current_fault() {
            Some(StoreFault::NoQuorum) => return Err(no_quorum_error()),
            Some(StoreFault::ReadsHang) => std::future::pending().await,
            Some(StoreFault::ResponsesLost | StoreFault::ResponsesDelayed) | None => {}
        }
        let revision = self.store.read_index().await?;
        self.shared.flush();
        Ok(revision)
    }

    fn applied_revision(&self) -> Revision {
        self.shared.state.lock().applied
    }

    fn compacted_revision(&self) -> Revision {
        self.store.compacted_revision()
    }

    fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        self.store.get(key, at.or(Some(self.applied_revision())))
    }

    fn count(&self, range: &Range, at: Option<Revision>) -> Result<u64, StoreError> {
        self.store
            .count(range, at.or(Some(self.applied_revision())))
    }

    fn range(
        &self,
        range: Range,
        at: Option<Revision>,
        limit: usize,
    ) -> Result<RangePage, StoreError> {
        let at = at.or(Some(self.applied_revision()));
        self.store.range(range, at, limit)
    }

    fn observe(
        &self,
        range: Range,
        observer: Arc<dyn Observer>,
    ) -> Result<ObserverRegistration, StoreError> {
        let observer = DelayingObserver(self.shared.clone(), observer);
        self.store.observe(range, Arc::new(observer))
    }

    fn changes(
        &self,
        range: &Range,
        from: Revision,
        to: Revision,
    ) -> Result<ChangePage, StoreError> {
        self.store.changes(range, from, to)
    }

    async fn compact(&self, to: Revision) -> Result<(), StoreError> {
        self.store.compact(to).await
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }

    fn metrics(&self) -> StoreMetrics {
        self.store.metrics()
    }

    async fn shutdown(&self) {
        self.store.shutdown().await;
    }
}

/// Two masters over one store. The second one accesses it through the returned wrapper.
pub(super) async fn start_two_masters() -> (TestApiServer, TestApiServer, Arc<LaggingStore>) {
    let store = Arc::new(kontiki_raft::memory());
    let lagging_store = LaggingStore::new(&store);
    let first = start_on_store(store).await;
    let second = start_on_store(lagging_store.clone()).await;
    (first, second, lagging_store)
}

pub(super) fn in_process_client(c: &TestApiServer) -> Client {
    Client::new(c.server.in_process.clone(), "test")
}

fn service(name: &str, spec: Value) -> Value {
    let mut v = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "NodePort", "ports": [{"port": 80}]},
    });
    for (key, value) in spec.as_object().expect("an object") {
        v["spec"][key] = value.clone();
    }
    v
}

fn node_port(service: &Value) -> i64 {
    object::int(&service["spec"]["ports"][0], &["nodePort"]).expect("a port")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn masters_allocate_each_address_and_port_once() {
    const EACH: usize = 20;
    let ranges = ("10.96.0.0/26", (30000, 30059));
    let store = Arc::new(kontiki_raft::memory());
    let a = start_with_ranges(store.clone(), ranges).await;
    let b = start_with_ranges(store.clone(), ranges).await;
    let c = start_with_ranges(store.clone(), ranges).await;
    // Nearly the whole range is allocated, so that conflicts are frequent.
    let all = [&a, &b, &c]
        .into_iter()
        .enumerate()
        .flat_map(|(m, master)| {
            let client = in_process_client(master);
            (0..EACH).map(move |n| {
                let (client, name) = (client.clone(), format!("s-{m}-{n}"));
                async move {
                    let body = service(&name, json!({}));
                    let created = client.create(known::services(), "default", &body).await;
                    created.expect("there is room for it")
                }
            })
        });
    let created = join_all(all).await;
    let ips: BTreeSet<_> = created
        .iter()
        .map(|s| s["spec"]["clusterIP"].to_string())
        .collect();
    let ports: BTreeSet<_> = created.iter().map(node_port).collect();
    assert_eq!((ips.len(), ports.len()), (3 * EACH, 3 * EACH));

    // Of several Services with the same address, one is created and the others are refused.
    let free = created[0]["spec"]["clusterIP"].clone();
    let name = object::name(&created[0]).to_owned();
    in_process_client(&b)
        .delete(
            known::services(),
            "default",
            &name,
            &DeleteOptions::default(),
        )
        .await
        .expect("deleted");
    let spec = json!({"type": "ClusterIP", "clusterIP": free});
    let wants_port = [(&a, "wants-a"), (&b, "wants-b"), (&c, "wants-c")].map(|(master, name)| {
        let client = in_process_client(master);
        let body = service(name, spec.clone());
        async move { client.create(known::services(), "default", &body).await }
    });
    let results = join_all(wants_port).await;
    assert_eq!(results.iter().filter(|r| r.is_ok()).count(), 1);
    for refused in results.into_iter().filter_map(Result::err) {
        assert!(
            refused.to_string().contains("already allocated"),
            "{refused}"
        );
    }

    // A port that an update releases at one master can be allocated at another.
    let releasing = &created[1];
    let port = node_port(releasing);
    let patch = json!({"spec": {
        "type": "ClusterIP", "ports": [{"port": 80}], "externalTrafficPolicy": null,
    }});
    let at = ("default", object::name(releasing));
    in_process_client(&a)
        .patch(known::services(), at, "", PatchKind::Merge, &patch)
        .await
        .expect("patched");
    in_process_client(&c)
        .delete(
            known::services(),
            "default",
            object::name(&created[2]),
            &DeleteOptions::default(),
        )
        .await
        .expect("deleted, for its address");
    let wants_port = service("taker", json!({"ports": [{"port": 80, "nodePort": port}]}));
    let taken = in_process_client(&b)
        .create(known::services(), "default", &wants_port)
        .await
        .expect("the port is free");
    assert_eq!(node_port(&taken), port);
    for master in [a, b, c] {
        master.tasks.stop().await;
    }
}

#[tokio::test]
async fn no_object_is_created_in_a_namespace_that_another_master_deletes() {
    let (a, b, lagging_store) = start_two_masters().await;
    let ns = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ns"}});
    in_process_client(&a)
        .create(known::namespaces(), "", &ns)
        .await
        .expect("created");
    lagging_store.deliver_changes();
    lagging_store.delay_changes();
    in_process_client(&a)
        .delete(known::namespaces(), "", "ns", &DeleteOptions::default())
        .await
        .expect("the namespace is terminating");
    // The other master's cache still has the namespace as active, but the transaction fails.
    let e = in_process_client(&b)
        .create(known::configmaps(), "ns", &configmap("late"))
        .await
        .expect_err("refused");
    assert!(e.to_string().contains("being terminated"), "{e}");
    a.tasks.stop().await;
    b.tasks.stop().await;
}

#[tokio::test]
async fn pods_have_the_limits_of_a_limitrange_that_another_master_has_just_created() {
    let (a, b, lagging_store) = start_two_masters().await;
    let create = async |c: &TestApiServer, plural: &str, object: Value| {
        let path = format!("/api/v1/namespaces/default/{plural}");
        let created = c.send_as_admin(Method::POST, &path, object).await;
        assert_eq!(created.status, 201, "{:?}", created.body);
        created.json()
    };
    let account = json!({"metadata": {"name": "default"}});
    create(&a, "serviceaccounts", account).await;
    lagging_store.deliver_changes();
    lagging_store.delay_changes();
    let limit = json!({"type": "Container", "default": {"cpu": "1"}});
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [limit]}});
    create(&a, "limitranges", range).await;
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let pod = create(&b, "pods", pod).await;
    let container = &pod["spec"]["containers"][0];
    assert_eq!(container["resources"]["limits"], json!({"cpu": "1"}));
    a.tasks.stop().await;
    b.tasks.stop().await;
}

#[tokio::test]
async fn decisions_do_not_depend_on_a_stale_cache() {
    let (a, b, lagging_store) = start_two_masters().await;
    let created = a
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await
        .json();
    lagging_store.delay_changes();
    let path = format!("{CONFIGMAPS}/a");
    let two = json!({"data": {"x": "2"}});
    let changed = a.send_as_admin(Method::PATCH, &path, two).await.json();
    // A resourceVersion from the first master is no conflict at the second.
    let mut put = changed.clone();
    put["data"]["x"] = "3".into();
    let put = b.send_as_admin(Method::PUT, &path, put).await;
    assert_eq!(put.status, 200, "{:?}", put.body);
    // An update that equals the stale entry is still written.
    let four = a
        .send_as_admin(Method::PATCH, &path, json!({"data": {"x": "4"}}))
        .await;
    assert_eq!(four.status, 200);
    let three = b
        .send_as_admin(Method::PATCH, &path, json!({"data": {"x": "3"}}))
        .await;
    assert_eq!(three.json()["data"]["x"], "3");
    assert_ne!(
        three.json()["metadata"]["resourceVersion"],
        put.json()["metadata"]["resourceVersion"]
    );
    assert_eq!(
        a.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json()["data"]["x"],
        "3"
    );
    // A deletion by uid, while the cache has an older object of the name.
    a.send_as_admin(Method::DELETE, &path, Value::Null).await;
    let again = a
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await
        .json();
    assert_ne!(object::uid(&again), object::uid(&created));
    let uid_precondition = json!({"preconditions": {"uid": object::uid(&again)}});
    let deleted = b
        .send_as_admin(Method::DELETE, &path, uid_precondition)
        .await;
    assert_eq!(deleted.status, 200, "{:?}", deleted.body);
    // An object that admission needs was created at the other master.
    let ns = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "new"}});
    assert_eq!(
        a.send_as_admin(Method::POST, "/api/v1/namespaces", ns)
            .await
            .status,
        201
    );
    let in_new_namespace = b
        .send_as_admin(
            Method::POST,
            "/api/v1/namespaces/new/configmaps",
            configmap("a"),
        )
        .await;
    assert_eq!(in_new_namespace.status, 201, "{:?}", in_new_namespace.body);
    a.tasks.stop().await;
    b.tasks.stop().await;
}

#[tokio::test]
async fn reads_wait_for_revisions_of_other_masters() {
    let (a, b, lagging_store) = start_two_masters().await;
    let first = a
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await
        .json();
    lagging_store.delay_changes();
    let second = a
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("b"))
        .await
        .json();
    let revision = second["metadata"]["resourceVersion"]
        .as_str()
        .expect("a revision");
    let path = |q: &str| format!("{CONFIGMAPS}{q}");

    // resourceVersion 0 is served at once from the cache.
    let old = b
        .send_as_admin(Method::GET, &path("?resourceVersion=0"), Value::Null)
        .await;
    let names = |v: &Value| {
        let all = object::list(v, &["items"]).iter();
        all.map(|o| object::name(o).to_owned())
            .filter(|n| n.len() == 1)
            .collect::<Vec<_>>()
    };
    assert_eq!(names(&old.json()), ["a"]);
    // A revision that does not arrive in time is refused with a retry.
    let list_at_revision = path(&format!("?resourceVersion={revision}"));
    let late = b
        .send_as_admin(Method::GET, &list_at_revision, Value::Null)
        .await;
    assert_eq!(late.status, 504);
    assert_eq!(late.headers["retry-after"], "1");
    assert_eq!(
        late.json()["details"]["causes"][0]["reason"],
        "ResourceVersionTooLarge"
    );
    // The revision arrives while requests of each type wait for it.
    let watch = format!(
        "{CONFIGMAPS}?watch=true&timeoutSeconds=1&resourceVersion={}",
        first["metadata"]["resourceVersion"].as_str().expect("one")
    );
    let one = format!("{CONFIGMAPS}/b?resourceVersion={revision}");
    let exact = format!("{list_at_revision}&resourceVersionMatch=Exact");
    let release_changes = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        lagging_store.deliver_changes();
    };
    let (list, one, exact, watched, ()) = tokio::join!(
        b.send_as_admin(Method::GET, &list_at_revision, Value::Null),
        b.send_as_admin(Method::GET, &one, Value::Null),
        b.send_as_admin(Method::GET, &exact, Value::Null),
        b.send_as_admin(Method::GET, &watch, Value::Null),
        release_changes
    );
    assert_eq!(names(&list.json()), ["a", "b"]);
    assert_eq!(one.json()["metadata"]["resourceVersion"], revision);
    assert_eq!(names(&exact.json()), ["a", "b"]);
    let text = String::from_utf8_lossy(&watched.body).into_owned();
    assert_eq!(text.matches("\"ADDED\"").count(), 1, "{text}");
    // Without a resourceVersion the newest state is read.
    lagging_store.delay_changes();
    a.send_as_admin(Method::POST, CONFIGMAPS, configmap("c"))
        .await;
    let newest = b.send_as_admin(Method::GET, CONFIGMAPS, Value::Null).await;
    assert_eq!(names(&newest.json()), ["a", "b", "c"]);
    // A list continues at another master.
    a.send_as_admin(Method::POST, CONFIGMAPS, configmap("d"))
        .await;
    let page = a
        .send_as_admin(Method::GET, &path("?limit=2"), Value::Null)
        .await
        .json();
    let token = page["metadata"]["continue"]
        .as_str()
        .expect("there is more");
    lagging_store.deliver_changes();
    let rest = b
        .send_as_admin(
            Method::GET,
            &path(&format!("?limit=10&continue={token}")),
            Value::Null,
        )
        .await;
    assert_eq!(rest.status, 200, "{:?}", rest.body);
    let both = [names(&page), names(&rest.json())].concat();
    assert_eq!(both, ["a", "b", "c", "d"]);
    a.tasks.stop().await;
    b.tasks.stop().await;
}

#[tokio::test]
async fn a_master_without_a_quorum_is_unavailable() {
    let (a, b, lagging_store) = start_two_masters().await;
    a.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await;
    lagging_store.inject_fault(StoreFault::NoQuorum);
    for (method, path, body) in [
        (Method::GET, CONFIGMAPS.to_owned(), Value::Null),
        (Method::POST, CONFIGMAPS.to_owned(), configmap("b")),
        (
            Method::PATCH,
            format!("{CONFIGMAPS}/a"),
            json!({"data": {"x": "5"}}),
        ),
        (Method::DELETE, format!("{CONFIGMAPS}/a"), Value::Null),
    ] {
        let r = b.send_as_admin(method.clone(), &path, body).await;
        assert_eq!(r.status, 503, "{method} {path}: {:?}", r.body);
        assert!(
            !r.headers.contains_key("retry-after"),
            "kubectl would try ten more times"
        );
        assert_eq!(r.json()["reason"], "ServiceUnavailable");
    }
    // resourceVersion 0 needs no quorum.
    let any = b
        .send_as_admin(
            Method::GET,
            &format!("{CONFIGMAPS}?resourceVersion=0"),
            Value::Null,
        )
        .await;
    assert_eq!(any.status, 200);
    assert_eq!(
        b.send_as_admin(Method::GET, "/livez", Value::Null)
            .await
            .status,
        200
    );
    let ready = b.send_as_admin(Method::GET, "/readyz", Value::Null).await;
    assert_eq!(ready.status, 500);
    assert!(String::from_utf8_lossy(&ready.body).contains("[-]etcd-readiness failed"));
    let e = in_process_client(&b)
        .create(known::configmaps(), "default", &configmap("b"))
        .await
        .expect_err("not done");
    assert!(
        matches!(
            e,
            CallError::Unavailable {
                maybe_executed: false,
                ..
            }
        ),
        "{e:?}"
    );

    // Requests do not wait forever for a store that does not answer.
    lagging_store.inject_fault(StoreFault::ReadsHang);
    let started = std::time::Instant::now();
    assert_eq!(
        b.send_as_admin(Method::GET, "/readyz", Value::Null)
            .await
            .status,
        500
    );
    assert!(started.elapsed() < Duration::from_secs(5));
    assert_eq!(
        b.send_as_admin(Method::GET, "/livez", Value::Null)
            .await
            .status,
        200
    );

    // The outcome of the write is unknown: it is reported as neither a success nor a rejection.
    lagging_store.inject_fault(StoreFault::ResponsesLost);
    let lost = b
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("lost"))
        .await;
    assert_eq!(
        (lost.status, &lost.json()["reason"]),
        (504, &json!("Timeout"))
    );
    assert!(
        !lost.headers.contains_key("retry-after"),
        "clients must not repeat it blindly"
    );
    let e = in_process_client(&b)
        .create(known::configmaps(), "default", &configmap("lost-too"))
        .await
        .expect_err("the outcome is unknown");
    assert!(
        matches!(
            e,
            CallError::Unavailable {
                maybe_executed: true,
                ..
            }
        ),
        "{e:?}"
    );
    lagging_store.clear_fault();
    assert_eq!(
        b.send_as_admin(Method::GET, "/readyz", Value::Null)
            .await
            .status,
        200
    );
    b.server.set_shutting_down();
    let stopping = b.send_as_admin(Method::GET, "/readyz", Value::Null).await;
    assert!(String::from_utf8_lossy(&stopping.body).contains("[-]shutdown failed"));
    assert_eq!(
        b.send_as_admin(Method::GET, "/livez", Value::Null)
            .await
            .status,
        200
    );
    a.tasks.stop().await;
    b.tasks.stop().await;
}

/// A forced deletion of a pod is two writes, and its kubelet acts on the first.
#[tokio::test]
async fn a_forced_deletion_succeeds_whatever_happens_between_its_writes() {
    let (first, second, store) = start_two_masters().await;
    let other = in_process_client(&first);
    let account = json!({"metadata": {"name": "default"}});
    let _may_exist = other
        .create(known::serviceaccounts(), "default", &account)
        .await;
    let force = DeleteOptions {
        grace_period_seconds: Some(0),
        ..DeleteOptions::default()
    };
    let pods = known::pods();
    for meanwhile in ["removed", "replaced", "changed"] {
        let spec = json!({"nodeName": "a", "containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"metadata": {"name": meanwhile}, "spec": spec});
        let get = || other.get_opt::<Value>(pods, "default", meanwhile);
        other.create(pods, "default", &pod).await.expect("created");
        store.inject_fault(StoreFault::ResponsesDelayed);
        let interfere = async {
            let is_marked = |pod: Value| kontiki_model::metadata(&pod).is_deleting();
            while !get().await.expect("read").is_some_and(is_marked) {
                tokio::task::yield_now().await;
            }
            if meanwhile == "changed" {
                let (key, patch) = (
                    ("default", meanwhile),
                    json!({"status": {"phase": "Failed"}}),
                );
                let patched = other.patch(pods, key, "status", PatchKind::Merge, &patch);
                patched.await.expect("patched");
            } else {
                other
                    .delete(pods, "default", meanwhile, &force)
                    .await
                    .expect("deleted");
            }
            if meanwhile == "replaced" {
                other.create(pods, "default", &pod).await.expect("created");
            }
            store.clear_fault();
        };
        let path = format!("/api/v1/namespaces/default/pods/{meanwhile}?gracePeriodSeconds=0");
        let deletion = second.send_as_admin(Method::DELETE, &path, Value::Null);
        let (response, ()) = tokio::join!(deletion, interfere);
        assert_eq!(response.status, 200, "{meanwhile}");
        let exists = get().await.expect("read").is_some();
        assert_eq!(exists, meanwhile == "replaced", "{meanwhile}");
    }
    first.tasks.stop().await;
    second.tasks.stop().await;
}
