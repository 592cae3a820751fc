//! The strategy for ReplicationControllers: defaults, validation, warnings, field selectors and
//! table cells.

use jiff::Timestamp;
use kontiki_api::labels::Selector;
use kontiki_json::{Value, json};
use kontiki_model::{Report, core_v1};

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::spec::validate_pod_template;
use crate::pod_spec::warnings::template_and_name_warnings;
use crate::printers::cells::{labels_cell, workload_cells};
use crate::strategy::{Context, GarbageCollectionPolicy, KindOptions, SelectableFields, Strategy};
use crate::validation::Errors;
use crate::validation::values::validate_non_negative;
use crate::validation::workload;

pub(crate) struct ReplicationController;

impl Strategy for ReplicationController {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["rc"],
            categories: &["all"],
            has_generation: true,
            garbage_collection: GarbageCollectionPolicy::OrphanDependents,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut controller = core_v1::ReplicationController::of_mut(object);
        let labels = controller.read().spec().template().metadata().labels();
        if let Some(labels) = labels.json().filter(|_| !labels.is_empty()).cloned() {
            if controller.read().spec().selector().is_empty() {
                controller.spec().selector().set_json(labels.clone());
            }
            if controller.read().metadata().labels().is_empty() {
                controller.metadata().labels().set_json(labels);
            }
        }
        controller.spec().replicas().default_to(1);
        if let Some(template) = controller.spec().template().present() {
            default_pod_template(template);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        core_v1::ReplicationController::of_mut(object)
            .status()
            .set_json(json!({"replicas": 0}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = core_v1::ReplicationController::of(object).spec();
        validate_non_negative(&mut errors, spec.min_ready_seconds());
        if spec.selector().is_empty() {
            errors.required(spec.selector(), "");
        }
        validate_non_negative(&mut errors, spec.replicas());
        let template = spec.template();
        if !template.is_set() {
            errors.required(template, "");
            return errors;
        }
        let labels = spec
            .selector()
            .iter()
            .map(|(key, value)| (key.into(), value.get().into()));
        workload::validate_template_labels(
            &mut errors,
            template,
            &Selector::from_map(&labels.collect()),
        );
        validate_pod_template(&mut errors, template);
        workload::validate_runs_forever(&mut errors, template, "ReplicationController");
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let status = core_v1::ReplicationController::of(new).status();
        workload::validate_replica_status(status.cast(), &[status.fully_labeled_replicas()])
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let status = core_v1::ReplicationController::of(object).status();
        let replicas = status.replicas().get();
        vec![("status.replicas", replicas.to_string().into())]
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        template_and_name_warnings(
            core_v1::ReplicationController::of(new).spec().template(),
            new,
            old,
        )
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let controller = core_v1::ReplicationController::of(object);
        let spec = controller.spec();
        let counts = [
            spec.replicas(),
            controller.status().replicas(),
            controller.status().ready_replicas(),
        ];
        let selector = labels_cell(spec.selector());
        workload_cells(
            counts.map(|n| n.get().into()),
            spec.template(),
            Some(selector),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn the_selector_defaults_to_the_template_labels() {
        let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
        let mut o = defaulted(
            &ReplicationController,
            json!({"spec": {"template": template}}),
        );
        assert!(
            ReplicationController
                .validate(&empty_cluster_context(), &o)
                .is_empty()
        );
        assert_eq!(
            (&o["spec"]["selector"], &o["metadata"]["labels"]),
            (&json!({"app": "x"}), &json!({"app": "x"}))
        );
        o["spec"]["selector"] = json!({"app": "y"});
        o["spec"]["replicas"] = (-1).into();
        assert_eq!(
            error_paths(&ReplicationController.validate(&empty_cluster_context(), &o)),
            ["spec.replicas", "spec.template.metadata.labels"]
        );
    }

    #[test]
    fn the_template_is_required() {
        let case = r#"{"spec": {"selector": {"a": "b"}}} => spec.template Required"#;
        assert_create_errors(&ReplicationController, &json!({}), "", case);
    }
}
