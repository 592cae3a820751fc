//! The API server's strategy for HorizontalPodAutoscalers: defaults, validation and table cells.
//! Objects are stored as `autoscaling/v2`, and the strategy's methods receive them in that version.

mod conversion;
mod targets;

use jiff::Timestamp;
use kontiki_api::object::map_mut;
use kontiki_api::{Feature, GroupVersion, Quantity, names};
use kontiki_json::{Value, json};
use kontiki_model::autoscaling_v2::{
    ContainerResourceMetricSource, CrossVersionObjectReference, HPAScalingRules,
    HorizontalPodAutoscaler as Autoscaler, MetricSourceType, MetricSpec, MetricTarget,
    ObjectMetricSource, ScalingPolicySelect,
};
use kontiki_model::{Field, FieldMut, Report};
use targets::targets_cell;

use crate::pod_spec::resources::validate_container_resource_name;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::checks::Checks;
use crate::validation::values::validate_non_negative;
use crate::validation::{Errors, NOT_NEGATIVE_MESSAGE};

pub(crate) struct HorizontalPodAutoscaler;

const SCALE_TO_ZERO: Feature = Feature::named("HPAScaleToZero");
const GENERATION: Feature = Feature::named("HPAGeneration");
const CPU_PERCENT_DEFAULT: i64 = 80;
const STABILIZATION_WINDOW_MAX_SECONDS: i64 = 3600;
const PERIOD_MAX_SECONDS: i64 = 1800;

impl Strategy for HorizontalPodAutoscaler {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["hpa"],
            categories: &["all"],
            ..KindOptions::default()
        }
    }

    fn storage_version(&self, _served: GroupVersion) -> GroupVersion {
        GroupVersion {
            group: "autoscaling",
            version: "v2",
        }
    }

    fn convert(&self, object: &mut kontiki_json::Map, _from: GroupVersion, to: GroupVersion) {
        let mut autoscaler = Value::Object(std::mem::take(object));
        match to.version {
            "v2" => conversion::to_v2(&mut autoscaler),
            _ => conversion::to_v1(&mut autoscaler),
        }
        *object = std::mem::take(map_mut(&mut autoscaler, &[]));
    }

    fn annotations_not_in_partial_metadata(&self) -> &'static [&'static str] {
        // These carry the fields of `v2` in `v1`. Upstream adds them only to whole objects, and not
        // to a `PartialObjectMetadata`.
        &conversion::V1_ANNOTATIONS
    }

    fn default(&self, object: &mut Value) {
        conversion::remove_v1_annotations(object);
        default_metrics(object);
        let mut autoscaler = Autoscaler::of_mut(object);
        let mut spec = autoscaler.spec();
        spec.min_replicas().default_to(1);
        if let Some(mut behavior) = spec.behavior().present() {
            let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
            let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
            default_scaling_rules(behavior.scale_up(), json!([pods, percent]));
            default_scaling_rules(behavior.scale_down(), json!([percent]));
            behavior
                .scale_up()
                .stabilization_window_seconds()
                .default_to(0);
        }
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        if cx.version.has(GENERATION) {
            Autoscaler::of_mut(object).metadata().generation().set(1);
        }
        Autoscaler::of_mut(object)
            .status()
            .set_json(json!({"currentMetrics": null, "desiredReplicas": 0}));
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        let old = Autoscaler::of(old);
        if cx.version.has(GENERATION) && !Autoscaler::of(new).spec().equals(old.spec()) {
            let next = old.metadata().generation().get().saturating_add(1);
            Autoscaler::of_mut(new).metadata().generation().set(next);
        }
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = Autoscaler::of(object).spec();
        let (min, max) = (spec.min_replicas(), spec.max_replicas());
        let lowest = i64::from(!cx.version.has(SCALE_TO_ZERO));
        errors.check_minimum(
            min,
            lowest,
            &format!("must be greater than or equal to {lowest}"),
        );
        match max.get() {
            0 => errors.required(max, "must be set and greater than 0"),
            ..0 => errors.invalid(max, "must be greater than or equal to 1"),
            _ => {}
        }
        if max.get() < min.opt().unwrap_or(1) {
            errors.invalid(max, "must be greater than or equal to `minReplicas`");
        }
        let target = spec.scale_target_ref();
        validate_reference(
            &mut errors,
            target,
            target.kind().get() != "ReplicationController",
        );
        for metric in spec.metrics().iter() {
            validate_metric(&mut errors, metric);
        }
        let can_scale_from_zero = spec.metrics().iter().any(|m| {
            m.type_().is(MetricSourceType::Object) || m.type_().is(MetricSourceType::External)
        });
        if min.opt() == Some(0) && !can_scale_from_zero {
            let why = "must specify at least one Object or External metric to support scaling to \
                zero replicas";
            errors.forbidden(spec.metrics(), why);
        }
        validate_behavior(&mut errors, spec.behavior().scale_up());
        validate_behavior(&mut errors, spec.behavior().scale_down());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let status = Autoscaler::of(new).status();
        validate_non_negative(&mut errors, status.current_replicas());
        validate_non_negative(&mut errors, status.desired_replicas());
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let autoscaler = Autoscaler::of(object);
        let spec = autoscaler.spec();
        let target = spec.scale_target_ref();
        vec![
            format!("{}/{}", target.kind().get(), target.name().get()).into(),
            targets_cell(object).into(),
            spec.min_replicas()
                .opt()
                .map_or("<unset>".into(), |m| m.to_string())
                .into(),
            spec.max_replicas().get().into(),
            autoscaler.status().current_replicas().get().into(),
        ]
    }
}

fn default_metrics(object: &mut Value) {
    if Autoscaler::of(object).spec().metrics().is_empty() {
        let target = json!({"type": "Utilization", "averageUtilization": CPU_PERCENT_DEFAULT});
        let metric = conversion::cpu_metric("target", &target);
        Autoscaler::of_mut(object)
            .spec()
            .metrics()
            .push_json(metric);
    }
}

fn default_scaling_rules(mut rules: FieldMut<'_, HPAScalingRules>, policies: Value) {
    rules.select_policy().default_to(ScalingPolicySelect::Max);
    if rules.read().policies().is_empty() {
        rules.policies().set_json(policies);
    }
}

fn validate_metric(errors: &mut Errors, metric: Field<'_, MetricSpec>) {
    errors.check_has_text(metric.type_(), "must specify a metric source type");
    errors.check_known(metric.type_());
    let present = Vec::from_iter(
        sources(metric)
            .into_iter()
            .filter(|(_, source)| source.is_set()),
    );
    if let Some(&(kind, source)) = present.first() {
        validate_source(errors, kind, source);
        validate_target(errors, kind, source.target());
    }
    for (kind, source) in sources(metric) {
        match (metric.type_().is(kind), source.is_set()) {
            (true, false) => errors.required(
                source,
                "must populate information for the given metric source",
            ),
            (false, true) if present.len() > 1 => {
                errors.forbidden(source, "must populate the given metric source only");
            }
            _ => {}
        }
    }
}

fn validate_behavior(errors: &mut Errors, rules: Field<'_, HPAScalingRules>) {
    let window = rules.stabilization_window_seconds();
    errors.check_minimum(window, 0, "must be greater than or equal to zero");
    errors.check_maximum(window, STABILIZATION_WINDOW_MAX_SECONDS, "");
    errors.check_known_if_set(rules.select_policy());
    for policy in rules.policies().iter() {
        errors.check_known(policy.type_());
        for number in [policy.value(), policy.period_seconds()] {
            if number.get() <= 0 {
                errors.invalid(number, "must be greater than zero");
            }
        }
        errors.check_maximum(policy.period_seconds(), PERIOD_MAX_SECONDS, "");
    }
    if rules.tolerance().get().is_negative() {
        errors.invalid(rules.tolerance(), NOT_NEGATIVE_MESSAGE);
    }
}

/// The controller puts the parts of a reference into the path of a request.
fn validate_reference(
    errors: &mut Errors,
    reference: Field<'_, CrossVersionObjectReference>,
    needs_group: bool,
) {
    errors.check_required_text(reference.kind(), names::path_segment_errors);
    errors.check_required_text(reference.name(), names::path_segment_errors);
    let version = reference.api_version();
    let (group, rest) = version.get().split_once('/').unwrap_or_default();
    if rest.contains('/') {
        errors.invalid(
            version,
            format!("unexpected GroupVersion string: {}", version.get()),
        );
    } else if needs_group && group.is_empty() {
        errors.invalid(version, "apiVersion must specify API group");
    }
}

/// The sources in the order in which upstream looks at them. All have a `target`.
fn sources(
    metric: Field<'_, MetricSpec>,
) -> [(MetricSourceType, Field<'_, ObjectMetricSource>); 5] {
    [
        (MetricSourceType::Object, metric.object()),
        (MetricSourceType::External, metric.external().cast()),
        (MetricSourceType::Pods, metric.pods().cast()),
        (MetricSourceType::Resource, metric.resource().cast()),
        (
            MetricSourceType::ContainerResource,
            metric.container_resource().cast(),
        ),
    ]
}

fn validate_source(
    errors: &mut Errors,
    kind: MetricSourceType,
    source: Field<'_, ObjectMetricSource>,
) {
    if kind == MetricSourceType::Object {
        validate_reference(errors, source.described_object(), false);
    }
    if !matches!(
        kind,
        MetricSourceType::Resource | MetricSourceType::ContainerResource
    ) {
        let name = source.metric().name();
        errors.check_has_text(name, "must specify a metric name");
        return errors.check_text(name, names::path_segment_errors);
    }
    let source = source.cast::<ContainerResourceMetricSource>();
    errors.check_has_text(source.name(), "must specify a resource name");
    if kind == MetricSourceType::ContainerResource {
        if !source.name().is_empty() {
            validate_container_resource_name(errors, source.name(), source.name().get());
        }
        errors.check_has_text(source.container(), "must specify a container");
        errors.check_text_unless_empty(source.container(), names::dns1123_label_errors);
    }
}

fn validate_target(errors: &mut Errors, kind: MetricSourceType, target: Field<'_, MetricTarget>) {
    errors.check_has_text(target.type_(), "must specify a metric target type");
    if target.type_().variant().is_none() {
        errors.invalid(
            target.type_(),
            "must be either Utilization, Value, or AverageValue",
        );
    }
    let (value, average, percent) = (
        target.value(),
        target.average_value(),
        target.average_utilization(),
    );
    // The controller divides by these values.
    for amount in [value, average] {
        if amount.opt().is_some_and(|q| q <= Quantity::ZERO) {
            errors.invalid(amount, "must be positive");
        }
    }
    errors.check_minimum(percent, 1, "must be greater than 0");
    let is_resource = matches!(
        kind,
        MetricSourceType::Resource | MetricSourceType::ContainerResource
    );
    let has_other = if is_resource {
        percent.is_set()
    } else {
        value.is_set()
    };
    match (kind, has_other, average.is_set()) {
        (MetricSourceType::Pods, _, false) => {
            errors.required(average, "must specify a positive target averageValue");
        }
        (MetricSourceType::Object, false, false) => {
            errors.required(average, "must set either a target value or averageValue");
        }
        (MetricSourceType::External, false, false) => errors.required(
            average,
            "must set either a target value for metric or a per-pod target",
        ),
        (MetricSourceType::External, true, true) => errors.forbidden(
            value,
            "may not set both a target value for metric and a per-pod target",
        ),
        (_, false, false) => errors.required(
            percent,
            "must set either a target raw value or a target utilization",
        ),
        (_, true, true) if is_resource => errors.forbidden(
            average,
            "may not set both a target raw value and a target utilization",
        ),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
