//! The `NodeDeclaredFeatureValidator` admission plugin: rejects pod updates that need a feature
//! which the pod's Node does not declare.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::pod::InitContainer;
use kontiki_json::Value;
use kontiki_model::core_v1::{Node, Pod};
use kontiki_model::metadata;

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct NodeDeclaredFeatureValidator;

/// The feature for resizing pod-level resources.
const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";
/// The feature for resizing init containers that are not sidecars.
const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";

#[async_trait]
impl AdmissionPlugin for NodeDeclaredFeatureValidator {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatureValidator"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation == AdmissionOperation::Update
            && request.is_for("", "pods")
            && matches!(request.subresource, "" | "resize")
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some((new, old, node)) = bound_pod_spec_change(request) else {
            return Ok(());
        };
        let required = required_features(new, old);
        if required.is_empty() {
            return Ok(());
        }
        let Some(node) = cx.objects.get("", "nodes", "", node) else {
            return Err(request.forbidden(format!("node {node:?} not found")));
        };
        cx.effects.make_write_depend_on(("", "nodes"), &node);
        let declared = Node::of(&node).status().declared_features();
        let missing = required.into_iter().filter(|f| !declared.contains(f));
        let missing: Vec<&str> = missing.collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(request.forbidden(format!(
            "pod update requires features {} which are not available on node {:?}",
            missing.join(", "),
            kontiki_api::object::name(&node)
        )))
    }
}

/// The new and the old pod and the name of its node, if the pod is bound and this update changes
/// its spec.
pub(in crate::admission) fn bound_pod_spec_change<'a>(
    request: &'a AdmissionRequest<'_>,
) -> Option<(&'a Value, &'a Value, &'a str)> {
    let (new, old) = (request.object.as_ref()?, request.old_object?);
    let generation = |pod| metadata(pod).generation().opt();
    let node = Pod::of(new).spec().node_name().get();
    (!node.is_empty() && generation(new) != generation(old)).then_some((new, old, node))
}

fn required_features(new: &Value, old: &Value) -> Vec<&'static str> {
    let (new, old) = (Pod::of(new).spec(), Pod::of(old).spec());
    let mut pairs = old
        .init_containers()
        .iter()
        .zip(new.init_containers().iter());
    let resizes_init = pairs.any(|(a, b)| !a.is_sidecar() && !a.resources().equals(b.resources()));
    let resizes_pod = new.resources().json() != old.resources().json();
    let features = [
        (resizes_pod, POD_LEVEL_RESIZE),
        (resizes_init, INIT_CONTAINER_RESIZE),
    ];
    features
        .into_iter()
        .filter_map(|(is_used, feature)| is_used.then_some(feature))
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_api::UserInfo;
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;

    #[test]
    fn the_node_has_to_support_the_change() {
        let pod = |generation: i64, cpu: &str| {
            let container = json!({"name": "i", "resources": {"requests": {"cpu": cpu}}});
            json!({"metadata": {"generation": generation}, "spec": {"nodeName": "n", "initContainers": [container]}})
        };
        let (options, user, old) = (WriteOptions::default(), UserInfo::default(), pod(1, "1"));
        let refusal = |declared: &[&str]| {
            let node = json!({"metadata": {"name": "n"}, "status": {"declaredFeatures": declared}});
            let objects = testing::fake_reader(vec![("", "nodes", "", node)]);
            let mut request = testing::create_request(known::pods(), pod(2, "2"), &options, &user);
            (request.operation, request.old_object) = (AdmissionOperation::Update, Some(&old));
            request.subresource = "resize";
            let mut cx = testing::context(&objects);
            testing::validate(&NodeDeclaredFeatureValidator, &request, &mut cx).err()
        };
        assert_eq!(refusal(&[INIT_CONTAINER_RESIZE]), None);
        let why = refusal(&[POD_LEVEL_RESIZE]).expect("refused");
        let expected = format!(
            "requires features {INIT_CONTAINER_RESIZE} which are not available on node \"n\""
        );
        assert!(why.ends_with(&expected), "{why}");
    }
}
