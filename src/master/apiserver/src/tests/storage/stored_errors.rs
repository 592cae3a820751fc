//! Tests that objects stay writable which an earlier release has stored and this one would refuse.

use kontiki_raft::{Op, Txn};

use crate::tests::requests::{JSON, MERGE, send};
use crate::tests::*;

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Creates the pod `a`, and then replaces parts of its bytes in the store.
async fn store_pod(c: &TestApiServer, spec: Value, replacements: &[(&str, &str)]) {
    let account = json!({"metadata": {"name": "default"}});
    send(
        c,
        "POST /api/v1/namespaces/default/serviceaccounts",
        JSON,
        account,
    )
    .await;
    let pod = json!({"metadata": {"name": "a", "finalizers": ["example.com/a"], "labels": {"valid-key": "a"}}, "spec": spec});
    let created = send(c, &format!("POST {PODS}"), JSON, pod).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    replace_in_store(c, "/registry/core/pods/default/a", replacements).await;
}

async fn replace_in_store(c: &TestApiServer, key: &'static str, replacements: &[(&str, &str)]) {
    let key = Bytes::from(key);
    let stored = c.store.get(&key, None).expect("readable").expect("stored");
    let mut text = String::from_utf8(stored.value.to_vec()).expect("a short header and JSON");
    for (valid, invalid) in replacements {
        assert!(text.contains(valid), "{valid}");
        text = text.replace(valid, invalid);
    }
    let put = Op::Put {
        key,
        value: text.into(),
        ttl: None,
    };
    let txn = Txn {
        preconditions: Vec::new(),
        ops: vec![put],
    };
    c.store.txn(txn).await.expect("written");
}

async fn patch(c: &TestApiServer, subresource: &str, patch: Value) -> u16 {
    send(c, &format!("PATCH {PODS}/a{subresource}"), MERGE, patch)
        .await
        .status
}

#[tokio::test]
async fn an_invalid_object_can_be_updated_and_deleted_but_not_made_worse() {
    let c = start_apiserver().await;
    let tolerations =
        json!([{"key": "a", "operator": "Exists"}, {"key": "valid-key", "operator": "Exists"}]);
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "tolerations": tolerations});
    store_pod(&c, spec, &[("valid-key", "invalid key")]).await;
    let stored = send(&c, &format!("GET {PODS}/a"), JSON, "").await.json();
    let tolerations = stored["spec"]["tolerations"].as_array().expect("a list");
    let with_first = |first: &Value| json!({"spec": {"tolerations": ([std::slice::from_ref(first), tolerations].concat())}});

    assert_eq!(
        patch(&c, "", json!({"metadata": {"labels": {"b": "b"}}})).await,
        200
    );
    assert_eq!(
        patch(&c, "/status", json!({"status": {"phase": "Running"}})).await,
        200
    );
    assert_eq!(
        patch(
            &c,
            "",
            json!({"metadata": {"labels": {"another key": "b"}}})
        )
        .await,
        422
    );
    assert_eq!(patch(&c, "", with_first(&tolerations[1])).await, 422);
    assert_eq!(
        patch(
            &c,
            "",
            with_first(&json!({"key": "b", "operator": "Exists"}))
        )
        .await,
        200
    );

    assert_eq!(
        send(&c, &format!("DELETE {PODS}/a"), JSON, "").await.status,
        200
    );
    assert_eq!(
        patch(&c, "", json!({"metadata": {"finalizers": null}})).await,
        200
    );
    assert_eq!(
        send(&c, &format!("GET {PODS}/a"), JSON, "").await.status,
        404
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_pod_with_an_invalid_deadline_stays_immutable() {
    let c = start_apiserver().await;
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "activeDeadlineSeconds": 12});
    let deadline = (r#"DeadlineSeconds":12"#, r#"DeadlineSeconds":-2"#);
    store_pod(&c, spec, &[deadline]).await;
    for (change, status) in [
        (json!({"metadata": {"labels": {"b": "b"}}}), 200),
        (json!({"spec": {"hostPID": true}}), 422),
    ] {
        assert_eq!(patch(&c, "", change).await, status);
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_service_with_invalid_addressing_is_still_validated_and_gets_node_ports() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    // A cluster that has lost its second family, and a family that is not that of the address.
    for replacement in [("SingleStack", "RequireDualStack"), ("IPv4", "IPv6")] {
        let c = start_apiserver().await;
        let service = json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 80}]}});
        send(&c, &format!("POST {SERVICES}"), JSON, service).await;
        replace_in_store(&c, "/registry/core/services/default/a", &[replacement]).await;
        let request = format!("PATCH {SERVICES}/a");
        for invalid in [
            json!({"ports": [{"port": 70000}]}),
            json!({"externalIPs": ["127.0.0.1"]}),
            json!({"clusterIP": "192.0.2.1", "clusterIPs": ["192.0.2.1"]}),
        ] {
            let response = send(&c, &request, MERGE, json!({"spec": invalid})).await;
            assert_eq!(response.status, 422, "{replacement:?} {invalid}");
        }
        let exposed = send(&c, &request, MERGE, json!({"spec": {"type": "NodePort"}})).await;
        let exposed = exposed.json();
        assert!(
            exposed["spec"]["ports"][0]["nodePort"].as_i64() > Some(0),
            "{exposed}"
        );
        c.tasks.stop().await;
    }
}
