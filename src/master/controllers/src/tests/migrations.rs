//! Tests of the storage version migrator against the in-memory `FakeApi`.

use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, Resource, conditions, interned};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, Verb};

use super::fixture::start_controllers;
use crate::ControllersConfig;
use crate::custom_resources::crd_resource;

const DEFINITION: &str = "things.example.com";

fn things() -> &'static Resource {
    interned::custom_resource("example.com/v2", "things", "Thing", true)
}

/// A cluster with a definition of generation 2 that has two stored versions, and these conditions
/// beside `Established`.
fn cluster(objects: usize, conditions: &[Value]) -> FakeApi {
    let fake = FakeApi::default();
    let established = [json!({"type": "Established", "status": "True"})];
    let conditions = [&established, conditions].concat();
    let version = |name, storage| json!({"name": name, "served": true, "storage": storage});
    let crd = json!({
        "metadata": {"name": DEFINITION, "generation": 2},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "things", "kind": "Thing"},
            "versions": [version("v1", false), version("v2", true)],
        },
        "status": {"conditions": conditions, "storedVersions": ["v1", "v2"]},
    });
    fake.put(crd_resource(), crd);
    for i in 0..objects {
        put_thing(&fake, &format!("t{i}"));
    }
    fake
}

fn put_thing(fake: &FakeApi, name: &str) -> Value {
    let metadata = json!({"namespace": "ns", "name": name});
    fake.put(things(), json!({ "metadata": metadata }))
}

/// Runs an old migration with this status until it has the condition. Returns that, the number of
/// patches of things, and the status of the definition.
async fn migrate(fake: &FakeApi, plural: &str, status: Value, end: &str) -> (Value, usize, Value) {
    let migrations = known::storageversionmigrations();
    let metadata = json!({"name": "m", "creationTimestamp": "2020-01-01T00:00:00Z"});
    let spec = json!({"resource": {"group": "example.com", "resource": plural}});
    let migration = json!({"metadata": metadata, "spec": spec, "status": status});
    fake.put(migrations, migration);
    let config = ControllersConfig::default();
    let tasks = start_controllers(fake, &["storage-version-migrator"], config);
    let has_ended = |all: &[Value]| conditions::is_true(conditions::of(&all[0]), end);
    fake.wait_for(migrations, end, has_ended).await;
    tasks.stop().await;
    let migration = fake.objects(migrations).remove(0);
    assert!(!conditions::is_true(conditions::of(&migration), "Running"));
    let condition = conditions::find(conditions::of(&migration), end).expect("it has ended");
    let requests = fake.requests().into_iter();
    let patches = requests.filter(|r| r.resource == things() && matches!(r.verb, Verb::Patch(_)));
    let crd = fake.objects(crd_resource()).remove(0);
    (condition.clone(), patches.count(), crd["status"].clone())
}

#[tokio::test]
async fn the_objects_of_all_pages_are_written_and_the_old_version_is_dropped() {
    let (_, patches, crd) = migrate(&cluster(250, &[]), "things", json!({}), "Succeeded").await;
    assert_eq!((patches, &crd["storedVersions"]), (250, &json!(["v2"])));
    assert_eq!(crd["conditions"][1]["reason"], "MigrationSucceeded");
}

#[tokio::test]
async fn another_leader_skips_newer_objects_and_notices_a_changed_definition() {
    let began = json!({"type": "StorageMigrating", "status": "True", "observedGeneration": 1});
    let fake = cluster(2, &[began]);
    let last = put_thing(&fake, "last");
    put_thing(&fake, "rewritten");
    let status = json!({
        "resourceVersion": last["metadata"]["resourceVersion"],
        "conditions": [{"type": "Running", "status": "True"}],
    });
    let (_, patches, crd) = migrate(&fake, "things", status, "Succeeded").await;
    assert_eq!((patches, &crd["storedVersions"]), (3, &json!(["v1", "v2"])));
    assert_eq!(crd["conditions"][1]["status"], "False");
}

#[tokio::test]
async fn a_refused_write_fails_the_migration_and_keeps_the_stored_versions() {
    let fake = cluster(2, &[]);
    let refusal = || CallError::Refused(ApiError::bad_request("denied"));
    fake.fail_when(move |r| (r.resource == things()).then(refusal));
    let (failed, _, crd) = migrate(&fake, "things", json!({}), "Failed").await;
    assert!(failed["message"].to_string().contains("denied"), "{failed}");
    assert_eq!(crd["storedVersions"], json!(["v1", "v2"]));
    assert_eq!(crd["conditions"][1]["reason"], "MigrationFailed");
}

#[tokio::test]
async fn the_migration_of_an_unknown_resource_fails() {
    let (failed, ..) = migrate(&cluster(0, &[]), "others", json!({}), "Failed").await;
    assert_eq!(failed["message"], "resource does not exist in discovery");
}
