//! Rules that all workload kinds share: selectors, pod templates and status counts.

use kontiki_api::field::ErrorKind;
use kontiki_api::labels::Selector;
use kontiki_json::Value;
use kontiki_model::apps_v1::ReplicaSetStatus;
use kontiki_model::core_v1::{PodTemplateSpec, RestartPolicy};
use kontiki_model::meta_v1::LabelSelector;
use kontiki_model::{Field, Report};

use super::Errors;
use super::checks::Checks;
use super::labels::{selector_is_empty, validate_label_selector};
use super::values::validate_non_negative;
use crate::pod_spec::spec::validate_pod_template;

/// `None` for a malformed selector. A missing one matches nothing.
pub(crate) fn parse_selector(selector: Field<'_, LabelSelector>) -> Option<Selector> {
    let mut errors = Errors::new();
    validate_label_selector(&mut errors, selector);
    let parsed = selector.parse().ok().filter(|_| errors.is_empty())?;
    Some(parsed.unwrap_or_else(Selector::nothing))
}

/// Validates a selector that is set. `kind` is the name of the kind in upstream's message.
pub(crate) fn validate_selector(
    errors: &mut Errors,
    selector: Field<'_, LabelSelector>,
    kind: &str,
) {
    validate_label_selector(errors, selector);
    if selector.is_set() && selector_is_empty(selector) {
        errors.invalid(selector, format!("empty selector is invalid for {kind}"));
    }
}

/// Validates a required selector, and, unless it is malformed, the template. Returns whether it
/// has validated the template.
pub(crate) fn validate_selector_and_template(
    errors: &mut Errors,
    selector: Field<'_, LabelSelector>,
    template: Field<'_, PodTemplateSpec>,
    kind: &str,
) -> bool {
    errors.check_set(selector, "");
    validate_selector(errors, selector, kind);
    let Some(parsed) = parse_selector(selector) else {
        errors.invalid(selector, "invalid label selector");
        return false;
    };
    validate_template_labels(errors, template, &parsed);
    validate_pod_template(errors, template);
    true
}

pub(crate) fn validate_template_labels(
    errors: &mut Errors,
    template: Field<'_, PodTemplateSpec>,
    selector: &Selector,
) {
    let labels = template.metadata().labels();
    if !selector.matches(labels.json().unwrap_or(&Value::Null)) {
        errors.invalid(labels, "`selector` does not match template `labels`");
    }
}

/// Validates the selector and the template of a ReplicaSet or of a Deployment. Upstream's messages
/// are the same for both.
pub(crate) fn validate_replica_set_pods(
    errors: &mut Errors,
    selector: Field<'_, LabelSelector>,
    template: Field<'_, PodTemplateSpec>,
) {
    if validate_selector_and_template(errors, selector, template, "deployment") {
        validate_runs_forever(errors, template, "ReplicaSet");
    }
}

/// Validates that the pods of a kind do not end by themselves.
pub(crate) fn validate_runs_forever(
    errors: &mut Errors,
    template: Field<'_, PodTemplateSpec>,
    kind: &str,
) {
    errors.check_one_of(template.spec().restart_policy(), &[RestartPolicy::Always]);
    let why = format!("activeDeadlineSeconds in {kind} is not Supported");
    errors.check_unset(template.spec().active_deadline_seconds(), &why);
}

pub(crate) fn validate_all_non_negative(errors: &mut Errors, numbers: &[Field<'_, i64>]) {
    for number in numbers {
        validate_non_negative(errors, *number);
    }
}

/// Validates the counts in the status of ReplicaSets, and of the kinds that have the same fields.
/// `others` are further counts that may not exceed `replicas`.
pub(crate) fn validate_replica_status(
    status: Field<'_, ReplicaSetStatus>,
    others: &[Field<'_, i64>],
) -> Errors {
    let mut errors = Errors::new();
    let ready = status.ready_replicas();
    let available = status.available_replicas();
    let totals = [
        status.observed_generation(),
        status.replicas(),
        status.terminating_replicas(),
    ];
    validate_all_non_negative(&mut errors, &totals);
    for count in others.iter().copied().chain([ready, available]) {
        validate_non_negative(&mut errors, count);
        if count.get() > status.replicas().get() {
            errors.invalid(count, "cannot be greater than status.replicas");
        }
    }
    if available.get() > ready.get() {
        errors.invalid(available, "cannot be greater than readyReplicas");
    }
    errors
}

pub(crate) fn validate_collision_count(
    errors: &mut Errors,
    new: Field<'_, i64>,
    old: Field<'_, i64>,
) {
    validate_non_negative(errors, new);
    if new.opt() < old.opt() {
        errors.invalid(new, "cannot be decremented");
    }
}

/// Refuses the unknown type `name` of an update strategy; upstream shows the whole strategy as the
/// value, with the field names of its Go struct.
pub(crate) fn refuse_strategy<T>(
    errors: &mut Errors,
    kind: ErrorKind,
    strategy: Field<'_, T>,
    name: &str,
    detail: &str,
) {
    let go_json = format!("{{\"Type\":{},\"RollingUpdate\":null}}", Value::from(name));
    errors.add_with_go_value(kind, strategy, go_json, detail);
}
