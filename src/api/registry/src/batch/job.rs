//! The strategy for Jobs: defaults, validation, warnings, field selectors and table cells.

mod indexes;
mod policies;
mod status;
mod validation;

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::batch_v1::{
    self, CompletionMode, JobCondition, JobConditionType, JobSpec, JobStatus, PodReplacementPolicy,
};
use kontiki_model::core_v1::ConditionStatus;
use kontiki_model::{Enum, Field, FieldMut};

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::warnings::{is_same_generation, template_and_name_warnings};
use crate::printers::cells::{selector_cell, workload_cells};
use crate::printers::human_duration;
use crate::strategy::{Context, GarbageCollectionPolicy, KindOptions, SelectableFields, Strategy};
use crate::validation::Errors;
use crate::validation::warnings::Warn;

pub(crate) use validation::validate_spec;

pub(crate) struct Job;

/// The label of pods with the uid of their Job.
pub(crate) const CONTROLLER_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
/// The label of pods with the name of their Job.
const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// The default of `backoffLimit`.
const BACKOFF_LIMIT_DEFAULT: i64 = 6;
/// The limit for failed indexes, which the status lists. A Job with more completions is large.
const INDEXES_MAX: i64 = 100_000;
/// The limit for the failed indexes and for the parallelism of a large Job.
const LARGE_JOB_INDEXES_MAX: i64 = 10_000;

impl Strategy for Job {
    fn options(&self) -> KindOptions {
        KindOptions {
            categories: &["all"],
            has_generation: true,
            garbage_collection: GarbageCollectionPolicy::OrphanDependents,
            propagation_warning: Some(
                "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning",
            ),
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut job = batch_v1::Job::of_mut(object);
        default_spec(job.spec());
        let labels = job.read().spec().template().metadata().labels();
        if !labels.is_empty() && job.read().metadata().labels().is_empty() {
            let labels = labels.json().cloned();
            job.metadata().labels().set_json(labels);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        batch_v1::Job::of_mut(object).status().set_json(json!({}));
        if !batch_v1::Job::of(object).spec().manual_selector().get() {
            let job = batch_v1::Job::of(object);
            let labels = [job.metadata(), job.spec().template().metadata()]
                .map(|m| m.labels().json().and_then(Value::as_object));
            let has_defaulted_labels =
                matches!(labels, [Some(own), Some(template)] if own.is_same_as(template));
            generate_selector(batch_v1::Job::of_mut(object));
            // A Job without labels gets those of its pod template, also the generated ones.
            if has_defaulted_labels {
                batch_v1::Job::of_mut(object).metadata().labels().remove();
            }
            self.default(object);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        validation::validate(batch_v1::Job::of(object))
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        validation::validate_update(batch_v1::Job::of(new), batch_v1::Job::of(old))
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        status::validate(batch_v1::Job::of(new), batch_v1::Job::of(old))
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let succeeded = batch_v1::Job::of(object).status().succeeded();
        vec![("status.successful", succeeded.get().to_string().into())]
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        spec_warnings(batch_v1::Job::of(new).spec(), new, old)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let job = batch_v1::Job::of(object);
        let cells = [
            status_cell(job).into(),
            completions_cell(job).into(),
            duration_cell(job.status(), now).into(),
        ];
        let selector = selector_cell(job.spec().selector());
        workload_cells(cells, job.spec().template(), Some(selector))
    }
}

fn default_spec(mut spec: FieldMut<'_, JobSpec>) {
    // Without `completions` and `parallelism`, one pod runs once.
    if !spec.read().parallelism().is_set() {
        spec.completions().default_to(1);
        spec.parallelism().set(1);
    }
    let limit = match spec.read().backoff_limit_per_index().is_set() {
        true => i32::MAX.into(),
        false => BACKOFF_LIMIT_DEFAULT,
    };
    spec.backoff_limit().default_to(limit);
    spec.completion_mode()
        .default_to(CompletionMode::NonIndexed);
    spec.suspend().default_to(false);
    spec.manual_selector().default_to(false);
    let policy = match spec.read().pod_failure_policy().is_set() {
        true => PodReplacementPolicy::Failed,
        false => PodReplacementPolicy::TerminatingOrFailed,
    };
    spec.pod_replacement_policy().default_to(policy);
    default_job_template(spec);
}

/// Sets the defaults that the template in a CronJob gets as well.
pub(super) fn default_job_template(mut spec: FieldMut<'_, JobSpec>) {
    for mut rule in spec.pod_failure_policy().rules().items() {
        for mut pattern in rule.on_pod_conditions().items() {
            pattern.status().default_zero_to(ConditionStatus::True);
        }
    }
    default_pod_template(spec.template());
}

/// The warnings for the Job or CronJob `new`, which has this spec.
pub(super) fn spec_warnings(
    spec: Field<'_, JobSpec>,
    new: &Value,
    old: Option<&Value>,
) -> Vec<String> {
    let mut out = template_and_name_warnings(spec.template(), new, old);
    let is_large =
        spec.completions().get() > INDEXES_MAX && spec.parallelism().get() > LARGE_JOB_INDEXES_MAX;
    if is_large && is_indexed(spec) && !is_same_generation(new, old) {
        let why = "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism \
                   higher than 10^4, Kubernetes might not be able to track completedIndexes when a \
                   big number of indexes fail";
        out.warn(spec, why);
    }
    out
}

fn is_indexed(spec: Field<'_, JobSpec>) -> bool {
    spec.completion_mode().is(CompletionMode::Indexed)
}

/// The labels of the pods of a Job whose selector is generated.
fn generated_labels(job: Field<'_, batch_v1::Job>) -> [(&'static str, &str); 4] {
    let name = job.metadata().name().get();
    let uid = job.metadata().uid().get();
    [
        ("controller-uid", uid),
        ("job-name", name),
        (CONTROLLER_UID_LABEL, uid),
        (JOB_NAME_LABEL, name),
    ]
}

/// Generates the selector, which matches the uid of the Job. Validation refuses other values of
/// these labels.
fn generate_selector(mut job: FieldMut<'_, batch_v1::Job>) {
    for (key, value) in generated_labels(job.read()).map(|(key, value)| (key, value.to_owned())) {
        let mut spec = job.spec();
        if key == CONTROLLER_UID_LABEL && !spec.read().selector().match_labels().entry(key).is_set()
        {
            spec.selector().match_labels().insert(key, value.as_str());
        }
        if !spec
            .read()
            .template()
            .metadata()
            .labels()
            .entry(key)
            .is_set()
        {
            spec.template().metadata().labels().insert(key, value);
        }
    }
}

fn true_condition(
    status: Field<'_, JobStatus>,
    kind: JobConditionType,
) -> Option<Field<'_, JobCondition>> {
    status
        .conditions()
        .iter()
        .find(|c| c.type_().is(kind) && c.status().is(ConditionStatus::True))
}

fn status_cell(job: Field<'_, batch_v1::Job>) -> &'static str {
    use JobConditionType::{Complete, Failed, FailureTarget, SuccessCriteriaMet, Suspended};
    let mut kinds = [
        Complete,
        Failed,
        Suspended,
        FailureTarget,
        SuccessCriteriaMet,
    ]
    .into_iter();
    // Of conditions with the same type, the first counts.
    let is_true = |kind: &JobConditionType| {
        let condition = job.status().conditions().find(|c| c.type_().is(*kind));
        condition.status().is(ConditionStatus::True)
    };
    match kinds.find(is_true) {
        Some(kind @ (Complete | Failed)) => kind.as_str(),
        _ if !job.metadata().deletion_timestamp().is_empty() => "Terminating",
        kind => kind.map_or("Running", Enum::as_str),
    }
}

fn completions_cell(job: Field<'_, batch_v1::Job>) -> String {
    let done = job.status().succeeded().get();
    match (
        job.spec().completions().opt(),
        job.spec().parallelism().get(),
    ) {
        (Some(n), _) => format!("{done}/{n}"),
        (None, n) if n > 1 => format!("{done}/1 of {n}"),
        (None, _) => format!("{done}/1"),
    }
}

fn duration_cell(status: Field<'_, JobStatus>, now: Timestamp) -> String {
    let Some(start) = status.start_time().timestamp() else {
        return String::new();
    };
    let failed = || {
        true_condition(status, JobConditionType::Failed)?
            .last_transition_time()
            .timestamp()
    };
    let ended = status.completion_time().timestamp().or_else(failed);
    human_duration(ended.unwrap_or(now).as_second() - start.as_second())
}

#[cfg(test)]
mod tests;
