//! Conversion of autoscalers between `autoscaling/v1` and `autoscaling/v2`.
//!
//! Version 1 has fields only for the utilization of the CPU. It carries the other fields of version
//! 2 as JSON in annotations, in upstream's format, so that a client of version 1 keeps them when it
//! writes an object back. Malformed annotations are dropped, as in upstream.

use kontiki_api::object::{get, map_mut};
use kontiki_json::{Map, Value, json};
use kontiki_model::autoscaling_v1::HorizontalPodAutoscaler as V1;
use kontiki_model::autoscaling_v2::{HorizontalPodAutoscaler as V2, MetricSourceType, MetricSpec};
use kontiki_model::{Field, metadata_mut};
use kontiki_schema::{Schemas, Strictness};

/// The fields of a metric that hold its source, in both versions.
const SOURCE_KEYS: [&str; 5] = [
    "containerResource",
    "external",
    "object",
    "pods",
    "resource",
];

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";

/// The annotations that exist only in version 1. They are never stored.
pub(super) const V1_ANNOTATIONS: [&str; 4] = [METRICS, BEHAVIOR, CURRENT_METRICS, CONDITIONS];

/// A field of a metric source: its name in version 1, and its path in version 2.
type SourceField = (&'static str, &'static [&'static str]);

/// The fields of the metric source under this key. A source has the fields for its target in the
/// spec, and the fields for its current value in the status.
fn source_fields(key: &str, is_status: bool) -> impl Iterator<Item = &'static SourceField> {
    let identity: &[SourceField] = match key {
        "object" => &[
            ("target", &["describedObject"]),
            ("metricName", &["metric", "name"]),
            ("selector", &["metric", "selector"]),
        ],
        "pods" => &[
            ("metricName", &["metric", "name"]),
            ("selector", &["metric", "selector"]),
        ],
        "external" => &[
            ("metricName", &["metric", "name"]),
            ("metricSelector", &["metric", "selector"]),
        ],
        _ => &[("name", &["name"]), ("container", &["container"])],
    };
    let values: &[SourceField] = match (key, is_status) {
        ("object", false) => &[
            ("targetValue", &["target", "value"]),
            ("averageValue", &["target", "averageValue"]),
        ],
        ("object", true) => &[
            ("currentValue", &["current", "value"]),
            ("averageValue", &["current", "averageValue"]),
        ],
        (_, false) => &[
            ("targetValue", &["target", "value"]),
            ("targetAverageValue", &["target", "averageValue"]),
            (
                "targetAverageUtilization",
                &["target", "averageUtilization"],
            ),
        ],
        (_, true) => &[
            ("currentValue", &["current", "value"]),
            ("currentAverageValue", &["current", "averageValue"]),
            (
                "currentAverageUtilization",
                &["current", "averageUtilization"],
            ),
        ],
    };
    identity.iter().chain(values)
}

pub(super) fn to_v2(object: &mut Value) {
    let [metrics, behavior, current, conditions] = remove_v1_annotations(object);
    let mut v1 = V1::of_mut(object);
    let target = v1.spec().target_cpu_utilization_percentage().remove();
    let cpu = v1.status().current_cpu_utilization_percentage().remove();
    let mut v2 = V2::of_mut(object);
    let target = target.map(|percent| {
        cpu_metric(
            "target",
            &json!({"type": "Utilization", "averageUtilization": percent}),
        )
    });
    for metric in metrics
        .and_then(|m| metrics_to_v2(&m, false))
        .into_iter()
        .flatten()
        .chain(target)
    {
        v2.spec().metrics().push_json(metric);
    }
    let behavior = behavior.map(|b| change_first_letter_of_keys(b, char::to_ascii_lowercase));
    let behavior = behavior.and_then(|b| canonical_v2_field("spec", "behavior", b));
    if let Some(behavior) = behavior.filter(|b| *b != json!({})) {
        v2.spec().behavior().set_json(behavior);
    }
    if let Some(mut status) = v2.status().present() {
        let cpu = cpu.map(|percent| {
            vec![cpu_metric(
                "current",
                &json!({"averageUtilization": percent}),
            )]
        });
        // The annotation includes the CPU.
        status
            .current_metrics()
            .set_json(current.and_then(|m| metrics_to_v2(&m, true)).or(cpu));
        if let Some(conditions) =
            conditions.and_then(|c| canonical_v2_field("status", "conditions", c))
        {
            status.conditions().set_json(conditions);
        }
        if status.read().current_replicas().get() == 0 {
            status.current_replicas().remove();
        }
    }
    // Version 1 has no default for its target; upstream sets it in this conversion.
    super::default_metrics(object);
}

pub(super) fn cpu_metric(target_or_current: &str, value: &Value) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", target_or_current: value}})
}

pub(super) fn to_v1(object: &mut Value) {
    remove_v1_annotations(object);
    let (spec, status) = (V2::of(object).spec(), V2::of(object).status());
    let target_of = |m: &Value| {
        cpu_percent(
            m,
            MetricSpec::of(m).resource().target().average_utilization(),
        )
    };
    let (metrics, current) = (spec.metrics().items().iter(), status.current_metrics());
    let target_percent = metrics.clone().find_map(target_of);
    let current_percent = current
        .iter()
        .find_map(|m| cpu_percent(m.json()?, m.resource().current().average_utilization()));
    let annotation_values: [Value; 4] = [
        metrics
            .filter(|m| target_of(m).is_none())
            .map(|m| metric_to_v1(m, false))
            .collect(),
        change_first_letter_of_keys(spec.behavior().to_json(), char::to_ascii_uppercase),
        current
            .items()
            .iter()
            .map(|m| metric_to_v1(m, true))
            .collect(),
        status.conditions().to_json(),
    ];
    for (key, value) in V1_ANNOTATIONS.into_iter().zip(annotation_values) {
        if !value.is_null() && value != json!([]) {
            map_mut(object, &["metadata", "annotations"])
                .insert(key.into(), value.to_string().into());
        }
    }
    let mut v2 = V2::of_mut(object);
    v2.spec().metrics().remove();
    v2.spec().behavior().remove();
    v2.status().current_metrics().remove();
    v2.status().conditions().remove();
    let mut v1 = V1::of_mut(object);
    if let Some(percent) = target_percent {
        v1.spec().target_cpu_utilization_percentage().set(percent);
    }
    if let Some(mut status) = v1.status().present() {
        status.current_replicas().default_to(0);
        if let Some(percent) = current_percent {
            status.current_cpu_utilization_percentage().set(percent);
        }
    }
}

/// Removes the [`V1_ANNOTATIONS`], and returns the JSON value of each.
pub(super) fn remove_v1_annotations(object: &mut Value) -> [Option<Value>; 4] {
    let annotations = object.pointer_mut("/metadata/annotations");
    let Some(annotations) = annotations.and_then(Value::as_object_mut) else {
        return Default::default();
    };
    let taken = V1_ANNOTATIONS.map(|key| annotations.remove(key));
    if annotations.is_empty() {
        metadata_mut(object).annotations().remove();
    }
    taken.map(|value| serde_json::from_str(value?.as_str()?).ok())
}

/// The utilization of a metric in the spec or the status, if that is a metric of the CPU.
fn cpu_percent(metric: &Value, utilization: Field<'_, i64>) -> Option<i64> {
    let metric = MetricSpec::of(metric);
    let is_cpu =
        metric.type_().is(MetricSourceType::Resource) && metric.resource().name().get() == "cpu";
    utilization.opt().filter(|_| is_cpu)
}

/// The sources that a metric has, each with its key.
fn sources(metric: &Value) -> impl Iterator<Item = (&'static str, &Value)> {
    let keys = SOURCE_KEYS.into_iter();
    keys.filter_map(|key| Some((key, metric.get(key).filter(|s| s.is_object())?)))
}

fn metric_to_v1(metric: &Value, is_status: bool) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (key, source) in sources(metric) {
        converted[key] = source_fields(key, is_status)
            .filter_map(|(name, path)| Some((*name, get(source, path)?.clone())))
            .collect();
    }
    converted
}

/// Converts the list of an annotation; `None` if it is empty or malformed.
fn metrics_to_v2(metrics: &Value, is_status: bool) -> Option<Vec<Value>> {
    let metrics = metrics.as_array()?.iter();
    let converted = metrics.map(|m| metric_to_v2(m, is_status)).collect();
    let checked = if is_status {
        canonical_v2_field("status", "currentMetrics", converted)
    } else {
        canonical_v2_field("spec", "metrics", converted)
    };
    checked?.as_array().cloned()
}

fn metric_to_v2(metric: &Value, is_status: bool) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (key, source) in sources(metric) {
        let mut fields = json!({});
        for (name, path) in source_fields(key, is_status) {
            if let (Some(value), Some((last, parent))) = (source.get(name), path.split_last())
                && !value.is_null()
            {
                map_mut(&mut fields, parent).insert((*last).into(), value.clone());
            }
        }
        if !is_status {
            set_target_type(key, map_mut(&mut fields, &["target"]));
        }
        converted[key] = fields;
    }
    converted
}

/// Version 1 has no type of a target; the type follows from the values that are set.
fn set_target_type(key: &str, target: &mut Map) {
    let target_type = match key {
        "object" if !target.contains_key("averageValue") => "Value",
        "external" if target.contains_key("value") => "Value",
        "resource" | "containerResource" if target.contains_key("averageUtilization") => {
            "Utilization"
        }
        _ => "AverageValue",
    };
    // Go clients cannot omit the `targetValue` of an object metric.
    if target_type == "AverageValue" && target.get("value").is_some_and(|value| value == "0") {
        target.remove("value");
    }
    target.insert("type".into(), target_type.into());
}

/// Changes the case of the first letter of all keys, and drops nulls. The annotation for `behavior`
/// has the names of Go's struct fields.
fn change_first_letter_of_keys(value: Value, case: fn(&char) -> char) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            let renamed = fields.map(|(key, value)| {
                let mut letters = key.chars();
                let initial = letters.next().as_ref().map(case);
                let key: String = initial.into_iter().chain(letters).collect();
                (key, change_first_letter_of_keys(value, case))
            });
            renamed.collect()
        }
        Value::Array(items) => items
            .into_iter()
            .map(|i| change_first_letter_of_keys(i, case))
            .collect(),
        scalar => scalar,
    }
}

/// The canonical form of a field of `spec` or `status` in version 2; `None` if the value is empty
/// or does not match the schema.
fn canonical_v2_field(section: &str, field: &str, value: Value) -> Option<Value> {
    let schema = Schemas::builtin().get("autoscaling", "v2", "HorizontalPodAutoscaler")?;
    let mut object = json!({});
    object[section][field] = value;
    // The check also brings the object into canonical form, and drops unknown fields without
    // reporting them.
    kontiki_schema::check(schema, &mut object, Strictness::Ignore).ok()?;
    let value = object[section][field].take();
    (!value.is_null() && value != json!([])).then_some(value)
}

#[cfg(test)]
mod tests;
