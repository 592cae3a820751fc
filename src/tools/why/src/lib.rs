//! `kontiki why`: follows the chain from an object to the first cause of its trouble, and names the
//! remedy.
//!
//! Entry point: [`answer`], which a master calls for `/kontiki/v1/why`. The command and the
//! dashboard print its [`Explanation`].
//!
//! Invariants: it only reads, with the rights of its user. A cause is what a component has reported
//! about the present state, or what follows from objects that were read. Anything less is
//! [`Verdict::Unknown`].

mod autoscaler;
mod dispatch;
mod gateway;
mod inquiry;
mod kinds;
mod namespace;
mod node;
mod objects;
mod pod;
mod proxy;
mod route;
mod scheduling;
mod service;
mod stopped_volume;
mod storage;
mod volume_copies;
mod workload;

use std::sync::Arc;

use kontiki_api::{ApiError, catalogue};
use kontiki_json::Value;
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_reconcile::Api;

pub use inquiry::{ChainLink, Explanation, Finding, Verdict};
use inquiry::{Inquiry, Outcome};

/// The [`Explanation`] for a query with `object` (KIND/NAME), `namespace`, and optionally `from`: a
/// pod, as NAME or NAMESPACE/NAME, whose connections to a Service or pod are in question.
///
/// # Errors
/// The query is not valid, or its objects do not exist or may not be read.
pub async fn answer(api: Arc<dyn Api>, query: Vec<(String, String)>) -> Result<Value, ApiError> {
    let parameter = |name| {
        query
            .iter()
            .find(|(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value.as_str())
    };
    let namespace = parameter("namespace").unwrap_or("default");
    let mut inquiry = Inquiry::new(api);
    let (resource, name) =
        kinds::parse_object(&inquiry, parameter("object").unwrap_or_default()).await?;
    let object: Value = inquiry.require(resource, namespace, name).await?;
    let client: Option<Value> = match parameter("from") {
        Some(_) if !matches!((resource.group, resource.kind), ("", "Service" | "Pod")) => {
            return Err(ApiError::bad_request(
                "--from applies to a Service or a pod",
            ));
        }
        Some(from) => {
            let from = from.strip_prefix("pod/").unwrap_or(from);
            let (namespace, name) = from.split_once('/').unwrap_or((namespace, from));
            let pods = catalogue::known::pods();
            Some(inquiry.require(pods, namespace, name).await?)
        }
        None => None,
    };
    let outcome = match client {
        Some(client) => dispatch::explain_from(&mut inquiry, resource, &object, &client).await,
        None if resource == catalogue::known::namespaces() => {
            namespace::explain(&mut inquiry, &object).await
        }
        None => dispatch::explain(&mut inquiry, resource, &object, ConnectionSource::Any).await,
    };
    let outcome = confirm(&mut inquiry, outcome).await;
    Ok(kontiki_json::json!(inquiry.conclude(outcome).await))
}

/// Asks the nodes to confirm what the objects say, unless these already show a cause.
async fn confirm(inquiry: &mut Inquiry, outcome: Outcome) -> Outcome {
    if outcome.as_ref().is_err_and(Finding::is_cause) {
        return outcome;
    }
    inquiry.confirm_ready_pods().await.and(outcome)?;
    proxy::connect(inquiry).await
}

#[cfg(test)]
mod tests {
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
        let condition = json!({"type": "Ready", "status": "False", "reason": "NoQuota", "message": "it is full"});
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
}
