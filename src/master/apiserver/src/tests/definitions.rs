//! Tests the controller of CustomResourceDefinitions (accepted names, conditions, APIServices,
//! deletion of objects) against an API server with an in-memory store.

use http::Method;
use kontiki_json::{Value, json};

use super::{DEADLINE, TestApiServer, start_apiserver};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn definition(plural: &str, kind: &str) -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": kind},
        "versions": [version]});
    json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec})
}

/// The reasons of the conditions, by type.
fn reasons(definition: &Value) -> Value {
    let conditions = definition["status"]["conditions"].as_array();
    let conditions = conditions.into_iter().flatten();
    let reasons = conditions.map(|c| (c["type"].as_str().unwrap_or_default(), &c["reason"]));
    json!(reasons.collect::<std::collections::BTreeMap<_, _>>())
}

/// Waits until the definition has these reasons.
async fn wait_for_reasons(c: &TestApiServer, plural: &str, expected: Value) {
    let path = format!("{DEFINITIONS}/{plural}.example.com");
    let mut observed = Value::Null;
    let reached = async {
        while observed != expected {
            observed = reasons(
                &c.send_as_admin(Method::GET, &path, Value::Null)
                    .await
                    .json(),
            );
        }
    };
    let reached = tokio::time::timeout(DEADLINE, reached).await;
    assert!(reached.is_ok(), "{plural} has {observed}, not {expected}");
}

#[tokio::test]
async fn conflicting_names_are_accepted_once_their_holder_is_deleted() {
    let c = start_apiserver().await;
    let established =
        json!({"Established": "InitialNamesAccepted", "NamesAccepted": "NoConflicts"});
    for (plural, expected) in [
        ("as", established.clone()),
        (
            "bs",
            json!({"Established": "NotAccepted", "NamesAccepted": "ListKindConflict"}),
        ),
    ] {
        let created = c
            .send_as_admin(Method::POST, DEFINITIONS, definition(plural, "A"))
            .await;
        assert_eq!(created.status, 201, "{:?}", created.body);
        wait_for_reasons(&c, plural, expected).await;
    }
    let first = format!("{DEFINITIONS}/as.example.com");
    assert_eq!(
        c.send_as_admin(Method::DELETE, &first, Value::Null)
            .await
            .status,
        200
    );
    wait_for_reasons(&c, "bs", established).await;
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_deleted_definition_waits_for_the_finalizers_of_its_objects() {
    let c = start_apiserver().await;
    c.send_as_admin(Method::POST, DEFINITIONS, definition("as", "A"))
        .await;
    let established =
        json!({"Established": "InitialNamesAccepted", "NamesAccepted": "NoConflicts"});
    wait_for_reasons(&c, "as", established).await;
    let objects = "/apis/example.com/v1/as";
    let with_finalizer = json!({"apiVersion": "example.com/v1", "kind": "A",
        "metadata": {"name": "a", "finalizers": ["example.com/held"]}});
    let created = c.send_as_admin(Method::POST, objects, with_finalizer).await;
    assert_eq!(created.status, 201, "{:?}", created.body);

    let path = format!("{DEFINITIONS}/as.example.com");
    let deleted = c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    assert_eq!(deleted.status, 200);
    let deleting = json!({"Established": "InitialNamesAccepted", "NamesAccepted": "NoConflicts",
        "Terminating": "InstanceDeletionInProgress"});
    wait_for_reasons(&c, "as", deleting).await;
    let applied = json!({"apiVersion": "example.com/v1", "kind": "A"});
    let apply = http::Request::patch(format!("{objects}/new?fieldManager=operator"))
        .header("host", "localhost")
        .header("content-type", "application/apply-patch+yaml")
        .body(http_body_util::Full::new(applied.to_string().into()))
        .expect("a request");
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let refused = sender.send_request(apply).await.expect("an answer");
    assert_eq!(refused.status(), 403, "an apply creates no more objects");
    let object = format!("{objects}/a");
    let release = json!({"metadata": {"finalizers": null}});
    let released = async {
        // The object is deleted only after the definition's status has changed, so wait for it.
        while c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status
            != 404
        {
            c.send_as_admin(Method::PATCH, &object, release.clone())
                .await;
        }
    };
    let released = tokio::time::timeout(DEADLINE, released).await;
    released.expect("the definition is gone after its object");
    c.tasks.stop().await;
}

#[tokio::test]
async fn objects_of_versions_that_are_not_served_are_deleted() {
    let c = start_apiserver().await;
    let established =
        json!({"Established": "InitialNamesAccepted", "NamesAccepted": "NoConflicts"});
    let path = format!("{DEFINITIONS}/as.example.com");
    let objects = "/apis/example.com/v1/as";
    c.send_as_admin(Method::POST, DEFINITIONS, definition("as", "A"))
        .await;
    wait_for_reasons(&c, "as", established.clone()).await;
    let object = json!({"apiVersion": "example.com/v1", "kind": "A", "metadata": {"name": "a"}});
    assert_eq!(
        c.send_as_admin(Method::POST, objects, object).await.status,
        201
    );

    let mut hidden = c
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .json();
    hidden["spec"]["versions"][0]["served"] = false.into();
    assert_eq!(
        c.send_as_admin(Method::PUT, &path, hidden).await.status,
        200
    );
    assert_eq!(
        c.send_as_admin(Method::GET, objects, Value::Null)
            .await
            .status,
        404
    );
    c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    let deleted = async {
        while c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status
            != 404
        {}
    };
    let deleted = tokio::time::timeout(DEADLINE, deleted).await;
    deleted.expect("the definition is gone");

    c.send_as_admin(Method::POST, DEFINITIONS, definition("as", "A"))
        .await;
    wait_for_reasons(&c, "as", established).await;
    let list = c
        .send_as_admin(Method::GET, objects, Value::Null)
        .await
        .json();
    assert_eq!(list["items"], json!([]));
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_group_of_a_definition_has_an_apiservice() {
    let c = start_apiserver().await;
    c.send_as_admin(Method::POST, DEFINITIONS, definition("as", "A"))
        .await;
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let (service, definition) = (
        format!("{services}/v1.example.com"),
        format!("{DEFINITIONS}/as.example.com"),
    );
    let wait_for = async |expected: u16| {
        let reached = async {
            while c
                .send_as_admin(Method::GET, &service, Value::Null)
                .await
                .status
                != expected
            {}
        };
        let reached = tokio::time::timeout(DEADLINE, reached).await;
        reached.unwrap_or_else(|_| panic!("{service} does not answer {expected}"));
    };
    wait_for(200).await;
    let created = c
        .send_as_admin(Method::GET, &service, Value::Null)
        .await
        .json();
    assert_eq!(created["status"]["conditions"][0]["reason"], "Local");
    // The APIService is recreated after a user deletes it.
    c.send_as_admin(Method::DELETE, &service, Value::Null).await;
    wait_for(200).await;
    let deleted = c
        .send_as_admin(Method::DELETE, &definition, Value::Null)
        .await;
    assert_eq!(deleted.status, 200);
    wait_for(404).await;
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_definition_of_a_built_in_resource_never_touches_its_objects() {
    let c = start_apiserver().await;
    let mut roles = definition("clusterroles", "ClusterRole");
    let name = "clusterroles.rbac.authorization.k8s.io";
    roles["metadata"] =
        json!({"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    roles["spec"]["group"] = "rbac.authorization.k8s.io".into();
    let mut other = roles["spec"]["versions"][0].clone();
    (other["name"], other["storage"]) = ("v9".into(), false.into());
    roles["spec"]["versions"]
        .as_array_mut()
        .expect("a list")
        .push(other);
    let created = c.send_as_admin(Method::POST, DEFINITIONS, roles).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let path = format!("{DEFINITIONS}/{name}");
    // The controller refuses the names, but a client can write the status, too.
    let names = json!({"plural": "clusterroles", "singular": "clusterrole", "kind": "ClusterRole", "listKind": "ClusterRoleList"});
    let established = json!({"type": "Established", "status": "True", "reason": "Forged"});
    let status = json!({"status": {"acceptedNames": names, "conditions": [established]}});
    let forged = c
        .send_as_admin(Method::PATCH, &format!("{path}/status"), status)
        .await;
    assert_eq!(reasons(&forged.json())["Established"], "Forged");
    let other = "/apis/rbac.authorization.k8s.io/v9/clusterroles";
    assert_eq!(
        c.send_as_admin(Method::GET, other, Value::Null)
            .await
            .status,
        404
    );

    c.send_as_admin(Method::DELETE, &path, Value::Null).await;
    super::custom_resources::wait_for_status(&c, &path, 404).await;
    let admin = "/apis/rbac.authorization.k8s.io/v1/clusterroles/cluster-admin";
    assert_eq!(
        c.send_as_admin(Method::GET, admin, Value::Null)
            .await
            .status,
        200
    );
    c.tasks.stop().await;
}
