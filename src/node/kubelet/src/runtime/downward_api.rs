//! The downward API: formats the fields and resources of a pod as text. No I/O.

use std::fmt::Write as _;
use std::net::IpAddr;

use kontiki_api::Quantity;

use crate::pod::view::{Container, Pod};

/// Values of the downward API that the pod object does not have.
#[derive(Clone, Debug, Default)]
pub struct DownwardContext {
    /// The pod's addresses, once it has them.
    pub pod_ips: Vec<String>,
    /// The node's addresses.
    pub host_ips: Vec<IpAddr>,
    /// The node's allocatable CPU, in thousandths of a core.
    pub node_allocatable_cpu_millis: i64,
    /// The node's allocatable memory.
    pub node_allocatable_memory_bytes: i64,
    /// The node's allocatable ephemeral storage.
    pub node_storage_bytes: i64,
}

/// The value of a pod's field.
///
/// # Errors
/// The downward API does not support the field.
pub(crate) fn field_value(
    pod: &Pod,
    path: &str,
    context: &DownwardContext,
) -> Result<String, String> {
    let metadata = &pod.metadata;
    if let Some(key) = subscript(path, "metadata.labels") {
        return Ok(metadata.labels.get(key).cloned().unwrap_or_default());
    }
    if let Some(key) = subscript(path, "metadata.annotations") {
        return Ok(metadata.annotations.get(key).cloned().unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => metadata.name.clone(),
        "metadata.namespace" => metadata.namespace.clone(),
        "metadata.uid" => metadata.uid.clone(),
        "metadata.labels" => format_map(&metadata.labels),
        "metadata.annotations" => format_map(&metadata.annotations),
        "spec.nodeName" => pod.spec.node_name.clone().unwrap_or_default(),
        "spec.serviceAccountName" => pod.spec.service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => context.host_ips.first().map_or_default(IpAddr::to_string),
        "status.hostIPs" => {
            let ips: Vec<String> = context.host_ips.iter().map(IpAddr::to_string).collect();
            ips.join(",")
        }
        "status.podIP" => context.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => context.pod_ips.join(","),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    })
}

/// The key in `prefix['key']`.
fn subscript<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix)?
        .strip_prefix("['")?
        .strip_suffix("']")
}

fn format_map(map: &std::collections::BTreeMap<String, String>) -> String {
    let mut out = String::new();
    for (k, v) in map {
        // Upstream quotes as Go does. JSON differs only in rare control characters.
        let sep = if out.is_empty() { "" } else { "\n" };
        write!(out, "{sep}{k}={}", kontiki_json::Value::from(v.as_str()))
            .expect("writing to a String does not fail");
    }
    out
}

/// Returns a container's request or limit in units of the divisor, rounded up. A missing limit
/// defaults to the pod-level limit, or else to the node's allocatable amount.
///
/// # Errors
/// The downward API does not support the resource.
pub(crate) fn resource_value(
    pod: &Pod,
    container: &Container,
    resource: &str,
    divisor: Quantity,
    context: &DownwardContext,
) -> Result<String, String> {
    let (kind, name) = resource
        .split_once('.')
        .ok_or_else(|| format!("unsupported container resource: {resource}"))?;
    let node_allocatable = match name {
        "cpu" => Quantity::from_millis(context.node_allocatable_cpu_millis),
        "memory" => Quantity::from_bytes(context.node_allocatable_memory_bytes),
        "ephemeral-storage" => Quantity::from_bytes(context.node_storage_bytes),
        _ => Quantity::ZERO,
    };
    let value = match kind {
        "limits" => {
            // As upstream, a container without a limit for huge pages reports 0, whatever the pod's
            // limit.
            let pod_limit = || match name {
                "cpu" | "memory" => pod.spec.resources.as_ref()?.limit(name),
                _ => None,
            };
            let limit = container.resources.limit(name).or_else(pod_limit);
            limit.unwrap_or(node_allocatable)
        }
        "requests" => container.resources.request(name).unwrap_or(Quantity::ZERO),
        _ => return Err(format!("unsupported container resource: {resource}")),
    };
    let amount: fn(Quantity) -> i64 = match name {
        "cpu" => Quantity::millis,
        _ => Quantity::to_int_rounded_up,
    };
    let divisor = Some(divisor).filter(|d| !d.is_zero());
    let divisor = amount(divisor.unwrap_or(Quantity::from_units(1))).max(1);
    let value = amount(value);
    let rounded_up = value.div_euclid(divisor) + i64::from(value.rem_euclid(divisor) != 0);
    Ok(rounded_up.to_string())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn labels_are_listed_quoted() {
        let pod: Pod =
            kontiki_json::from_value(json!({"metadata": {"labels": {"b": "x\"y", "a": "1"}}}))
                .expect("a pod");
        let context = DownwardContext::default();
        assert_eq!(
            field_value(&pod, "metadata.labels", &context),
            Ok("a=\"1\"\nb=\"x\\\"y\"".into())
        );
        assert_eq!(
            field_value(&pod, "metadata.labels['a']", &context),
            Ok("1".into())
        );
        assert!(field_value(&pod, "spec.containers", &context).is_err());
    }

    #[test]
    fn resources_are_divided_and_rounded_up() {
        let c: Container = kontiki_json::from_value(
            json!({"name": "c", "resources": {"limits": {"cpu": "1500m", "memory": "64Mi"}}}),
        )
        .expect("a container");
        let context = DownwardContext {
            node_allocatable_cpu_millis: 4000,
            node_allocatable_memory_bytes: 1 << 30,
            node_storage_bytes: 8 << 30,
            ..DownwardContext::default()
        };
        let pod = Pod::default();
        let q = |s: &str| s.parse::<Quantity>().expect("a quantity");
        assert_eq!(
            resource_value(&pod, &c, "limits.cpu", Quantity::ZERO, &context),
            Ok("2".into())
        );
        assert_eq!(
            resource_value(&pod, &c, "limits.cpu", q("1m"), &context),
            Ok("1500".into())
        );
        assert_eq!(
            resource_value(&pod, &c, "limits.memory", q("1Mi"), &context),
            Ok("64".into())
        );
        let bare = Container::default();
        assert_eq!(
            resource_value(&pod, &bare, "limits.ephemeral-storage", q("1Gi"), &context),
            Ok("8".into())
        );
        assert_eq!(
            resource_value(&pod, &bare, "limits.memory", q("1Mi"), &context),
            Ok("1024".into())
        );
        assert_eq!(
            resource_value(&pod, &bare, "requests.cpu", Quantity::ZERO, &context),
            Ok("0".into())
        );
    }

    #[test]
    fn a_missing_limit_defaults_to_the_pod_level_limit() {
        let pod: Pod = kontiki_json::from_value(json!({"spec": {
            "resources": {"limits": {"memory": "300", "hugepages-2Mi": "4Mi"}},
            "containers": [{"name": "unlimited"}, {"name": "limited", "resources": {"limits": {"memory": "100"}}}],
        }})).expect("a pod");
        let context = DownwardContext {
            node_allocatable_cpu_millis: 4000,
            node_allocatable_memory_bytes: 900,
            ..DownwardContext::default()
        };
        for (container, resource, expected) in [
            ("unlimited", "limits.memory", "300"),
            ("limited", "limits.memory", "100"),
            ("unlimited", "limits.cpu", "4"),
            ("unlimited", "limits.hugepages-2Mi", "0"),
        ] {
            let container = pod.container(container).expect("a container");
            let value = resource_value(&pod, container, resource, Quantity::ZERO, &context);
            assert_eq!(
                value.as_deref(),
                Ok(expected),
                "{resource} of {}",
                container.name
            );
        }
    }
}
