//! The strategy for Deployments: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::field::ErrorKind;
use kontiki_json::{Value, json};
use kontiki_model::apps_v1::{
    self, DeploymentStrategy, DeploymentStrategyType as StrategyType, RollingUpdateDeployment,
};
use kontiki_model::{Field, Report};

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::warnings::template_and_name_warnings;
use crate::printers::cells::{selector_cell, workload_cells};
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::checks::Checks;
use crate::validation::values::{
    int_or_percent_value, validate_at_most_100_percent, validate_int_or_percent,
    validate_non_negative,
};
use crate::validation::{Errors, workload};

pub(crate) struct Deployment;

impl Strategy for Deployment {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["deploy"],
            categories: &["all"],
            has_generation: true,
            status_metadata: WritableMetadata::Except(&["labels"]),
            ..KindOptions::default()
        }
    }

    fn other_fields_change_generation(&self, new: &Value, old: &Value) -> bool {
        let [new, old] = [new, old].map(|d| apps_v1::Deployment::of(d).metadata());
        !new.annotations().equals(old.annotations())
    }

    fn default(&self, object: &mut Value) {
        let mut deployment = apps_v1::Deployment::of_mut(object);
        let mut spec = deployment.spec();
        spec.replicas().default_to(1);
        spec.revision_history_limit().default_to(10);
        spec.progress_deadline_seconds().default_to(600);
        let mut strategy = spec.strategy();
        strategy
            .type_()
            .default_zero_to(StrategyType::RollingUpdate);
        if strategy.read().type_().is(StrategyType::RollingUpdate) {
            strategy
                .rolling_update()
                .max_unavailable()
                .default_to_json("25%");
            strategy.rolling_update().max_surge().default_to_json("25%");
        }
        default_pod_template(spec.template());
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        apps_v1::Deployment::of_mut(object)
            .status()
            .set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = apps_v1::Deployment::of(object).spec();
        validate_non_negative(&mut errors, spec.replicas());
        workload::validate_replica_set_pods(&mut errors, spec.selector(), spec.template());
        validate_strategy(&mut errors, spec.strategy());
        let deadline = spec.progress_deadline_seconds();
        let numbers = [
            spec.min_ready_seconds(),
            spec.revision_history_limit(),
            deadline,
        ];
        workload::validate_all_non_negative(&mut errors, &numbers);
        if deadline.is_set() && deadline.get() <= spec.min_ready_seconds().get() {
            errors.invalid(deadline, "must be greater than minReadySeconds");
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(|d| apps_v1::Deployment::of(d).spec());
        errors.check_immutable(new.selector(), old.selector());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let [new, old] = [new, old].map(|d| apps_v1::Deployment::of(d).status());
        let mut errors = workload::validate_replica_status(new.cast(), &[new.updated_replicas()]);
        validate_non_negative(&mut errors, new.unavailable_replicas());
        workload::validate_collision_count(
            &mut errors,
            new.collision_count(),
            old.collision_count(),
        );
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        template_and_name_warnings(apps_v1::Deployment::of(new).spec().template(), new, old)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = apps_v1::Deployment::of(object).spec();
        let status = apps_v1::Deployment::of(object).status();
        let cells = [
            format!(
                "{}/{}",
                status.ready_replicas().get(),
                spec.replicas().get()
            )
            .into(),
            status.updated_replicas().get().into(),
            status.available_replicas().get().into(),
        ];
        workload_cells(cells, spec.template(), Some(selector_cell(spec.selector())))
    }
}

fn validate_strategy(errors: &mut Errors, strategy: Field<'_, DeploymentStrategy>) {
    match strategy.type_().variant() {
        Some(StrategyType::Recreate) => {
            let why = "may not be specified when strategy `type` is 'Recreate'";
            errors.check_unset(strategy.rolling_update(), why);
        }
        Some(StrategyType::RollingUpdate) => {
            validate_rolling_update(errors, strategy.rolling_update());
        }
        None => {
            let why = "supported values: \"Recreate\", \"RollingUpdate\"";
            let name = strategy.type_().get();
            workload::refuse_strategy(errors, ErrorKind::NotSupported, strategy, name, why);
        }
    }
}

fn validate_rolling_update(errors: &mut Errors, rolling: Field<'_, RollingUpdateDeployment>) {
    let unavailable = rolling.max_unavailable();
    validate_int_or_percent(errors, unavailable);
    validate_int_or_percent(errors, rolling.max_surge());
    if int_or_percent_value(unavailable) == 0 && int_or_percent_value(rolling.max_surge()) == 0 {
        errors.invalid(unavailable, "may not be 0 when `maxSurge` is 0");
    }
    validate_at_most_100_percent(errors, unavailable);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    fn minimal() -> Value {
        json!({"spec": {"selector": {"matchLabels": {"app": "x"}}, "template": {"metadata": {"labels": {"app": "x"}},
            "spec": {"containers": [{"name": "c", "image": "i:1"}]}}}})
    }

    #[test]
    fn defaults_complete_a_minimal_deployment() {
        let o = defaulted(&Deployment, minimal());
        assert!(Deployment.validate(&empty_cluster_context(), &o).is_empty());
        assert_eq!(
            o["spec"]["strategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}})
        );
        assert_eq!(
            (&o["spec"]["replicas"], &o["spec"]["revisionHistoryLimit"]),
            (&json!(1), &json!(10))
        );
    }

    #[test]
    fn the_strategy_recreate_has_no_rolling_update() {
        let mut o = minimal();
        o["spec"]["strategy"] = json!({"type": "Recreate"});
        let o = defaulted(&Deployment, o);
        assert_eq!(o["spec"]["strategy"], json!({"type": "Recreate"}));
    }

    #[test]
    fn invalid_fields_are_reported() {
        let errors_with = |path: &str, value: Value| {
            let mut o = minimal();
            *o.pointer_mut(path).expect("a path of the object") = value;
            let o = defaulted(&Deployment, o);
            error_paths(&Deployment.validate(&empty_cluster_context(), &o))
        };
        assert_eq!(
            errors_with("/spec/selector/matchLabels/app", "y".into()),
            ["spec.template.metadata.labels"]
        );
        assert_eq!(
            errors_with("/spec/selector", Value::Null),
            ["spec.selector", "spec.template.metadata.labels"]
        );
        assert_eq!(errors_with("/spec/selector", json!({})), ["spec.selector"]);
        assert_eq!(
            errors_with("/spec/template", Value::Null),
            [
                "spec.template.metadata.labels",
                "spec.template.spec.containers"
            ]
        );
    }

    #[test]
    fn rolling_updates_need_unavailable_or_surge_pods() {
        let rolling_errors = |r: Value| error_paths(&errors_at("r", &r, validate_rolling_update));
        assert_eq!(
            rolling_errors(json!({"maxUnavailable": 0, "maxSurge": 0})),
            ["r.maxUnavailable"]
        );
        assert_eq!(
            rolling_errors(json!({"maxUnavailable": 0, "maxSurge": "x%"})),
            ["r.maxSurge", "r.maxUnavailable"]
        );
        assert_eq!(
            rolling_errors(json!({"maxUnavailable": "101%", "maxSurge": 0})),
            ["r.maxUnavailable"]
        );
        assert!(rolling_errors(json!({"maxUnavailable": "0%", "maxSurge": 1})).is_empty());
    }

    #[test]
    fn the_selector_is_immutable_and_status_counts_are_consistent() {
        let old = defaulted(&Deployment, minimal());
        let mut new = old.clone();
        new["spec"]["selector"]["matchLabels"]["app"] = "y".into();
        new["spec"]["template"]["metadata"]["labels"]["app"] = "y".into();
        assert_eq!(
            error_paths(&Deployment.validate_update(&empty_cluster_context(), &new, &old)),
            ["spec.selector"]
        );
        let status =
            json!({"status": {"replicas": 1, "readyReplicas": 2, "observedGeneration": -1}});
        assert_eq!(
            error_paths(&Deployment.validate_status_update(
                &empty_cluster_context(),
                &status,
                &old
            )),
            ["status.observedGeneration", "status.readyReplicas"]
        );
    }
}
