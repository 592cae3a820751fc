//! Reads the resource usage of containers from the runtime for `/stats/summary`, and builds the pod
//! lists of `/pods` and `/runningpods/`.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::ApiError;
use kontiki_json::{Value, json};

use super::response::runtime_error;
use crate::pod::view::{ContainerStatusView, Pod};
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, POD_NAME_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL,
};

fn container_status(status: &ContainerStatusView) -> Value {
    json!({
        "name": status.name, "restartCount": status.restart_count, "ready": status.ready, "started": status.started,
        "containerID": status.container_id, "state": status.state, "lastState": status.last_state,
    })
}

/// The `PodList` of the node's pods, with the fields that the kubelet reads.
pub(super) fn pod_list(pods: &[Arc<Pod>]) -> Value {
    let item = |p: &Arc<Pod>| {
        let containers = |list: &[crate::pod::view::Container]| -> Vec<Value> {
            list.iter()
                .map(|c| json!({"name": c.name, "image": c.image}))
                .collect()
        };
        let statuses =
            |list: &[ContainerStatusView]| list.iter().map(container_status).collect::<Vec<_>>();
        let mut spec =
            json!({"nodeName": p.spec.node_name, "containers": containers(&p.spec.containers)});
        if !p.spec.init_containers.is_empty() {
            spec["initContainers"] = containers(&p.spec.init_containers).into();
        }
        json!({
            "metadata": p.metadata,
            "spec": spec,
            "status": {
                "phase": p.status.phase, "podIP": p.status.pod_ip, "startTime": p.status.start_time,
                "conditions": p.status.conditions,
                "containerStatuses": statuses(&p.status.container_statuses),
                "initContainerStatuses": statuses(&p.status.init_container_statuses),
            },
        })
    };
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods.iter().map(item).collect::<Vec<_>>()})
}

/// The `PodList` of pods with running containers.
pub(super) async fn running_pods(runtime: &Runtime) -> Result<Value, ApiError> {
    let containers = runtime.containers().await.map_err(|e| runtime_error(&e))?;
    let mut pods: BTreeMap<[String; 3], Vec<Value>> = BTreeMap::new();
    for c in containers
        .iter()
        .filter(|c| c.state() == cri::ContainerState::ContainerRunning)
    {
        let image = c.image.as_ref().map_or("", |i| i.image.as_str());
        let label = |k: &str| c.labels.get(k).cloned().unwrap_or_default();
        let pod = [
            label(POD_NAMESPACE_LABEL),
            label(POD_NAME_LABEL),
            label(POD_UID_LABEL),
        ];
        pods.entry(pod)
            .or_default()
            .push(json!({"name": label(CONTAINER_NAME_LABEL), "image": image, "resources": {}}));
    }
    let item = |([namespace, name, uid], containers): ([String; 3], Vec<Value>)| {
        json!({
            "metadata": {"name": name, "namespace": namespace, "uid": uid, "creationTimestamp": null},
            "spec": {"containers": containers}, "status": {},
        })
    };
    let items: Vec<Value> = pods.into_iter().map(item).collect();
    Ok(json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

/// The resource usage of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ContainerUsage {
    namespace: String,
    pod: String,
    uid: String,
    container: String,
    started_nanos: i64,
    measured_nanos: i64,
    cpu_nanos: Option<u64>,
    cpu_nano_cores: Option<u64>,
    working_set_bytes: Option<u64>,
    usage_bytes: Option<u64>,
    rss_bytes: Option<u64>,
    rootfs_bytes: Option<u64>,
    rootfs_inodes: Option<u64>,
}

fn container_usage(stats: cri::ContainerStats, started_nanos: i64) -> Option<ContainerUsage> {
    let attributes = stats.attributes?;
    let label = |k: &str| attributes.labels.get(k).cloned().unwrap_or_default();
    let value = |v: Option<cri::UInt64Value>| v.map(|v| v.value);
    let (cpu, memory, rootfs) = (
        stats.cpu?,
        stats.memory?,
        stats.writable_layer.unwrap_or_default(),
    );
    Some(ContainerUsage {
        namespace: label(POD_NAMESPACE_LABEL),
        pod: label(POD_NAME_LABEL),
        uid: label(POD_UID_LABEL),
        container: label(CONTAINER_NAME_LABEL),
        started_nanos,
        measured_nanos: cpu.timestamp,
        cpu_nanos: value(cpu.usage_core_nano_seconds),
        cpu_nano_cores: value(cpu.usage_nano_cores),
        working_set_bytes: value(memory.working_set_bytes),
        usage_bytes: value(memory.usage_bytes),
        rss_bytes: value(memory.rss_bytes),
        rootfs_bytes: value(rootfs.used_bytes),
        rootfs_inodes: value(rootfs.inodes_used),
    })
}

/// The usage of all running containers, sorted by pod.
pub(super) async fn container_usage_from_runtime(
    runtime: &Runtime,
) -> Result<Vec<ContainerUsage>, ApiError> {
    let stats = runtime.list_container_stats(cri::ListContainerStatsRequest::default());
    let containers = runtime.containers();
    let (stats, containers) = tokio::try_join!(stats, containers).map_err(|e| runtime_error(&e))?;
    let created_at: BTreeMap<String, i64> = containers
        .into_iter()
        .map(|c| (c.id, c.created_at))
        .collect();
    let mut usages: Vec<ContainerUsage> = stats
        .stats
        .into_iter()
        .filter_map(|s| {
            let started = created_at.get(&s.attributes.as_ref()?.id).copied()?;
            container_usage(s, started)
        })
        .collect();
    usages.sort_by(|a, b| {
        (&a.namespace, &a.pod, &a.uid, &a.container).cmp(&(
            &b.namespace,
            &b.pod,
            &b.uid,
            &b.container,
        ))
    });
    Ok(usages)
}

pub(super) fn format_time(nanos: i64) -> String {
    let t = Timestamp::from_nanosecond(i128::from(nanos)).unwrap_or(Timestamp::UNIX_EPOCH);
    format!("{t:.0}")
}

/// Builds a JSON object with the time of a measurement, omitting unknown values.
fn object_with_time(nanos: i64, pairs: &[(&str, Option<u64>)]) -> Value {
    let mut object = json!({});
    for &(key, value) in pairs {
        if let Some(value) = value {
            object[key] = value.into();
        }
    }
    object["time"] = format_time(nanos).into();
    object
}

fn sum(
    containers: &[&ContainerUsage],
    value_of: impl Fn(&ContainerUsage) -> Option<u64>,
) -> Option<u64> {
    containers.iter().map(|u| value_of(u)).sum()
}

fn by_pod(usage: &[ContainerUsage]) -> BTreeMap<[&str; 3], Vec<&ContainerUsage>> {
    let mut pods: BTreeMap<[&str; 3], Vec<&ContainerUsage>> = BTreeMap::new();
    for u in usage {
        pods.entry([&u.namespace, &u.pod, &u.uid])
            .or_default()
            .push(u);
    }
    pods
}

/// The `PodStats` of the stats API, as far as the runtime knows them.
pub(super) fn pods(usage: &[ContainerUsage]) -> Vec<Value> {
    let container = |u: &&ContainerUsage| {
        json!({
            "name": u.container,
            "startTime": format_time(u.started_nanos),
            "cpu": object_with_time(u.measured_nanos, &[("usageNanoCores", u.cpu_nano_cores), ("usageCoreNanoSeconds", u.cpu_nanos)]),
            "memory": object_with_time(u.measured_nanos, &[
                ("workingSetBytes", u.working_set_bytes), ("usageBytes", u.usage_bytes), ("rssBytes", u.rss_bytes),
            ]),
            "rootfs": object_with_time(u.measured_nanos, &[("usedBytes", u.rootfs_bytes), ("inodesUsed", u.rootfs_inodes)]),
        })
    };
    let pod = |([namespace, name, uid], members): ([&str; 3], Vec<&ContainerUsage>)| {
        let measured = members.iter().map(|u| u.measured_nanos).max().unwrap_or(0);
        json!({
            "podRef": {"name": name, "namespace": namespace, "uid": uid},
            "startTime": format_time(members.iter().map(|u| u.started_nanos).min().unwrap_or(0)),
            "containers": members.iter().map(container).collect::<Vec<_>>(),
            "cpu": object_with_time(measured, &[
                ("usageNanoCores", sum(&members, |u| u.cpu_nano_cores)), ("usageCoreNanoSeconds", sum(&members, |u| u.cpu_nanos)),
            ]),
            "memory": object_with_time(measured, &[
                ("workingSetBytes", sum(&members, |u| u.working_set_bytes)), ("usageBytes", sum(&members, |u| u.usage_bytes)),
            ]),
        })
    };
    by_pod(usage).into_iter().map(pod).collect()
}

#[expect(
    clippy::cast_precision_loss,
    reason = "metrics are floating-point numbers"
)]
pub(super) fn nanos_to_seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container_usage_from_runtime(pod: &str, container: &str) -> ContainerUsage {
        ContainerUsage {
            namespace: "n".into(),
            pod: pod.into(),
            uid: "u".into(),
            container: container.into(),
            started_nanos: 1_000_000_000,
            measured_nanos: 9_000_000_000,
            cpu_nanos: Some(1_500_000_000),
            working_set_bytes: Some(4096),
            ..ContainerUsage::default()
        }
    }

    #[test]
    fn the_usage_of_a_pod_is_the_sum_of_its_containers() {
        let pods = pods(&["a", "b"].map(|name| container_usage_from_runtime("p", name)));
        let [p] = &pods[..] else {
            panic!("{pods:?}");
        };
        assert_eq!(
            p["cpu"],
            json!({"time": "1970-01-01T00:00:09Z", "usageCoreNanoSeconds": 3_000_000_000_u64})
        );
        assert_eq!(p["memory"]["workingSetBytes"], 8192);
        assert_eq!(p["containers"][1]["name"], "b");
        assert_eq!(p["containers"][1]["startTime"], "1970-01-01T00:00:01Z");
        assert!(p["containers"][0]["memory"].get("rssBytes").is_none());
    }
}
