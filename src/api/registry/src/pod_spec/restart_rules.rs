//! Validation of a container's own `restartPolicy` and its `restartPolicyRules`.

use kontiki_model::core_v1::{
    Container, ContainerRestartRuleAction, ContainerRestartRuleOnExitCodesOperator as Operator,
};
use kontiki_model::{Enum, Field, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;

const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;

pub(super) fn validate(errors: &mut Errors, container: Field<'_, Container>) {
    validate_policy(errors, container);
    validate_rules(errors, container);
}

/// Returns whether the container has a policy.
pub(super) fn validate_policy(errors: &mut Errors, container: Field<'_, Container>) -> bool {
    let policy = container.restart_policy();
    errors.check_known_if_set(policy);
    if !policy.is_set() && !container.restart_policy_rules().is_empty() {
        errors.required(
            policy,
            "must specify restartPolicy when restart rules are used",
        );
    }
    policy.is_set()
}

pub(super) fn validate_rules(errors: &mut Errors, container: Field<'_, Container>) {
    let rules = container.restart_policy_rules();
    errors.check_items(rules, RULES_MAX);
    for rule in rules.iter() {
        errors.check_one_of(rule.action(), ContainerRestartRuleAction::ALL);
        let codes = rule.exit_codes();
        if !codes.is_set() {
            errors.required(codes, "must be specified");
            continue;
        }
        errors.check_one_of(codes.operator(), Operator::ALL);
        errors.check_items(codes.values(), EXIT_CODES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use kontiki_json::Value;

    fn error_fields(container: &Value) -> Vec<String> {
        error_paths(&errors_at("c", container, validate))
    }

    #[test]
    fn rules_need_a_policy_an_action_and_exit_codes() {
        let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
        assert!(
            error_fields(&json!({"restartPolicy": "Never", "restartPolicyRules": [rule]}))
                .is_empty()
        );
        assert_eq!(
            error_fields(&json!({"restartPolicyRules": [rule]})),
            ["c.restartPolicy"]
        );
        assert_eq!(
            error_fields(
                &json!({"restartPolicy": "Often", "restartPolicyRules": [{"action": "Stop"}]})
            ),
            [
                "c.restartPolicy",
                "c.restartPolicyRules[0].action",
                "c.restartPolicyRules[0].exitCodes"
            ]
        );
    }
}
