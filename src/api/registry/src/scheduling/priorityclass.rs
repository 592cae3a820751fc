//! The API server's strategy for PriorityClasses: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::core_v1::PreemptionPolicy;
use kontiki_model::{Enum, Report, scheduling_v1};

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;

pub(crate) struct PriorityClass;

/// The limit for priorities of users' classes.
const USER_PRIORITY_MAX: i64 = 1_000_000_000;
/// Names with this prefix are reserved for the system.
const SYSTEM_PREFIX: &str = "system-";
/// The predefined classes with their priorities.
pub const SYSTEM: [(&str, i64); 2] = [
    ("system-cluster-critical", 2_000_000_000),
    ("system-node-critical", 2_000_001_000),
];

impl Strategy for PriorityClass {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["pc"],
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        // Updates do not increment it.
        let mut class = scheduling_v1::PriorityClass::of_mut(object);
        class.metadata().generation().set(1);
    }

    fn undeletable_reason(&self, name: &str) -> Option<&'static str> {
        name.starts_with(SYSTEM_PREFIX)
            .then_some("this is a system priority class and cannot be deleted")
    }

    fn default(&self, object: &mut Value) {
        scheduling_v1::PriorityClass::of_mut(object)
            .preemption_policy()
            .default_to(PreemptionPolicy::PreemptLowerPriority);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let class = scheduling_v1::PriorityClass::of(object);
        let name = class.metadata().name().get();
        if name.starts_with(SYSTEM_PREFIX) {
            let why = match SYSTEM.iter().find(|(n, _)| *n == name) {
                None => Some(format!("{name} is not a known system priority class")),
                Some((_, v)) if *v != class.value().get() => {
                    Some(format!("value of {name} PriorityClass must be {v}"))
                }
                Some(_) if class.global_default().get() => Some(format!(
                    "globalDefault of {name} PriorityClass must be false"
                )),
                Some(_) => None,
            };
            if let Some(why) = why {
                let reserved =
                    "priority class names with 'system-' prefix are reserved for system use only";
                errors.forbidden(class.metadata().name(), format!("{reserved}. error: {why}"));
            }
        } else if class.value().get() > USER_PRIORITY_MAX {
            let why =
                format!("maximum allowed value of a user defined priority is {USER_PRIORITY_MAX}");
            errors.forbidden(class.value(), why);
        }
        errors.check_required_enum(class.preemption_policy(), PreemptionPolicy::ALL);
        errors
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [new, old] = [new, old].map(scheduling_v1::PriorityClass::of);
        if new.value().get() != old.value().get() {
            errors.forbidden(new.value(), "may not be changed in an update.");
        }
        errors.check_immutable(new.preemption_policy(), old.preemption_policy());
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let class = scheduling_v1::PriorityClass::of(object);
        vec![
            class.value().get().into(),
            class.global_default().get().into(),
            class.preemption_policy().get().into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn values_and_names_are_limited() {
        let error_fields = |o: Value| {
            error_paths(
                &PriorityClass.validate(&empty_cluster_context(), &defaulted(&PriorityClass, o)),
            )
        };
        assert!(error_fields(json!({"metadata": {"name": "a"}, "value": 5})).is_empty());
        assert_eq!(
            error_fields(json!({"metadata": {"name": "a"}, "value": 2_000_000_000})),
            ["value"]
        );
        assert_eq!(
            error_fields(json!({"metadata": {"name": "system-x"}})),
            ["metadata.name"]
        );
        assert!(
            error_fields(
                json!({"metadata": {"name": "system-node-critical"}, "value": 2_000_001_000})
            )
            .is_empty()
        );
        assert_eq!(
            error_fields(json!({"preemptionPolicy": "x"})),
            ["preemptionPolicy"]
        );
    }

    #[test]
    fn the_value_is_immutable() {
        let with_value = |v: i64| defaulted(&PriorityClass, json!({"value": v}));
        assert_eq!(
            error_paths(&PriorityClass.validate_update(
                &empty_cluster_context(),
                &with_value(2),
                &with_value(1)
            )),
            ["value"]
        );
    }

    #[test]
    fn the_generation_is_always_the_first() {
        let mut class = json!({});
        PriorityClass.prepare_for_create(&empty_cluster_context(), &mut class);
        assert_eq!(class["metadata"]["generation"], 1);
        assert!(!PriorityClass.options().has_generation);
    }
}
