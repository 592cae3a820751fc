//! Builds the responses of the resource metrics API: NodeMetrics and PodMetrics, their lists and
//! tables, with metrics-server's messages. Reads nodes and pods from the watch cache.

use std::borrow::Cow;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::field::selector;
use kontiki_api::go_duration;
use kontiki_api::object::{list, name, text, time_text};
use kontiki_api::{ApiError, Quantity, Reason, labels};
use kontiki_cost::Lazy;
use kontiki_json::{Map, Value, json};
use kontiki_model::core_v1::{Pod, PodPhase};
use kontiki_registry::{Column, Strategy};

use super::usage::{ClusterUsage, UsageMeasurement};
use super::{ResourceMetrics, watch_not_supported};
use crate::engine::request::{RequestQuery, ResourcePath};
use crate::kinds::api_services::METRICS_GROUP;
use crate::server::negotiate::{AcceptedMediaType, OfferedRepresentations, Transform, negotiate};
use crate::server::table::{self, ColumnDefinitions};
use crate::storage::cache::{CacheFilter, Entry, ResourceScope};

/// The resources that have metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MeasuredResource {
    Nodes,
    Pods,
}

/// The table columns of NodeMetrics and PodMetrics.
struct MetricsTable;

const PRINTER: kontiki_registry::Printer<'_> = kontiki_registry::Printer {
    kind: "",
    strategy: &MetricsTable,
    version: kontiki_api::KubernetesVersion::OLDEST,
};

static COLUMNS: Lazy<[Column; 4]> = Lazy::new(|| {
    let column = |name, format, description| Column {
        name: Cow::Borrowed(name),
        kind: Cow::Borrowed("string"),
        format: Cow::Borrowed(format),
        description: Cow::Borrowed(description),
        priority: 0,
    };
    [
        column("Name", "name", "Name of the resource"),
        column("cpu", "quantity", ""),
        column("memory", "quantity", ""),
        column("Window", "duration", ""),
    ]
});

impl Strategy for MetricsTable {
    fn columns(&self, _kind: &str) -> &[Column] {
        &*COLUMNS
    }

    fn row(&self, _kind: &str, object: &Value, _now: Timestamp) -> Vec<Value> {
        let usages: Vec<&Value> = match object.get("usage") {
            Some(usage) => vec![usage],
            None => list(object, &["containers"])
                .iter()
                .map(|c| &c["usage"])
                .collect(),
        };
        let sum = |resource: &str| {
            let amounts = usages
                .iter()
                .filter_map(|u| text(u, &[resource]).parse().ok());
            let sum = amounts.fold(Quantity::ZERO, |sum, amount: Quantity| sum + amount);
            Value::from(sum.to_string())
        };
        let window = text(object, &["window"]).into();
        vec![name(object).into(), sum("cpu"), sum("memory"), window]
    }
}

fn usage_of(m: &UsageMeasurement) -> Value {
    let nanos = format!("{}n", (m.cpu_cores * 1e9) as i64);
    let cpu = nanos.parse().unwrap_or(Quantity::ZERO);
    let memory = Quantity::from_bytes(m.memory_bytes as i64);
    json!({"cpu": cpu.to_string(), "memory": memory.to_string()})
}

/// The metrics of the node or pod of this entry; `None` if it is not measured.
fn metrics_of(
    measured_resource: MeasuredResource,
    usage: &ClusterUsage,
    entry: &Entry,
    now: Timestamp,
) -> Option<Value> {
    let (measurement, key, value) = match measured_resource {
        MeasuredResource::Nodes => {
            let node = usage.nodes.get(&entry.name)?;
            (*node, "usage", usage_of(node))
        }
        MeasuredResource::Pods => {
            let pod = (entry.namespace.as_ref().into(), entry.name.as_ref().into());
            let containers = usage
                .pods
                .get(&(entry.field("spec.nodeName")?.into(), pod))?;
            let (_, oldest) = containers.iter().min_by_key(|(_, m)| m.measured_ms)?;
            let container = |(name, m): &(_, UsageMeasurement)| {
                let name: &std::sync::Arc<str> = name;
                json!({"name": &**name, "usage": usage_of(m)})
            };
            let containers = containers.iter().map(container).collect();
            (*oldest, "containers", containers)
        }
    };
    let mut metadata = json!({"name": &*entry.name, "creationTimestamp": time_text(now)});
    if !entry.namespace.is_empty() {
        metadata["namespace"] = (&*entry.namespace).into();
    }
    if !entry.labels.is_empty() {
        let labels = entry.labels.iter();
        let labels = labels.map(|(k, v)| (k.to_string(), Value::from(&**v)));
        metadata["labels"] = labels.collect::<Map>().into();
    }
    let measured_at = Timestamp::from_millisecond(measurement.measured_ms).unwrap_or(now);
    let window = go_duration::format(Duration::from_millis(measurement.window_ms.unsigned_abs()));
    Some(
        json!({"metadata": metadata, "timestamp": time_text(measured_at), "window": window, key: value}),
    )
}

/// The 404 of upstream for this resource.
fn not_found(group: &str, resource: &str, name: &str) -> ApiError {
    let qualified = match group {
        "" => resource.to_owned(),
        group => format!("{resource}.{group}"),
    };
    let mut e = ApiError::new(Reason::NotFound, format!("{qualified} {name:?} not found"));
    (e.0.group, e.0.kind, e.0.name) = (group.into(), resource.into(), name.into());
    e
}

/// The selectors of a list. Fields other than name and namespace select nothing, as no metrics have
/// them.
fn filter(
    resource: MeasuredResource,
    path: &ResourcePath,
    query: &RequestQuery,
) -> Result<CacheFilter, ApiError> {
    let labels = labels::Selector::parse(query.get("labelSelector"))?;
    let fields = selector::Selector::parse(query.get("fieldSelector"))?;
    let scope = match resource {
        MeasuredResource::Nodes => ResourceScope::Cluster,
        MeasuredResource::Pods => ResourceScope::Namespaced,
    };
    Ok(CacheFilter::new(&path.namespace, labels, fields, scope))
}

impl ResourceMetrics {
    /// Serves an authorized `get`, `list` or `watch` in the representation that the client accepts;
    /// `None` if there is no such resource.
    ///
    /// # Errors
    /// The object has no metrics, or the request is invalid.
    pub(crate) async fn serve(
        &self,
        path: &ResourcePath,
        verb: &str,
        query: &RequestQuery,
        accept: &str,
    ) -> Result<Option<(Value, AcceptedMediaType)>, ApiError> {
        let resource = match &*path.resource {
            "nodes" if path.namespace.is_empty() => MeasuredResource::Nodes,
            "pods" if path.name.is_empty() || !path.namespace.is_empty() => MeasuredResource::Pods,
            _ => return Ok(None),
        };
        if !path.subresource.is_empty() {
            return Ok(None);
        }
        let offered = OfferedRepresentations {
            has_tables: true,
            has_protobuf: false,
        };
        let accepted = negotiate(accept, query, offered)?;
        let now = self.engine.now();
        let body = match verb {
            "get" => {
                let object = self.get(resource, path, now).await?;
                table::in_requested_representation(PRINTER, object, &accepted, now)
            }
            "list" => {
                let filter = filter(resource, path, query)?;
                let usage = self.usage().await;
                let kind = self
                    .engine
                    .kinds()
                    .kind_in_storage_version("", &path.resource);
                let entries = kind.map(|k| k.cache.snapshot(&filter).entries);
                let entries = entries.iter().flatten();
                let objects = entries.filter_map(|e| metrics_of(resource, &usage, e, now));
                list_of(resource, path, objects.collect(), &accepted, now)
            }
            _ => return Err(watch_not_supported(&path.resource)),
        };
        Ok(Some((body, accepted)))
    }

    async fn get(
        &self,
        resource: MeasuredResource,
        path: &ResourcePath,
        now: Timestamp,
    ) -> Result<Value, ApiError> {
        let kind = self
            .engine
            .kinds()
            .kind_in_storage_version("", &path.resource);
        let entry = kind.and_then(|k| k.cache.get(&path.namespace, &path.name));
        let (entry, metrics_resource, name) = match resource {
            MeasuredResource::Nodes => (entry, "nodemetrics", path.name.clone()),
            MeasuredResource::Pods => {
                // Like metrics-server, report only running pods.
                let is_running = |e: &_| {
                    Pod::of(&Entry::decode(e))
                        .status()
                        .phase()
                        .is(PodPhase::Running)
                };
                let name = format!("{}/{}", path.namespace, path.name);
                (entry.filter(|e| is_running(e)), "podmetrics", name)
            }
        };
        let entry = entry.ok_or_else(|| not_found("", &path.resource, &path.name))?;
        let metrics = metrics_of(resource, &*self.usage().await, &entry, now);
        let mut object =
            metrics.ok_or_else(|| not_found(METRICS_GROUP, metrics_resource, &name))?;
        object["kind"] = kind_of(resource).into();
        object["apiVersion"] = api_version(path).into();
        Ok(object)
    }
}

fn kind_of(resource: MeasuredResource) -> &'static str {
    match resource {
        MeasuredResource::Nodes => "NodeMetrics",
        MeasuredResource::Pods => "PodMetrics",
    }
}

fn api_version(path: &ResourcePath) -> String {
    format!("{METRICS_GROUP}/{}", path.version)
}

/// A list in the form that the client accepts. Tables without rows have no columns, as those of
/// metrics-server.
fn list_of(
    resource: MeasuredResource,
    path: &ResourcePath,
    objects: Vec<Value>,
    accepted: &AcceptedMediaType,
    now: Timestamp,
) -> Value {
    match accepted.transform {
        Transform::None | Transform::Reduced(_) => json!({
            "kind": format!("{}List", kind_of(resource)), "apiVersion": api_version(path), "metadata": {}, "items": objects,
        }),
        Transform::Table => {
            let columns = if objects.is_empty() {
                ColumnDefinitions::Omitted
            } else {
                ColumnDefinitions::Included
            };
            table::table(PRINTER, objects, &json!({}), accepted, now, columns)
        }
        Transform::PartialMetadata | Transform::PartialMetadataList => {
            let items = objects.into_iter();
            let items =
                items.map(|o| table::in_requested_representation(PRINTER, o, accepted, now));
            json!({
                "kind": "PartialObjectMetadataList", "apiVersion": format!("meta.k8s.io/{}", accepted.meta_version),
                "metadata": {}, "items": items.collect::<Vec<_>>(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_the_sum_of_the_containers() {
        let usage = |cpu: f64| {
            let measured = UsageMeasurement {
                measured_ms: 0,
                window_ms: 0,
                cpu_cores: cpu,
                memory_bytes: 3_145_728.0,
            };
            json!({"usage": usage_of(&measured)})
        };
        let pod = json!({"metadata": {"name": "p"}, "window": "15s", "containers": [usage(0.25), usage(0.000_001)]});
        assert_eq!(pod["containers"][1]["usage"]["cpu"], "1u");
        let row = MetricsTable.row("", &pod, Timestamp::UNIX_EPOCH);
        assert_eq!(row, ["p", "250001u", "6Mi", "15s"]);
    }

    #[test]
    fn missing_metrics_have_the_messages_of_metrics_server() {
        let missing = not_found(METRICS_GROUP, "podmetrics", "n/p");
        assert_eq!(
            missing.to_string(),
            "podmetrics.metrics.k8s.io \"n/p\" not found"
        );
        assert_eq!(
            not_found("", "pods", "p").to_string(),
            "pods \"p\" not found"
        );
    }
}
