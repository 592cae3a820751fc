//! Tests of the controllers of quotas, disruption budgets, mirrored Endpoints and token Secrets
//! against the in-memory `FakeApi`.

use super::fixture;

use std::sync::Arc;

use crate::ControllersConfig;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{Resource, interned};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use fixture::start_controllers;

fn start(fake: &FakeApi, controller: &str) -> Tasks {
    let config = ControllersConfig {
        root_ca_pem: "CA".into(),
        token_signer: Some(Arc::new(|t| {
            // The fake token has the names of the Secret and the ServiceAccount, and the account's
            // UID.
            Ok(format!("{}/{}/{}", t.secret, t.account, t.account_uid))
        })),
        ..ControllersConfig::default()
    };
    start_controllers(fake, &[controller], config)
}

fn resource(group: &str, plural: &str) -> &'static Resource {
    by_name(group, "v1", plural).expect("the resource is in the catalogue")
}

/// A custom resource.
fn custom_things_resource() -> &'static Resource {
    let verbs = ["create", "delete", "get", "list", "patch", "watch"];
    // Interning gives the value a static lifetime.
    interned::resource(Resource {
        group: "example.com",
        version: "v1",
        plural: "things",
        singular: "Thing",
        kind: "Thing",
        namespaced: true,
        verbs: verbs.to_vec(),
        subresources: Vec::new(),
    })
}

fn meta(name: &str) -> Value {
    json!({"namespace": "ns", "name": name, "labels": {"app": "x"}})
}

#[tokio::test]
async fn a_quota_shows_its_usage() {
    let fake = FakeApi::default();
    let quotas = resource("", "resourcequotas");
    let pod = |name: &str, phase: &str| {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "300m"}}});
        json!({"metadata": meta(name), "spec": {"containers": [container]}, "status": {"phase": phase}})
    };
    fake.put(known::pods(), pod("a", "Running"));
    fake.put(known::pods(), pod("b", "Running"));
    let hard = json!({"requests.cpu": "1", "secrets": "5", "count/things.example.com": "1"});
    let quota = json!({"metadata": meta("q"), "spec": {"hard": hard}});
    fake.put(quotas, quota);
    let tasks = start(&fake, "resourcequota");
    let used = |cpu: &'static str, secrets: &'static str| {
        move |q: &[Value]| {
            let used = json!({"requests.cpu": cpu, "secrets": secrets});
            q[0]["status"]["used"] == used && q[0]["status"]["hard"] == q[0]["spec"]["hard"]
        }
    };
    fake.wait_for(quotas, "counted", used("600m", "0")).await;
    fake.put(known::pods(), pod("b", "Succeeded"));
    fake.wait_for(
        quotas,
        "counted without the terminated pod",
        used("300m", "0"),
    )
    .await;
    fake.remove(known::pods(), "ns", "a");
    fake.wait_for(quotas, "counted without the deleted pod", used("0", "0"))
        .await;
    let quota = json!({"metadata": meta("q"), "spec": {"hard": {"secrets": "5"}}, "status": {"hard": hard, "used": {"secrets": "9"}}});
    fake.put(quotas, quota);
    let has_only_secrets =
        |q: &[Value]| q[0]["status"] == json!({"hard": {"secrets": "5"}, "used": {"secrets": "0"}});
    fake.wait_for(quotas, "counted for its new limits", has_only_secrets)
        .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_quota_counts_custom_resources_once_they_are_served() {
    let fake = FakeApi::default();
    let quotas = resource("", "resourcequotas");
    let things = custom_things_resource();
    fake.put(things, json!({"metadata": meta("a")}));
    fake.put(things, json!({"metadata": meta("b")}));
    let hard = json!({"count/things.example.com": "5"});
    fake.put(
        quotas,
        json!({"metadata": meta("q"), "spec": {"hard": hard}}),
    );
    let tasks = start(&fake, "resourcequota");
    let used = |n: &'static str| {
        move |q: &[Value]| q[0]["status"]["used"] == json!({"count/things.example.com": n})
    };
    let has_no_usage = |q: &[Value]| q[0]["status"]["used"] == json!({});
    fake.wait_for(quotas, "no usage of an unknown resource", has_no_usage)
        .await;
    let spec = json!({
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true}],
    });
    let conditions = json!([{"type": "Established", "status": "True"}]);
    let definition = json!({"metadata": {"name": "things.example.com"}, "spec": spec, "status": {"conditions": conditions}});
    fake.put(
        resource("apiextensions.k8s.io", "customresourcedefinitions"),
        definition,
    );
    fake.wait_for(quotas, "counted", used("2")).await;
    fake.remove(things, "ns", "a");
    fake.wait_for(quotas, "counted without the deleted object", used("1"))
        .await;

    fake.fail_list_when(|resource, _| {
        (resource.plural == "things").then(|| kontiki_reconcile::CallError::Unavailable {
            reason: "a dead webhook".into(),
            maybe_executed: false,
        })
    });
    let hard = json!({"count/things.example.com": "5", "secrets": "5"});
    fake.put(
        quotas,
        json!({"metadata": meta("q"), "spec": {"hard": hard}}),
    );
    let has_secrets = |q: &[Value]| q[0]["status"]["used"] == json!({"secrets": "0"});
    fake.wait_for(quotas, "counted without what cannot be listed", has_secrets)
        .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_budget_follows_its_pods_and_their_deployment() {
    let fake = FakeApi::default();
    let budgets = resource("policy", "poddisruptionbudgets");
    let owned = |name: &str, owner: &Value| {
        let mut m = meta(name);
        m["ownerReferences"] = json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"],
            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"], "controller": true}]);
        m
    };
    let d = json!({"metadata": meta("d"), "spec": {"replicas": 3}});
    let d = fake.put(known::deployments(), d);
    let set = json!({"metadata": owned("rs", &d), "spec": {"replicas": 1}});
    let set = fake.put(known::replicasets(), set);
    let pod = |name: &str, ready: &str| {
        let ready = json!([{"type": "Ready", "status": ready}]);
        json!({"metadata": owned(name, &set), "status": {"phase": "Running", "conditions": ready}})
    };
    fake.put(known::pods(), pod("a", "True"));
    fake.put(known::pods(), pod("b", "True"));
    let spec = json!({"maxUnavailable": 2, "selector": {"matchLabels": {"app": "x"}}});
    fake.put(budgets, json!({"metadata": meta("b"), "spec": spec}));
    let tasks = start(&fake, "disruption");
    let counts = |want: [i64; 4]| {
        move |b: &[Value]| {
            let keys = [
                "expectedPods",
                "desiredHealthy",
                "currentHealthy",
                "disruptionsAllowed",
            ];
            keys.map(|k| b[0]["status"][k].as_i64().unwrap_or(-1)) == want
        }
    };
    fake.wait_for(budgets, "counted", counts([3, 1, 2, 1]))
        .await;
    fake.put(known::pods(), pod("b", "False"));
    fake.wait_for(budgets, "counted again", counts([3, 1, 1, 0]))
        .await;
    tasks.stop().await;
}

#[tokio::test]
async fn endpoints_of_a_service_without_a_selector_are_mirrored() {
    let fake = FakeApi::default();
    let service = |selector: Value| json!({"metadata": meta("db"), "spec": {"selector": selector, "ports": [{"port": 5432}]}});
    fake.put(known::services(), service(json!({})));
    let endpoints = |ip: &str| json!({"metadata": meta("db"), "subsets": [{"addresses": [{"ip": ip}], "ports": [{"port": 5432, "protocol": "TCP"}]}]});
    fake.put(known::endpoints(), endpoints("10.0.0.1"));
    let tasks = start(&fake, "endpointslice-mirroring");
    let has_address = |ip: &'static str| {
        move |s: &[Value]| {
            s.len() == 1
                && s[0]["endpoints"][0]["addresses"] == json!([ip])
                && s[0]["metadata"]["labels"]["kubernetes.io/service-name"] == "db"
        }
    };
    let slices = known::endpointslices();
    fake.wait_for(slices, "mirrored", has_address("10.0.0.1"))
        .await;
    fake.put(known::endpoints(), endpoints("10.0.0.2"));
    fake.wait_for(slices, "changed", has_address("10.0.0.2"))
        .await;
    fake.put(known::services(), service(json!({"app": "x"})));
    fake.wait_for(
        slices,
        "deleted, as the selector applies",
        <[Value]>::is_empty,
    )
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_secret_gets_a_token_and_is_deleted_with_its_account() {
    let fake = FakeApi::default();
    let account = fake.put(known::serviceaccounts(), json!({"metadata": meta("bot")}));
    let secret = |name: &str, account: &str| {
        let mut m = meta(name);
        m["annotations"] = json!({"kubernetes.io/service-account.name": account});
        json!({"metadata": m, "type": "kubernetes.io/service-account-token"})
    };
    fake.put(known::secrets(), secret("s", "bot"));
    fake.put(known::secrets(), secret("lost", "missing"));
    let tasks = start(&fake, "serviceaccount-token");
    let uid = account["metadata"]["uid"].as_str().expect("a uid");
    let token = STANDARD.encode(format!("s/bot/{uid}"));
    fake.wait_for(known::secrets(), "filled", |s| {
        s.len() == 1
            && s[0]["data"]["token"] == token.as_str()
            && s[0]["data"]["ca.crt"] == STANDARD.encode("CA")
            && s[0]["metadata"]["annotations"]["kubernetes.io/service-account.uid"] == uid
    })
    .await;
    fake.remove(known::serviceaccounts(), "ns", "bot");
    fake.wait_for(known::secrets(), "gone", <[Value]>::is_empty)
        .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_budget_reads_the_scale_of_a_custom_resource() {
    let fake = FakeApi::default();
    let spec = json!({
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
            "versions": [{"name": "v1", "served": true}],
    });
    let status = json!({"conditions": [{"type": "Established", "status": "True"}]});
    let definition =
        json!({"metadata": {"name": "things.example.com"}, "spec": spec, "status": status});
    fake.put(
        resource("apiextensions.k8s.io", "customresourcedefinitions"),
        definition,
    );
    let thing = fake.put(
        custom_things_resource(),
        json!({"metadata": meta("t"), "spec": {"replicas": 2}}),
    );
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Thing", "name": "t", "uid": thing["metadata"]["uid"], "controller": true});
    for name in ["a", "b"] {
        let mut pod = json!({"metadata": meta(name), "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        pod["metadata"]["ownerReferences"] = json!([owner]);
        fake.put(known::pods(), pod);
    }
    let budgets = resource("policy", "poddisruptionbudgets");
    let spec = json!({"maxUnavailable": 1, "selector": {"matchLabels": {"app": "x"}}});
    fake.put(budgets, json!({"metadata": meta("b"), "spec": spec}));
    let tasks = start(&fake, "disruption");
    fake.wait_for(budgets, "allow a disruption", |b| {
        b[0]["status"]["disruptionsAllowed"] == 1
    })
    .await;
    tasks.stop().await;
}
