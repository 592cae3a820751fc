//! The `NamespaceLifecycle` admission plugin: rejects creating objects in a missing or terminating
//! namespace, and deleting system namespaces.

use async_trait::async_trait;
use kontiki_api::{ApiError, Cause, catalogue};
use kontiki_auth::reviews::is_review;
use kontiki_model::core_v1::{Namespace, NamespacePhase};

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct NamespaceLifecycle;

/// Namespaces that cannot be deleted.
const IMMORTAL_NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];

#[async_trait]
impl AdmissionPlugin for NamespaceLifecycle {
    fn name(&self) -> &'static str {
        "NamespaceLifecycle"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        match request.operation {
            // The response to an access review must not reveal whether its namespace exists.
            AdmissionOperation::Create => {
                request.resource.namespaced
                    && request.subresource.is_empty()
                    && !is_review(request.resource.group, request.resource.plural)
            }
            AdmissionOperation::Update | AdmissionOperation::Connect => false,
            AdmissionOperation::Delete => request.is_for("", "namespaces"),
        }
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        if request.operation == AdmissionOperation::Delete {
            return if IMMORTAL_NAMESPACES.contains(&request.name) {
                Err(request.forbidden("this namespace may not be deleted"))
            } else {
                Ok(())
            };
        }
        let (resource, name) = (catalogue::known::namespaces(), request.namespace);
        let Some(namespace) = cx.namespaces.namespace(name) else {
            return Err(ApiError::not_found(resource, name));
        };
        if !Namespace::of(&namespace)
            .status()
            .phase()
            .is(NamespacePhase::Terminating)
        {
            // The write commits only if the Namespace is unchanged. Otherwise an object could be
            // stored after the namespace controller has emptied the namespace.
            cx.effects
                .make_write_depend_on(("", "namespaces"), &namespace);
            return Ok(());
        }
        let mut refusal = request.forbidden(format!(
            "unable to create new content in namespace {name} because it is being terminated"
        ));
        refusal.0.causes = vec![Cause {
            reason: "NamespaceTerminating".into(),
            message: format!("namespace {name} is being terminated"),
            field: "metadata.namespace".into(),
        }];
        Err(refusal)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;

    #[test]
    fn objects_are_created_in_active_namespaces_only() {
        let phase = |name: &str, phase: &str| {
            let namespace = json!({"metadata": {"name": name}, "status": {"phase": phase}});
            ("", "namespaces", "", namespace)
        };
        let created = |namespaces| {
            let objects = testing::fake_reader(namespaces);
            testing::admit(&NamespaceLifecycle, &objects, known::secrets(), json!({}))
        };
        assert!(created(vec![phase("ns", "Active")]).is_ok());
        let missing = created(vec![phase("other", "Active")]).expect_err("not there");
        assert_eq!(missing.code(), 404);
        let terminating = created(vec![phase("ns", "Terminating")]).expect_err("terminating");
        assert_eq!(terminating.0.causes[0].reason, "NamespaceTerminating");
    }
}
