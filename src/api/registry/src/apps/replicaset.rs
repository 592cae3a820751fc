//! The strategy for ReplicaSets: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::{Report, apps_v1};

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::warnings::template_and_name_warnings;
use crate::printers::cells::{selector_cell, workload_cells};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::{Errors, workload};

pub(crate) struct ReplicaSet;

impl Strategy for ReplicaSet {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["rs"],
            categories: &["all"],
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut set = apps_v1::ReplicaSet::of_mut(object);
        set.spec().replicas().default_to(1);
        default_pod_template(set.spec().template());
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        apps_v1::ReplicaSet::of_mut(object)
            .status()
            .set_json(json!({"replicas": 0}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = apps_v1::ReplicaSet::of(object).spec();
        workload::validate_all_non_negative(
            &mut errors,
            &[spec.replicas(), spec.min_ready_seconds()],
        );
        workload::validate_replica_set_pods(&mut errors, spec.selector(), spec.template());
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(|set| apps_v1::ReplicaSet::of(set).spec());
        errors.check_immutable(new.selector(), old.selector());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let status = apps_v1::ReplicaSet::of(new).status();
        workload::validate_replica_status(status, &[status.fully_labeled_replicas()])
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        template_and_name_warnings(apps_v1::ReplicaSet::of(new).spec().template(), new, old)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let set = apps_v1::ReplicaSet::of(object);
        let counts = [
            set.spec().replicas(),
            set.status().replicas(),
            set.status().ready_replicas(),
        ];
        let selector = selector_cell(set.spec().selector());
        workload_cells(
            counts.map(|n| n.get().into()),
            set.spec().template(),
            Some(selector),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_status_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn defaults_are_valid_and_mistakes_are_reported() {
        let mut o = defaulted(
            &ReplicaSet,
            json!({"spec": {"selector": {"matchLabels": {"app": "x"}}, "template": {"metadata": {"labels":
                {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}}}}),
        );
        assert!(ReplicaSet.validate(&empty_cluster_context(), &o).is_empty());
        o["spec"]["replicas"] = (-2).into();
        o["spec"]["template"]["spec"]["activeDeadlineSeconds"] = 5.into();
        assert_eq!(
            error_paths(&ReplicaSet.validate(&empty_cluster_context(), &o)),
            ["spec.replicas", "spec.template.spec.activeDeadlineSeconds"]
        );
    }

    #[test]
    fn status_counts_are_consistent() {
        let o = json!({"status": {"replicas": 1, "readyReplicas": 1, "availableReplicas": 2}});
        assert_eq!(
            ReplicaSet
                .validate_status_update(&empty_cluster_context(), &o, &o)
                .len(),
            2
        );
    }

    #[test]
    fn terminating_replicas_are_not_negative() {
        let case = r#"{"terminatingReplicas": -1} => ~.terminatingReplicas Invalid"#;
        assert_status_errors(&ReplicaSet, &json!({"status": {}}), case);
    }
}
