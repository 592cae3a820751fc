//! The `RuntimeClass` admission plugin: applies the overhead and the scheduling constraints of a
//! RuntimeClass to a new pod.

use std::collections::HashSet;

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_json::Value;
use kontiki_model::core_v1::{Pod, TaintEffect, Toleration, TolerationOperator};
use kontiki_model::node_v1::RuntimeClass;
use kontiki_model::{Field, List};

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct RuntimeClassAdmission;

/// In longer lists only equal tolerations are merged, because the others are compared in pairs.
const COMPARED_TOLERATIONS_MAX: usize = 256;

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

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let pod = request.object.as_ref().unwrap_or_default();
        let checked = class_of(pod, cx).and_then(|class| check_overhead(pod, &class));
        checked.map_err(|reason| request.forbidden(reason))
    }
}

/// Null for a pod without a class.
fn class_of(pod: &Value, cx: &AdmissionContext<'_>) -> Result<Value, String> {
    let name = Pod::of(pod).spec().runtime_class_name().get();
    if name.is_empty() {
        return Ok(Value::Null);
    }
    let class = cx.objects.get("node.k8s.io", "runtimeclasses", "", name);
    class.ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))
}

fn check_overhead(pod: &Value, class: &Value) -> Result<(), String> {
    let (own, overhead) = (
        Pod::of(pod).spec().overhead(),
        RuntimeClass::of(class).overhead(),
    );
    let why = match overhead.is_set() {
        _ if own.amounts() == overhead.pod_fixed().amounts() => return Ok(()),
        true => "Pod's Overhead doesn't match RuntimeClass's defined Overhead",
        false => "Pod Overhead set without corresponding RuntimeClass defined Overhead",
    };
    Err(format!("pod rejected: {why}"))
}

fn apply(pod: &mut Value, cx: &mut AdmissionContext<'_>) -> Result<(), String> {
    let stored = class_of(pod, cx)?;
    if stored.is_null() {
        return Ok(());
    }
    cx.effects
        .make_write_depend_on(("node.k8s.io", "runtimeclasses"), &stored);
    let class = RuntimeClass::of(&stored);
    if class.overhead().is_set() && !Pod::of(pod).spec().overhead().is_empty() {
        check_overhead(pod, &stored)?;
    }
    let overhead = class.overhead().pod_fixed();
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
    if class.scheduling().is_set() {
        let own = spec.read().tolerations();
        let merged = merge_tolerations(own, class.scheduling().tolerations());
        if !merged.is_empty() {
            spec.tolerations().set_json(merged);
        }
    }
    if overhead.is_set() {
        spec.overhead().copy_from(overhead);
    }
    Ok(())
}

/// Both lists without the tolerations that another one covers (upstream's `MergeTolerations`).
fn merge_tolerations<'a>(
    first: Field<'a, List<Toleration>>,
    second: Field<'a, List<Toleration>>,
) -> Vec<Value> {
    let mut seen = HashSet::new();
    let all = first.items().iter().chain(second.items());
    let all = Vec::from_iter(all.filter(|toleration| seen.insert(*toleration)));
    let mut merged = Vec::new();
    for (index, &toleration) in all.iter().enumerate() {
        let mut later = all[index + 1..].iter().copied();
        let is_covered = all.len() <= COMPARED_TOLERATIONS_MAX
            && (merged.iter().any(|kept| covers(kept, toleration))
                || later.any(|other| covers(other, toleration)));
        if !is_covered {
            merged.push(toleration.clone());
        }
    }
    merged
}

/// Whether `wide` tolerates everything that `narrow` does.
fn covers(wide: &Value, narrow: &Value) -> bool {
    let (wide, narrow) = (Toleration::of(wide), Toleration::of(narrow));
    let is_exists = wide.operator().is(TolerationOperator::Exists);
    let is_equal = wide.operator().is_empty() || wide.operator().is(TolerationOperator::Equal);
    let lasts = match wide.toleration_seconds().opt() {
        Some(seconds) if wide.effect().is(TaintEffect::NoExecute) => narrow
            .toleration_seconds()
            .opt()
            .is_some_and(|s| s <= seconds),
        _ => true,
    };
    let has_value = narrow.operator().is(TolerationOperator::Equal)
        && narrow.value().get() == wide.value().get();
    lasts
        && (wide.key().get() == narrow.key().get() || wide.key().is_empty() && is_exists)
        && (wide.effect().get() == narrow.effect().get() || wide.effect().is_empty())
        && (is_exists || is_equal && has_value)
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
                json!({"runtimeClassName": "rc", "overhead": {"cpu": "2"}}),
                "Overhead doesn't match",
            ),
        ] {
            let refusal = admit(spec).expect_err("refused");
            assert_eq!(refusal.code(), 403);
            assert!(refusal.0.message.contains(reason), "{refusal}");
        }
    }
}
