//! The `RuntimeClass` admission plugin: applies the overhead and the scheduling constraints of a
//! RuntimeClass to a new pod.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_json::Value;
use kontiki_model::core_v1::Pod;
use kontiki_model::node_v1::RuntimeClass;

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct RuntimeClassAdmission;

#[async_trait]
impl AdmissionPlugin for RuntimeClassAdmission {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates("", "pods")
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let applied = apply(request.object_mut(), cx);
        applied.map_err(|reason| request.forbidden(reason))
    }
}

fn apply(pod: &mut Value, cx: &mut AdmissionContext<'_>) -> Result<(), String> {
    let spec = Pod::of(pod).spec();
    let (pod_overhead, name) = (spec.overhead(), spec.runtime_class_name().get());
    if name.is_empty() {
        return match pod_overhead.is_empty() { true => Ok(()), false => Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead".into()) };
    }
    let Some(class) = cx.objects.get("node.k8s.io", "runtimeclasses", "", name) else {
        return Err(format!("pod rejected: RuntimeClass {name:?} not found"));
    };
    cx.effects
        .make_write_depend_on(("node.k8s.io", "runtimeclasses"), &class);
    let class = RuntimeClass::of(&class);
    let overhead = class.overhead().pod_fixed();
    if pod_overhead.is_set() && !pod_overhead.equals(overhead) {
        return Err(
            "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".into(),
        );
    }
    let mut pod = Pod::of_mut(pod);
    let mut spec = pod.spec();
    for (key, value) in class.scheduling().node_selector().iter() {
        let (value, own) = (value.get(), spec.read().node_selector().entry(key).opt());
        if let Some(own) = own.filter(|own| *own != value) {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {own}"
            ));
        }
        spec.node_selector().insert(key, value);
    }
    for toleration in class.scheduling().tolerations().items() {
        if !spec.read().tolerations().items().contains(toleration) {
            spec.tolerations().push_json(toleration.clone());
        }
    }
    if overhead.is_set() {
        spec.overhead().copy_from(overhead);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;

    fn admit(spec: Value) -> Result<Value, ApiError> {
        let class = json!({"metadata": {"name": "rc"}, "overhead": {"podFixed": {"cpu": "1"}},
            "scheduling": {"nodeSelector": {"a": "b"}}});
        let objects = testing::fake_reader(vec![("node.k8s.io", "runtimeclasses", "", class)]);
        testing::admit(
            &RuntimeClassAdmission,
            &objects,
            known::pods(),
            testing::pod(spec),
        )
    }

    #[test]
    fn the_class_sets_overhead_and_node_selector() {
        let pod = admit(json!({"runtimeClassName": "rc"})).expect("admitted");
        assert_eq!(pod["spec"]["overhead"], json!({"cpu": "1"}));
        assert_eq!(pod["spec"]["nodeSelector"], json!({"a": "b"}));
    }

    #[test]
    fn unknown_classes_and_conflicts_are_refused() {
        for (spec, reason) in [
            (
                json!({"runtimeClassName": "nope"}),
                "pod rejected: RuntimeClass \"nope\" not found",
            ),
            (
                json!({"runtimeClassName": "rc", "nodeSelector": {"a": "c"}}),
                "forbidden: conflict: runtimeClass",
            ),
            (
                json!({"overhead": {"cpu": "1"}}),
                "Pod Overhead set without corresponding RuntimeClass",
            ),
        ] {
            let refusal = admit(spec).expect_err("refused");
            assert_eq!(refusal.code(), 403);
            assert!(refusal.0.message.contains(reason), "{refusal}");
        }
    }
}
