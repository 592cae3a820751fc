//! Validation of updates of a Job's status, which other controllers can write too (`managedBy`).

use kontiki_model::batch_v1::JobConditionType::{
    self, Complete, Failed, FailureTarget, SuccessCriteriaMet, Suspended,
};
use kontiki_model::batch_v1::{Job, JobStatus};
use kontiki_model::core_v1::ConditionStatus;
use kontiki_model::{Enum, Field, Report};

use super::indexes::{first_common_index, parse_indexes};
use super::{is_indexed, true_condition};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::workload::validate_all_non_negative;

fn has(status: Field<'_, JobStatus>, kind: JobConditionType) -> bool {
    true_condition(status, kind).is_some()
}

pub(super) fn validate(new: Field<'_, Job>, old: Field<'_, Job>) -> Errors {
    let mut errors = Errors::new();
    validate_counts(&mut errors, new.status());
    validate_conditions(&mut errors, new.status());
    validate_times(&mut errors, new);
    validate_indexes(&mut errors, new);
    validate_transition(&mut errors, new, old.status());
    errors
}

fn is_finished(status: Field<'_, JobStatus>) -> bool {
    has(status, Complete) || has(status, Failed)
}

fn validate_counts(errors: &mut Errors, status: Field<'_, JobStatus>) {
    let counts = [
        status.active(),
        status.succeeded(),
        status.failed(),
        status.ready(),
        status.terminating(),
    ];
    validate_all_non_negative(errors, &counts);
    if status.ready().opt() > Some(status.active().get()) {
        errors.invalid(status.ready(), "cannot set more ready pods than active");
    }
    let uncounted = status.uncounted_terminated_pods();
    let mut seen = Seen::new();
    for uid in uncounted
        .succeeded()
        .iter()
        .chain(uncounted.failed().iter())
    {
        if uid.is_empty() {
            errors.invalid(uid, "must not be empty");
        } else {
            errors.check_unique(uid, &mut seen);
        }
    }
    if is_finished(status) {
        for (count, name) in [
            (status.active(), "active"),
            (status.terminating(), "terminating"),
        ] {
            if count.get() > 0 {
                errors.invalid(count, format!("{name}>0 is invalid for finished job"));
            }
        }
        if !uncounted.succeeded().is_empty() || !uncounted.failed().is_empty() {
            errors.invalid(uncounted, "must be empty for finished job");
        }
    }
}

fn validate_conditions(errors: &mut Errors, status: Field<'_, JobStatus>) {
    for success in [Complete, SuccessCriteriaMet] {
        for failure in [Failed, FailureTarget] {
            if has(status, success) && has(status, failure) {
                let why = format!(
                    "cannot set {}=True and {}=true conditions",
                    success.as_str(),
                    failure.as_str()
                );
                errors.invalid_without_value(status.conditions(), why);
            }
        }
    }
    for (last, interim) in [(Failed, FailureTarget), (Complete, SuccessCriteriaMet)] {
        if has(status, last) && !has(status, interim) {
            let why = format!(
                "cannot set {}=True condition without the {}=true condition",
                last.as_str(),
                interim.as_str()
            );
            errors.invalid_without_value(status.conditions(), why);
        }
    }
}

fn validate_times(errors: &mut Errors, job: Field<'_, Job>) {
    let status = job.status();
    let start = status.start_time();
    let completion = status.completion_time();
    if has(status, Complete) && !completion.is_set() {
        errors.required(completion, "completionTime is required for Complete jobs");
    } else if !has(status, Complete) && completion.is_set() {
        errors.invalid(
            completion,
            "cannot set completionTime when there is no Complete=True condition",
        );
    }
    if completion.is_set() && completion.timestamp() < start.timestamp() {
        errors.invalid(completion, "must be equal to or after `startTime`");
    }
    let never_starts = job.spec().suspend().get() && job.spec().completions().opt() == Some(0);
    if is_finished(status) && !start.is_set() && !never_starts {
        errors.required(start, "startTime is required for finished job");
    }
}

fn validate_indexes(errors: &mut Errors, job: Field<'_, Job>) {
    let spec = job.spec();
    let completed = job.status().completed_indexes();
    let failed = job.status().failed_indexes();
    if !completed.is_empty() && !is_indexed(spec) {
        let why = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.invalid(completed, why);
    }
    if failed.is_set() && !spec.backoff_limit_per_index().is_set() {
        errors.invalid(
            failed,
            "cannot set non-null failedIndexes when backoffLimitPerIndex is null",
        );
    }
    let Some(completions) = spec.completions().opt() else {
        return;
    };
    let sets = [(completed, "completedIndexes"), (failed, "failedIndexes")].map(|(field, name)| {
        parse_indexes(field.get(), completions).unwrap_or_else(|why| {
            errors.invalid(field, format!("error parsing {name}: {why}"));
            // That error is not reported for a stored value, as after a Job has been scaled down.
            let intervals = field.get().split(',');
            let valid = intervals.filter_map(|interval| parse_indexes(interval, completions).ok());
            valid.flatten().collect()
        })
    });
    if let Some(index) = first_common_index(&sets[0], &sets[1]) {
        errors.invalid(
            failed,
            format!("failedIndexes and completedIndexes overlap at index: {index}"),
        );
    }
}

fn validate_transition(errors: &mut Errors, job: Field<'_, Job>, old: Field<'_, JobStatus>) {
    let new = job.status();
    let spec = job.spec();
    for kind in [Failed, Complete, FailureTarget, SuccessCriteriaMet] {
        if has(old, kind) && !has(new, kind) {
            let terminal = if kind == SuccessCriteriaMet {
                ""
            } else {
                "terminal "
            };
            let why = format!(
                "cannot disable the {terminal}{}=True condition",
                kind.as_str()
            );
            errors.invalid_without_value(new.conditions(), why);
        }
    }
    if has(old, Complete) && !has(old, SuccessCriteriaMet) && has(new, SuccessCriteriaMet) {
        let why = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
        errors.invalid_without_value(new.conditions(), why);
    }
    if new.failed().get() < old.failed().get() {
        errors.invalid(new.failed(), "cannot decrease the failed counter");
    }
    let is_elastic = is_indexed(spec) && spec.completions().equals(spec.parallelism());
    if new.succeeded().get() < old.succeeded().get() && !is_elastic {
        errors.invalid(new.succeeded(), "cannot decrease the succeeded counter");
    }
    if new.completion_time().is_set() && old.completion_time().is_set() {
        errors.check_immutable(new.completion_time(), old.completion_time());
    }
    let mut conditions = new.conditions().iter();
    let is_resuming = has(old, Suspended)
        && conditions.any(|c| c.type_().is(Suspended) && c.status().is(ConditionStatus::False));
    let is_moved = old.start_time().is_set() && !new.start_time().equals(old.start_time());
    if is_moved && !is_resuming && !spec.suspend().get() {
        errors.invalid(
            new.start_time(),
            "field is immutable for unsuspended job once set",
        );
    }
}
