//! The `PodResizeValidator` admission plugin: rejects resizing a pod beyond the allocatable
//! resources of its Node.

use async_trait::async_trait;
use kontiki_api::{ApiError, Cause, Quantity};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{Node, Pod};
use kontiki_model::metadata;
use kontiki_model::resource_list::{self, ResourceField, ResourceList};

use super::node_declared_feature_validator::bound_pod_spec_change;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct PodResizeValidator;

/// The label with the operating system of a node.
const OS: &str = "kubernetes.io/os";

#[async_trait]
impl AdmissionPlugin for PodResizeValidator {
    fn name(&self) -> &'static str {
        "PodResizeValidator"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation == AdmissionOperation::Update
            && request.is_for("", "pods")
            && request.subresource == "resize"
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        // Only a change to the spec of a pod that is bound to a node is checked. `pod` is the new
        // pod.
        let Some((pod, _, node_name)) = bound_pod_spec_change(request) else {
            return Ok(());
        };
        // The arguments are group, plural, namespace and name.
        let Some(node) = cx.objects.get("", "nodes", "", node_name) else {
            return Err(request.forbidden(format!("node {node_name:?} not found")));
        };
        cx.effects.make_write_depend_on(("", "nodes"), &node);
        let refuse = |cause: &str, why: String| {
            let mut e = request.forbidden(why);
            e.0.causes.push(Cause {
                reason: cause.into(),
                message: String::new(),
                field: String::new(),
            });
            Err(e)
        };
        let os = metadata(&node).labels().entry(OS).get();
        if !matches!(os, "" | "linux") {
            let why = format!(
                "pod resize is only supported on linux nodes, node {node_name:?} is {os:?}"
            );
            return refuse("UnsupportedPlatform", why);
        }
        let excess = requests_exceeding_allocatable(pod, &node);
        if excess.is_empty() {
            return Ok(());
        }
        let why = format!(
            "node didn't have enough allocatable resources: {}",
            excess.join("; ")
        );
        refuse("NodeCapacity", why)
    }
}

/// Describes each request of the pod that exceeds the allocatable resources of the node.
fn requests_exceeding_allocatable(pod: &Value, node: &Value) -> Vec<String> {
    // Without the status only the desired resources count.
    let desired = json!({"spec": Pod::of(pod).spec().json()});
    let requests = resource_list::pod_total(&desired, ResourceField::Requests);
    let allocatable = Node::of(node).status().allocatable().amounts();
    let mut out = Vec::new();
    for name in ["cpu", "memory"] {
        let to_number = |q: Quantity| match name {
            "cpu" => q.millis(),
            _ => q.to_int_rounded_up(),
        };
        let quantity_in =
            |amounts: &ResourceList| amounts.get(name).copied().unwrap_or(Quantity::ZERO);
        let (requested, available) = (quantity_in(&requests), quantity_in(&allocatable));
        if requested > available {
            let (requested, available) = (to_number(requested), to_number(available));
            out.push(format!(
                "{name}, requested: {requested}, allocatable: {available}"
            ));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_above_allocatable_are_reported() {
        let resources = |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "1Ki"}});
        let pod = json!({
            "spec": {"containers": [{"name": "c", "resources": resources("3")}]},
            "status": {"containerStatuses": [{"name": "c", "resources": resources("9")}]},
        });
        let node = |cpu: &str| json!({"status": {"allocatable": {"cpu": cpu, "memory": "1Ki"}}});
        assert_eq!(
            requests_exceeding_allocatable(&pod, &node("2500m")),
            ["cpu, requested: 3000, allocatable: 2500"]
        );
        assert!(requests_exceeding_allocatable(&pod, &node("3")).is_empty());
    }
}
