//! Validation of new Jobs, Job templates and Job updates.

use kontiki_api::names::dns1123_label_errors;
use kontiki_json::{Value, json};
use kontiki_model::batch_v1::{
    CompletionMode, Job, JobConditionType, JobSpec, PodReplacementPolicy as Replacement,
};
use kontiki_model::core_v1::{PodSpec, RestartPolicy};
use kontiki_model::{Enum, Field, Report};

use super::{generated_labels, is_indexed, policies, true_condition};
use crate::pod_spec::spec::validate_pod_template;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::network::domain_prefixed_path_errors;
use crate::validation::workload::{
    parse_selector, validate_all_non_negative, validate_template_labels,
};

const MANAGED_BY_BYTES_MAX: usize = 63;

pub(super) fn validate(job: Field<'_, Job>) -> Errors {
    let mut errors = Errors::new();
    let spec = job.spec();
    validate_selector(&mut errors, job);
    validate_spec(&mut errors, spec);
    // Host names of the pods are derived from the name of an indexed Job.
    let name = job.metadata().name();
    if is_indexed(spec) && spec.completions().get() > 0 {
        let pod = format!("{}-{}", name.get(), spec.completions().get() - 1);
        if !dns1123_label_errors(&pod).is_empty() {
            errors.invalid(
                name,
                format!("will not able to create pod with invalid DNS label: {pod}"),
            );
        }
    }
    errors
}

/// Validates the selector, which is generated unless `manualSelector` is set.
fn validate_selector(errors: &mut Errors, job: Field<'_, Job>) {
    let selector = job.spec().selector();
    let template = job.spec().template();
    let parsed = parse_selector(selector);
    if !selector.is_set() {
        errors.required(selector, "");
    } else if !job.spec().manual_selector().get() {
        let labels = template.metadata().labels();
        for (key, value) in generated_labels(job) {
            let label = labels.entry(key);
            match label.opt() {
                Some(found) if found == value => {}
                Some(_) => errors.invalid(labels.reported_as(label), format!("must be '{value}'")),
                None => errors.required(label, format!("must be '{value}'")),
            }
        }
        if parsed
            .as_ref()
            .is_some_and(|s| !s.matches(&Value::from_iter(generated_labels(job))))
        {
            errors.invalid(selector, "`selector` not auto-generated");
        }
    }
    validate_label_selector(errors, selector);
    if let Some(parsed) = parsed {
        validate_template_labels(errors, template, &parsed);
    }
}

/// Validates the spec of a Job or of a Job template.
pub(crate) fn validate_spec(errors: &mut Errors, spec: Field<'_, JobSpec>) {
    let numbers = [
        spec.parallelism(),
        spec.completions(),
        spec.active_deadline_seconds(),
        spec.backoff_limit(),
        spec.ttl_seconds_after_finished(),
        spec.backoff_limit_per_index(),
        spec.max_failed_indexes(),
    ];
    validate_all_non_negative(errors, &numbers);
    if let Some(manager) = spec.managed_by().present() {
        errors.check_required_text(manager, domain_prefixed_path_errors);
        errors.check_bytes(manager, MANAGED_BY_BYTES_MAX);
    }
    errors.check_enum_if_set(spec.completion_mode(), CompletionMode::ALL);
    policies::validate_index_limits(errors, spec);
    policies::validate_failure_policy(errors, spec);
    policies::validate_success_policy(errors, spec);
    let has_failure_policy = spec.pod_failure_policy().is_set();
    // A failure policy needs the exit codes of a pod before the pod is replaced.
    match spec.pod_replacement_policy().present() {
        Some(policy) if has_failure_policy => errors.check_one_of(policy, &[Replacement::Failed]),
        _ => errors.check_known_if_set(spec.pod_replacement_policy()),
    };
    validate_pod_template(errors, spec.template());
    let restart = spec.template().spec().restart_policy();
    let supported = [RestartPolicy::OnFailure, RestartPolicy::Never];
    if restart.is_empty() || restart.is(RestartPolicy::Always) {
        errors.required(restart, r#"valid values: "OnFailure", "Never""#);
    } else if errors.check_one_of(restart, &supported) == Some(RestartPolicy::OnFailure)
        && has_failure_policy
    {
        errors.invalid(
            restart,
            r#"only "Never" is supported when podFailurePolicy is specified"#,
        );
    }
}

pub(super) fn validate_update(job: Field<'_, Job>, old_job: Field<'_, Job>) -> Errors {
    let mut errors = validate(job);
    let new = job.spec();
    let old = old_job.spec();
    // An indexed Job can be scaled together with its parallelism.
    let completions = new.completions();
    if !is_indexed(new) {
        errors.check_immutable(completions, old.completions());
    } else if completions.is_set()
        && !completions.equals(old.completions())
        && !completions.equals(new.parallelism())
    {
        errors.invalid(
            completions,
            "can only be modified in tandem with spec.parallelism",
        );
    }
    errors.check_immutable(new.selector(), old.selector());
    let status = old_job.status();
    let is_suspended_without_pods = old.suspend().get()
        && (!status.start_time().is_set()
            || true_condition(status, JobConditionType::Suspended).is_some())
        && status.active().get() == 0;
    if !is_suspended_without_pods {
        errors.check_immutable(new.template(), old.template());
    } else if immutable_part(new.template().spec()) != immutable_part(old.template().spec()) {
        errors.invalid(new.template().spec(), "field is immutable");
    }
    errors.check_immutable(new.completion_mode(), old.completion_mode());
    errors.check_immutable_pointer(new.pod_failure_policy(), old.pod_failure_policy());
    errors.check_immutable(new.backoff_limit_per_index(), old.backoff_limit_per_index());
    errors.check_immutable(new.managed_by(), old.managed_by());
    errors.check_immutable(new.success_policy(), old.success_policy());
    errors
}

/// The spec of the pods of a suspended Job, without its scheduling directives and resources.
fn immutable_part(spec: Field<'_, PodSpec>) -> Value {
    let mut copy = json!(spec.json());
    let mut spec = PodSpec::of_mut(&mut copy);
    spec.node_selector().remove();
    spec.tolerations().remove();
    spec.scheduling_gates().remove();
    spec.affinity().ensure().node_affinity().remove();
    spec.change_lasting_containers(|mut container| {
        drop(container.resources().remove());
    });
    copy
}
