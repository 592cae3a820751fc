//! Reads the metrics of a HorizontalPodAutoscaler from `metrics.k8s.io`, `custom.metrics.k8s.io`
//! and `external.metrics.k8s.io`.
//!
//! The API server itself serves `metrics.k8s.io` unless an extension API server does. The other two
//! groups need an extension API server.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};

use kontiki_api::{ObjectMeta, Resource, interned, view};
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::autoscaling_v2::{MetricSourceType, MetricSpec};
use kontiki_reconcile::{Api, CallError, NO_SUBRESOURCE, Request, Verb};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::pods::{PodMetric, PodMetrics, parse_milli_value};
use super::proposal::MetricMeasurement;

/// The default window of custom metrics.
const CUSTOM_WINDOW: SignedDuration = SignedDuration::from_secs(60);
/// The error message of an API server that does not serve a group or resource.
const NOT_SERVED: &str = "the server could not find the requested resource";

fn resource(group: &'static str, version: &'static str, plural: &'static str) -> &'static Resource {
    interned::resource(Resource {
        group,
        version,
        plural,
        singular: "",
        kind: "",
        namespaced: plural == "pods",
        verbs: vec!["get", "list"],
        subresources: Vec::new(),
    })
}

/// An extension server may have only one of the versions.
static POD_METRICS: LazyLock<[&Resource; 2]> =
    LazyLock::new(|| ["v1beta1", "v1"].map(|v| resource("metrics.k8s.io", v, "pods")));
/// Custom metrics are requested as subpaths of a namespace.
static CUSTOM_METRICS: LazyLock<[&Resource; 2]> = LazyLock::new(|| {
    ["v1beta2", "v1beta1"].map(|v| resource("custom.metrics.k8s.io", v, "namespaces"))
});
static EXTERNAL_METRICS: LazyLock<&Resource> =
    LazyLock::new(|| resource("external.metrics.k8s.io", "v1beta1", "namespaces"));

/// A response of any of the three APIs.
#[view(unchecked)]
pub(super) struct MetricList {
    items: Vec<Metric>,
}

#[view(unchecked)]
struct Metric {
    /// A metric without one counts as old.
    timestamp: Timestamp,
    // Of resource metrics.
    metadata: ObjectMeta,
    containers: Vec<ContainerUsage>,
    /// A duration as text. The other two APIs have a number of seconds under this name.
    window: Value,
    // Of custom and external metrics.
    described_object: ObjectMeta,
    window_seconds: Option<i64>,
    value: Value,
}

#[view(unchecked)]
struct ContainerUsage {
    name: String,
    usage: BTreeMap<String, Value>,
}

/// Reads the metrics of one autoscaler.
pub(super) struct MetricsReader<'a> {
    pub(super) api: &'a Arc<dyn Api>,
    pub(super) namespace: &'a str,
    /// Selects the pods of the target.
    pub(super) selector: &'a str,
}

/// Formats an error as client-go does. `group_resource` is the resource with its group.
fn format_call_error(error: &CallError, group_resource: &str) -> String {
    match error {
        _ if is_not_served(error) => {
            format!("{NOT_SERVED} (get {group_resource})")
        }
        CallError::Unavailable { .. } => {
            format!("the server is currently unable to handle the request (get {group_resource})")
        }
        other => other.to_string(),
    }
}

fn is_not_served(e: &CallError) -> bool {
    // Decides by text: an adapter reports a missing metric with the same code and reason.
    e.api_error().is_some_and(|e| e.to_string() == NOT_SERVED)
}

impl MetricsReader<'_> {
    async fn get(
        &self,
        resource: &'static Resource,
        name: String,
        query: Vec<(&'static str, String)>,
    ) -> Result<MetricList, CallError> {
        let namespace = if resource.namespaced {
            self.namespace
        } else {
            ""
        };
        let request = Request {
            verb: Verb::Get,
            resource,
            namespace: namespace.to_owned(),
            name,
            subresource: NO_SUBRESOURCE,
            query,
            body: Bytes::new(),
        };
        let response = self.api.call(request).await?;
        serde_json::from_slice(&response).map_err(|e| CallError::Malformed(e.to_string()))
    }

    /// The metrics of the target's pods for all resources.
    pub(super) async fn fetch_resource_metrics(&self) -> Result<MetricList, String> {
        let query = vec![("labelSelector", self.selector.to_owned())];
        let [beta, stable] = *POD_METRICS;
        let mut response = self.get(beta, String::new(), query.clone()).await;
        if response.as_ref().is_err_and(is_not_served) {
            response = self.get(stable, String::new(), query).await;
        }
        response.map_err(|e| {
            let why = format_call_error(&e, "pods.metrics.k8s.io");
            format!("unable to fetch metrics from resource metrics API: {why}")
        })
    }

    /// Measures one metric. `pods` is the response of [`MetricsReader::fetch_resource_metrics`],
    /// `described_resource` the resource of the metric's `describedObject`.
    ///
    /// # Errors
    /// The metric cannot be read; the text is upstream's message.
    pub(super) async fn measure(
        &self,
        metric: &Value,
        pods: &Result<MetricList, String>,
        described_resource: Result<String, String>,
    ) -> Result<MetricMeasurement, String> {
        let spec = MetricSpec::of(metric);
        let mut all = [
            spec.pods().metric(),
            spec.object().metric(),
            spec.external().metric(),
        ]
        .into_iter();
        let identifier = all.find(Field::is_set).unwrap_or_else(Field::unset);
        let metric = identifier.name().get();
        let selector = identifier.selector().parse().map_err(|e| e.to_string())?;
        let selector = selector.map_or_default(|s| s.to_string());
        let of_resource = |name: &str, container| {
            pod_metrics(pods.as_ref().map_err(Clone::clone)?, name, container)
                .map(MetricMeasurement::Pods)
        };
        match spec.type_().variant() {
            Some(MetricSourceType::Resource) => of_resource(spec.resource().name().get(), ""),
            Some(MetricSourceType::ContainerResource) => {
                let source = spec.container_resource();
                of_resource(source.name().get(), source.container().get())
            }
            Some(MetricSourceType::Pods) => {
                let query = vec![
                    ("labelSelector", self.selector.to_owned()),
                    ("metricLabelSelector", selector),
                ];
                let found = self
                    .fetch_custom_metrics(&["pods", "*", metric], query)
                    .await?;
                custom_pod_metrics(&found).map(MetricMeasurement::Pods)
            }
            Some(MetricSourceType::Object) => {
                let described_resource = described_resource?;
                let object = spec.object().described_object().name().get();
                let path = match &*described_resource {
                    "namespaces" => vec!["metrics", metric],
                    resource => vec![resource, object, metric],
                };
                let found = self
                    .fetch_custom_metrics(&path, vec![("metricLabelSelector", selector)])
                    .await?;
                let items = &found.items[..];
                let [item] = items else {
                    let n = items.len();
                    return Err(format!(
                        "unable to fetch metrics from custom metrics API: the custom metrics API server returned {n} results when we asked for exactly one"
                    ));
                };
                Ok(MetricMeasurement::Object(
                    parse_milli_value(&item.value).unwrap_or(0),
                ))
            }
            _ => self
                .fetch_external_metrics(metric, selector)
                .await
                .map(MetricMeasurement::External),
        }
    }

    /// The path of a metric, relative to the path of the namespace.
    fn path(&self, parts: &[&str]) -> String {
        let mut path = self.namespace.to_owned();
        for part in parts {
            path.push('/');
            match *part {
                "*" => path.push('*'),
                part => path.extend(utf8_percent_encode(part, ESCAPED)),
            }
        }
        path
    }

    async fn fetch_custom_metrics(
        &self,
        path: &[&str],
        query: Vec<(&'static str, String)>,
    ) -> Result<MetricList, String> {
        let [newest, older] = *CUSTOM_METRICS;
        let mut response = self.get(newest, self.path(path), query.clone()).await;
        if response.as_ref().is_err_and(is_not_served) {
            response = self.get(older, self.path(path), query).await;
        }
        response.map_err(|e| {
            let why = if is_not_served(&e) {
                "no custom metrics API (custom.metrics.k8s.io) registered".to_owned()
            } else {
                format_call_error(&e, &format!("{}.custom.metrics.k8s.io", path[0]))
            };
            format!("unable to fetch metrics from custom metrics API: {why}")
        })
    }

    async fn fetch_external_metrics(
        &self,
        metric: &str,
        selector: String,
    ) -> Result<Vec<i64>, String> {
        let query = vec![("labelSelector", selector)];
        let response = self
            .get(*EXTERNAL_METRICS, self.path(&[metric]), query)
            .await;
        let response = response.map_err(|e| {
            let why = format_call_error(&e, &format!("{metric}.external.metrics.k8s.io"));
            format!("unable to fetch metrics from external metrics API: {why}")
        })?;
        let items = response.items.iter();
        let values: Vec<i64> = items
            .map(|i| parse_milli_value(&i.value).unwrap_or(0))
            .collect();
        if values.is_empty() {
            return Err("no metrics returned from external metrics API".into());
        }
        Ok(values)
    }
}

/// The characters that are percent-encoded in a path.
const ESCAPED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The usage of a resource by pod, for all containers or the named container. Omits pods with a
/// container that lacks the metric.
fn pod_metrics(
    response: &MetricList,
    resource: &str,
    container: &str,
) -> Result<PodMetrics, String> {
    let items = &response.items;
    if items.is_empty() {
        return Err("no metrics returned from resource metrics API".into());
    }
    let metric = |pod: &Metric| {
        let containers = pod.containers.iter();
        let mut containers = containers
            .filter(|c| container.is_empty() || c.name == container)
            .map(|c| parse_milli_value(c.usage.get(resource)?))
            .peekable();
        containers.peek()?;
        Some(PodMetric {
            milli_value: containers.sum::<Option<i64>>()?,
            measured_at: pod.timestamp,
            window: pod
                .window
                .as_str()
                .and_then(|w| w.parse().ok())
                .unwrap_or_default(),
        })
    };
    let metrics = items
        .iter()
        .filter_map(|pod| Some((pod.metadata.name.clone(), metric(pod)?)));
    Ok(metrics.collect())
}

/// A custom metric by pod.
fn custom_pod_metrics(response: &MetricList) -> Result<PodMetrics, String> {
    let items = &response.items;
    if items.is_empty() {
        return Err("no metrics returned from custom metrics API".into());
    }
    let metrics = items.iter().map(|item| {
        let window = item.window_seconds.map(SignedDuration::from_secs);
        let metric = PodMetric {
            milli_value: parse_milli_value(&item.value).unwrap_or(0),
            measured_at: item.timestamp,
            window: window.unwrap_or(CUSTOM_WINDOW),
        };
        (item.described_object.name.clone(), metric)
    });
    Ok(metrics.collect())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_usage_of_a_pod_is_the_sum_of_its_containers() {
        let container = |name: &str, usage: Value| json!({"name": name, "usage": usage});
        let answer = json!({"items": [
            {"metadata": {"name": "a"}, "timestamp": "2026-01-01T00:00:00Z", "window": "1m5.5s",
             "containers": [container("x", json!({"cpu": "250m"})), container("y", json!({"cpu": "1500u"}))]},
            {"metadata": {"name": "b"}, "containers": [container("x", json!({"cpu": "1"})), container("y", json!({}))]},
        ]});
        let answer: MetricList = kontiki_json::from_value(answer).expect("metrics");
        let all = pod_metrics(&answer, "cpu", "").expect("there are metrics");
        let a = PodMetric {
            milli_value: 252,
            measured_at: "2026-01-01T00:00:00Z".parse().expect("a time"),
            window: SignedDuration::from_millis(65_500),
        };
        assert_eq!(all, [("a".to_owned(), a)].into());
        let one = pod_metrics(&answer, "cpu", "x").expect("there are metrics");
        assert_eq!((one["a"].milli_value, one["b"].milli_value), (250, 1000));
        assert!(
            pod_metrics(&answer, "cpu", "z")
                .expect("there are others")
                .is_empty()
        );
        assert!(pod_metrics(&MetricList::default(), "cpu", "").is_err());
    }

    #[test]
    fn the_window_of_an_external_metric_is_a_number() {
        let answer =
            json!({"items": [{"metricName": "q", "window": 60, "value": "5", "timestamp": null}]});
        let answer: MetricList = kontiki_json::from_value(answer).expect("metrics");
        assert_eq!(answer.items[0].value, "5");
    }
}
