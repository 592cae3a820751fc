use kontiki_api::catalogue::known;
use kontiki_config::SettingValue;
use kontiki_host::cgroups::CgroupUsage;
use kontiki_json::json;

use super::*;
use crate::testing::kubelet::TestKubelet;

fn machine(cpus: u32, memory_gib: i64) -> MachineInfo {
    MachineInfo {
        cpus,
        memory_bytes: memory_gib << 30,
        pids_max: 32_768,
        ..MachineInfo::default()
    }
}

#[test]
fn the_default_follows_the_size_and_the_role_of_the_machine() {
    let settings = KubeletSettings::default();
    for (cpus, gib, is_master, expected) in [
        (1, 1, false, [60, 232 * MIB, 3276]),
        (1, 1, true, [185, 409 * MIB, 3276]),
        (2, 2, true, [220, 529 * MIB, 3276]),
        (4, 16, false, [90, 847 * MIB, 3276]),
        (4, 16, true, [290, 2895 * MIB, 3276]),
        (64, 256, true, [1500, 6144 * MIB, 3276]),
    ] {
        let default = default_for(&machine(cpus, gib), &settings, is_master);
        assert_eq!(parts(default), expected, "{cpus} {gib} {is_master}");
    }
}

#[test]
fn an_explicit_amount_replaces_the_default_of_its_resource_even_if_it_is_zero() {
    let read = |value| Reserved::read(&value).expect("valid");
    let settings = KubeletSettings {
        // As a setting that has been stored.
        kube_reserved: read(read(json!({"memory": "0"})).write()),
        system_reserved: read(json!({"cpu": "1"})),
        ..KubeletSettings::default()
    };
    let default = default_for(&machine(4, 16), &settings, true);
    assert_eq!(parts(default), [0, 0, 3276]);
}

#[test]
fn the_peak_of_a_need_counts_for_a_while() {
    let mut transition = Transition {
        target: [100; 3],
        available: [1000; 3],
        in_effect: [0; 3],
        needs: VecDeque::new(),
    };
    let start = Instant::now();
    for (minutes, need, expected) in [(0, 970, 30), (9, 0, 30), (11, 950, 50), (12, 2000, 50)] {
        let peak = transition.peak_with([need; 3], start + Duration::from_mins(minutes));
        transition.take_beyond(peak);
        assert_eq!(transition.in_effect, [expected; 3], "{minutes}");
    }
}

/// Starts the reservation on a node that has reserved nothing.
fn start_after_upgrade(kubelet: &TestKubelet, has_rebooted: bool) {
    let context = &kubelet.workers.context;
    let (config, machine) = (&context.config, &context.machine);
    let node = PreviousStatus {
        allocatable_cpu: Some(Quantity::from_millis(
            machine.allocatable_cpu_millis(config),
        )),
        allocatable_memory: Some(Quantity::from_bytes(
            machine.allocatable_memory_bytes(config),
        )),
        boot_id: machine.boot_id.repeat(usize::from(!has_rebooted)),
    };
    start(context, &node, &Arc::default());
}

#[tokio::test]
async fn a_new_node_limits_its_pods_at_once() {
    let kubelet = TestKubelet::start();
    let context = &kubelet.workers.context;
    let node = PreviousStatus {
        allocatable_cpu: None,
        allocatable_memory: None,
        boot_id: String::new(),
    };
    start(context, &node, &Arc::default());
    let (machine, limits) = (&context.machine, kubelet.cgroups.limits("/kubepods"));
    let limits = limits.expect("created");
    let default = default_for(machine, &context.config.settings, false);
    let memory = machine.memory_bytes - default.memory_bytes;
    assert_eq!(limits.memory_max_bytes, Some(memory.unsigned_abs()));
    let pids = machine.pids_max - default.pids.unsigned_abs();
    assert_eq!(
        (limits.pids_max, limits.may_swap),
        (Some(pids), Some(false))
    );
}

#[tokio::test]
async fn a_full_node_keeps_what_its_pods_request_and_use() {
    let kubelet = TestKubelet::start();
    let context = &kubelet.workers.context;
    let (config, machine) = (&context.config, &context.machine);
    let cpu = machine.allocatable_cpu_millis(config) - 10;
    let requests = json!({"resources": {"requests": {"cpu": format!("{cpu}m")}}});
    kubelet.put_pod("p", json!({}), &requests);
    kubelet
        .wait_for_status("p", "ran", |s| s["phase"] == "Running")
        .await;
    let memory = machine.allocatable_memory_bytes(config);
    let usage = CgroupUsage {
        memory_bytes: memory.unsigned_abs() - (50 << 20),
        ..CgroupUsage::default()
    };
    kubelet.cgroups.set_usage("/kubepods", usage);
    start_after_upgrade(&kubelet, false);
    let is_reported = |events: &[kontiki_json::Value]| {
        events
            .iter()
            .any(|e| e["reason"] == "ReservationIncomplete")
    };
    let api = &kubelet.api;
    api.wait_for(known::events(), "had the warning", is_reported)
        .await;
    assert_eq!(machine.allocatable_cpu_millis(config), cpu);
    assert_eq!(machine.allocatable_memory_bytes(config), memory);
    let limit = kubelet.cgroups.limits("/kubepods").expect("created");
    assert_eq!(
        limit.memory_max_bytes,
        Some(machine.memory_bytes.unsigned_abs())
    );
}

#[tokio::test(start_paused = true)]
async fn pods_have_time_to_return_after_a_reboot_and_after_a_drain() {
    let node = |is_cordoned: bool| json!({"metadata": {"name": "node1"}, "spec": {"unschedulable": is_cordoned}});
    let kubelet = TestKubelet::start();
    kubelet.api.put(known::nodes(), node(false));
    start_after_upgrade(&kubelet, true);
    let memory_after = async |minutes| {
        tokio::time::sleep(Duration::from_mins(minutes)).await;
        kubelet.workers.context.config.reserved().memory_bytes
    };
    assert_eq!(memory_after(9).await, 0);
    kubelet.api.put(known::nodes(), node(true));
    assert_eq!(memory_after(15).await, 0);
    kubelet.api.put(known::nodes(), node(false));
    assert_eq!(memory_after(9).await, 0);
    assert!(memory_after(2).await > 0);
}
