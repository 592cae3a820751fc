//! Unit tests of the plan of an epoch.

use std::collections::BTreeMap;

use kontiki_json::{from_value, json};

use super::*;
use crate::record::RotationRequest;

/// New keys, and those after each phase of a rotation.
fn phases(is_stolen: bool) -> Vec<ClusterKeys> {
    let next = |keys: &ClusterKeys| keys.in_next_phase(is_stolen).ok();
    std::iter::successors(ClusterKeys::create().ok(), next)
        .take(4)
        .collect()
}

fn record_with(keys: &ClusterKeys) -> Record {
    let state = ClusterState::new(
        "1.0.0".into(),
        Settings::default(),
        BTreeMap::new(),
        keys.clone(),
    );
    let record = json!({"cluster": "old", "current": state, "attempt": 3, "finalized": "1.0.0"});
    serde_json::from_str(&record.to_string()).unwrap()
}

fn master_with(keys: &ClusterKeys) -> MasterMemory {
    MasterMemory {
        keys: keys.clone(),
        settings: Settings::default(),
        revocations: None,
    }
}

#[test]
fn cas_do_not_go_back_and_stolen_keys_are_replaced_again() {
    let store = RestoredStore::default();
    for is_stolen in [false, true] {
        let keys = phases(is_stolen);
        assert_eq!(Vec::from_iter(keys.iter().map(rotation_step)), [4, 5, 6, 7]);
        for (saved, kept) in (0..4usize).flat_map(|a| (a..4).map(move |b| (a, b))) {
            let mut old = record_with(&keys[saved]);
            old.rotation = Some(RotationRequest::default());
            let (new, _) = plan(old, &store, &master_with(&keys[kept]), Timestamp::now());
            assert_eq!(new.current.keys, keys[kept]);
            assert_eq!(new.rotation.is_some(), saved == kept || kept == 1);
            assert_eq!(
                new.stolen_keys.is_some(),
                is_stolen && saved < 3 && kept == 3
            );
        }
    }
}

#[test]
fn an_upgrade_is_held_until_it_is_asked_for_again() {
    let keys = ClusterKeys::create().unwrap();
    let config = |version: &str, retry: &str, generation: i64| -> ClusterConfig {
        let metadata =
            json!({"generation": generation, "annotations": {"kontiki.dev/retry": retry}});
        from_value(json!({"metadata": metadata, "spec": {"version": version}})).unwrap()
    };
    let restored = |version: &str| {
        let store = RestoredStore {
            revision: 1000,
            config: Some(config(version, "a", 1)),
            ..RestoredStore::default()
        };
        plan(
            record_with(&keys),
            &store,
            &master_with(&keys),
            Timestamp::now(),
        )
        .0
    };
    assert!(restored("1.0.0").attempt > 1000);
    assert!(restored("0.9.0").held_upgrade().is_none());
    for (later, is_released) in [
        (config("2.0.0", "a", 2), false),
        (config("2.0.0", "b", 1), true),
        (config("2.0.1", "a", 2), true),
    ] {
        let mut record = restored("2.0.0");
        assert_eq!(release_held_upgrade(&mut record, &later), is_released);
        assert_eq!(record.held_upgrade().is_none(), is_released);
    }
}

#[tokio::test]
async fn revocations_are_kept_and_assignments_and_reports_are_void() {
    let (store, keys) = (kontiki_raft::memory(), ClusterKeys::create().unwrap());
    let runs = json!({"version": "2.0.0", "profile": "p"});
    let machine = json!({"status": {"assigned": runs, "observed": runs}});
    direct::merge(&store, machines(), ("", "w"), &machine)
        .await
        .unwrap();
    let revoked = vec![
        Revocation::Certificate("ab".repeat(32)),
        Revocation::User("jane".into(), "2026-01-01T00:00:00Z".parse().unwrap()),
    ];
    let master = MasterMemory {
        revocations: Some(revoked.clone()),
        ..master_with(&keys)
    };
    let read = || RestoredStore {
        machines: direct::list(&store, machines()).unwrap(),
        revocations: direct::list(&store, revocations()).unwrap(),
        ..RestoredStore::default()
    };
    // The second round is the start after a crash.
    for writes in [3, 1] {
        let (_, patches) = plan(record_with(&keys), &read(), &master, Timestamp::now());
        assert_eq!(patches.len(), writes);
        for p in patches {
            direct::merge(&store, p.resource, ("", &p.name), &p.patch)
                .await
                .unwrap();
        }
    }
    let found = read();
    let mut kept = Vec::from_iter(found.revocations.iter().map(RevocationObject::revocation));
    kept.sort();
    assert_eq!(kept, revoked);
    let objects = found
        .machines
        .into_iter()
        .map(std::sync::Arc::new)
        .collect();
    let known = crate::machines::combine(objects, |_| None, &[]);
    let state = known[0].state();
    assert!(known[0].has_outdated_report() && state.assigned.is_none() && state.observed.is_none());
}
