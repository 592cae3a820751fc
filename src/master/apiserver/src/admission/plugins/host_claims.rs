//! The `HostClaims` admission plugin: records when an update adds a hostname to an Ingress, a
//! Gateway, a ListenerSet or a route. It runs after webhooks and policies, and overwrites what a
//! client has sent.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::host_claims::{HOSTS_ADDED_ANNOTATION, hosts_added};
use kontiki_api::object::time_text;
use kontiki_model::metadata_mut;

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct HostClaims;

#[async_trait]
impl AdmissionPlugin for HostClaims {
    fn name(&self) -> &'static str {
        "HostClaims"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let has_hostnames = matches!(
            (request.resource.group, request.resource.plural),
            ("networking.k8s.io", "ingresses")
                | (
                    "gateway.networking.k8s.io",
                    "gateways" | "listenersets" | "httproutes" | "grpcroutes" | "tlsroutes"
                )
        );
        // Writes of the status can change the annotations of an Ingress.
        has_hostnames && request.object.is_some()
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let old = request.old_object;
        let object = request.object_mut();
        let added = old.and_then(|old| hosts_added(old, object, &time_text(cx.now)));
        let mut metadata = metadata_mut(object);
        match added {
            Some(added) => metadata.annotations().insert(HOSTS_ADDED_ANNOTATION, added),
            None => drop(metadata.annotations().remove_key(HOSTS_ADDED_ANNOTATION)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue;
    use kontiki_api::object::text;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use kontiki_json::Value;

    #[test]
    fn a_client_cannot_backdate_or_remove_the_time_of_a_hostname() {
        let ingress = |hosts: &[&str]| {
            let rules: Vec<Value> = hosts.iter().map(|host| json!({"host": host})).collect();
            let forged = json!({HOSTS_ADDED_ANNOTATION: r#"{"a":"1970-01-01T00:00:00Z"}"#});
            json!({"metadata": {"annotations": forged}, "spec": {"rules": rules}})
        };
        let ingresses = catalogue::by_name("networking.k8s.io", "v1", "ingresses").expect("served");
        let objects = testing::fake_reader(Vec::new());
        let write = |new, old| {
            testing::admit_write(&HostClaims, &objects, ingresses, new, old).expect("admitted")
        };
        let added = |object: &Value| {
            text(object, &["metadata", "annotations", HOSTS_ADDED_ANNOTATION]).to_owned()
        };
        let created = write(ingress(&["a"]), None);
        assert_eq!(added(&created), "");
        let updated = write(ingress(&["a", "b"]), Some(&created));
        assert!(added(&updated).starts_with(r#"{"b":"#), "{updated}");
        assert_eq!(
            added(&write(ingress(&["b", "a"]), Some(&updated))),
            added(&updated)
        );
        assert_eq!(added(&write(ingress(&["a"]), Some(&updated))), "");
    }
}
