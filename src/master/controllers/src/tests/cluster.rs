//! Tests of the namespace, garbage collector, bootstrap token and node controllers against the
//! in-memory `FakeApi`.

use super::fixture;

use crate::ControllersConfig;
use base64::Engine;
use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{Resource, interned};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, Client, DeleteOptions};

use fixture::start_controllers;

fn start(fake: &FakeApi, controllers: &[&str]) -> (Tasks, Client) {
    let config = ControllersConfig {
        root_ca_pem: "CA".into(),
        ..ControllersConfig::default()
    };
    let tasks = start_controllers(fake, controllers, config);
    (tasks, Client::new(fake.api(), "test"))
}

#[tokio::test]
async fn bootstrap_tokens_sign_cluster_info_until_they_expire() {
    let fake = FakeApi::default();
    let info = json!({
        "metadata": {"namespace": "kube-public", "name": "cluster-info"}, "data": {"kubeconfig": "text"},
    });
    fake.put(known::configmaps(), info);
    let base64_of = |s: &str| base64::engine::general_purpose::STANDARD.encode(s);
    let token = |id: &str, expiration: &str| {
        json!({
            "metadata": {"namespace": "kube-system", "name": format!("bootstrap-token-{id}")},
            "type": "bootstrap.kubernetes.io/token",
            "data": {
                "token-id": base64_of(id), "token-secret": base64_of("0123456789abcdef"),
                "usage-bootstrap-signing": base64_of("true"), "expiration": base64_of(expiration),
            },
        })
    };
    fake.put(known::secrets(), token("aaaaaa", "2999-01-01T00:00:00Z"));
    fake.put(known::secrets(), token("bbbbbb", "2001-01-01T00:00:00Z"));
    let (tasks, _) = start(&fake, &["bootstrap-signer", "token-cleaner"]);
    let is_signed_only_by = |id: &'static str| {
        move |maps: &[Value]| {
            let keys = maps[0]["data"].as_object().expect("data").len();
            keys == 2 && maps[0]["data"][format!("jws-kubeconfig-{id}")].is_string()
        }
    };
    fake.wait_for(
        known::configmaps(),
        "a signature",
        is_signed_only_by("aaaaaa"),
    )
    .await;
    fake.wait_for(known::secrets(), "only the valid token", |s| {
        s.len() == 1 && s[0]["metadata"]["name"] == "bootstrap-token-aaaaaa"
    })
    .await;
    fake.put(known::secrets(), token("cccccc", ""));
    let client = Client::new(fake.api(), "test");
    let name = "bootstrap-token-aaaaaa";
    client
        .delete(
            known::secrets(),
            "kube-system",
            name,
            &DeleteOptions::default(),
        )
        .await
        .expect("deleted");
    fake.wait_for(
        known::configmaps(),
        "another signature",
        is_signed_only_by("cccccc"),
    )
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_namespace_gets_its_defaults_and_is_deleted_with_its_content() {
    let fake = FakeApi::default();
    let controllers = [
        "namespace",
        "serviceaccount",
        "root-ca-certificate-publisher",
    ];
    let (tasks, client) = start(&fake, &controllers);
    fake.put(known::namespaces(), json!({"metadata": {"name": "x"}}));
    fake.wait_for(known::serviceaccounts(), "the default account", |s| {
        s.len() == 1 && s[0]["metadata"]["name"] == "default"
    })
    .await;
    fake.wait_for(known::configmaps(), "the CA", |m| {
        m.len() == 1 && m[0]["data"]["ca.crt"] == "CA"
    })
    .await;
    fake.put(
        known::secrets(),
        json!({"metadata": {"namespace": "x", "name": "held", "finalizers": ["example.com/f"]}}),
    );
    client
        .delete(known::namespaces(), "", "x", &DeleteOptions::default())
        .await
        .expect("deleted");
    let remaining = |n: &[Value]| {
        let conditions = n[0]["status"]["conditions"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        conditions
            .iter()
            .any(|c| c["type"] == "NamespaceFinalizersRemaining" && c["status"] == "True")
    };
    fake.wait_for(
        known::namespaces(),
        "show the remaining finalizer",
        remaining,
    )
    .await;
    assert!(
        fake.objects(known::configmaps()).is_empty()
            && fake.objects(known::serviceaccounts()).is_empty()
    );
    fake.remove(known::secrets(), "x", "held");
    fake.wait_for(known::namespaces(), "gone", <[Value]>::is_empty)
        .await;
    tasks.stop().await;
}

#[tokio::test]
async fn finalizing_a_namespace_keeps_its_metadata() {
    let fake = FakeApi::default();
    let (tasks, client) = start(&fake, &["namespace"]);
    let metadata = json!({"name": "x", "labels": {"a": "b"}});
    let spec = json!({"finalizers": ["kubernetes", "example.com/f"]});
    fake.put(
        known::namespaces(),
        json!({"metadata": metadata, "spec": spec}),
    );
    client
        .delete(known::namespaces(), "", "x", &DeleteOptions::default())
        .await
        .expect("deleted");
    fake.wait_for(known::namespaces(), "finalized", |n| {
        n[0]["spec"]["finalizers"] == json!(["example.com/f"])
    })
    .await;
    let namespaces = fake.objects(known::namespaces());
    assert_eq!(namespaces[0]["metadata"]["labels"]["a"], "b");
    tasks.stop().await;
}

fn dependent_object(name: &str, owner: &Value, kind: &str) -> Value {
    let reference = json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": owner["metadata"]["name"],
        "uid": owner["metadata"]["uid"], "controller": true, "blockOwnerDeletion": true});
    json!({"metadata": {"namespace": "ns", "name": name, "ownerReferences": [reference]}, "kind": kind})
}

#[tokio::test]
async fn pods_of_a_namespace_are_deleted_before_other_content() {
    let fake = FakeApi::default();
    fake.put(known::namespaces(), json!({"metadata": {"name": "x"}}));
    let pod_metadata = json!({"namespace": "x", "name": "p", "finalizers": ["example.com/f"]});
    fake.put(known::pods(), json!({"metadata": pod_metadata}));
    let config_map = json!({"metadata": {"namespace": "x", "name": "used"}});
    fake.put(known::configmaps(), config_map);
    let (tasks, client) = start(&fake, &["namespace"]);
    client
        .delete(known::namespaces(), "", "x", &DeleteOptions::default())
        .await
        .expect("deleted");
    fake.wait_for(known::namespaces(), "show the remaining content", |n| {
        n[0]["status"]["conditions"].as_array().is_some_and(|c| {
            c.iter().any(|c| {
                c["message"] == "Some resources are remaining: pods. has 1 resource instances"
            })
        })
    })
    .await;
    assert_eq!(fake.objects(known::configmaps()).len(), 1);
    fake.remove(known::pods(), "x", "p");
    fake.wait_for(known::namespaces(), "gone", <[Value]>::is_empty)
        .await;
    assert!(fake.objects(known::configmaps()).is_empty());
    tasks.stop().await;
}

#[tokio::test]
async fn other_content_is_kept_while_the_pods_of_a_namespace_cannot_be_listed() {
    let fake = FakeApi::default();
    fake.put(known::namespaces(), json!({"metadata": {"name": "x"}}));
    for resource in [known::pods(), known::secrets()] {
        fake.put(
            resource,
            json!({"metadata": {"namespace": "x", "name": "a"}}),
        );
    }
    fake.fail_list_when(|resource, params| {
        (resource.plural == "pods" && params.namespace == "x").then(|| CallError::Unavailable {
            reason: "timeout".into(),
            maybe_executed: false,
        })
    });
    let (tasks, client) = start(&fake, &["namespace"]);
    client
        .delete(known::namespaces(), "", "x", &DeleteOptions::default())
        .await
        .expect("deleted");
    fake.wait_for(known::namespaces(), "show the failure", |n| {
        let conditions = n[0]["status"]["conditions"].as_array();
        conditions.is_some_and(|c| c.iter().any(|c| c["reason"] == "ContentDeletionFailed"))
    })
    .await;
    assert_eq!(fake.objects(known::secrets()).len(), 1);
    fake.fail_list_when(|_, _| None);
    fake.wait_for(known::namespaces(), "gone", <[Value]>::is_empty)
        .await;
    assert!(fake.objects(known::secrets()).is_empty());
    tasks.stop().await;
}

#[tokio::test]
async fn dependents_are_deleted_or_orphaned_with_their_owner() {
    let fake = FakeApi::default();
    let d = fake.put(
        known::deployments(),
        json!({"metadata": {"namespace": "ns", "name": "d"}}),
    );
    let set = fake.put(
        known::replicasets(),
        dependent_object("rs", &d, "ReplicaSet"),
    );
    fake.put(known::pods(), dependent_object("p", &set, "Pod"));
    fake.put(
        known::pods(),
        json!({"metadata": {"namespace": "ns", "name": "free"}}),
    );
    let (tasks, client) = start(&fake, &["garbage-collector"]);
    client
        .delete(known::deployments(), "ns", "d", &DeleteOptions::default())
        .await
        .expect("deleted");
    fake.wait_for(known::pods(), "only the unowned pod", |p| {
        p.len() == 1 && p[0]["metadata"]["name"] == "free"
    })
    .await;
    assert!(fake.objects(known::replicasets()).is_empty());

    let set = fake.put(
        known::replicasets(),
        json!({"metadata": {"namespace": "ns", "name": "rs2"}}),
    );
    fake.put(known::pods(), dependent_object("q", &set, "Pod"));
    let foreground = DeleteOptions {
        propagation_policy: Some("Foreground"),
        ..DeleteOptions::default()
    };
    client
        .delete(known::replicasets(), "ns", "rs2", &foreground)
        .await
        .expect("deleted");
    fake.wait_for(
        known::replicasets(),
        "gone after its pod",
        <[Value]>::is_empty,
    )
    .await;
    assert_eq!(fake.objects(known::pods()).len(), 1);

    let set = fake.put(
        known::replicasets(),
        json!({"metadata": {"namespace": "ns", "name": "rs3"}}),
    );
    fake.put(known::pods(), dependent_object("r", &set, "Pod"));
    let orphan = DeleteOptions {
        propagation_policy: Some("Orphan"),
        ..DeleteOptions::default()
    };
    // The garbage collector has to observe the pod before it orphans it.
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    client
        .delete(known::replicasets(), "ns", "rs3", &orphan)
        .await
        .expect("deleted");
    fake.wait_for(known::replicasets(), "gone", <[Value]>::is_empty)
        .await;
    let r = fake.object(known::pods(), "ns", "r").expect("it stays");
    assert!(
        r["metadata"]["ownerReferences"]
            .as_array()
            .is_none_or(Vec::is_empty)
    );
    tasks.stop().await;
}

/// Operators move their custom resources from one version to the next.
#[tokio::test]
async fn custom_resources_are_collected_after_their_version_is_gone() {
    let fake = FakeApi::default();
    let widgets = |version| -> &'static Resource {
        interned::resource(Resource {
            group: "example.com",
            version,
            plural: "widgets",
            kind: "Widget",
            ..known::configmaps().clone()
        })
    };
    let definitions = by_name("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    let definitions = definitions.expect("the resource is in the catalogue");
    let (tasks, client) = start(&fake, &["garbage-collector"]);
    for version in ["v1beta1", "v1"] {
        if version == "v1" {
            fake.stop_serving(widgets("v1beta1"));
        }
        let spec = json!({
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": version, "served": true, "storage": true}],
        });
        let conditions = json!([{"type": "Established", "status": "True"}]);
        let definition = json!({"metadata": {"name": "widgets.example.com"}, "spec": spec, "status": {"conditions": conditions}});
        fake.put(definitions, definition);
        let widget = json!({"metadata": {"namespace": "ns", "name": "w"}});
        let widget = fake.put(widgets(version), widget);
        fake.put(known::pods(), dependent_object("p", &widget, "Pod"));
        let foreground = DeleteOptions {
            propagation_policy: Some("Foreground"),
            ..DeleteOptions::default()
        };
        let deleted = client.delete(widgets(version), "ns", "w", &foreground);
        deleted.await.expect("deleted");
        fake.wait_for(widgets(version), "gone after its pod", <[Value]>::is_empty)
            .await;
        assert!(fake.objects(known::pods()).is_empty());
    }
    tasks.stop().await;
}

#[tokio::test]
async fn an_owner_in_another_namespace_is_reported_and_counts_as_absent() {
    let fake = FakeApi::default();
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "other", "name": "o"}});
    let owner = fake.put(known::configmaps(), owner);
    fake.put(known::secrets(), dependent_object("s", &owner, "Secret"));
    let (tasks, _) = start(&fake, &["garbage-collector"]);
    fake.wait_for(known::secrets(), "gone", <[Value]>::is_empty)
        .await;
    let is_reported = |events: &[Value]| {
        events
            .iter()
            .any(|e| e["reason"] == "OwnerRefInvalidNamespace")
    };
    fake.wait_for(known::events(), "a warning", is_reported)
        .await;
    tasks.stop().await;
}

fn node(name: &str, ready: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {}, "status": {"conditions": [{"type": "Ready", "status": ready}]}})
}

#[tokio::test]
async fn nodes_get_pod_cidrs_and_taints_that_evict_pods() {
    let fake = FakeApi::default();
    let (tasks, _) = start(&fake, &["node-lifecycle", "node-ipam", "taint-eviction"]);
    fake.put(known::nodes(), node("good", "True"));
    fake.put(known::nodes(), node("bad", "True"));
    fake.wait_for(known::nodes(), "ranges", |n| {
        let mut ranges: Vec<_> = n
            .iter()
            .filter_map(|n| n["spec"]["podCIDR"].as_str())
            .collect();
        ranges.sort_unstable();
        ranges == ["10.244.0.0/24", "10.244.1.0/24"]
    })
    .await;
    let pod = |name: &str, tolerations: &Value| {
        json!({"metadata": {"namespace": "ns", "name": name}, "spec": {"nodeName": "bad", "tolerations": tolerations},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
    };
    fake.put(known::pods(), pod("intolerant", &json!([])));
    fake.put(
        known::pods(),
        pod("tolerant", &json!([{"operator": "Exists"}])),
    );
    let mut bad = fake.object(known::nodes(), "", "bad").expect("it exists");
    bad["status"]["conditions"][0]["status"] = "False".into();
    fake.put(known::nodes(), bad.clone());
    let intolerant = |p: &[Value]| {
        p.iter()
            .find(|p| p["metadata"]["name"] == "intolerant")
            .cloned()
            .unwrap_or_default()
    };
    fake.wait_for(known::pods(), "evict the pod without tolerations", |p| {
        !intolerant(p)["metadata"]["deletionTimestamp"].is_null()
    })
    .await;
    let evicted = intolerant(&fake.objects(known::pods()));
    let reason = &evicted["status"]["conditions"][1]["reason"];
    assert_eq!(reason, "DeletionByTaintManager");
    let not_ready = |p: &[Value]| {
        p.iter()
            .all(|p| p["status"]["conditions"][0]["status"] == "False")
    };
    fake.wait_for(known::pods(), "not ready", not_ready).await;
    let tolerant = fake
        .object(known::pods(), "ns", "tolerant")
        .expect("it stays");
    assert!(tolerant["metadata"]["deletionTimestamp"].is_null());
    let mut bad = fake.object(known::nodes(), "", "bad").expect("it exists");
    assert_eq!(bad["spec"]["taints"].as_array().map(Vec::len), Some(2));
    bad["status"]["conditions"][0]["status"] = "True".into();
    fake.put(known::nodes(), bad);
    let have_no_taints = |n: &[Value]| {
        n.iter()
            .all(|n| n["spec"]["taints"].as_array().is_none_or(Vec::is_empty))
    };
    fake.wait_for(known::nodes(), "without taints", have_no_taints)
        .await;
    tasks.stop().await;
}
