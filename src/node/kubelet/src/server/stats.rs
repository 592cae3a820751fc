//! Reads the resource usage of containers from the runtime for `/stats/summary`, and builds the pod
//! lists of `/pods` and `/runningpods/`.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::{ApiError, model};
use kontiki_json::Value;
use kontiki_model::core_v1::PodSpec;

use super::response::runtime_error;
use crate::pod::view::{ContainerStatusView, Pod};
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, POD_NAME_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL,
};
use crate::stats_api::{
    ContainerStats, CpuStats, FsStats, MemoryStats, PodReference, PodStats, Usage,
};

fn container_status(status: &ContainerStatusView) -> Value {
    model!(core_v1::ContainerStatus, {
        "name": status.name, "restartCount": status.restart_count, "ready": status.ready,
        "started": status.started, "containerID": status.container_id,
        "state": status.state, "lastState": status.last_state,
    })
}

/// The `PodList` of the node's pods, with the fields that the kubelet reads.
pub(super) fn pod_list(pods: &[Arc<Pod>]) -> Value {
    let item = |p: &Arc<Pod>| {
        let containers = |list: &[crate::pod::view::Container]| -> Vec<Value> {
            list.iter()
                .map(|c| model!(core_v1::Container, {"name": c.name, "image": c.image}))
                .collect()
        };
        let statuses =
            |list: &[ContainerStatusView]| list.iter().map(container_status).collect::<Vec<_>>();
        let mut spec = model!(core_v1::PodSpec, {
            "nodeName": p.spec.node_name, "containers": containers(&p.spec.containers),
        });
        if !p.spec.init_containers.is_empty() {
            PodSpec::of_mut(&mut spec)
                .init_containers()
                .set_json(containers(&p.spec.init_containers));
        }
        model!(core_v1::Pod, {
            "metadata": p.metadata,
            "spec": spec,
            "status": {
                "phase": Some(&p.status.phase).filter(|phase| !phase.is_empty()),
                "podIP": p.status.pod_ip, "startTime": p.status.start_time,
                "conditions": p.status.conditions,
                "containerStatuses": statuses(&p.status.container_statuses),
                "initContainerStatuses": statuses(&p.status.init_container_statuses),
            },
        })
    };
    list_of(pods.iter().map(item))
}

#[allow(clippy::disallowed_macros, reason = "the model has no lists")]
fn list_of(pods: impl Iterator<Item = Value>) -> Value {
    let pods = Vec::from_iter(pods);
    kontiki_json::json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods})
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
        let name = label(CONTAINER_NAME_LABEL);
        let container = model!(core_v1::Container, {"name": name, "image": image, "resources": {}});
        pods.entry(pod).or_default().push(container);
    }
    let item = |([namespace, name, uid], containers): ([String; 3], Vec<Value>)| {
        model!(core_v1::Pod, {
            "metadata": {
                "name": name, "namespace": namespace, "uid": uid, "creationTimestamp": null,
            },
            "spec": {"containers": containers}, "status": {},
        })
    };
    Ok(list_of(pods.into_iter().map(item)))
}

/// The statistics of all running containers as far as the runtime knows them, sorted by pod.
pub(super) async fn pods_from_runtime(runtime: &Runtime) -> Result<Vec<PodStats>, ApiError> {
    let stats = runtime.list_container_stats(cri::ListContainerStatsRequest::default());
    let containers = runtime.containers();
    let (stats, containers) = tokio::try_join!(stats, containers).map_err(|e| runtime_error(&e))?;
    let created_at = containers.into_iter().map(|c| (c.id, c.created_at));
    Ok(pods(stats.stats, &created_at.collect()))
}

/// `created_at` has the time of each container in nanoseconds, by its ID.
fn pods(stats: Vec<cri::ContainerStats>, created_at: &BTreeMap<String, i64>) -> Vec<PodStats> {
    let mut pods: BTreeMap<[String; 3], Vec<ContainerStats>> = BTreeMap::new();
    for (pod, container) in stats.into_iter().filter_map(|s| container(s, created_at)) {
        pods.entry(pod).or_default().push(container);
    }
    let pod = |([namespace, name, uid], mut containers): ([String; 3], Vec<ContainerStats>)| {
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        let start_time = containers.iter().map(|c| &c.start_time).min();
        PodStats {
            pod_ref: PodReference {
                namespace,
                name,
                uid,
            },
            start_time: start_time.cloned().unwrap_or_default(),
            usage: total_usage(&containers),
            containers,
            ..PodStats::default()
        }
    };
    pods.into_iter().map(pod).collect()
}

/// The namespace, name and UID of a container's pod, and the container's statistics.
fn container(
    stats: cri::ContainerStats,
    created_at: &BTreeMap<String, i64>,
) -> Option<([String; 3], ContainerStats)> {
    let (attributes, cpu, memory) = (stats.attributes?, stats.cpu?, stats.memory?);
    let label = |k: &str| attributes.labels.get(k).cloned().unwrap_or_default();
    let value = |v: Option<cri::UInt64Value>| v.map(|v| v.value);
    let (time, rootfs) = (
        format_time(cpu.timestamp),
        stats.writable_layer.unwrap_or_default(),
    );
    let usage = Usage {
        cpu: CpuStats {
            time: time.clone(),
            usage_nano_cores: value(cpu.usage_nano_cores),
            usage_core_nano_seconds: value(cpu.usage_core_nano_seconds),
            psi: None,
        },
        memory: MemoryStats {
            time: time.clone(),
            usage_bytes: value(memory.usage_bytes),
            working_set_bytes: value(memory.working_set_bytes),
            rss_bytes: value(memory.rss_bytes),
            ..MemoryStats::default()
        },
        ..Usage::default()
    };
    let container = ContainerStats {
        name: label(CONTAINER_NAME_LABEL),
        start_time: format_time(*created_at.get(&attributes.id)?),
        usage,
        rootfs: Some(FsStats {
            time,
            used_bytes: value(rootfs.used_bytes),
            inodes_used: value(rootfs.inodes_used),
            ..FsStats::default()
        }),
        logs: None,
    };
    let pod = [POD_NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL].map(label);
    Some((pod, container))
}

/// A value is unknown if that of any container is.
fn total_usage(containers: &[ContainerStats]) -> Usage {
    let usages = || containers.iter().map(|c| &c.usage);
    let time = usages()
        .map(|u| &u.cpu.time)
        .max()
        .cloned()
        .unwrap_or_default();
    Usage {
        cpu: CpuStats {
            time: time.clone(),
            usage_nano_cores: usages().map(|u| u.cpu.usage_nano_cores).sum(),
            usage_core_nano_seconds: usages().map(|u| u.cpu.usage_core_nano_seconds).sum(),
            psi: None,
        },
        memory: MemoryStats {
            time,
            usage_bytes: usages().map(|u| u.memory.usage_bytes).sum(),
            working_set_bytes: usages().map(|u| u.memory.working_set_bytes).sum(),
            ..MemoryStats::default()
        },
        ..Usage::default()
    }
}

/// RFC 3339 with seconds, in UTC, so that the order of texts is that of times.
pub(super) fn format_time(nanos: i64) -> String {
    let t = Timestamp::from_nanosecond(i128::from(nanos)).unwrap_or(Timestamp::UNIX_EPOCH);
    format!("{t:.0}")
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
    use kontiki_json::json;

    use super::*;

    fn runtime_stats(name: &str) -> cri::ContainerStats {
        let value = |value| Some(cri::UInt64Value { value });
        let labels = [(POD_NAME_LABEL, "p"), (CONTAINER_NAME_LABEL, name)];
        cri::ContainerStats {
            attributes: Some(cri::ContainerAttributes {
                id: name.into(),
                labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
                ..Default::default()
            }),
            cpu: Some(cri::CpuUsage {
                timestamp: 9_000_000_000,
                usage_core_nano_seconds: value(1_500_000_000),
                ..Default::default()
            }),
            memory: Some(cri::MemoryUsage {
                working_set_bytes: value(4096),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn the_usage_of_a_pod_is_the_sum_of_its_containers() {
        let created_at = [("a".into(), 2_000_000_000), ("b".into(), 1_000_000_000)];
        let stats = ["b", "a", "removed"].map(runtime_stats);
        let pods = pods(stats.into(), &created_at.into());
        let [p] = &pods[..] else {
            panic!("{pods:?}");
        };
        let p = json!(p);
        assert_eq!(p["startTime"], "1970-01-01T00:00:01Z");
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
