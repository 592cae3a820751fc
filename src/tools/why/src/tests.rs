//! Whole inquiries, against the fake API.

mod changes;
mod degradation;
mod regressions;
mod shop;
mod versions;

use kontiki_api::catalogue::known;
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;

use super::*;

/// The message of the finding about an object in the namespace `default`.
async fn why(api: &FakeApi, object: &str) -> String {
    fn sendable<T: Send>(future: T) -> T {
        future
    }
    let answer = sendable(answer(api.api(), vec![("object".into(), object.into())]));
    let explanation = answer.await.expect("the object exists");
    explanation["message"].as_str().expect("text").to_owned()
}

fn metadata(name: &str) -> Value {
    json!({"name": name, "namespace": "default", "labels": {"app": "web"}})
}

#[tokio::test]
async fn the_chain_leads_from_an_ingress_to_a_container() {
    let api = FakeApi::default();
    let node = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let node = json!({"metadata": {"name": "n"}, "status": node});
    api.put(known::nodes(), node);
    let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    let end = json!({"terminated": {"reason": "OOMKilled", "exitCode": 137}});
    let status = json!({"name": "c", "restartCount": 3, "state": state, "lastState": end});
    let container = json!({"name": "c", "resources": {"limits": {"memory": "1Mi"}}});
    let pod = json!({
        "metadata": metadata("p"), "spec": {"nodeName": "n", "containers": [container]},
        "status": {"phase": "Running", "containerStatuses": [status]},
    });
    api.put(known::pods(), pod);
    let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    let service = json!({"metadata": metadata("s"), "spec": spec});
    api.put(known::services(), service);
    let class = json!({"metadata": {"name": "k"}});
    let resource = |plural| inquiry::resource("networking.k8s.io", plural);
    api.put(resource("ingressclasses"), class);
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let rules = json!([{"http": {"paths": [{"backend": backend}]}}]);
    let spec = json!({"ingressClassName": "k", "rules": rules});
    let ingress = json!({"metadata": metadata("i"), "spec": spec});
    api.put(resource("ingresses"), ingress);
    assert_eq!(
        why(&api, "ingress/i").await,
        "the container c was killed for lack of memory (OOMKilled); its limit is 1Mi"
    );
}

#[tokio::test]
async fn the_settings_of_each_kind_of_workload_are_read() {
    let api = FakeApi::default();
    let template = json!({"spec": {"nodeSelector": {"a": "b"}}});
    let apps = |plural| inquiry::resource("apps", plural);
    let paused = json!({"paused": true, "replicas": 1});
    for (resource, spec, want) in [
        (apps("deployments"), paused, "is paused"),
        (apps("statefulsets"), json!({"replicas": 0}), "scaled to 0"),
        (apps("daemonsets"), json!({"template": template}), "(a=b)"),
        (known::cronjobs(), json!({"suspend": true}), "is suspended"),
    ] {
        api.put(resource, json!({"metadata": metadata("w"), "spec": spec}));
        let message = why(&api, &format!("{}/w", resource.plural)).await;
        assert!(message.contains(want), "{message}");
    }
}

#[tokio::test]
async fn the_class_of_a_claim_may_be_in_its_annotation() {
    let api = FakeApi::default();
    let mut claim = json!({"metadata": metadata("c"), "status": {"phase": "Pending"}});
    claim["metadata"]["annotations"] =
        json!({kontiki_api::well_known::STORAGE_CLASS_ANNOTATION: "fast"});
    api.put(known::persistentvolumeclaims(), claim);
    let message = why(&api, "pvc/c").await;
    assert!(message.contains(r#"the class "fast""#), "{message}");
}

#[tokio::test]
async fn a_custom_resource_is_explained_by_its_conditions() {
    let api = FakeApi::default();
    let names = json!({"plural": "services", "kind": "Service", "shortNames": ["ksvc"]});
    let versions = json!([{"name": "v1", "served": true}]);
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions});
    let definitions = inquiry::resource("apiextensions.k8s.io", "customresourcedefinitions");
    api.put(
        definitions,
        json!({"metadata": {"name": "services.example.com"}, "spec": spec}),
    );
    let resource =
        kontiki_api::interned::custom_resource("example.com/v1", "services", "Service", true);
    let condition =
        json!({"type": "Ready", "status": "False", "reason": "NoQuota", "message": "it is full"});
    api.put(
        resource,
        json!({"metadata": metadata("a"), "status": {"conditions": [condition]}}),
    );
    for object in ["ksvc/a", "service.example.com/a", "services.example.com/a"] {
        assert_eq!(
            why(&api, object).await,
            "its controller reports Ready=False (NoQuota): it is full"
        );
    }
}

#[tokio::test]
async fn objects_are_named_as_in_kubectl() {
    let inquiry = Inquiry::new(FakeApi::default().api());
    let kind = async |text| {
        kinds::parse_object(&inquiry, text)
            .await
            .map(|(r, _)| r.kind)
            .ok()
    };
    assert_eq!(kind("hpa/a").await, Some("HorizontalPodAutoscaler"));
    for text in [
        "deploy/a",
        "Deployment/a",
        "deployments/a",
        "deployment.apps/a",
    ] {
        assert_eq!(kind(text).await, Some("Deployment"), "{text}");
    }
    for text in [
        "pod",
        "pod/",
        "pod/a/log",
        "widget/a",
        "service.serving.knative.dev/a",
    ] {
        assert_eq!(kind(text).await, None, "{text}");
    }
}
