//! The strategy for PodDisruptionBudgets: validation and table cells.

use jiff::Timestamp;
use kontiki_api::field::ErrorKind;
use kontiki_json::{Value, json};
use kontiki_model::policy_v1;

use crate::printers::cells::int_or_string_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::conditions::validate_conditions;
use crate::validation::labels::validate_label_selector;
use crate::validation::values::{validate_at_most_100_percent, validate_int_or_percent};
use crate::validation::workload::validate_all_non_negative;

pub(crate) struct PodDisruptionBudget;

impl Strategy for PodDisruptionBudget {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["pdb"],
            has_generation: true,
            allow_unconditional_update: false,
            allow_unqualified_finalizers: true,
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, _name: &str, _prefix: bool) -> Vec<String> {
        // Upstream does not validate these names.
        Vec::new()
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        let status = json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0,
            "expectedPods": 0});
        policy_v1::PodDisruptionBudget::of_mut(object)
            .status()
            .set_json(status);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = policy_v1::PodDisruptionBudget::of(object).spec();
        let policy = spec.unhealthy_pod_eviction_policy();
        if let (Some(min), Some(max)) = (spec.min_available().json(), spec.max_unavailable().json())
        {
            let selector = json!(spec.selector().json());
            let policy = json!(policy.json());
            let go_json = format!(
                "{{\"MinAvailable\":{min},\"Selector\":{selector},\"MaxUnavailable\":{max},\
                 \"UnhealthyPodEvictionPolicy\":{policy}}}"
            );
            let why = "minAvailable and maxUnavailable cannot be both set";
            errors.add_with_go_value(ErrorKind::Invalid, spec, go_json, why);
        }
        for amount in [spec.min_available(), spec.max_unavailable()] {
            validate_int_or_percent(&mut errors, amount);
            validate_at_most_100_percent(&mut errors, amount);
        }
        validate_label_selector(&mut errors, spec.selector());
        errors.check_known_if_set(policy);
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let status = policy_v1::PodDisruptionBudget::of(new).status();
        validate_conditions(&mut errors, status.conditions());
        let counts = [
            status.disruptions_allowed(),
            status.current_healthy(),
            status.desired_healthy(),
            status.expected_pods(),
        ];
        validate_all_non_negative(&mut errors, &counts);
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let budget = policy_v1::PodDisruptionBudget::of(object);
        vec![
            int_or_string_cell(budget.spec().min_available(), "N/A"),
            int_or_string_cell(budget.spec().max_unavailable(), "N/A"),
            budget.status().disruptions_allowed().get().into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_status_errors;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn min_available_and_max_unavailable_exclude_each_other() {
        let error_fields = |spec: Value| {
            error_paths(
                &PodDisruptionBudget.validate(&empty_cluster_context(), &json!({"spec": spec})),
            )
        };
        assert!(error_fields(json!({"minAvailable": "50%"})).is_empty());
        assert_eq!(
            error_fields(json!({"minAvailable": "150%"})),
            ["spec.minAvailable"]
        );
        assert_eq!(
            error_fields(json!({"minAvailable": 1, "maxUnavailable": 1})),
            ["spec"]
        );
        assert_eq!(
            error_fields(json!({"unhealthyPodEvictionPolicy": "x"})),
            ["spec.unhealthyPodEvictionPolicy"]
        );
    }

    #[test]
    fn conditions_are_validated() {
        let case = r#"{"conditions": [{"type": "A", "status": "True", "reason": "B"}]}
            => ~.conditions[0].lastTransitionTime Required"#;
        assert_status_errors(&PodDisruptionBudget, &json!({"status": {}}), case);
    }
}
