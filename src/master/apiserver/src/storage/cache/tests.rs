//! Unit tests of the watch cache: selectors, slow watchers, expiry of old events, and reloads. No
//! I/O.
//!
//! The last argument of `subscribe` is the revision up to which the cache is complete. The last
//! argument of `CacheFeed::new` is the set of custom resources, which is empty here.

use kontiki_api::field::selector;
use kontiki_api::labels;
use kontiki_json::{Value, json};
use kontiki_raft::{Op, Range, Store, Txn};
use kontiki_storage::stored;

use super::*;
use crate::storage::cache_feed::CacheFeed;
use kontiki_registry::Strategy;

struct NodeNameStrategy;
impl Strategy for NodeNameStrategy {
    fn selectable_fields<'a>(&self, object: &'a Value) -> kontiki_registry::SelectableFields<'a> {
        vec![(
            "spec.nodeName",
            kontiki_api::object::text(object, &["spec", "nodeName"]).into(),
        )]
    }
}

fn encoded_pod(name: &str, app: &str, node: &str) -> bytes::Bytes {
    let meta = json!({"name": name, "namespace": "ns", "labels": {"app": app}});
    stored::encode(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": node}}),
    )
}

async fn put_or_delete_pod(store: &dyn Store, name: &str, value: Option<bytes::Bytes>) {
    let key = keys::object("/registry/core/pods/", "ns", name);
    let op = match value {
        Some(value) => Op::Put {
            key,
            value,
            ttl: None,
        },
        None => Op::Delete { key },
    };
    store
        .txn(Txn {
            preconditions: vec![],
            ops: vec![op],
        })
        .await
        .expect("written");
}

fn filter(labels: &str, fields: &str) -> CacheFilter {
    let l = labels::Selector::parse(labels).expect("labels");
    CacheFilter::new(
        "ns",
        l,
        selector::Selector::parse(fields).expect("fields"),
        ResourceScope::Namespaced,
    )
}

fn drain(s: &mut Subscription) -> Vec<(EventKind, String, u64)> {
    let mut out = Vec::new();
    while let Ok(d) = s.queue.try_recv() {
        let json_frame = d.json_frame().expect("in memory");
        let v: Value = serde_json::from_slice(&d.object().expect("in memory")).expect("JSON");
        let frame: Value = serde_json::from_slice(&json_frame).expect("JSON");
        assert_eq!(frame, json!({"type": d.event_type.as_str(), "object": v}));
        assert_eq!(v["metadata"]["resourceVersion"], d.revision().to_string());
        // Watchers share an encoding only if they get the same type. The closure encodes the event
        // unless a shared encoding exists.
        let shared = |own| d.shared_frame(FrameEncoding::Protobuf, || Ok(own)).unwrap();
        assert_eq!(shared(json_frame.clone()), json_frame);
        let is_shared = d.event().is_some_and(|e| e.kind == d.event_type);
        assert_eq!(shared(bytes::Bytes::new()) == json_frame, is_shared);
        out.push((
            d.event_type,
            v["metadata"]["name"].as_str().expect("named").to_owned(),
            d.revision(),
        ));
    }
    out
}

#[tokio::test]
async fn events_follow_the_selectors_of_each_watcher() {
    let store = kontiki_raft::memory();
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        SharedStrategy::BuiltIn(&NodeNameStrategy),
        &Arc::default(),
    ));
    put_or_delete_pod(&store, "a", Some(encoded_pod("a", "x", ""))).await;
    let feed = Arc::new(CacheFeed::new([cache.clone()], Arc::default()));
    let _observation = store
        .observe(Range::prefix("/registry/"), feed)
        .expect("observed");

    let mut by_label = cache
        .subscribe(filter("app=x", ""), WatchStart::InitialState, 1)
        .expect("watch");
    let mut by_node = cache
        .subscribe(filter("", "spec.nodeName=n1"), WatchStart::InitialState, 1)
        .expect("watch");
    let mut by_name = cache
        .subscribe(filter("", "metadata.name=b"), WatchStart::After(1), 1)
        .expect("watch");
    assert_eq!(by_label.backlog.len(), 1);
    assert_eq!(by_node.backlog.len(), 0);

    put_or_delete_pod(&store, "a", Some(encoded_pod("a", "x", "n1"))).await;
    put_or_delete_pod(&store, "a", Some(encoded_pod("a", "y", "n1"))).await;
    put_or_delete_pod(&store, "a", Some(encoded_pod("a", "y", "n2"))).await;
    put_or_delete_pod(&store, "b", Some(encoded_pod("b", "x", "n2"))).await;
    put_or_delete_pod(&store, "b", None).await;

    use EventKind::{Added, Deleted, Modified};
    let name = |k, n: &str, r| (k, n.to_owned(), r);
    assert_eq!(
        drain(&mut by_label),
        [
            name(Modified, "a", 2),
            name(Deleted, "a", 3),
            name(Added, "b", 5),
            name(Deleted, "b", 6)
        ]
    );
    assert_eq!(
        drain(&mut by_node),
        [
            name(Added, "a", 2),
            name(Modified, "a", 3),
            name(Deleted, "a", 4)
        ]
    );
    assert_eq!(
        drain(&mut by_name),
        [name(Added, "b", 5), name(Deleted, "b", 6)]
    );
    assert_eq!(cache.count(), 1);
    assert_eq!(cache.watcher_count(), 3);
    drop(by_label);
    assert_eq!(cache.watcher_count(), 2);

    let late = cache
        .subscribe(filter("", ""), WatchStart::After(3), 6)
        .expect("watch");
    assert_eq!(
        late.backlog
            .iter()
            .map(WatcherEvent::revision)
            .collect::<Vec<_>>(),
        [4, 5, 6]
    );
    assert!(
        cache
            .subscribe(filter("", ""), WatchStart::After(0), 6)
            .is_err(),
        "events from before the cache was loaded are not available"
    );
}

#[tokio::test]
async fn slow_watchers_are_ended_and_old_events_are_dropped() {
    let store = kontiki_raft::memory();
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        SharedStrategy::BuiltIn(&NodeNameStrategy),
        &Arc::default(),
    ));
    let _observation = store
        .observe(
            Range::prefix("/registry/"),
            Arc::new(CacheFeed::new([cache.clone()], Arc::default())),
        )
        .expect("observed");
    let mut slow = cache
        .subscribe(filter("", ""), WatchStart::InitialState, 0)
        .expect("watch");
    for _ in 0..=RECENT_EVENTS_MAX {
        put_or_delete_pod(&store, "a", Some(encoded_pod("a", "x", ""))).await;
    }
    assert_eq!(drain(&mut slow).len(), WATCHER_QUEUE_EVENTS_MIN);
    assert!(slow.queue.recv().await.is_none(), "the queue was closed");
    assert_eq!(cache.inner.read().recent_events.len(), RECENT_EVENTS_MAX);
    assert!(
        cache
            .subscribe(filter("", ""), WatchStart::After(0), 0)
            .is_err()
    );
}

#[tokio::test]
async fn compacted_events_and_unused_caches_are_dropped() {
    let store = kontiki_raft::memory();
    let strategy = SharedStrategy::BuiltIn(&NodeNameStrategy);
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        strategy,
        &Arc::default(),
    ));
    let custom = Arc::<crate::kinds::custom_kinds::CustomKinds>::default();
    let feed = Arc::new(CacheFeed::new([cache.clone()], custom.clone()));
    let _observation = store.observe(Range::prefix("/registry/"), feed.clone());
    put_or_delete_pod(&store, "a", Some(encoded_pod("a", "x", ""))).await;
    let compacted = store.applied_revision();
    put_or_delete_pod(&store, "a", None).await;
    let used = custom.get_or_create_cache("/registry/example.com/used/", 0);
    custom.get_or_create_cache("/registry/example.com/unused/", 0);

    feed.compact(compacted);
    let backlog = |after| {
        let watch = cache.subscribe(filter("", ""), WatchStart::After(after), 0);
        watch.map(|watch| watch.backlog.len()).map_err(|e| e.code())
    };
    assert_eq!(backlog(compacted.0 - 1), Err(410));
    assert_eq!(backlog(compacted.0), Ok(1));
    assert!(matches!(&custom.caches()[..], [only] if Arc::ptr_eq(only, &used)));
}

/// A stored object at a revision.
fn stored_pod(name: &str, value: bytes::Bytes, revision: u64) -> KeyValue {
    KeyValue {
        key: keys::object("/registry/core/pods/", "ns", name),
        value,
        create_revision: kontiki_raft::Revision(1),
        mod_revision: kontiki_raft::Revision(revision),
    }
}

#[tokio::test]
async fn a_reload_ends_watches_and_expires_older_revisions() {
    use kontiki_raft::{Observer, Revision, StatePart};
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        SharedStrategy::BuiltIn(&NodeNameStrategy),
        &Arc::default(),
    ));
    let other = Arc::new(Cache::new(
        "/registry/core/nodes/".into(),
        SharedStrategy::BuiltIn(&NodeNameStrategy),
        &Arc::default(),
    ));
    let feed = CacheFeed::new([cache.clone(), other.clone()], Arc::default());
    let kept = stored_pod("kept", encoded_pod("kept", "x", ""), 3);
    let first = [
        stored_pod("changed", encoded_pod("changed", "x", ""), 2),
        stored_pod("gone", encoded_pod("gone", "x", ""), 4),
        kept.clone(),
    ];
    feed.replace_state(vec![Box::new(first.into_iter())], Revision(5));
    let before = cache.get("ns", "kept").expect("it is there");
    let mut watch = cache
        .subscribe(filter("", ""), WatchStart::After(5), 5)
        .expect("watch");

    let second = [
        stored_pod("changed", encoded_pod("changed", "y", ""), 40),
        kept,
        stored_pod("new", encoded_pod("new", "x", ""), 30),
    ];
    let [changed, rest @ ..] = second;
    let parts: Vec<StatePart<'_>> =
        vec![Box::new([changed].into_iter()), Box::new(rest.into_iter())];
    feed.replace_state(parts, Revision(50));

    assert!(watch.queue.recv().await.is_none(), "the watch has ended");
    let names: Vec<(Box<str>, u64)> = cache
        .snapshot(&filter("", ""))
        .entries
        .iter()
        .map(|e| (e.name.clone(), e.revision))
        .collect();
    assert_eq!(
        names,
        [
            ("changed".into(), 40),
            ("kept".into(), 3),
            ("new".into(), 30)
        ]
    );
    let after = cache.get("ns", "kept").expect("it is there");
    assert!(Arc::ptr_eq(&before, &after), "unchanged entries are reused");
    // The newest change may be a deletion, and the revision of lists must not decrease.
    assert_eq!(cache.snapshot(&filter("", "")).revision, 50);
    for cache in [&cache, &other] {
        let expired = cache.subscribe(filter("", ""), WatchStart::After(49), 50);
        let error = expired.err().expect("the events in between are missing");
        assert_eq!(error.reason(), kontiki_api::Reason::Expired);
    }
    let mut watch = cache
        .subscribe(filter("", ""), WatchStart::After(50), 50)
        .expect("watch");
    let change = StoreChange {
        revision: Revision(51),
        key: keys::object("/registry/core/pods/", "ns", "gone"),
        value: Some(encoded_pod("gone", "x", "")),
        previous: None,
        create_revision: Revision(51),
    };
    feed.apply_changes(&[Arc::new(change)]);
    assert_eq!(
        drain(&mut watch),
        [(EventKind::Added, "gone".to_owned(), 51)],
        "the reload removed the pod, so its next write is an ADDED event"
    );
}

#[tokio::test]
async fn a_busy_cluster_does_not_end_the_watches_of_quiet_nodes_and_objects() {
    let store = kontiki_raft::memory();
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        SharedStrategy::BuiltIn(&NodeNameStrategy),
        &Arc::default(),
    ));
    let feed = Arc::new(CacheFeed::new([cache.clone()], Arc::default()));
    let _observation = store
        .observe(Range::prefix("/registry/"), feed)
        .expect("observed");
    let put = async |name: &str, node: &str| {
        put_or_delete_pod(&store, name, Some(encoded_pod(name, "x", node))).await;
    };
    for name in ["quiet", "changed", "deleted"] {
        put(name, name).await;
    }
    let seen = store.applied_revision().0;
    put("changed", "changed").await;
    put_or_delete_pod(&store, "deleted", None).await;
    for n in 0..RECENT_EVENTS_MAX {
        put(&format!("p{n}"), "busy").await;
    }
    let resume = |fields: &str| cache.subscribe(filter("", fields), WatchStart::After(seen), 0);
    for field in ["spec.nodeName", "metadata.name"] {
        let missed = ["quiet", "changed", "deleted"].map(|name| {
            resume(&format!("{field}={name}"))
                .ok()
                .map(|s| s.backlog.len())
        });
        assert_eq!(missed, [Some(0), None, None], "{field}");
    }

    let all = cache
        .subscribe(filter("", ""), WatchStart::InitialState, 0)
        .expect("watch");
    for _ in 0..2 * WATCHER_QUEUE_EVENTS_MIN {
        put("p0", "busy").await;
    }
    assert!(
        !all.queue.is_closed(),
        "a list would cost more than the queued events"
    );

    put_or_delete_pod(
        &store,
        "p0",
        Some(encoded_pod("p0", &"x".repeat(1 << 17), "busy")),
    )
    .await;
    assert!(
        all.queue.is_closed(),
        "so many large events would fill the memory"
    );

    // A restore may have undone what the client has seen.
    let entries = cache.inner.read().entries.clone();
    cache.load(entries, store.applied_revision().0);
    assert!(resume("spec.nodeName=quiet").is_err() && resume("metadata.name=quiet").is_err());
}

#[test]
fn a_changed_definition_does_not_hide_a_deletion_from_before_the_load() {
    let strategy = || SharedStrategy::BuiltIn(&NodeNameStrategy);
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        strategy(),
        &Arc::default(),
    ));
    cache.load(BTreeMap::new(), 200);
    let old = cache.decode_entry("ns/a", &encoded_pod("a", "x", ""), 100);
    let deletion = CacheEvent::for_deletion(Arc::new(old.expect("decoded")), 150);
    assert!(
        cache
            .prepend_history(120, 200, [Some(Arc::new(deletion))])
            .is_some()
    );
    let resume = || cache.subscribe(filter("", ""), WatchStart::After(130), 200);
    assert_eq!(resume().expect("resumed").backlog.len(), 1);
    cache.set_form(strategy(), FormId::STORED_AT_UNKNOWN_REVISION);
    assert!(resume().is_err());
}

#[test]
fn history_that_was_read_in_part_is_not_added() {
    let strategy = SharedStrategy::BuiltIn(&NodeNameStrategy);
    let cache = Cache::new("/registry/core/pods/".into(), strategy, &Arc::default());
    cache.load(BTreeMap::new(), 200);
    let old = cache.decode_entry("ns/a", &encoded_pod("a", "x", ""), 100);
    let deletion = CacheEvent::for_deletion(Arc::new(old.expect("decoded")), 150);
    let deletion = Some(Arc::new(deletion));
    let unreadable = [deletion.clone(), None];
    assert_eq!(cache.prepend_history(120, 200, unreadable), None);
    assert!(cache.has_room_for_history());
    let endless = std::iter::repeat(deletion);
    assert_eq!(cache.prepend_history(120, 200, endless), None);
    assert!(!cache.has_room_for_history());
    assert_eq!(cache.history_starts_after(), 200);
}

#[tokio::test]
async fn compressed_events_are_served_and_selected_like_other_objects() {
    let strategy = SharedStrategy::BuiltIn(kontiki_registry::strategy("", "events"));
    let cache = Cache::new("/registry/core/events/".into(), strategy, &Arc::default());
    for message in [String::new(), "ü".repeat(100_000)] {
        let mut event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"},
            "involvedObject": {"kind": "Pod", "name": "ü"}, "message": message, "type": "Normal"});
        let entry = cache
            .decode_entry("ns/e", &stored::encode(&event), 7)
            .expect("readable");
        event["metadata"]["resourceVersion"] = "7".into();
        assert_eq!(entry.decode(), event);
        assert_eq!(entry.len(), entry.bytes().unwrap().len());
        assert!(entry.bytes().unwrap()[entry.body_offset()..].starts_with(b"\"metadata\""));
        let fields = [
            "involvedObject.kind",
            "involvedObject.name",
            "reason",
            "type",
            "message",
        ];
        let expected = [Some("Pod"), Some("ü"), Some(""), Some("Normal"), None];
        assert_eq!(fields.map(|f| entry.field(f)), expected);
    }
}

#[tokio::test]
async fn a_resumed_watch_of_a_node_or_an_object_gets_what_it_has_missed() {
    let store = kontiki_raft::memory();
    let strategy = SharedStrategy::BuiltIn(&NodeNameStrategy);
    let cache = Arc::new(Cache::new(
        "/registry/core/pods/".into(),
        strategy,
        &Arc::default(),
    ));
    let feed = Arc::new(CacheFeed::new([cache.clone()], Arc::default()));
    let _observation = store
        .observe(Range::prefix("/registry/"), feed)
        .expect("observed");
    let writes = [
        ("a", "n1"),
        ("b", "n1"),
        ("a", ""),
        ("c", "n2"),
        ("c", "n3"),
        ("c", ""),
    ];
    for (name, node) in writes {
        let pod = (!node.is_empty()).then(|| encoded_pod(name, "x", node));
        put_or_delete_pod(&store, name, pod).await;
    }
    for (selector, changes) in [
        ("spec.nodeName=n1", &[1, 2, 3][..]),
        ("spec.nodeName=n2", &[4, 5]),
        ("spec.nodeName=n3", &[5, 6]),
        ("metadata.name=a", &[1, 3]),
        ("metadata.name=b", &[2]),
    ] {
        for after in 1..=6 {
            let watch = cache.subscribe(filter("", selector), WatchStart::After(after), 6);
            let backlog = watch.expect("watch").backlog;
            let missed = changes.iter().copied().filter(|r| *r > after);
            assert!(
                backlog.iter().map(WatcherEvent::revision).eq(missed),
                "{selector} {after}"
            );
        }
    }
}
