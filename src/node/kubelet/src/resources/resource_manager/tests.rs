//! Tests of assigning exclusive CPUs, memory and devices, with a fake sysfs tree, fake device
//! plugins and a temporary checkpoint file.
//!
//! An assignment is written as `CPUS/NUMA NODES/DEVICES`, as in `4-5/1/d1`. The devices of a plugin
//! are named `d0`, `d1` and so on.

use std::fs;
use std::time::Duration;

use kontiki_json::{Value, json};

use super::*;
use crate::runtime::cri::v1 as cri;
use crate::testing;
use crate::testing::device_plugin::{FakePlugin, GPU};
use crate::testing::plugin::WAIT;
use kontiki_config::TopologyScope;

/// A machine whose NUMA nodes have four CPUs and 8 GiB each, with static policies. CPU 0 is
/// reserved.
struct TestNode {
    config: KubeletConfig,
    machine: MachineInfo,
    _dir: tempfile::TempDir,
}

impl TestNode {
    fn new(nodes: u32, policy: TopologyPolicy) -> TestNode {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, text).expect("written");
        };
        write("cpu/online", &format!("0-{}", nodes * 4 - 1));
        for (cpu, node) in (0..nodes * 4).map(|cpu| (cpu, cpu / 4)) {
            write(&format!("cpu/cpu{cpu}/topology/core_id"), &cpu.to_string());
            write(&format!("cpu/cpu{cpu}/node{node}"), "");
            write(&format!("node/node{node}/meminfo"), "MemTotal: 8388608 kB");
        }
        let mut config = testing::config();
        config.root_dir = dir.path().to_owned();
        config.system_devices_dir = dir.path().to_owned();
        config.settings.cpu_manager_policy = CpuManagerPolicy::Static;
        config.settings.kube_reserved.cpu_millis = 500;
        config.settings.topology_manager_policy = policy;
        config.settings.memory_manager_policy = MemoryManagerPolicy::Static;
        TestNode {
            config,
            machine: MachineInfo::default(),
            _dir: dir,
        }
    }

    fn open_manager(&self) -> ResourceManager {
        let manager = ResourceManager::open(&self.config, &self.machine, &Tasks::default());
        manager.device_manager.serve_plugin_registration();
        manager
    }

    /// Registers a plugin with a device on each of these nodes, and waits for its list.
    async fn start_plugin(&self, manager: &ResourceManager, nodes: &[i64]) -> FakePlugin {
        let plugin = FakePlugin::serve_and_register(&self.config.root_dir, nodes).await;
        let is_listed = async || manager.device_manager.counts()[GPU].allocatable > 0;
        WAIT.until("the devices are listed", is_listed).await;
        plugin
    }
}

fn container(name: &str, cpu: &str, memory: &str, gpus: u32) -> Value {
    json!({"name": name, "resources": {"limits": {"cpu": cpu, "memory": memory, GPU: gpus}}})
}

fn pod_with_init(uid: &str, init: &[Value], containers: &[Value]) -> Pod {
    let spec = json!({"initContainers": init, "containers": containers});
    kontiki_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).expect("a pod")
}

fn pod(uid: &str, cpu: &str, memory: &str, gpus: u32) -> Pod {
    pod_with_init(uid, &[], &[container("c", cpu, memory, gpus)])
}

/// Assigns a pod's resources. Returns `CPUS/NODES/DEVICES` for each container, or the reason for
/// the rejection.
async fn assign_and_describe(manager: &ResourceManager, pod: &Pod) -> String {
    match manager.assign(pod).await {
        Ok(()) => {}
        Err(AssignError::Shortage(why) | AssignError::Failed(why)) => return why.reason,
        Err(other) => return format!("{other:?}"),
    }
    let mut all = Vec::new();
    for c in pod.all_containers() {
        let mut config = cri::ContainerConfig::default();
        config.linux.get_or_insert_default().resources = Some(Default::default());
        let options = manager.prepare_start(&pod.metadata.uid, &c.name).await;
        options.expect("prepared").add_to_config(&mut config);
        let r = config.linux.and_then(|l| l.resources).expect("set");
        let devices = config.annotations.remove(GPU).unwrap_or_default();
        all.push(format!("{}/{}/{devices}", r.cpuset_cpus, r.cpuset_mems));
    }
    all.join(" ")
}

#[tokio::test]
async fn cpus_and_memory_follow_the_device_as_the_policy_demands() {
    let rejected = "TopologyAffinityError";
    // The first pod fits the NUMA node of its device; for the second pod that node has too few CPUs
    // left.
    let cases = [
        (TopologyPolicy::None, ["1-2/0/d1", "4-6/0/d0"]),
        (TopologyPolicy::BestEffort, ["4-5/1/d1", "1,6-7/1/d0"]),
        (TopologyPolicy::Restricted, ["4-5/1/d1", rejected]),
        (TopologyPolicy::SingleNumaNode, ["4-5/1/d1", rejected]),
    ];
    for (policy, want) in cases {
        let node = TestNode::new(2, policy);
        let manager = node.open_manager();
        node.start_plugin(&manager, &[1, 1]).await;
        let first = assign_and_describe(&manager, &pod("a", "2", "1Gi", 1)).await;
        let second = assign_and_describe(&manager, &pod("b", "3", "1Gi", 1)).await;
        assert_eq!([first, second], want, "{policy:?}");
    }
}

#[tokio::test]
async fn only_the_restricted_policy_accepts_a_container_that_no_single_node_can_hold() {
    for (policy, want) in [
        (TopologyPolicy::Restricted, "1-2,4-7/0-1/"),
        (TopologyPolicy::SingleNumaNode, "TopologyAffinityError"),
    ] {
        let manager = TestNode::new(2, policy);
        let placed = assign_and_describe(&manager.open_manager(), &pod("a", "6", "10Gi", 0)).await;
        assert_eq!(placed, want);
    }
}

#[tokio::test]
async fn the_scope_decides_whether_containers_of_a_pod_share_a_node() {
    let containers = ["a", "b"].map(|name| container(name, "2", "1Gi", 0));
    for (scope, want) in [
        (TopologyScope::Container, "1-2/0/ 4-5/1/"),
        (TopologyScope::Pod, "4-5/1/ 6-7/1/"),
    ] {
        let mut node = TestNode::new(2, TopologyPolicy::SingleNumaNode);
        node.config.settings.topology_manager_scope = scope;
        let pod = pod_with_init("p", &[], &containers);
        assert_eq!(assign_and_describe(&node.open_manager(), &pod).await, want);
    }
}

#[tokio::test]
async fn containers_reuse_the_resources_of_init_containers_but_not_of_sidecars() {
    let node = TestNode::new(1, TopologyPolicy::SingleNumaNode);
    let manager = node.open_manager();
    node.start_plugin(&manager, &[0, 0]).await;
    let mut sidecar = container("sidecar", "1", "1Gi", 1);
    sidecar["restartPolicy"] = "Always".into();
    let init = [container("init", "3", "8Gi", 2), sidecar];
    let pod = pod_with_init("p", &init, &[container("c", "2", "7Gi", 1)]);
    assert_eq!(
        assign_and_describe(&manager, &pod).await,
        "1-3/0/d0,d1 1/0/d0 2-3/0/d1"
    );
}

#[tokio::test]
async fn a_rejected_pod_holds_nothing_and_reserved_memory_is_not_bound() {
    let mut node = TestNode::new(1, TopologyPolicy::None);
    node.config.settings.reserved_memory = [(0, Size(1 << 30))].into();
    let manager = node.open_manager();
    let too_much = assign_and_describe(&manager, &pod("a", "3", "8Gi", 0)).await;
    assert_eq!(too_much, "UnexpectedAdmissionError");
    assert_eq!(
        assign_and_describe(&manager, &pod("b", "2", "6Gi", 0)).await,
        "1-2/0/"
    );
    assert_eq!(
        assign_and_describe(&manager, &pod("c", "500m", "1Gi", 0)).await,
        "0,3/0/"
    );
    manager.release("b");
    let shared_pool = ContainerCpus {
        cpuset: "0-3".to_owned(),
        is_shared: true,
    };
    // The container `c` of the pod `c` runs on the shared CPUs, which now include the released
    // ones.
    assert_eq!(manager.cpus_of("c", "c"), shared_pool);
}

#[tokio::test]
async fn assignments_survive_a_restart_and_devices_are_prepared_again_after_a_reboot() {
    let mut node = TestNode::new(1, TopologyPolicy::None);
    let (first, second) = (pod("a", "1", "1Gi", 1), pod("b", "1", "1Gi", 1));
    let manager = node.open_manager();
    node.start_plugin(&manager, &[0, 0]).await;
    assert_eq!(assign_and_describe(&manager, &first).await, "1/0/d1");

    let manager = node.open_manager();
    assert!(!manager.needs_assignment(&first));
    assert_eq!(manager.device_manager.counts()[GPU].capacity, 0);
    assert!(
        assign_and_describe(&manager, &second)
            .await
            .starts_with("AwaitsPlugin")
    );
    node.start_plugin(&manager, &[0, 0]).await;
    assert_eq!(assign_and_describe(&manager, &second).await, "2/0/d0");

    node.machine.boot_id = "next".into();
    node.config.settings.cpu_manager_policy = CpuManagerPolicy::None;
    let manager = node.open_manager();
    assert!(
        assign_and_describe(&manager, &second)
            .await
            .starts_with("AwaitsPlugin")
    );
    let plugin = node.start_plugin(&manager, &[0]).await;
    assert_eq!(assign_and_describe(&manager, &second).await, "/0/d0");
    assert_eq!(plugin.calls(), ["Allocate d0", "PreStart d0"]);
    let lost = assign_and_describe(&manager, &first).await;
    assert_eq!(lost, "UnexpectedAdmissionError", "its device is gone");

    let manager = node.open_manager();
    tokio::time::pause();
    // The time for which pods wait for a stopped plugin.
    tokio::time::advance(Duration::from_secs(300)).await;
    let late = assign_and_describe(&manager, &pod("c", "1", "1Gi", 1)).await;
    assert_eq!(late, "OutOfexample.com/gpu");
}

#[tokio::test]
async fn a_resource_that_a_claim_satisfies_is_not_taken_from_the_plugin() {
    let node = TestNode::new(1, TopologyPolicy::None);
    let manager = node.open_manager();
    node.start_plugin(&manager, &[0]).await;
    let mut pod = pod("a", "1", "1Gi", 1);
    let claim = json!({"requestMappings": [{"containerName": "c", "resourceName": GPU}]});
    pod.status.extended_resource_claim_status = kontiki_json::from_value(claim).expect("valid");
    assert_eq!(assign_and_describe(&manager, &pod).await, "1/0/");
}

#[tokio::test]
async fn exclusive_resources_are_not_resized() {
    let mut node = TestNode::new(1, TopologyPolicy::None);
    let allocated = pod("a", "1", "1Gi", 0);
    let reason = |node: &TestNode, cpu, memory| {
        let new = pod("a", cpu, memory, 0);
        let rejection = node.open_manager().resize_rejection(&allocated, &new);
        rejection.map_or_default(|r| r.reason)
    };
    assert_eq!(reason(&node, "1", "2Gi"), "Infeasible");
    node.config.settings.memory_manager_policy = MemoryManagerPolicy::None;
    assert_eq!(reason(&node, "1", "2Gi"), "");
    assert_eq!(reason(&node, "2", "1Gi"), "Infeasible");
}

#[tokio::test]
async fn a_configuration_that_does_not_fit_the_machine_or_a_newer_checkpoint_is_refused() {
    let error = |node: &TestNode| {
        check(&node.config, &node.machine).map_or_else(|e| e.to_string(), |()| String::new())
    };
    assert!(error(&TestNode::new(9, TopologyPolicy::None)).contains("at most 8"));
    let mut node = TestNode::new(2, TopologyPolicy::Restricted);
    for (reserved, want) in [((2, 1), "has only [0, 1]"), ((1, 9 << 30), "which has")] {
        node.config.settings.reserved_memory = [(reserved.0, Size(reserved.1))].into();
        assert!(error(&node).contains(want), "{}", error(&node));
    }
    node.config.settings.reserved_memory.clear();
    let file = node.config.root_dir.join(checkpoint::FILE);
    fs::write(&file, "{damaged").expect("written");
    assert_eq!(
        (error(&node).len(), node.open_manager().pod_uids().len()),
        (0, 0)
    );
    fs::write(&file, r#"{"version": 2}"#).expect("written");
    assert!(error(&node).contains("has format version 2"));
}
