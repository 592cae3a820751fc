//! Creates the Node object and patches its status with the capacity, the conditions and the state
//! of the runtime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::keep_transition_time;
use kontiki_api::object::time_text;
use kontiki_api::taints::Taint;
use kontiki_api::{ObjectMeta, Quantity, model, view};
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_config::SettingValue;
use kontiki_json::Value;
use kontiki_model::core_v1::{self, ConditionStatus, NodeAddressType, NodeSpec, NodeStatus};
use kontiki_reconcile::events::ObjectRef;
use kontiki_reconcile::views::RUNTIME_LABEL_PREFIX;
use kontiki_reconcile::{CallError, PatchKind};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::config::KubeletConfig;
use crate::config::threshold::Pressure;
use crate::node::drift::StatusDrift;
use crate::node::health::NodeHealth;
use crate::node::machine_info::MachineInfo;
use crate::node::reservation::{self, PreviousStatus};
use crate::pod::view::Condition;
use crate::pod::workers::WorkerContext;
use crate::resources::device_manager::{DeviceCount, is_extended_resource};
use crate::resources::huge_pages;
use crate::runtime::cri::{Runtime, v1 as cri};

/// How often an unchanged status is written.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// How often the runtime's state is read.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// How often the runtime's state is read while the node is not ready.
const READ_INTERVAL_NOT_READY: Duration = Duration::from_millis(100);
pub(crate) const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(100);
pub(crate) const RETRY_DELAY_MAX: Duration = Duration::from_secs(7);
/// The delay during which device changes are batched into one status update.
const DEVICES_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of images in the status.
const IMAGES_MAX: usize = 50;

/// The node's `declaredFeatures`, which the API server checks before it allows certain changes to
/// pods on this node.
const DECLARED_FEATURES: [&str; 3] = [
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// The parts of the Node object that a new status is based on.
#[view(of = core_v1::Node)]
struct NodeView {
    metadata: ObjectMeta,
    spec: Value,
    status: NodeStatusView,
}

#[view(of = core_v1::NodeStatus)]
struct NodeStatusView {
    conditions: Vec<Condition>,
    capacity: BTreeMap<String, Value>,
    allocatable: BTreeMap<String, Value>,
    addresses: Value,
    node_info: Value,
}

/// The state of the container runtime.
#[derive(Clone, Debug, Default, PartialEq)]
struct RuntimeInfo {
    /// Why the node is not ready.
    error: Option<String>,
    version: String,
    /// The names and the size in bytes of each image.
    images: Vec<(Vec<String>, u64)>,
    /// `runtimeHandlers` and `features` of the status; unknown while the runtime is down.
    features: Option<(Value, Value)>,
}

/// Starts registering the node and reporting its status. `kubelet_port` is the port of the
/// kubelet's server. `outdated` is notified when another client's change of the Node needs a new
/// status.
pub(crate) fn start(
    node: &Arc<WorkerContext>,
    outdated: Arc<Notify>,
    kubelet_port: u16,
    tasks: &Tasks,
) {
    let node = node.clone();
    tasks.spawn_until_cancelled("node-status", async move {
        report_periodically(&node, &outdated, kubelet_port).await;
    });
}

/// The node's status without its conditions.
fn status(
    config: &KubeletConfig,
    machine: &MachineInfo,
    runtime: &RuntimeInfo,
    kubelet_port: u16,
) -> Value {
    let resources = |cpu_millis: i64, memory_bytes: i64, disk: i64| {
        let mut amounts = model!(Map<Quantity>, {
            "cpu": Quantity::from_millis(cpu_millis).to_string(),
            "memory": format!("{}Ki", memory_bytes / 1024),
            "ephemeral-storage": disk.to_string(),
            "pods": config.settings.max_pods.to_string(),
        });
        for (page_bytes, bytes) in &machine.huge_pages.bytes_by_page_size {
            let name = huge_pages::resource_name(*page_bytes);
            amounts[name] = Quantity::from_bytes(*bytes).to_string().into();
        }
        amounts
    };
    let images: Vec<Value> = runtime
        .images
        .iter()
        .map(|(names, size)| model!(core_v1::ContainerImage, {"names": names, "sizeBytes": size}))
        .collect();
    let cpu_millis = i64::from(machine.cpus) * 1000;
    let swap = model!(core_v1::NodeSwapStatus, {"capacity": machine.swap_bytes});
    model!(core_v1::NodeStatus, {
        "capacity": resources(cpu_millis, machine.memory_bytes, machine.disk_bytes),
        "allocatable": resources(
            machine.allocatable_cpu_millis(config),
            machine.allocatable_memory_bytes(config),
            machine.allocatable_storage_bytes(config),
        ),
        "addresses": addresses(config),
        "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet_port}},
        "nodeInfo": {
            "machineID": machine.machine_id,
            "systemUUID": machine.system_uuid,
            "bootID": machine.boot_id,
            "kernelVersion": machine.kernel,
            "osImage": machine.os_image,
            "containerRuntimeVersion": runtime.version,
            "kubeletVersion": config.version,
            "kubeProxyVersion": "",
            "operatingSystem": "linux",
            "architecture": machine.architecture,
            "runningInUserNamespace": machine.is_in_user_namespace,
            "swap": (machine.swap_bytes > 0).then_some(swap),
        },
        "images": images,
        "declaredFeatures": DECLARED_FEATURES,
    })
}

/// The reasons and messages of a condition: under pressure, and without.
fn pressure_texts(pressure: Pressure) -> [(&'static str, &'static str); 2] {
    match pressure {
        Pressure::Memory => [
            (
                "KubeletHasInsufficientMemory",
                "kubelet has insufficient memory available",
            ),
            (
                "KubeletHasSufficientMemory",
                "kubelet has sufficient memory available",
            ),
        ],
        Pressure::Disk => [
            ("KubeletHasDiskPressure", "kubelet has disk pressure"),
            ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ],
        Pressure::Pid => [
            (
                "KubeletHasInsufficientPID",
                "kubelet has insufficient PID available",
            ),
            (
                "KubeletHasSufficientPID",
                "kubelet has sufficient PID available",
            ),
        ],
    }
}

/// Returns the kubelet's conditions, followed by the unchanged conditions of other components.
fn conditions(
    previous: &[Condition],
    error: Option<&str>,
    health: &NodeHealth,
    now: Timestamp,
) -> Vec<Condition> {
    let pressure = |p: Pressure| {
        let is_on = health.pressure.contains(&p);
        let (reason, message) = pressure_texts(p)[usize::from(!is_on)];
        let message = match &health.stopped_claims[..] {
            claims @ [_, ..] if p == Pressure::Disk => format!(
                "{message}; these claims were filling the disk, and their pods are stopped: {}",
                claims.join(", ")
            ),
            _ => message.to_owned(),
        };
        (p.condition(), is_on, reason, message)
    };
    let error = error.or(health.is_shutting_down.then_some("node is shutting down"));
    let ready = match error {
        None => (
            "Ready",
            true,
            "KubeletReady",
            "kubelet is posting ready status".to_owned(),
        ),
        Some(error) => ("Ready", false, "KubeletNotReady", error.to_owned()),
    };
    let kubelet_conditions = [
        pressure(Pressure::Memory),
        pressure(Pressure::Disk),
        pressure(Pressure::Pid),
        ready,
    ];
    let now = time_text(now);
    let mut out: Vec<Condition> = kubelet_conditions
        .into_iter()
        .map(|(kind, is_true, reason, message)| {
            let new = Condition {
                kind: kind.to_owned(),
                status: ConditionStatus::from(is_true).into(),
                last_heartbeat_time: Some(now.clone()),
                last_transition_time: Some(now.clone()),
                reason: Some(reason.to_owned()),
                message: Some(message),
                ..Condition::default()
            };
            keep_transition_time(previous, new)
        })
        .collect();
    let is_own = |kind: &str| out.iter().any(|c| c.kind == kind);
    let others: Vec<Condition> = previous
        .iter()
        .filter(|c| !is_own(&c.kind))
        .cloned()
        .collect();
    out.extend(others);
    out
}

/// A runtime that hangs is down, too.
async fn read_runtime(runtime: &Runtime) -> RuntimeInfo {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let read = tokio::time::timeout(TIMEOUT, ask_runtime(runtime)).await;
    read.unwrap_or_else(|_| RuntimeInfo {
        error: Some("container runtime is down: no response in time".into()),
        ..RuntimeInfo::default()
    })
}

async fn ask_runtime(runtime: &Runtime) -> RuntimeInfo {
    let mut info = RuntimeInfo::default();
    let request = cri::StatusRequest { verbose: false };
    info.error = match runtime.status(request).await {
        Ok(response) => {
            info.features = Some(crate::runtime::runtime_features::node_status_fields(
                &response,
            ));
            let conditions = response.status.map_or_default(|s| s.conditions);
            let unmet = conditions.into_iter().find(|c| {
                !c.status && matches!(c.r#type.as_str(), "RuntimeReady" | "NetworkReady")
            });
            // Upstream's messages, which alerts can match.
            unmet.map(|c| {
                let part = if c.r#type == "NetworkReady" {
                    " network"
                } else {
                    ""
                };
                format!(
                    "container runtime{part} not ready: {}=false reason:{} message:{}",
                    c.r#type, c.reason, c.message
                )
            })
        }
        Err(e) => Some(format!("container runtime is down: {}", error_chain(&e))),
    };
    let request = cri::VersionRequest {
        version: "v1".into(),
    };
    if let Ok(v) = runtime.version(request).await {
        info.version = format!("{}://{}", v.runtime_name, v.runtime_version);
    }
    if let Ok(images) = runtime.images().await {
        let images = images.into_iter().map(|mut image| {
            image.repo_digests.append(&mut image.repo_tags);
            (image.repo_digests, image.size)
        });
        info.images = images.filter(|(names, _)| !names.is_empty()).collect();
        info.images
            .sort_by_key(|(names, size)| (std::cmp::Reverse(*size), names.clone()));
        info.images.truncate(IMAGES_MAX);
    }
    info
}

/// Records an event for each condition that has changed.
fn record_pressure(node: &WorkerContext, previous: &NodeHealth, current: &NodeHealth) {
    let changed = previous.pressure.symmetric_difference(&current.pressure);
    for pressure in changed {
        let is_on = current.pressure.contains(pressure);
        let (reason, _) = pressure_texts(*pressure)[usize::from(!is_on)];
        let reason = reason.replace("Kubelet", "Node");
        let name = &node.config.node_name;
        let message = format!("Node {name} status is now: {reason}");
        let node_ref = ObjectRef::node(name);
        node.recorder.normal(node_ref, &reason, message);
    }
}

async fn report_periodically(node: &Arc<WorkerContext>, outdated: &Arc<Notify>, kubelet_port: u16) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    let mut reported: Option<(RuntimeInfo, Instant)> = None;
    let mut changes = node.node_health.subscribe();
    let mut health = NodeHealth::default();
    let mut must_report = false;
    let own_node = node.informers.own_node(&node.config.node_name, &node.tasks);
    let mut drift = StatusDrift::default();
    let device_manager = &node.resource_manager.device_manager;
    let mut device_changes = device_manager.subscribe();
    let mut devices = BTreeMap::new();
    if let Some(volumes) = node.swap_policy().swappable_volumes() {
        let message = format!(
            "The tmpfs noswap option is not supported. {volumes} might be swapped to disk; use Linux 6.4, or turn swap off."
        );
        let node_ref = ObjectRef::node(&node.config.node_name);
        node.recorder
            .warning(node_ref, "PossibleMemoryBackedVolumesOnDisk", message);
    }
    loop {
        let info = read_runtime(&node.runtime).await;
        let is_ready = info.error.is_none();
        let current = changes.borrow_and_update().clone();
        if current != health {
            record_pressure(node, &health, &current);
            health = current;
            must_report = true;
        }
        let counts = device_manager.counts();
        must_report |= counts != devices;
        devices = counts;
        let watched = own_node.get("", &node.config.node_name);
        must_report |= drift.needs_report(watched.as_deref(), Instant::now());
        let is_due = must_report
            || reported
                .as_ref()
                .is_none_or(|(last, at)| *last != info || at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            match report(node, &info, &health, &devices, kubelet_port, outdated).await {
                Ok(written) => drift.record_report(kontiki_json::from_value(written).ok()),
                Err(e) => {
                    tracing::debug!(error = error_chain(&e), "cannot write the node's status");
                    tokio::time::sleep(backoff.next_delay()).await;
                    continue;
                }
            }
            backoff.reset();
            let was_ready = reported.is_some_and(|(last, _)| last.error.is_none());
            if is_ready && !was_ready {
                let name = &node.config.node_name;
                tracing::info!(node = name, "the node is ready");
                let message = format!("Node {name} status is now: NodeReady");
                let node_ref = ObjectRef::node(name);
                node.recorder.normal(node_ref, "NodeReady", message);
            }
            reported = Some((info, Instant::now()));
            must_report = false;
        }
        let interval = if is_ready {
            READ_INTERVAL
        } else {
            READ_INTERVAL_NOT_READY
        };
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            Ok(()) = changes.changed() => {}
            () = outdated.notified() => must_report = true,
            Ok(()) = device_changes.changed() => tokio::time::sleep(DEVICES_DELAY).await,
        }
    }
}

/// Writes the status, and registers the node if it has no Node object. Returns the Node.
async fn report(
    context: &Arc<WorkerContext>,
    runtime: &RuntimeInfo,
    health: &NodeHealth,
    devices: &BTreeMap<String, DeviceCount>,
    kubelet_port: u16,
    outdated: &Arc<Notify>,
) -> Result<Value, CallError> {
    let (config, client, nodes) = (&context.config, &context.client, known::nodes());
    let name = config.node_name.as_str();
    let node = match client.get::<NodeView>(nodes, "", name).await {
        Ok(n) => n,
        Err(e) if e.is_not_found() => {
            let taint = |t: &Taint| {
                model!(core_v1::Taint, {
                    "key": t.key, "value": t.value, "effect": t.effect,
                })
            };
            let taints = Vec::from_iter(config.node_taints.iter().map(taint));
            let annotations: BTreeMap<&String, &String> = config
                .node_annotations
                .iter()
                .map(|(k, v)| (k, v))
                .collect();
            let mut object = model!(core_v1::Node, {
                "apiVersion": "v1",
                "kind": "Node",
                "metadata": {
                    "name": config.node_name,
                    "labels": context.machine.node_labels(config),
                    "annotations": annotations,
                },
                "spec": {},
            });
            let mut node = core_v1::Node::of_mut(&mut object);
            let mut spec = node.spec();
            if !config.provider_id.is_empty() {
                spec.provider_id().set(&config.provider_id);
            }
            if !taints.is_empty() {
                spec.taints().set_json(taints);
            }
            match client.create(nodes, "", &object).await {
                Ok(_) => tracing::info!(node = config.node_name, "the node is registered"),
                Err(e) if e.is_already_exists() => {}
                Err(e) => return Err(e),
            }
            client.get::<NodeView>(nodes, "", name).await?
        }
        Err(e) => return Err(e),
    };
    let missing = label_changes(&node.metadata.labels, &context.machine.node_labels(config));
    let mut resource_version = node.metadata.resource_version.clone();
    // A provider ID cannot be changed.
    let lacks_provider_id =
        !config.provider_id.is_empty() && !NodeSpec::of(&node.spec).provider_id().is_set();
    if !missing.is_empty() || lacks_provider_id {
        let mut patch = model!(core_v1::Node, {"metadata": {"labels": missing}});
        if lacks_provider_id {
            core_v1::Node::of_mut(&mut patch)
                .spec()
                .provider_id()
                .set(&config.provider_id);
        }
        let patched = client.patch(nodes, ("", name), "", PatchKind::Merge, &patch);
        let response = patched.await?;
        let version = kontiki_model::metadata(&response).resource_version().get();
        version.clone_into(&mut resource_version);
    }
    reservation::start(context, &previous_status(&node.status), outdated);
    let mut status = status(config, &context.machine, runtime, kubelet_port);
    allocate_extended_resources(&mut status, &node.status);
    let mut new = NodeStatus::of_mut(&mut status);
    if let Some((handlers, features)) = runtime.features.clone() {
        new.runtime_handlers().set_json(handlers);
        new.features().set_json(features);
    }
    if config.has_external_cloud_provider && node.status.addresses.is_array() {
        new.addresses().set_json(node.status.addresses.clone());
    }
    for (resource, count) in devices {
        new.capacity().insert(resource, count.capacity.to_string());
        new.allocatable()
            .insert(resource, count.allocatable.to_string());
    }
    let (error, now) = (runtime.error.as_deref(), context.clock.now());
    let conditions = conditions(&node.status.conditions, error, health, now);
    new.conditions()
        .set_json(model!(List<core_v1::NodeCondition>, conditions));
    // The status repeats conditions that other components own, so it must not overwrite a newer
    // version.
    let patch = model!(core_v1::Node, {
        "metadata": {"resourceVersion": resource_version}, "status": status,
    });
    let patched = client.patch(nodes, ("", name), "status", PatchKind::Merge, &patch);
    patched.await
}

fn previous_status(status: &NodeStatusView) -> PreviousStatus {
    let allocatable = |name: &str| Quantity::read(status.allocatable.get(name)?).ok();
    let info = core_v1::NodeSystemInfo::of(&status.node_info);
    PreviousStatus {
        allocatable_cpu: allocatable("cpu"),
        allocatable_memory: allocatable("memory"),
        boot_id: info.boot_id().get().to_owned(),
    }
}

/// Makes the extended resources allocatable that a client has written to the Node's capacity, and
/// removes those that it has removed there.
fn allocate_extended_resources(patch: &mut Value, current: &NodeStatusView) {
    let names = current.capacity.keys().chain(current.allocatable.keys());
    for name in names.filter(|name| is_extended_resource(name)) {
        let capacity = current.capacity.get(name).cloned().unwrap_or_default();
        NodeStatus::of_mut(patch)
            .allocatable()
            .insert(name, capacity);
    }
}

/// The merge patch that sets the `desired` labels, and removes those of runtimes that the node no
/// longer has. With an external containerd, an administrator may set these through `node.labels`.
fn label_changes(
    current: &BTreeMap<String, String>,
    desired: &BTreeMap<String, String>,
) -> BTreeMap<String, Option<String>> {
    let is_stale =
        |key: &&String| key.starts_with(RUNTIME_LABEL_PREFIX) && !desired.contains_key(*key);
    let removed = current
        .keys()
        .filter(is_stale)
        .map(|key| (key.clone(), None));
    let changed = desired
        .iter()
        .filter(|(key, value)| current.get(*key) != Some(value));
    removed
        .chain(changed.map(|(key, value)| (key.clone(), Some(value.clone()))))
        .collect()
}

fn addresses(config: &KubeletConfig) -> Vec<Value> {
    let address = |kind: NodeAddressType, address: String| {
        model!(core_v1::NodeAddress, {
            "type": kind, "address": address,
        })
    };
    let internal = config.node_ips().into_iter();
    let internal = internal.map(|ip| address(NodeAddressType::InternalIP, ip.to_string()));
    let external = config.external_ips.iter();
    internal
        .chain(external.map(|ip| address(NodeAddressType::ExternalIP, ip.to_string())))
        .chain([address(NodeAddressType::Hostname, config.node_name.clone())])
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_base::Metrics;
    use kontiki_json::json;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::runtime::fake::FakeRuntime;
    use crate::{Host, Kubelet, testing};

    #[test]
    fn transition_times_and_foreign_conditions_are_kept() {
        let t = |s| Timestamp::from_second(s).expect("in range");
        let mut health = NodeHealth::default();
        let first = conditions(&[], Some("no network"), &health, t(100));
        let ready = |of: &[Condition]| {
            of.iter()
                .find(|c| c.kind == "Ready")
                .cloned()
                .expect("there")
        };
        assert_eq!(
            (
                ready(&first).status.as_str(),
                ready(&first).message.as_deref()
            ),
            ("False", Some("no network"))
        );
        let other = Condition {
            kind: "NetworkUnavailable".into(),
            status: "False".into(),
            ..Condition::default()
        };
        let before: Vec<Condition> = first.into_iter().chain([other.clone()]).collect();
        let second = conditions(&before, None, &health, t(200));
        assert_eq!(
            ready(&second).last_transition_time.as_deref(),
            Some("1970-01-01T00:03:20Z")
        );
        let third = conditions(&second, None, &health, t(300));
        assert_eq!(
            ready(&third).last_transition_time,
            ready(&second).last_transition_time
        );
        assert_eq!(third.last(), Some(&other));
        health.pressure.insert(Pressure::Disk);
        let full = conditions(&third, None, &health, t(400));
        let disk = full.iter().find(|c| c.kind == "DiskPressure");
        let disk = disk.map(|c| (c.status.as_str(), c.reason.as_deref()));
        assert_eq!(disk, Some(("True", Some("KubeletHasDiskPressure"))));
    }

    #[test]
    fn extended_resources_in_the_capacity_become_allocatable() {
        let current = json!({
            "capacity": {"cpu": "2", "example.com/new": "4"},
            "allocatable": {"cpu": "1", "example.com/gone": "1"},
        });
        let mut patch = json!({"allocatable": {"cpu": "1"}});
        allocate_extended_resources(
            &mut patch,
            &kontiki_json::from_value(current).expect("a status"),
        );
        let expected = json!({"cpu": "1", "example.com/new": "4", "example.com/gone": null});
        assert_eq!(patch["allocatable"], expected);
    }

    #[tokio::test]
    async fn the_status_is_written_again_after_others_have_changed_the_node() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = testing::config();
        config.cri_socket = dir.path().join("cri.sock");
        config.root_dir = dir.path().join("kubelet");
        config.settings.pod_logs_dir = dir.path().join("logs");
        FakeRuntime::serve(&config.cri_socket, [10, 244, 0, 0].into()).expect("a free socket");
        let (api, metrics, tasks) = (FakeApi::default(), Metrics::default(), Tasks::default());
        let informers = api.informers(&tasks);
        let start = Kubelet::start(config, &informers, Host::fake(), &metrics, &tasks);
        Box::pin(start).await.expect("the kubelet starts");
        let allocatable = |nodes: &[Value], name: &str| {
            let node = nodes.first()?;
            node["status"]["allocatable"].get(name).cloned()
        };
        let is_reported = |nodes: &[Value]| allocatable(nodes, "pods").is_some();
        api.wait_for(known::nodes(), "had a status", is_reported)
            .await;
        let mut node = api.object(known::nodes(), "", "node1").expect("there");
        node["status"]["capacity"]["example.com/new"] = "4".into();
        api.put(known::nodes(), node);
        let has_resource =
            |nodes: &[Value]| allocatable(nodes, "example.com/new") == Some(json!("4"));
        api.wait_for(known::nodes(), "had the resource", has_resource)
            .await;

        // The node controller has given the node up, and then an administrator replaces the Node.
        let mut unknown = api.object(known::nodes(), "", "node1").expect("there");
        unknown["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
        let replaced = json!({"metadata": {"name": "node1", "uid": "another"}});
        for node in [unknown, replaced] {
            api.put(known::nodes(), node);
            let is_ready = |c: &Value| c["type"] == "Ready" && c["status"] == "True";
            api.wait_for(known::nodes(), "were ready again", |nodes: &[Value]| {
                let conditions = nodes[0]["status"]["conditions"].as_array();
                conditions.is_some_and(|all| all.iter().any(is_ready))
            })
            .await;
        }
    }

    #[test]
    fn the_status_has_the_allocatable_resources() {
        let mut config = testing::config();
        (
            config.settings.kube_reserved.cpu_millis,
            config.settings.kube_reserved.memory_bytes,
        ) = (100, 1 << 20);
        config.settings.kube_reserved.storage_bytes = 200;
        let machine = MachineInfo {
            cpus: 2,
            memory_bytes: 107 << 20,
            huge_pages: huge_pages::HugePagePools {
                bytes_by_page_size: [(2 << 20, 4 << 20)].into(),
            },
            disk_bytes: 1000,
            ..MachineInfo::default()
        };
        let s = status(&config, &machine, &RuntimeInfo::default(), 10250);
        assert_eq!(
            (&s["capacity"]["cpu"], &s["allocatable"]["cpu"]),
            (&json!("2"), &json!("1900m"))
        );
        assert_eq!(
            (&s["capacity"]["memory"], &s["allocatable"]["memory"]),
            (&json!("109568Ki"), &json!("2048Ki"))
        );
        assert_eq!(s["allocatable"]["hugepages-2Mi"], "4Mi");
        assert_eq!(s["allocatable"]["pods"], "110");
        // The eviction threshold keeps a tenth of the disk free.
        assert_eq!(s["allocatable"]["ephemeral-storage"], "700");
    }
}
