//! Evaluates the pod failure policy and the success policy of a Job. No I/O.

use kontiki_api::batch_v1::{PodFailurePolicyAction, PodFailurePolicyOnExitCodesOperator};

use super::indexes::Indexes;
use crate::views::{Job, JobPodFields, OnExitCodes, Pod, PodFailurePolicy};

/// The effect of a failed pod on its Job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum FailureEffect {
    /// The failure counts towards the backoff limits.
    #[default]
    Counted,
    /// The failure is ignored.
    Ignored,
    /// The pod's completion index has failed.
    FailsIndex,
    /// The Job has failed, with this message.
    FailsJob(String),
}

/// Applies the first rule that matches a failed pod.
pub(super) fn match_failure_policy(policy: Option<&PodFailurePolicy>, pod: &Pod) -> FailureEffect {
    let (Some(policy), Some(job_pod)) = (policy, pod.job_fields.as_deref()) else {
        return FailureEffect::Counted;
    };
    let name = || format!("{}/{}", pod.metadata.namespace, pod.metadata.name);
    for (i, rule) in policy.rules.iter().enumerate() {
        let action = &rule.action;
        let message = if let Some(requirement) = &rule.on_exit_codes {
            matching_exit_code(requirement, job_pod).map(|(container, code)| {
                let name = name();
                format!("Container {container} for pod {name} failed with exit code {code} matching {action} rule at index {i}")
            })
        } else {
            let mut conditions = job_pod.conditions.iter();
            let condition = conditions.find(|c| rule.on_pod_conditions.contains(c));
            condition.map(|c| {
                let (name, kind) = (name(), &c.kind);
                format!("Pod {name} has condition {kind} matching {action} rule at index {i}")
            })
        };
        match (message, action.variant()) {
            (None, _) => {}
            (Some(_), Some(PodFailurePolicyAction::Ignore)) => return FailureEffect::Ignored,
            (Some(_), Some(PodFailurePolicyAction::FailIndex)) => return FailureEffect::FailsIndex,
            (Some(message), Some(PodFailurePolicyAction::FailJob)) => {
                return FailureEffect::FailsJob(message);
            }
            (Some(_), _) => return FailureEffect::Counted,
        }
    }
    FailureEffect::Counted
}

/// The first container whose exit code a rule applies to.
fn matching_exit_code<'a>(
    requirement: &OnExitCodes,
    pod: &'a JobPodFields,
) -> Option<(&'a str, i32)> {
    let codes = pod.exit_codes.iter();
    let mut codes = codes.filter(|(name, code)| {
        *code != 0
            && requirement
                .container_name
                .as_ref()
                .is_none_or(|n| n == name)
    });
    let is_in = |code: i32| requirement.values.contains(&code);
    let found = codes.find(|(_, code)| match requirement.operator.variant() {
        Some(PodFailurePolicyOnExitCodesOperator::In) => is_in(*code),
        Some(PodFailurePolicyOnExitCodesOperator::NotIn) => !is_in(*code),
        _ => false,
    });
    found.map(|(name, code)| (name.as_str(), *code))
}

/// The message of the first rule of the success policy that these indexes fulfil.
pub(super) fn match_success_policy(job: &Job, succeeded: &Indexes) -> Option<String> {
    let rules = &job.spec.success_policy.as_ref()?.rules;
    let completions = job.spec.completions.unwrap_or(0);
    let is_fulfilled = |rule: &crate::views::SuccessPolicyRule| {
        let enough = |count: i32| {
            rule.succeeded_count
                .is_some_and(|required| count >= required)
        };
        match &rule.succeeded_indexes {
            Some(text) => {
                let required = Indexes::parse(text, completions);
                let count = required.intersection_len(succeeded);
                !required.is_empty() && (count == required.len() || enough(count))
            }
            None => enough(succeeded.len()),
        }
    };
    let rule = rules.iter().position(is_fulfilled)?;
    (!succeeded.is_empty()).then(|| format!("Matched rules at index {rule}"))
}
