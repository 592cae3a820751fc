//! What loads mean, on plain data.

use kontiki_json::json;
use kontiki_kubelet::load::{
    DiskCounters, DiskLoad, IoLimit, IoLimitKind, NodeCounters, NodeLoad, PodRates,
};

use super::*;

const MIB: u64 = 1 << 20;

/// Intervals of 30 seconds, the newest first.
pub(crate) fn intervals<T: Copy>(all: &[T]) -> Vec<Interval<T>> {
    let interval = |(counters, index): (&T, u64)| Interval {
        age_ms: index * 30_000,
        duration_ms: 30_000,
        counters: *counters,
    };
    all.iter().zip(0..).map(interval).collect()
}

pub(crate) fn throttled(cpu_ms: u64, throttled_ms: u64, periods: (u64, u64)) -> ContainerCounters {
    ContainerCounters {
        cpu_us: cpu_ms * 1000,
        throttled_us: throttled_ms * 1000,
        cpu_wait_us: throttled_ms * 1000,
        throttled_periods: periods.0,
        periods: periods.1,
        ..ContainerCounters::default()
    }
}

pub(crate) fn waiting(cpu_ms: u64, wait_ms: u64) -> ContainerCounters {
    ContainerCounters {
        cpu_us: cpu_ms * 1000,
        cpu_wait_us: wait_ms * 1000,
        ..ContainerCounters::default()
    }
}

/// The load of a pod with the container `web`, on a node with two CPUs.
pub(crate) fn load(counters: &[ContainerCounters], busy_percent: u64) -> PodLoad {
    let container = ContainerLoad {
        name: "web".into(),
        is_measured: true,
        intervals: intervals(counters),
        ..ContainerLoad::default()
    };
    PodLoad {
        containers: vec![container],
        disks: Vec::new(),
        sending_percent: 0,
        node: intervals(&[NodeCounters {
            capacity_us: 60_000_000,
            busy_us: 600_000 * busy_percent,
            ..NodeCounters::default()
        }]),
    }
}

/// The verdict and the message of the finding; empty without one.
fn finding_of(pod: &Pod, load: &PodLoad) -> String {
    let findings = judge(pod, load)
        .into_iter()
        .map(|judgement| match judgement {
            Judgement::Finding(f, ..) => format!("{:?}: {}", f.verdict, f.message),
            Judgement::SlowStart(f) => format!("Start: {}", f.message),
            Judgement::Guess(f) => format!("Guess: {}", f.message),
            Judgement::Note(_) => String::new(),
        });
    findings.collect()
}

#[track_caller]
fn expect(load: &PodLoad, verdict: &str, text: &str) {
    let found = finding_of(&Pod::default(), load);
    let is_right = found.starts_with(verdict) && found.contains(text);
    assert!(
        is_right && found.is_empty() == verdict.is_empty(),
        "{found}"
    );
}

#[test]
fn only_throttling_that_is_severe_and_has_not_passed_is_a_cause() {
    let slow_request = throttled(100, 4900, (50, 53));
    let idle = ContainerCounters::default();
    let free = throttled(3000, 0, (0, 300));
    expect(
        &load(&[slow_request], 9),
        "Cause",
        "has waited 4.9 s for 100 ms",
    );
    expect(
        &load(&[idle, idle, idle, slow_request], 9),
        "Cause",
        "little work for 90 s",
    );
    expect(
        &load(&[throttled(15_000, 15_000, (300, 300))], 30),
        "Cause",
        "100 %",
    );
    for counters in [
        &[free, slow_request][..],
        &[[idle; 12].as_slice(), &[slow_request]].concat(),
        // Bursts of 30 ms under a limit of 200m, and a busy thread under one of 900m.
        &[throttled(900, 2000, (30, 120))],
        &[throttled(27_000, 3000, (300, 300))],
        &[throttled(20, 900, (9, 12))],
    ] {
        expect(&load(counters, 99), "", "");
    }
}

#[test]
fn an_episode_starts_after_the_last_good_interval() {
    let slow = throttled(100, 4900, (50, 53));
    let all = [
        slow,
        ContainerCounters::default(),
        slow,
        throttled(3000, 0, (0, 300)),
        slow,
    ];
    let Some(Judgement::Finding(finding, ..)) = judge(&Pod::default(), &load(&all, 9)).pop() else {
        panic!("no finding");
    };
    let since = finding.evidence.since.expect("a start");
    assert!((90..120).contains(&Timestamp::now().duration_since(since).as_secs()));
}

#[test]
fn throttling_before_a_pod_is_ready_belongs_to_its_start() {
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": text::ago(25_000).to_string()});
    let pod = json!({"metadata": {}, "status": {"conditions": [ready]}});
    let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
    let starting = throttled(600, 29_000, (300, 300));
    let mut load = load(&[throttled(100, 4900, (50, 53)), starting], 9);
    assert_eq!(finding_of(&pod, &load), "");
    load.containers[0].start = intervals(&[starting]).pop();
    assert!(finding_of(&pod, &load).starts_with("Start"));
}

#[test]
fn a_start_may_end_in_the_next_interval() {
    let continuous = throttled(600, 29_000, (300, 300));
    let burst = throttled(100, 4900, (50, 53));
    for (start, first, verdict) in [
        (continuous, burst, "Start"),
        (continuous, continuous, "Cause"),
        (burst, burst, "Cause"),
    ] {
        let mut load = load(&[first, start], 9);
        load.containers[0].start = load.containers[0].intervals.pop();
        expect(&load, verdict, "throttled");
    }
}

#[test]
fn a_busy_node_counts_only_for_a_container_that_waits() {
    expect(&load(&[waiting(20, 300)], 100), "", "");
    expect(&load(&[waiting(20_000, 4000)], 100), "", "");
    expect(&load(&[waiting(3000, 20_000)], 100), "Cause", "100 % busy");
    expect(
        &load(&[waiting(3000, 20_000)], 40),
        "Unknown",
        "only 40 % busy",
    );
    expect(&load(&[waiting(0, 0), waiting(3000, 20_000)], 10), "", "");
    expect(&load(&[waiting(55_000, 60_000)], 100), "Unknown", "itself");
    let unwatched = ContainerCounters {
        unwatched_cpu_us: 3_000_000,
        ..waiting(3000, 10)
    };
    expect(&load(&[unwatched], 100), "Unknown", "short-lived");
    expect(&load(&[unwatched], 40), "", "");
    let mut stolen = load(&[waiting(3000, 20_000)], 100);
    stolen.node[0].counters.steal_us = 30_000_000;
    expect(&stolen, "Cause", "hypervisor gives 50 %");
}

#[test]
fn caches_at_the_memory_limit_count_only_if_they_are_read_again() {
    let at_limit = |unreclaimable_mib, refault_mib, oom_kills| {
        let counters = ContainerCounters {
            refault_bytes: refault_mib * MIB,
            oom_kills,
            ..ContainerCounters::default()
        };
        let mut load = load(&[counters], 9);
        load.containers[0].memory_limit_bytes = Some(100 * MIB);
        load.containers[0].memory_bytes = 100 * MIB;
        load.containers[0].unreclaimable_bytes = unreclaimable_mib * MIB;
        load
    };
    expect(&at_limit(85, 1, 0), "", "");
    expect(
        &at_limit(92, 0, 0),
        "Unknown",
        "92 % of its memory limit of 100 MiB",
    );
    expect(&at_limit(98, 0, 0), "Cause", "98 %");
    expect(
        &at_limit(60, 900, 0),
        "Cause",
        "reads 30 MiB a second again",
    );
    let mut in_full_pod = at_limit(10, 900, 0);
    in_full_pod.containers[0].memory_bytes = 70 * MIB;
    expect(&in_full_pod, "", "");
    in_full_pod.containers[0].pod_memory_percent = 99;
    expect(&in_full_pod, "Cause", "at its memory limit");
    expect(
        &at_limit(10, 0, 2),
        "Cause",
        "has killed 2 of its processes",
    );
}

#[test]
fn a_disk_counts_only_for_a_container_that_uses_it() {
    let with_disk = |writes, (operations, wait_ms, busy_ms)| {
        let counters = ContainerCounters {
            writes,
            ..ContainerCounters::default()
        };
        let mut load = load(&[counters], 9);
        load.disks.push(DiskLoad {
            device: "sdb".into(),
            volumes: vec!["data".into()],
            intervals: intervals(&[DiskCounters {
                operations,
                wait_ms,
                busy_ms,
            }]),
        });
        load
    };
    let slow = (100, 20_000, 20_000);
    let fast = (90_000, 28_000, 28_000);
    expect(
        &with_disk(100, slow),
        "Cause",
        "its volume data: an operation takes 200 ms",
    );
    expect(&with_disk(0, slow), "", "");
    let mut uncounted = with_disk(0, slow);
    uncounted.containers[0].intervals[0]
        .counters
        .process_written_bytes = MIB;
    expect(&uncounted, "Cause", "its volume data");
    expect(&with_disk(90_000, fast), "", "");
    expect(&with_disk(200, (200, 6000, 6000)), "Cause", "takes 30 ms");
    expect(&with_disk(900, (900, 9000, 9000)), "", "");
    expect(&with_disk(500, (2000, 200_000, 2500)), "", "");
    for (writes, per_second, verdict) in [
        (25, 5, "Cause"),
        (2900, 100, "Cause"),
        (900, 100, ""),
        (90_000, 5, ""),
    ] {
        let mut load = with_disk(writes, fast);
        load.containers[0].io_limits.push(IoLimit {
            device: "sdb".into(),
            kind: IoLimitKind::Writes,
            per_second,
        });
        expect(
            &load,
            verdict,
            if verdict.is_empty() {
                ""
            } else {
                "writes a second"
            },
        );
    }
    let mut stuck = with_disk(0, (0, 0, 0));
    stuck.containers[0].blocked_percent = 100;
    expect(&stuck, "Unknown", "completes no I/O");
    stuck.containers[0].intervals[0]
        .counters
        .process_written_bytes = MIB;
    expect(&stuck, "Unknown", "while its disks are idle");
    stuck.node[0].counters.busy_us = stuck.node[0].counters.capacity_us;
    stuck.containers[0].intervals[0].counters.unwatched_cpu_us = 3_000_000;
    expect(&stuck, "Unknown", "while its disks are idle");
    stuck.containers[0].intervals[0].counters.unwatched_cpu_us = 0;
    stuck.disks[0].intervals[0].counters = DiskCounters {
        operations: 100_000,
        busy_ms: 28_000,
        ..DiskCounters::default()
    };
    expect(&stuck, "", "");
}

/// A node on which `batch/encoder` takes the CPUs from `default/web-1`.
pub(crate) fn crowded_node() -> NodeLoad {
    let pod = |namespace: &str, name: &str, per_second| PodRates {
        namespace: namespace.into(),
        name: name.into(),
        per_second,
        unreclaimable_bytes: 0,
    };
    NodeLoad {
        pods: vec![
            pod("default", "web-1", waiting(100, 700)),
            pod("batch", "encoder", waiting(1800, 100)),
        ],
        disks: Vec::new(),
        node: load(&[], 100).node,
    }
}

#[test]
fn a_node_is_overloaded_if_a_pod_waits() {
    let mut node = crowded_node();
    let finding = neighbours::judge_node("n", &node).expect("a finding");
    assert!(
        finding
            .message
            .ends_with("holds up 1 pod; the pod batch/encoder uses 1.8 CPUs")
    );
    node.pods.remove(0);
    assert!(neighbours::judge_node("n", &node).is_none());
}

#[test]
fn data_that_mostly_waits_for_the_network_is_a_guess() {
    let mut load = load(&[], 9);
    load.sending_percent = 30;
    expect(&load, "", "");
    load.sending_percent = 90;
    expect(&load, "Guess", "waits for the network");
}
