//! The `DefaultTolerationSeconds` admission plugin: adds five-minute tolerations for the
//! `not-ready` and `unreachable` taints to pods that do not already tolerate them.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::taints::{NOT_READY, UNREACHABLE};
use kontiki_json::json;
use kontiki_model::core_v1::{Pod, TaintEffect};

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct DefaultTolerationSeconds;

const TOLERATION_SECONDS: i64 = 300;

#[async_trait]
impl AdmissionPlugin for DefaultTolerationSeconds {
    fn name(&self) -> &'static str {
        "DefaultTolerationSeconds"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for("", "pods")
            && request.subresource.is_empty()
            && request.operation != AdmissionOperation::Delete
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let mut pod = Pod::of_mut(request.object_mut());
        for taint in [NOT_READY, UNREACHABLE] {
            let is_tolerated = pod.read().spec().tolerations().iter().any(|t| {
                let (key, effect) = (t.key().get(), t.effect().get());
                (key == taint || key.is_empty())
                    && (effect == TaintEffect::NoExecute.as_ref() || effect.is_empty())
            });
            if !is_tolerated {
                let toleration = json!({"key": taint, "operator": "Exists",
                    "effect": TaintEffect::NoExecute, "tolerationSeconds": TOLERATION_SECONDS});
                pod.spec().tolerations().push_json(toleration);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::Value;

    use super::*;
    use crate::admission::testing;

    fn tolerations(spec: Value, old: Option<&Value>) -> Value {
        let objects = testing::fake_reader(Vec::new());
        let pod = testing::pod(spec);
        let admitted =
            testing::admit_write(&DefaultTolerationSeconds, &objects, known::pods(), pod, old);
        admitted.expect("admitted")["spec"]["tolerations"].take()
    }

    #[test]
    fn pods_tolerate_failed_nodes_for_a_while() {
        let created = tolerations(json!({}), None);
        assert_eq!(created.as_array().map(Vec::len), Some(2));
        let old = testing::pod(json!({"tolerations": created}));
        assert_eq!(
            tolerations(json!({}), Some(&old)),
            old["spec"]["tolerations"]
        );
    }

    #[test]
    fn a_toleration_of_everything_is_enough() {
        let all = json!([{"operator": "Exists"}]);
        assert_eq!(tolerations(json!({"tolerations": all}), None), all);
    }
}
