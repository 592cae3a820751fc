//! The `PodTopologyLabels` admission plugin: copies the zone and region labels of a Node to the
//! pods that are bound to it.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_model::core_v1::{Binding, Pod};
use kontiki_model::{metadata, metadata_mut};

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct PodTopologyLabels;

const LABELS: [&str; 2] = [
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
];

#[async_trait]
impl AdmissionPlugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation == AdmissionOperation::Create
            && request.is_for("", "pods")
            && matches!(request.subresource, "" | "binding")
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let is_binding = request.subresource == "binding";
        // The labels of a Binding are later copied to its pod.
        let object = request.object_mut();
        let target = Binding::of(object).target();
        let node = match (is_binding, target.kind().get()) {
            (false, _) => Pod::of(object).spec().node_name().get(),
            (true, "Node") => target.name().get(),
            (true, _) => "",
        };
        let node = (!node.is_empty()).then(|| cx.objects.get("", "nodes", "", node));
        let Some(node) = node.flatten() else {
            return Ok(());
        };
        for label in LABELS {
            if let Some(value) = metadata(&node).labels().entry(label).opt() {
                metadata_mut(object).labels().insert(label, value);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::UserInfo;
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;
    use futures::FutureExt;

    #[test]
    fn a_binding_gets_the_topology_of_its_node() {
        let labels = json!({LABELS[0]: "z", "other": "x"});
        let node = json!({"metadata": {"name": "n", "labels": labels}});
        let objects = testing::fake_reader(vec![("", "nodes", "", node)]);
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let binding = json!({"metadata": {"name": "x"}, "target": {"kind": "Node", "name": "n"}});
        let mut request = testing::create_request(known::pods(), binding, &options, &user);
        request.subresource = "binding";
        assert!(PodTopologyLabels.handles(&request));
        let mut cx = testing::context(&objects);
        let admitted = PodTopologyLabels
            .admit(&mut request, &mut cx)
            .now_or_never();
        admitted.expect("it does not wait").expect("admitted");
        let binding = request.object.expect("an object");
        assert_eq!(binding["metadata"]["labels"], json!({LABELS[0]: "z"}));
    }
}
