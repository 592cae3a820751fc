//! The `TaintNodesByCondition` admission plugin: adds the `not-ready` taint to a new Node, so that
//! no pod is scheduled on it before it is ready.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::taints::NOT_READY;
use kontiki_json::json;
use kontiki_model::core_v1::{Node, TaintEffect};

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct TaintNodesByCondition;

#[async_trait]
impl AdmissionPlugin for TaintNodesByCondition {
    fn name(&self) -> &'static str {
        "TaintNodesByCondition"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates("", "nodes")
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let mut node = Node::of_mut(request.object_mut());
        let taints = node.read().spec().taints();
        let is_tainted = taints
            .iter()
            .any(|t| t.key().get() == NOT_READY && t.effect().is(TaintEffect::NoSchedule));
        if !is_tainted {
            let taint = json!({"key": NOT_READY, "effect": TaintEffect::NoSchedule});
            node.spec().taints().push_json(taint);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;

    use super::*;
    use crate::admission::testing;

    #[test]
    fn a_new_node_has_the_taint_once() {
        let objects = testing::fake_reader(Vec::new());
        let admit = |node| testing::admit(&TaintNodesByCondition, &objects, known::nodes(), node);
        let node = admit(json!({})).expect("admitted");
        let node = admit(node).expect("admitted");
        assert_eq!(
            node["spec"]["taints"],
            json!([{"key": NOT_READY, "effect": "NoSchedule"}])
        );
    }
}
