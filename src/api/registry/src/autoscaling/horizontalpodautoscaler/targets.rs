//! Formats the column `Targets` of `kubectl get hpa`: the current and target values of the metrics.

use std::borrow::Cow;

use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::autoscaling_v2::{
    HorizontalPodAutoscaler, MetricSourceType, MetricSpec, MetricValueStatus, ObjectMetricSource,
    ObjectMetricStatus, ResourceMetricSource,
};

use super::{conversion, sources};

/// The number of metrics in a table row.
const METRICS_SHOWN: usize = 2;

/// The metrics with their current and target values. `object` may have either version.
pub(super) fn targets_cell(object: &Value) -> String {
    let mut object = Cow::Borrowed(object);
    let is_v1 = HorizontalPodAutoscaler::of(&object).api_version().get() == "autoscaling/v1";
    if is_v1 {
        conversion::to_v2(object.to_mut());
    }
    let autoscaler = HorizontalPodAutoscaler::of(&object);
    let metrics = autoscaler.spec().metrics();
    let current = autoscaler.status().current_metrics();
    let cells = metrics
        .iter()
        .enumerate()
        .take(METRICS_SHOWN)
        .map(|(i, metric)| {
            // Version 1 moves the CPU to the end of the spec's metrics, but not of the status.
            let is_same =
                |c: &Field<'_, MetricSpec>| metric_identity(*c) == metric_identity(metric);
            let mut status = current.item(i).cast();
            if is_v1 && !is_same(&status) {
                let found = current.iter().map(|c| c.cast()).find(is_same);
                status = found.unwrap_or(Field::unset());
            }
            let status = source_of_type(status, metric).cast::<ObjectMetricStatus>();
            format_metric(metric, status.current())
        });
    let shown = Vec::from_iter(cells).join(", ");
    match metrics.len() {
        0 => "<none>".into(),
        n if n > METRICS_SHOWN => format!("{shown} + {} more...", n - METRICS_SHOWN),
        _ => shown,
    }
}

/// The type of a metric, and the name of its resource or custom metric.
fn metric_identity(metric: Field<'_, MetricSpec>) -> [&str; 3] {
    [
        metric.type_().get(),
        source(metric).cast::<ResourceMetricSource>().name().get(),
        source(metric).metric().name().get(),
    ]
}

fn format_metric(metric: Field<'_, MetricSpec>, current: Field<'_, MetricValueStatus>) -> String {
    let target = source(metric).target();
    let name = match metric_identity(metric) {
        [_, "", _] => String::new(),
        [_, resource, _] => format!("{resource}: "),
    };
    if !name.is_empty() && !target.average_value().is_set() {
        let percent = |n: Field<'_, i64>| n.opt().map(|n| format!("{n}%"));
        let current = percent(current.average_utilization()).unwrap_or("<unknown>".into());
        let target = percent(target.average_utilization()).unwrap_or("<auto>".into());
        return format!("{name}{current}/{target}");
    }
    let (current, target, per_pod) = match metric.type_().variant() {
        _ if !target.average_value().is_set() => (current.value(), target.value(), ""),
        Some(MetricSourceType::Object | MetricSourceType::External) => {
            (current.average_value(), target.average_value(), " (avg)")
        }
        _ => (current.average_value(), target.average_value(), ""),
    };
    let [current, target] = [current, target].map(|q| q.cast::<str>().opt().unwrap_or("<unknown>"));
    format!("{name}{current}/{target}{per_pod}")
}

fn source(metric: Field<'_, MetricSpec>) -> Field<'_, ObjectMetricSource> {
    source_of_type(metric, metric)
}

/// The source in `metric` that the type of `like` names.
fn source_of_type<'a>(
    metric: Field<'a, MetricSpec>,
    like: Field<'_, MetricSpec>,
) -> Field<'a, ObjectMetricSource> {
    let found = sources(metric)
        .into_iter()
        .find(|(kind, _)| like.type_().is(*kind));
    found.map_or(Field::unset(), |(_, source)| source)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn version_1_shows_all_metrics_with_their_own_values() {
        let metrics = |side: &str, cpu: i64, memory: i64| {
            let metric = |name, percent| json!({"type": "Resource", "resource": {"name": name, side: {"averageUtilization": percent}}});
            [metric("cpu", cpu), metric("memory", memory)]
        };
        let mut object = json!({"spec": {"metrics": metrics("target", 80, 90)}, "status": {"currentMetrics": metrics("current", 8, 9)}});
        assert_eq!(targets_cell(&object), "cpu: 8%/80%, memory: 9%/90%");
        conversion::to_v1(&mut object);
        object["apiVersion"] = "autoscaling/v1".into();
        assert_eq!(targets_cell(&object), "memory: 9%/90%, cpu: 8%/80%");
    }
}
