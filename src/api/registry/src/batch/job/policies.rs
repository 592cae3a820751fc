//! Validation of a Job's failure policy, of its success policy, and of its limits per index.

use kontiki_api::names::qualified_name_errors;
use kontiki_model::batch_v1::{
    CompletionMode, JobSpec, PodFailurePolicyAction as Action,
    PodFailurePolicyOnExitCodesOperator as Operator, PodFailurePolicyOnExitCodesRequirement,
    SuccessPolicyRule,
};
use kontiki_model::{Field, Report};

use super::indexes::count_indexes;
use super::{INDEXES_MAX, LARGE_JOB_INDEXES_MAX, is_indexed};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::values::validate_non_negative;

/// The limit for the rules of a policy, and for the pod conditions of a rule.
const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const SUCCEEDED_INDEXES_BYTES_MAX: usize = 64 * 1024;
const NEEDS_INDEXED_MODE_MESSAGE: &str = "requires indexed completion mode";

/// Validates the numbers that depend on the completion mode.
pub(super) fn validate_index_limits(errors: &mut Errors, spec: Field<'_, JobSpec>) {
    let per_index = spec.backoff_limit_per_index();
    let failed = spec.max_failed_indexes();
    if failed.is_set() && !per_index.is_set() {
        errors.required(per_index, "when maxFailedIndexes is specified");
    }
    if !spec.completion_mode().is_set() || spec.completion_mode().is(CompletionMode::NonIndexed) {
        for limit in [per_index, failed].into_iter().filter(Field::is_set) {
            errors.invalid(limit, NEEDS_INDEXED_MODE_MESSAGE);
        }
    }
    if !is_indexed(spec) {
        return;
    }
    let completions = spec.completions();
    if !completions.is_set() {
        errors.required(completions, "when completion mode is Indexed");
    } else if failed.opt() > completions.opt() {
        errors.invalid(failed, "must be less than or equal to completions");
    }
    errors.check_maximum(
        spec.parallelism(),
        INDEXES_MAX,
        " when completion mode is Indexed",
    );
    errors.check_maximum(failed, INDEXES_MAX, "");
    if completions.get() > INDEXES_MAX && per_index.is_set() {
        if !failed.is_set() {
            errors.required(
                failed,
                format!("must be specified when completions is above {INDEXES_MAX}"),
            );
        }
        let reason = format!(
            " when completions are above {INDEXES_MAX} and used with backoff limit per index"
        );
        for number in [spec.parallelism(), failed] {
            errors.check_maximum(number, LARGE_JOB_INDEXES_MAX, &reason);
        }
    }
}

pub(super) fn validate_failure_policy(errors: &mut Errors, spec: Field<'_, JobSpec>) {
    let rules = spec.pod_failure_policy().rules();
    errors.check_items(rules, RULES_MAX);
    let containers = Seen::from_iter(
        spec.template()
            .spec()
            .lasting_containers()
            .map(|c| c.name().get()),
    );
    for rule in rules.iter() {
        let action = rule.action();
        if action.is_empty() {
            errors.required(
                action,
                r#"valid values: ["Count" "FailIndex" "FailJob" "Ignore"]"#,
            );
        } else if errors.check_known(action) == Some(Action::FailIndex)
            && !spec.backoff_limit_per_index().is_set()
        {
            errors.invalid(action, "requires the backoffLimitPerIndex to be set");
        }
        if let Some(codes) = rule.on_exit_codes().present() {
            validate_exit_codes(errors, codes);
            let name = codes.container_name();
            if name.is_set() && !containers.contains(name.get()) {
                let why = "must be one of the container or initContainer names in the pod template";
                errors.invalid(name, why);
            }
        }
        let patterns = rule.on_pod_conditions();
        errors.check_items(patterns, RULES_MAX);
        for pattern in patterns.iter() {
            errors.check_text(pattern.type_(), qualified_name_errors);
            errors.check_required_known(pattern.status());
        }
        let why = match (rule.on_exit_codes().is_set(), patterns.is_empty()) {
            (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
            (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
            _ => continue,
        };
        errors.invalid_without_value(rule, why);
    }
}

fn validate_exit_codes(
    errors: &mut Errors,
    codes: Field<'_, PodFailurePolicyOnExitCodesRequirement>,
) {
    if codes.operator().is_empty() {
        errors.required(codes.operator(), r#"valid values: ["In" "NotIn"]"#);
    } else {
        errors.check_known(codes.operator());
    }
    let values = codes.values();
    if values.is_empty() {
        errors.invalid(values, "at least one value is required");
    }
    errors.check_items(values, EXIT_CODES_MAX);
    let mut seen = Seen::new();
    for code in values.iter() {
        if code.get() == 0 && codes.operator().is(Operator::In) {
            errors.invalid(code, "must not be 0 for the In operator");
        }
        if !seen.insert(code.get()) {
            errors.duplicate(code);
        }
    }
    if !values.iter().is_sorted_by_key(|code| code.get()) {
        errors.invalid(values, "must be ordered");
    }
}

pub(super) fn validate_success_policy(errors: &mut Errors, spec: Field<'_, JobSpec>) {
    let Some(policy) = spec.success_policy().present() else {
        return;
    };
    if !is_indexed(spec) {
        return errors.invalid(policy, NEEDS_INDEXED_MODE_MESSAGE);
    }
    let why = "at least one rules must be specified when the successPolicy is specified";
    errors.check_has_items(policy.rules(), why);
    errors.check_items(policy.rules(), RULES_MAX);
    for rule in policy.rules().iter() {
        validate_success_rule(errors, rule, spec.completions().get());
    }
}

fn validate_success_rule(
    errors: &mut Errors,
    rule: Field<'_, SuccessPolicyRule>,
    completions: i64,
) {
    let count = rule.succeeded_count();
    let indexes = rule.succeeded_indexes();
    if !count.is_set() && !indexes.is_set() {
        let why = "at least one of succeededCount or succeededIndexes must be specified";
        errors.required(rule, why);
    }
    validate_non_negative(errors, count);
    errors.check_maximum(count, completions, " (the number of specified completions)");
    if indexes.is_set() {
        errors.check_bytes(indexes, SUCCEEDED_INDEXES_BYTES_MAX);
        let total = count_indexes(indexes.get(), completions).unwrap_or_else(|why| {
            errors.invalid(indexes, format!("error parsing succeededIndexes: {why}"));
            0
        });
        let reason = " (the number of indexes in the specified succeededIndexes field)";
        errors.check_maximum(count, total, reason);
    }
}
