//! Validation of tolerations, topology spread constraints and scheduling gates.

use std::collections::HashMap;

use kontiki_api::field::Error;
use kontiki_api::names::{label_value_errors, qualified_name_errors};
use kontiki_model::core_v1::{
    PodSchedulingGate, TaintEffect, Toleration, TolerationOperator as Operator,
    TopologySpreadConstraint, UnsatisfiableConstraintAction as Action,
};
use kontiki_model::{Enum, Field, List, Report};

use super::affinity::validate_label_keys;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::seen::Seen;

const NOT_POSITIVE_MESSAGE: &str = "must be greater than zero";

/// The fields of a toleration other than `tolerationSeconds`.
pub(crate) fn toleration_identity(toleration: Field<'_, Toleration>) -> [&str; 4] {
    [
        toleration.key().get(),
        toleration.operator().get(),
        toleration.value().get(),
        toleration.effect().get(),
    ]
}

pub(crate) fn validate_tolerations(errors: &mut Errors, tolerations: Field<'_, List<Toleration>>) {
    for toleration in tolerations.iter() {
        let operator = toleration.operator();
        let effect = toleration.effect();
        errors.check_text_unless_empty(toleration.key(), qualified_name_errors);
        if toleration.key().is_empty() && !operator.is(Operator::Exists) {
            let why = "operator must be Exists when `key` is empty, which means \"match all values \
                       and all keys\"";
            errors.invalid(operator, why);
        }
        if toleration.toleration_seconds().is_set() && !effect.is(TaintEffect::NoExecute) {
            errors.invalid(
                effect,
                "effect must be 'NoExecute' when `tolerationSeconds` is set",
            );
        }
        let value = toleration.value().reported_as(operator);
        if operator.is_empty() || operator.is(Operator::Equal) {
            let messages = label_value_errors(value.get());
            if !messages.is_empty() {
                errors.invalid(value, messages.join(";"));
            }
        } else if errors
            .check_one_of(operator, &[Operator::Equal, Operator::Exists])
            .is_some()
            && !value.is_empty()
        {
            errors.invalid(value, "value must be empty when `operator` is 'Exists'");
        }
        if !effect.is_empty() {
            errors.check_one_of(effect, TaintEffect::ALL);
        }
    }
}

pub(super) fn validate_topology_spread_constraints<'a>(
    errors: &mut Errors,
    constraints: Field<'a, List<TopologySpreadConstraint>>,
) {
    let identity = |c: Field<'a, TopologySpreadConstraint>| {
        (c.topology_key().get(), c.when_unsatisfiable().get())
    };
    // Upstream reports each constraint that a later one repeats.
    let last_indexes: HashMap<_, usize> = constraints.iter().map(identity).zip(0..).collect();
    for (index, constraint) in constraints.iter().enumerate() {
        if constraint.max_skew().get() <= 0 {
            errors.invalid(constraint.max_skew(), NOT_POSITIVE_MESSAGE);
        }
        let (key, action) = identity(constraint);
        errors.check_has_text(constraint.topology_key(), "can not be empty");
        errors.check_one_of(constraint.when_unsatisfiable(), Action::ALL);
        if last_indexes.get(&(key, action)) != Some(&index) {
            let path = constraint
                .error_path()
                .child("{topologyKey, whenUnsatisfiable}");
            errors.push(Error::duplicate(&path, format!("{{{key}, {action}}}")));
        }
        if let Some(domains) = constraint.min_domains().present() {
            if domains.get() <= 0 {
                errors.invalid(domains, NOT_POSITIVE_MESSAGE);
            }
            if !constraint.when_unsatisfiable().is(Action::DoNotSchedule) {
                let why = "can only use minDomains if whenUnsatisfiable=DoNotSchedule";
                errors.invalid(domains, format!("{why}, not {action}"));
            }
        }
        for policy in [
            constraint.node_affinity_policy(),
            constraint.node_taints_policy(),
        ] {
            errors.check_known_if_set(policy);
        }
        validate_label_keys(errors, constraint.cast());
        validate_label_selector(errors, constraint.label_selector());
    }
}

pub(super) fn validate_scheduling_gates(
    errors: &mut Errors,
    gates: Field<'_, List<PodSchedulingGate>>,
) {
    let mut names = Seen::new();
    for name in gates.iter().map(|gate| gate.name().reported_as(gate)) {
        errors.check_text(name, qualified_name_errors);
        errors.check_unique(name, &mut names);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;

    #[test]
    fn tolerations_match_their_operator() {
        let all = json!([{"key": "a", "operator": "Exists", "value": "x"}, {"operator": "Equal"},
            {"key": "a", "operator": "Exists", "effect": "x"}, {"key": "a", "effect": "NoSchedule", "tolerationSeconds": 1}]);
        let e = errors_at("t", &all, validate_tolerations);
        assert_eq!(
            error_paths(&e),
            [
                "t[0].operator",
                "t[1].operator",
                "t[2].effect",
                "t[3].effect"
            ]
        );
    }

    #[test]
    fn topology_keys_are_unique() {
        let c = json!({"maxSkew": 1, "topologyKey": "z", "whenUnsatisfiable": "DoNotSchedule"});
        let e = errors_at(
            "s",
            &json!([c, c, {"maxSkew": 0}]),
            validate_topology_spread_constraints,
        );
        assert_eq!(
            error_paths(&e),
            [
                "s[0].{topologyKey, whenUnsatisfiable}",
                "s[2].maxSkew",
                "s[2].topologyKey",
                "s[2].whenUnsatisfiable"
            ]
        );
    }
}
