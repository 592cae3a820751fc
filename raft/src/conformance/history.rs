//! Conformance checks for every store: reads at earlier revisions, paging and compaction.
//!
//! `get` and `range` take the revision to read at (`None`: the newest), and `range` also a limit on
//! the number of keys (0: none).

use bytes::Bytes;

use super::{commit, delete, put, read_changes, string_pairs, value};
use crate::limits::{HISTORY_PAGE_ROWS_MAX, TXN_OPS_MAX};
use crate::{KeyValue, Range, Revision, Store, StoreChange, StoreError};

/// All revisions since the last compaction can be read.
pub(super) async fn earlier_revisions_can_be_read(store: &impl Store) {
    commit(store, vec![put("a", "1"), put("b", "1")]).await;
    commit(store, vec![put("a", "2")]).await;
    commit(store, vec![delete("b"), put("c", "3")]).await;
    commit(store, vec![put("b", "4"), put("a\0", "4")]).await;
    let expected: [&[(&str, &str)]; 5] = [
        &[],
        &[("a", "1"), ("b", "1")],
        &[("a", "2"), ("b", "1")],
        &[("a", "2"), ("c", "3")],
        &[("a", "2"), ("a\0", "4"), ("b", "4"), ("c", "3")],
    ];
    for (revision, expected) in expected.iter().enumerate() {
        let at = Some(Revision(revision as u64));
        let page = store.range(Range::all(), at, 0).unwrap();
        let expected: Vec<(String, String)> = expected
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        assert_eq!(string_pairs(&page.kvs), expected, "at revision {revision}");
        assert_eq!(Some(page.revision), at);
        for key in ["a", "a\0", "b", "c"] {
            let got = store.get(key.as_bytes(), at).unwrap();
            let listed = page.kvs.iter().find(|kv| kv.key == key).cloned();
            assert_eq!(got, listed, "{key:?} at revision {revision}");
        }
    }
    let now = store.range(Range::all(), None, 0).unwrap();
    assert_eq!(
        now.kvs,
        store.range(Range::all(), Some(Revision(4)), 0).unwrap().kvs
    );
    for error in [
        store.get(b"a", Some(Revision(5))).unwrap_err(),
        store.range(Range::all(), Some(Revision(5)), 0).unwrap_err(),
    ] {
        let StoreError::FutureRevision { requested, current } = error else {
            panic!("{error}");
        };
        assert_eq!((requested, current), (Revision(5), Revision(4)));
    }
}

/// The pages of a range are from one revision, also during writes.
pub(super) async fn ranges_are_read_in_pages(store: &impl Store) {
    for n in 0..7 {
        commit(
            store,
            vec![put(&format!("/p/{n}"), "old"), put(&format!("/q/{n}"), "q")],
        )
        .await;
    }
    let range = Range::prefix("/p/");
    let first = store.range(range.clone(), None, 3).unwrap();
    let remaining = |page: &crate::RangePage| {
        let rest = range.after(&page.kvs.last().expect("it is not empty").key);
        store.count(&rest, Some(page.revision)).unwrap()
    };
    assert_eq!((first.more, remaining(&first)), (true, 4));
    commit(
        store,
        vec![delete("/p/4"), put("/p/5", "new"), put("/p/31", "new")],
    )
    .await;

    let mut keys: Vec<Bytes> = first.kvs.iter().map(|kv| kv.key.clone()).collect();
    let mut page = first;
    while page.more {
        let last = page
            .kvs
            .last()
            .expect("a page with more is not empty")
            .key
            .clone();
        page = store
            .range(range.after(&last), Some(page.revision), 3)
            .unwrap();
        assert!(page.kvs.iter().all(|kv| kv.value == "old"), "{page:?}");
        keys.extend(page.kvs.iter().map(|kv| kv.key.clone()));
        assert_eq!(remaining(&page) as usize, 7 - keys.len());
    }
    let expected: Vec<String> = (0..7).map(|n| format!("/p/{n}")).collect();
    assert_eq!(keys, expected);

    let now = store.range(range.clone(), None, 0).unwrap();
    assert_eq!((now.kvs.len(), now.more, remaining(&now)), (7, false, 0));
    let large = "x".repeat(crate::limits::PAGE_BYTES_MAX / 2);
    for key in ["/r/a", "/r/b", "/r/c"] {
        commit(store, vec![put(key, &large)]).await;
    }
    for (limit, keys) in [(3, 2), (0, 3)] {
        let page = store.range(Range::prefix("/r/"), None, limit).unwrap();
        assert_eq!((page.kvs.len(), page.more), (keys, keys < 3));
    }
    let between = store
        .range(Range::between("/p/2", "/p/4"), None, 0)
        .unwrap();
    assert_eq!(between.kvs.len(), 3);
    assert!(
        store
            .range(Range::between("b", "a"), None, 0)
            .unwrap()
            .kvs
            .is_empty()
    );
    let at = Some(Revision(1));
    assert!(
        store
            .range(Range::between("b", "a"), at, 0)
            .unwrap()
            .kvs
            .is_empty()
    );
}

/// Changes can be read from any revision, in pages that contain whole transactions.
pub(super) async fn changes_are_read_in_pages(store: &impl Store) {
    commit(store, vec![put("/a/1", "1"), put("/b/1", "1")]).await;
    commit(store, vec![put("/a/1", "2")]).await;
    commit(store, vec![delete("/a/1"), put("/a/2", "3")]).await;
    commit(store, vec![put("/a/3", "4"), put("/b/1", "4")]).await;
    commit(store, vec![put("/b/1", "5")]).await;
    commit(store, vec![delete("/a/3")]).await;

    let changes = read_changes(store, &Range::prefix("/a/"), Revision(2)).unwrap();
    assert_eq!(
        *changes[0],
        StoreChange {
            revision: Revision(2),
            key: "/a/1".into(),
            value: Some("2".into()),
            previous: Some(KeyValue {
                key: "/a/1".into(),
                value: "1".into(),
                create_revision: Revision(1),
                mod_revision: Revision(1),
            }),
            create_revision: Revision(1),
        }
    );
    let mut later: Vec<(u64, String, bool)> = changes[1..]
        .iter()
        .map(|change| {
            let key = String::from_utf8_lossy(&change.key).into_owned();
            (change.revision.0, key, change.value.is_some())
        })
        .collect();
    // The changes of a transaction have no order.
    later[..2].sort();
    let expected = [
        (3, "/a/1", false),
        (3, "/a/2", true),
        (4, "/a/3", true),
        (6, "/a/3", false),
    ];
    assert_eq!(
        later,
        expected.map(|(revision, key, put)| (revision, key.to_owned(), put))
    );

    let changes = read_changes(store, &Range::all(), Revision(1)).unwrap();
    let revisions: Vec<u64> = changes.iter().map(|change| change.revision.0).collect();
    assert_eq!(revisions, [1, 1, 2, 3, 3, 4, 4, 5, 6]);
    let changes = read_changes(store, &Range::all(), Revision(6)).unwrap();
    assert_eq!(changes.len(), 1);
    assert_eq!(changes[0].revision, Revision(6));
    assert_eq!(changes[0].create_revision, Revision(4));
    let error = store
        .changes(&Range::all(), Revision(6), Revision(7))
        .unwrap_err();
    assert!(
        matches!(error, StoreError::FutureRevision { .. }),
        "{error}"
    );

    // A transaction is never divided, even if it has more changes than a page.
    const { assert!(TXN_OPS_MAX > HISTORY_PAGE_ROWS_MAX) };
    for _ in 0..2 {
        let ops = (0..TXN_OPS_MAX).map(|n| put(&n.to_string(), "x")).collect();
        commit(store, ops).await;
    }
    let page = store
        .changes(&Range::all(), Revision(7), Revision(8))
        .unwrap();
    assert_eq!((page.changes.len(), page.next), (TXN_OPS_MAX, Revision(8)));
}

/// Compaction removes the changes up to a revision, and keeps the state at it.
pub(super) async fn compaction_removes_history(store: &impl Store) {
    for n in 1..=6 {
        commit(
            store,
            vec![put("a", &n.to_string()), put(&format!("k{n}"), "x")],
        )
        .await;
    }
    commit(store, vec![delete("k1")]).await;
    let error = store.compact(Revision(8)).await.unwrap_err();
    assert!(
        matches!(error, StoreError::FutureRevision { .. }),
        "{error}"
    );
    store.compact(Revision(4)).await.unwrap();
    store.compact(Revision(2)).await.unwrap();
    assert_eq!(store.compacted_revision(), Revision(4));
    assert_eq!(store.applied_revision(), Revision(7));

    assert_eq!(
        value(store.get(b"a", Some(Revision(4))).unwrap()),
        Some("4".into())
    );
    assert_eq!(
        store
            .range(Range::prefix("k"), Some(Revision(4)), 0)
            .unwrap()
            .kvs
            .len(),
        4
    );
    for error in [
        store.get(b"a", Some(Revision(3))).unwrap_err(),
        store.range(Range::all(), Some(Revision(3)), 0).unwrap_err(),
        read_changes(store, &Range::all(), Revision(4)).unwrap_err(),
    ] {
        let StoreError::Compacted { compacted, .. } = error else {
            panic!("{error}");
        };
        assert_eq!(compacted, Revision(4));
    }
    let changes = read_changes(store, &Range::prefix("a"), Revision(5)).unwrap();
    let change = &changes[0];
    assert_eq!(
        (change.revision, change.value.as_deref()),
        (Revision(5), Some(&b"5"[..]))
    );
    assert_eq!(value(change.previous.clone()), Some("4".into()));

    store.compact(Revision(7)).await.unwrap();
    assert_eq!(store.get(b"k1", None).unwrap(), None);
    assert_eq!(
        store
            .range(Range::all(), Some(Revision(7)), 0)
            .unwrap()
            .kvs
            .len(),
        6
    );
    assert_eq!(commit(store, vec![put("k1", "again")]).await, Revision(8));
    assert_eq!(store.get(b"k1", Some(Revision(7))).unwrap(), None);
}
