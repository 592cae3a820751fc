//! Unit tests of `Informer`: handlers, indexes, read-your-writes, relisting and undecodable
//! objects.

use kontiki_base::Metrics;
use kontiki_base::testing::Wait;
use kontiki_json::json;
use serde::Deserialize;
use tokio::time::Instant;

use super::*;

const WAIT: Wait = Wait::at_most(Duration::from_secs(10));

#[derive(Clone, Debug, Deserialize)]
struct Thing {
    metadata: ObjectMeta,
    #[serde(default)]
    count: u32,
}

crate::impl_view!(Thing);

fn thing(ns: &str, name: &str, app: &str) -> Thing {
    let labels = [("app".to_owned(), app.to_owned())].into();
    Thing {
        metadata: ObjectMeta {
            namespace: ns.into(),
            name: name.into(),
            labels,
            ..ObjectMeta::default()
        },
        count: 0,
    }
}

fn event_kind(event: &InformerEvent<Thing>) -> &'static str {
    match event {
        InformerEvent::Added(_) => "added",
        InformerEvent::Updated { .. } => "updated",
        InformerEvent::Deleted(_) => "deleted",
    }
}

#[test]
fn handlers_and_indexes_follow_every_change() {
    let informer = Informer::<Thing>::default();
    informer.insert(thing("a", "x", "1"));
    informer.add_indexer("app", |t| t.metadata.labels.values().cloned().collect());
    let observed = Arc::new(Mutex::new(Vec::new()));
    let log = observed.clone();
    informer.add_event_handler(move |e| {
        log.lock().push((event_kind(e), e.object().metadata.key()));
    });
    informer.insert(thing("a", "x", "2"));
    informer.insert(thing("b", "y", "2"));
    assert_eq!(informer.by_index("app", "1").len(), 0);
    assert_eq!(informer.by_index("app", "2").len(), 2);
    assert_eq!(informer.in_namespace("a").len(), 1);
    informer.remove("b", "y");
    informer.remove("b", "y");
    assert_eq!(informer.by_index("app", "2").len(), 1);
    let want = [
        ("added", "a/x"),
        ("updated", "a/x"),
        ("added", "b/y"),
        ("deleted", "b/y"),
    ];
    assert_eq!(*observed.lock(), want.map(|(k, n)| (k, n.to_owned())));
}

#[test]
fn another_object_of_the_same_name_is_a_deletion_and_an_addition() {
    let informer = Informer::<Thing>::default();
    let observed = Arc::new(Mutex::new(Vec::new()));
    let log = observed.clone();
    informer.add_event_handler(move |e| {
        let uid = &e.object().metadata.uid;
        log.lock().push(format!("{} {uid}", event_kind(e)));
    });
    for uid in ["1", "2", "2"] {
        let mut object = thing("a", "x", "1");
        object.metadata.uid = uid.into();
        informer.insert(object);
    }
    assert_eq!(
        *observed.lock(),
        ["added 1", "deleted 1", "added 2", "updated 2"]
    );
}

fn with_revision(mut t: Thing, revision: u64) -> Thing {
    t.metadata.resource_version = revision.to_string();
    t
}

#[test]
fn own_writes_are_visible_at_once_and_not_undone_by_older_events() {
    let informer = Informer::<Thing>::default();
    let observe_own_write = |app: &str, revision: u64| {
        let metadata = with_revision(thing("a", "x", app), revision).metadata;
        informer.cache_write_response(&kontiki_json::json!({ "metadata": metadata }));
    };
    let app = || {
        informer
            .get("a", "x")
            .map(|t| t.metadata.labels["app"].clone())
    };
    informer.apply_watch_event(with_revision(thing("a", "x", "1"), 5));
    observe_own_write("3", 7);
    assert_eq!(app().as_deref(), Some("3"));
    informer.apply_watch_event(with_revision(thing("a", "x", "2"), 6));
    assert_eq!(app().as_deref(), Some("3"), "the watch is behind");
    informer.apply_watch_event(with_revision(thing("a", "x", "3"), 7));
    informer.apply_watch_deletion(&("a".into(), "x".into()), 8);
    observe_own_write("3", 7);
    assert_eq!(
        app(),
        None,
        "a write response that is older than the watched deletion is ignored"
    );
    observe_own_write("9", 9);
    informer.apply_watch_deletion(&("a".into(), "x".into()), 8);
    assert_eq!(
        app().as_deref(),
        Some("9"),
        "a deletion that is older than the write is ignored"
    );
}

#[tokio::test]
async fn an_informer_follows_the_api_and_survives_compaction() {
    let (fake, tasks) = (crate::fake::FakeApi::default(), Tasks::default());
    let r = kontiki_api::catalogue::known::configmaps();
    let put = |name: &str| {
        fake.put(
            r,
            kontiki_json::json!({"metadata": {"namespace": "a", "name": name}}),
        )
    };
    put("x");
    let informer = Informer::<Thing>::start(&tasks, &fake.api(), r, Selection::default());
    informer.wait_for_sync().await;
    assert_eq!(informer.len(), 1);
    put("y");
    fake.remove(r, "a", "x");
    fake.compact();
    put("z");
    let names = || {
        informer
            .list()
            .iter()
            .map(|t| t.metadata.name.clone())
            .collect::<Vec<_>>()
    };
    WAIT.until("the cache catches up", async || names() == ["y", "z"])
        .await;
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lasting_refusals_of_a_watch_cause_a_relist_unless_the_server_is_overloaded() {
    use kontiki_api::{ApiError, Reason};
    for (reason, objects) in [(Reason::Timeout, 1), (Reason::TooManyRequests, 0)] {
        let (fake, tasks) = (crate::fake::FakeApi::default(), Tasks::default());
        let r = kontiki_api::catalogue::known::configmaps();
        fake.fail_watch_when(move |_| Some(crate::CallError::Refused(ApiError::new(reason, "no"))));
        let lists = Arc::new(Mutex::new(0));
        let counter = lists.clone();
        fake.fail_list_when(move |_, _| {
            *counter.lock() += 1;
            None
        });
        let informer = Informer::<Thing>::start(&tasks, &fake.api(), r, Selection::default());
        informer.wait_for_sync().await;
        fake.put(r, json!({"metadata": {"namespace": "a", "name": "x"}}));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(informer.len(), objects, "{reason:?}");
        assert!(*lists.lock() < 10, "the lists back off");
        tasks.stop().await;
    }
}

#[tokio::test]
async fn an_object_that_cannot_be_decoded_does_not_affect_others() {
    let (fake, tasks) = (crate::fake::FakeApi::default(), Tasks::default());
    let r = kontiki_api::catalogue::known::configmaps();
    let put = |name: &str, count: i64| {
        fake.put(
            r,
            json!({"metadata": {"namespace": "a", "name": name}, "count": count}),
        )
    };
    put("bad", -1);
    put("good", 1);
    let informer = Informer::<Thing>::start(&tasks, &fake.api(), r, Selection::default());
    let wait_for_cache = async |want: &[(&str, u32)]| {
        let cached = || -> Vec<(String, u32)> {
            let all = informer.list();
            all.iter()
                .map(|t| (t.metadata.name.clone(), t.count))
                .collect()
        };
        let want: Vec<_> = want.iter().map(|(n, c)| ((*n).to_owned(), *c)).collect();
        let waited = WAIT
            .try_until("it catches up", async || cached() == want)
            .await;
        assert!(waited.is_ok(), "{:?} instead of {want:?}", cached());
    };
    wait_for_cache(&[("good", 1)]).await;

    put("good", -2);
    put("next", 2);
    wait_for_cache(&[("good", 1), ("next", 2)]).await;
    // After a relist, too, the last decodable state is kept, and deleted objects are removed.
    put("next", -3);
    fake.compact();
    put("later", 3);
    wait_for_cache(&[("good", 1), ("later", 3), ("next", 2)]).await;
    fake.remove(r, "a", "good");
    put("bad", 4);
    wait_for_cache(&[("bad", 4), ("later", 3), ("next", 2)]).await;

    let metrics = Metrics::default();
    crate::decode::register_metrics(&metrics);
    let counted = "kontiki_undecodable_objects_total{group=\"\",resource=\"configmaps\"}";
    assert!(metrics.encode().contains(counted), "{}", metrics.encode());
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn revisions_are_awaited_again_when_an_optional_resource_returns() {
    let (fake, tasks) = (crate::fake::FakeApi::default(), Tasks::default());
    let r = kontiki_api::catalogue::known::configmaps();
    fake.put(r, json!({"metadata": {"namespace": "a", "name": "x"}}));
    let optional = Selection {
        tolerate_unserved: true,
        ..Selection::default()
    };
    let informer = Informer::<Thing>::start(&tasks, &fake.api(), r, optional);
    informer.wait_for_sync().await;
    let is_delivered = async |revision: u64| {
        let waiting = informer.wait_for_revision(revision);
        let result = tokio::time::timeout(Duration::from_secs(600), waiting).await;
        result.is_ok()
    };
    fake.stop_serving(r);
    assert!(is_delivered(1000).await, "the resource has no changes");
    fake.resume_serving();
    fake.put(r, json!({"metadata": {"namespace": "a", "name": "y"}}));
    let wait = Wait::at_most(Duration::from_secs(600)).every(Duration::from_secs(1));
    wait.until("the cache catches up", async || informer.len() >= 2)
        .await;
    assert!(!is_delivered(1000).await, "the revision is in the future");
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_informer_that_delivers_nothing_delays_its_callers_once() {
    let (informer, limit) = (Informer::<Thing>::default(), Duration::from_secs(30));
    let started = Instant::now();
    for _ in 0..3 {
        assert!(!informer.wait_for_revision_at_most(5, limit).await);
    }
    assert_eq!(started.elapsed(), limit);
    informer.0.sync.synced.send_replace(true);
    informer.0.sync.advance_to(5);
    let later = async {
        tokio::time::sleep(limit / 2).await;
        informer.0.sync.advance_to(6);
    };
    assert!(tokio::join!(informer.wait_for_revision_at_most(6, limit), later).0);
}

#[tokio::test]
async fn a_list_replaces_own_writes_that_a_restore_has_undone() {
    let (fake, tasks) = (crate::fake::FakeApi::default(), Tasks::default());
    let r = kontiki_api::catalogue::known::configmaps();
    fake.put(
        r,
        json!({"metadata": {"namespace": "a", "name": "x"}, "count": 1}),
    );
    let informer = Informer::<Thing>::default();
    let write = |count: u32, revision: u64| {
        let metadata = with_revision(thing("a", "x", "1"), revision).metadata;
        informer.cache_write_response(&json!({"metadata": metadata, "count": count}));
    };
    let count = || informer.get("a", "x").map(|t| t.count);
    informer.0.sync.advance_to(900_000);
    write(2, 900_001);
    informer.run(&tasks, &fake.api(), r, Selection::default());
    informer.wait_for_sync().await;
    assert_eq!(count(), Some(1));
    write(3, 800_000);
    assert_eq!(count(), Some(3));
    tasks.stop().await;
}
