//! The `Priority` admission plugin: sets a pod's priority and preemption policy from its
//! PriorityClass, and refuses a second default class.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::object::name;
use kontiki_json::{Value, json};
use kontiki_model::Enum;
use kontiki_model::core_v1::{Pod, PreemptionPolicy};
use kontiki_model::scheduling_v1::PriorityClass;

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};
use kontiki_registry::SYSTEM_PRIORITY_CLASSES;

pub(in crate::admission) struct Priority;

const GROUP: &str = "scheduling.k8s.io";

#[async_trait]
impl AdmissionPlugin for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        (request.is_for("", "pods") || request.is_for(GROUP, "priorityclasses"))
            && request.subresource.is_empty()
            && request.operation != AdmissionOperation::Delete
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        if !request.is_for("", "pods") {
            return Ok(());
        }
        if let Some(old) = request.old_object {
            keep_priority(request.object_mut(), old);
            return Ok(());
        }
        let pod = request.object_mut();
        let class = match Pod::of(pod).spec().priority_class_name().get() {
            "" => default_class(cx),
            class => match find_class(cx, class) {
                Some(found) => Some(found),
                None => {
                    let reason = format!("no PriorityClass with name {class} was found");
                    return Err(request.forbidden(reason));
                }
            },
        }
        .unwrap_or_default();
        let value = PriorityClass::of(&class).value().get();
        let policy = PriorityClass::of(&class).preemption_policy().variant();
        let default = policy.unwrap_or(PreemptionPolicy::PreemptLowerPriority);
        let policy = default.as_str();
        if let Some(requested) = Pod::of(pod).spec().priority().opt().filter(|n| *n != value) {
            return Err(request.forbidden(format!(
                "the integer value of priority ({requested}) must not be provided in pod spec; priority admission controller computed {value} from the given PriorityClass name"
            )));
        }
        let requested = Pod::of(pod).spec().preemption_policy();
        if let Some(requested) = requested
            .is_set()
            .then(|| requested.get())
            .filter(|r| *r != policy)
        {
            let reason = format!(
                "the string value of PreemptionPolicy ({requested}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
            );
            return Err(request.forbidden(reason));
        }
        let mut pod = Pod::of_mut(pod);
        if !class.is_null() {
            pod.spec().priority_class_name().set(name(&class));
        }
        pod.spec().priority().set(value);
        pod.spec().preemption_policy().set(default);
        Ok(())
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let is_default = |class: &Value| PriorityClass::of(class).global_default().get();
        // A class that is a default already stays writable, also if it is not the only one.
        let becomes_default = request.is_for(GROUP, "priorityclasses")
            && request.object.as_ref().is_some_and(is_default)
            && !request.old_object.is_some_and(is_default);
        match becomes_default.then(|| default_class(cx)).flatten() {
            Some(other) => Err(request.forbidden(format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                name(&other)
            ))),
            None => Ok(()),
        }
    }
}

/// Restores the priority fields that an update omits. Validation rejects changed values.
fn keep_priority(pod: &mut Value, old: &Value) {
    let (mut pod, old) = (Pod::of_mut(pod), Pod::of(old).spec());
    if let Some(priority) = old.priority().opt() {
        pod.spec().priority().default_to(priority);
    }
    if let Some(policy) = old.preemption_policy().variant() {
        pod.spec().preemption_policy().default_to(policy);
    }
}

/// Returns the global default PriorityClass; if there are several, the one with the lowest value.
fn default_class(cx: &AdmissionContext<'_>) -> Option<Value> {
    let mut lowest: Option<Value> = None;
    cx.objects.for_each(GROUP, "priorityclasses", &mut |class| {
        let value = |c: &Value| PriorityClass::of(c).value().get();
        if PriorityClass::of(class).global_default().get()
            && lowest.as_ref().is_none_or(|l| value(class) < value(l))
        {
            lowest = Some(class.clone());
        }
    });
    lowest
}

fn find_class(cx: &AdmissionContext<'_>, class: &str) -> Option<Value> {
    let system = || {
        let mut classes = SYSTEM_PRIORITY_CLASSES.iter();
        let (name, value) = classes.find(|(name, _)| *name == class)?;
        Some(json!({"metadata": {"name": name}, "value": value}))
    };
    cx.objects
        .get(GROUP, "priorityclasses", "", class)
        .or_else(system)
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;

    use super::*;
    use crate::admission::testing;

    fn write(spec: Value, old: Option<&Value>) -> Result<Value, ApiError> {
        let high = json!({"metadata": {"name": "high"}, "value": 7});
        let objects = testing::fake_reader(vec![(GROUP, "priorityclasses", "", high)]);
        let written =
            testing::admit_write(&Priority, &objects, known::pods(), testing::pod(spec), old);
        written.map(|mut pod| pod["spec"].take())
    }

    #[test]
    fn the_class_sets_the_priority() {
        let plain = write(json!({}), None).expect("admitted");
        assert_eq!(
            (&plain["priority"], &plain["preemptionPolicy"]),
            (&json!(0), &json!("PreemptLowerPriority"))
        );
        for (class, value) in [("high", 7), ("system-node-critical", 2_000_001_000)] {
            let spec = write(json!({"priorityClassName": class}), None).expect("admitted");
            assert_eq!(spec["priority"], value);
        }
    }

    #[test]
    fn unknown_classes_and_other_priorities_are_refused() {
        for (spec, reason) in [
            (
                json!({"priorityClassName": "nope"}),
                "no PriorityClass with name nope was found",
            ),
            (
                json!({"preemptionPolicy": ""}),
                "PreemptionPolicy () must not be provided",
            ),
            (
                json!({"priority": 7}),
                "the integer value of priority (7) must not be provided",
            ),
        ] {
            let refusal = write(spec, None).expect_err("refused");
            assert_eq!(refusal.code(), 403);
            assert!(refusal.0.message.contains(reason), "{refusal}");
        }
    }

    #[test]
    fn an_update_keeps_the_priority() {
        let old =
            json!({"spec": write(json!({"priorityClassName": "high"}), None).expect("admitted")});
        assert_eq!(
            write(json!({}), Some(&old)).expect("admitted")["priority"],
            7
        );
    }
}
