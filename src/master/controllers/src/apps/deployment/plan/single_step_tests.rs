//! Unit tests of single steps of the Deployment plan, with outdated statuses and extreme values.

use kontiki_json::{Value, json};

use super::*;

/// The sizes that one step gives to ReplicaSets. `old` and `new` are their `spec.replicas` and
/// `status.availableReplicas`.
fn planned_sizes(replicas: i32, old: (i32, i32), new: (i32, i32)) -> Vec<(String, i32)> {
    let template = |name: &str| json!({"metadata": {"labels": {"version": name}}});
    let strategy =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 3, "maxUnavailable": 2}});
    let spec = json!({"replicas": replicas, "strategy": strategy, "template": template("new")});
    let deployment = kontiki_json::from_value(json!({"spec": spec})).expect("a Deployment");
    let sets = [("old", "1", old), ("new", "2", new)].map(|(name, revision, (size, available))| {
        let metadata = json!({"name": name, "uid": name, "annotations": {REVISION: revision}});
        let spec = json!({"replicas": size, "template": template(name)});
        let set: Value =
            json!({"metadata": metadata, "spec": spec, "status": {"availableReplicas": available}});
        Arc::new(kontiki_json::from_value(set).expect("a ReplicaSet"))
    });
    // The closure reports that the old ReplicaSet still has pods.
    let commands = plan(&deployment, &sets, |_| true, Timestamp::UNIX_EPOCH).commands;
    let scaling = |command: DeploymentCommand| match command {
        DeploymentCommand::Scale { set, replicas, .. } => {
            Some((set.metadata.name.clone(), replicas))
        }
        _ => None,
    };
    commands.into_iter().filter_map(scaling).collect()
}

#[test]
fn pods_that_are_about_to_be_deleted_do_not_count_as_available() {
    assert_eq!(planned_sizes(10, (8, 10), (5, 1)), [("old".to_owned(), 7)]);
}

#[test]
fn the_sum_of_the_replicas_does_not_overflow() {
    let expected = [("old".to_owned(), i32::MAX - 2)];
    assert_eq!(planned_sizes(i32::MAX, (i32::MAX, 0), (5, 5)), expected);
}

#[test]
fn the_name_of_a_replica_set_is_shortened() {
    assert_eq!(replica_set_name("web", "hash"), "web-hash");
    let name = replica_set_name(&"a".repeat(253), "hash");
    assert_eq!(name, format!("{}-hash", "a".repeat(248)));
}
