//! The strategy for DaemonSets: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::field::ErrorKind;
use kontiki_json::{Value, json};
use kontiki_model::apps_v1::{
    self, DaemonSetUpdateStrategy, DaemonSetUpdateStrategyType as StrategyType,
};
use kontiki_model::{Field, Report};

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::spec::validate_pod_template;
use crate::pod_spec::warnings::template_warnings;
use crate::printers::cells::{labels_cell, selector_cell, workload_cells};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::labels::annotation;
use crate::validation::values::{
    int_or_percent_value, validate_at_most_100_percent, validate_int_or_percent,
    validate_non_negative,
};
use crate::validation::{Errors, workload};

pub(crate) struct DaemonSet;

/// The annotation that counts changes of the pod template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

impl Strategy for DaemonSet {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["ds"],
            categories: &["all"],
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn annotations_not_in_partial_metadata(&self) -> &'static [&'static str] {
        &[TEMPLATE_GENERATION]
    }

    fn default(&self, object: &mut Value) {
        let mut set = apps_v1::DaemonSet::of_mut(object);
        if !annotation(set.read().metadata(), TEMPLATE_GENERATION).is_set() {
            set.metadata()
                .annotations()
                .insert(TEMPLATE_GENERATION, "0");
        }
        let mut spec = set.spec();
        spec.revision_history_limit().default_to(10);
        let mut strategy = spec.update_strategy();
        strategy
            .type_()
            .default_zero_to(StrategyType::RollingUpdate);
        let is_rolling = strategy.read().type_().is(StrategyType::RollingUpdate);
        let mut amounts = strategy.rolling_update();
        if is_rolling || amounts.read().is_set() {
            amounts
                .max_unavailable()
                .default_to_json(i64::from(is_rolling));
            amounts.max_surge().default_to_json(0);
        }
        default_pod_template(spec.template());
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        let status = json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 0,
            "numberMisscheduled": 0, "numberReady": 0});
        apps_v1::DaemonSet::of_mut(object).status().set_json(status);
        set_template_generation(object, template_generation(object).max(1));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = apps_v1::DaemonSet::of(object).spec();
        workload::validate_selector(&mut errors, spec.selector(), "daemonset");
        if let Some(selector) = workload::parse_selector(spec.selector()) {
            workload::validate_template_labels(&mut errors, spec.template(), &selector);
        }
        validate_pod_template(&mut errors, spec.template());
        workload::validate_runs_forever(&mut errors, spec.template(), "DaemonSet");
        validate_non_negative(&mut errors, spec.min_ready_seconds());
        validate_update_strategy(&mut errors, spec.update_strategy());
        validate_non_negative(&mut errors, spec.revision_history_limit());
        errors
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        let changes = i64::from(has_template_changed(new, old));
        set_template_generation(new, template_generation(old).saturating_add(changes));
    }

    fn prepare_for_status_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        set_template_generation(new, template_generation(old));
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(|set| apps_v1::DaemonSet::of(set).spec());
        errors.check_immutable(new.selector(), old.selector());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [new, old] = [new, old].map(|set| apps_v1::DaemonSet::of(set).status());
        let counts = [
            new.current_number_scheduled(),
            new.number_misscheduled(),
            new.desired_number_scheduled(),
            new.number_ready(),
            new.observed_generation(),
            new.updated_number_scheduled(),
            new.number_available(),
            new.number_unavailable(),
        ];
        workload::validate_all_non_negative(&mut errors, &counts);
        workload::validate_collision_count(
            &mut errors,
            new.collision_count(),
            old.collision_count(),
        );
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some_and(|old| !has_template_changed(new, old)) {
            return Vec::new();
        }
        template_warnings(apps_v1::DaemonSet::of(new).spec().template(), new, None)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = apps_v1::DaemonSet::of(object).spec();
        let status = apps_v1::DaemonSet::of(object).status();
        let cells = [
            status.desired_number_scheduled().get().into(),
            status.current_number_scheduled().get().into(),
            status.number_ready().get().into(),
            status.updated_number_scheduled().get().into(),
            status.number_available().get().into(),
            labels_cell(spec.template().spec().node_selector()),
        ];
        workload_cells(cells, spec.template(), Some(selector_cell(spec.selector())))
    }
}

fn has_template_changed(new: &Value, old: &Value) -> bool {
    let [new, old] = [new, old].map(|set| apps_v1::DaemonSet::of(set).spec());
    !new.template().equals(old.template())
}

fn template_generation(set: &Value) -> i64 {
    let generation = annotation(apps_v1::DaemonSet::of(set).metadata(), TEMPLATE_GENERATION);
    generation.get().parse().unwrap_or(1)
}

fn set_template_generation(set: &mut Value, generation: i64) {
    let mut set = apps_v1::DaemonSet::of_mut(set);
    set.metadata()
        .annotations()
        .insert(TEMPLATE_GENERATION, generation.to_string());
}

fn validate_update_strategy(errors: &mut Errors, strategy: Field<'_, DaemonSetUpdateStrategy>) {
    match strategy.type_().variant() {
        Some(StrategyType::OnDelete) => return,
        Some(StrategyType::RollingUpdate) => {}
        None => {
            let why = "supported values: \"RollingUpdate\", \"OnDelete\"";
            let name = strategy.type_().get();
            return workload::refuse_strategy(errors, ErrorKind::NotSupported, strategy, name, why);
        }
    }
    let unavailable = strategy.rolling_update().max_unavailable();
    let surge = strategy.rolling_update().max_surge();
    for amount in [unavailable, surge] {
        validate_int_or_percent(errors, amount);
        validate_at_most_100_percent(errors, amount);
    }
    match [unavailable, surge].map(|amount| int_or_percent_value(amount) == 0) {
        [true, true] => errors.required(unavailable, "cannot be 0 when maxSurge is 0"),
        [false, false] => errors.invalid(surge, "may not be set when maxUnavailable is non-zero"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_status_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    fn minimal() -> Value {
        defaulted(
            &DaemonSet,
            json!({"spec": {"selector": {"matchLabels": {"app": "x"}}, "template": {"metadata": {"labels": {"app": "x"}},
                "spec": {"containers": [{"name": "c", "image": "i:1"}]}}}}),
        )
    }

    #[test]
    fn defaults_are_valid_and_mistakes_are_reported() {
        let mut o = minimal();
        assert!(DaemonSet.validate(&empty_cluster_context(), &o).is_empty());
        o["spec"]["updateStrategy"]["type"] = "x".into();
        o["spec"]["template"]["spec"]["activeDeadlineSeconds"] = 1.into();
        assert_eq!(
            error_paths(&DaemonSet.validate(&empty_cluster_context(), &o)),
            [
                "spec.template.spec.activeDeadlineSeconds",
                "spec.updateStrategy"
            ]
        );
    }

    #[test]
    fn template_changes_are_counted() {
        let mut old = minimal();
        DaemonSet.prepare_for_create(&empty_cluster_context(), &mut old);
        let mut new = old.clone();
        DaemonSet.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        assert_eq!(new["metadata"]["annotations"][TEMPLATE_GENERATION], "1");
        new["spec"]["template"]["spec"]["containers"][0]["image"] = "i:2".into();
        DaemonSet.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        assert_eq!(new["metadata"]["annotations"][TEMPLATE_GENERATION], "2");
    }

    #[test]
    fn collisions_are_not_forgotten() {
        let old = json!({"status": {"collisionCount": 1}});
        assert_status_errors(
            &DaemonSet,
            &old,
            r#"{"collisionCount": null} => ~.collisionCount Invalid"#,
        );
    }
}
