//! Tests in the simulation how long writes fail after a network fault of the leader. The time is
//! simulated, so a busy machine does not affect the result.

use bytes::Bytes;
use parking_lot::Mutex;
use simulated_raft::{Op, Store, Txn};

use super::*;
use crate::clients::response_unless_stopped_or_timed_out;
use crate::cluster::SimulatedMaster;
use crate::scenario::{Fault, Target};

/// The time between two writes at a master. Writes do not wait for earlier ones, so all queues to
/// the leader are full when the fault happens.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the fault lasts.
const FAULT_TIME: Duration = Duration::from_secs(3);
const FAULTS: [Fault; 3] = [
    Fault::Isolate(Target::Leader),
    Fault::CutOutbound(Target::Leader),
    Fault::CutInbound(Target::Leader),
];
/// The longest allowed time without writes.
const GAP_MAX: Duration = Duration::from_millis(800);

/// The times of successful writes.
type WriteTimes = Arc<Mutex<Vec<Duration>>>;

#[test]
fn other_masters_accept_writes_soon_after_the_leaders_network_fails() {
    for fault in FAULTS {
        for (seed, stalls) in [(1, 0), (2, 0), (3, 2)] {
            let (directory, runtime) = new_directory_and_runtime();
            let gaps = longest_write_gaps(seed, directory.path(), stalls, &fault);
            for (name, gap) in runtime.block_on(gaps) {
                assert!(gap < GAP_MAX, "{fault:?}, seed {seed}: {gap:?} at {name}");
            }
        }
    }
}

#[test]
fn a_cluster_whose_disks_need_a_second_keeps_a_leader_and_writes() {
    let (directory, runtime) = new_directory_and_runtime();
    runtime.block_on(async {
        let cluster = new_cluster(1, directory.path(), false);
        form_cluster(3, &cluster).await.expect("a cluster");
        tokio::time::sleep(Duration::from_secs(2)).await;
        let second = Duration::from_secs(1);
        for master in cluster.masters() {
            cluster.crash(&master, Crash::PowerLoss);
            master.machine.disk().set_behavior(DiskBehavior {
                sync_latency: second..=second,
                ..DiskBehavior::default()
            });
            cluster.start(&master, FirstStart::Join);
        }
        tokio::time::sleep(second * 60).await;
        let leader = cluster.choose_running(Target::Leader).expect("a leader");
        let leaders = cluster.invariants.leader_count();
        for number in 0..20 {
            let txn = put(format!("{number}"));
            let written =
                response_unless_stopped_or_timed_out(&leader, leader.store.txn(txn)).await;
            assert!(matches!(written, Some(Ok(_))), "{written:?}");
        }
        assert_eq!(cluster.invariants.leader_count(), leaders);
    });
}

#[test]
fn a_cluster_with_slow_links_keeps_a_leader_and_serves_also_after_its_loss() {
    for one_way_ms in [50, 150, 400] {
        let (directory, runtime) = new_directory_and_runtime();
        runtime.block_on(async {
            let cluster = new_cluster(1, directory.path(), false);
            form_cluster(3, &cluster).await.expect("a cluster");
            tokio::time::sleep(Duration::from_secs(2)).await;
            let delay = Duration::from_millis(one_way_ms);
            cluster.simulation.network().set_behavior(NetworkBehavior {
                delay: delay..=delay * 11 / 10,
                ..NetworkBehavior::default()
            });
            // The first phase is longer than the time for which a delay is remembered.
            for seconds in [70, 5] {
                tokio::time::sleep(Duration::from_secs(20)).await;
                let leaders = cluster.invariants.leader_count();
                let end = cluster.simulation.elapsed() + Duration::from_secs(seconds);
                while cluster.simulation.elapsed() < end {
                    for master in cluster.masters().iter().filter_map(|m| m.running()) {
                        let written = master.store.txn(put("key".to_owned())).await;
                        assert!(written.is_ok(), "{delay:?}: {written:?}");
                        let read = master.store.read_index().await;
                        assert!(read.is_ok(), "{delay:?}: {read:?}");
                    }
                    tokio::time::sleep(Duration::from_secs(3)).await;
                }
                assert_eq!(cluster.invariants.leader_count(), leaders, "{delay:?}");
                let leader = cluster.choose(Target::Leader).expect("a leader");
                cluster.crash(&leader, Crash::PowerLoss);
            }
        });
    }
}

fn put(key: String) -> Txn {
    let op = Op::Put {
        key: Bytes::from(key),
        value: Bytes::from_static(b"v"),
        ttl: None,
    };
    Txn {
        preconditions: Vec::new(),
        ops: vec![op],
    }
}

/// Makes messages arrive late for a moment, as TCP delivers them after a partition.
async fn stall_network(cluster: &SimulatedCluster) {
    let (network, delay) = (cluster.simulation.network(), Duration::from_millis(200));
    network.set_behavior(NetworkBehavior {
        delay: delay..=delay,
        ..NetworkBehavior::default()
    });
    tokio::time::sleep(Duration::from_millis(520)).await;
    network.set_behavior(NetworkBehavior::default());
}

/// The longest times without a write at each of the other masters, for a fault that comes after so
/// many stalls of the network.
async fn longest_write_gaps(
    seed: u64,
    directory: &Path,
    stalls: u32,
    fault: &Fault,
) -> Vec<(String, Duration)> {
    let cluster = new_cluster(seed, directory, false);
    form_cluster(3, &cluster).await.expect("a cluster");
    for _ in 0..stalls {
        stall_network(&cluster).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    let others = loop {
        if let Some(leader) = cluster.choose(Target::Leader) {
            let mut others = cluster.masters();
            others.retain(|master| master.name() != leader.name());
            break others;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let mut writers = JoinSet::new();
    let mut written: Vec<WriteTimes> = Vec::new();
    for master in &others {
        let write_times = Arc::default();
        written.push(Arc::clone(&write_times));
        writers.spawn(write_continuously(
            Arc::clone(&cluster),
            Arc::clone(master),
            write_times,
        ));
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    let from = cluster.simulation.elapsed();
    // `DelayedTasks` collects the later parts of a fault, such as a restart.
    faults::inject(&cluster, fault, &mut DelayedTasks::new());
    tokio::time::sleep(FAULT_TIME).await;
    writers.shutdown().await;
    let end = cluster.simulation.elapsed();
    let longest = |written: &Mutex<Vec<Duration>>| {
        let written = written.lock();
        let times = written.iter().copied().filter(|at| *at > from).chain([end]);
        let longest = times.scan(from, |last, at| Some(at - std::mem::replace(last, at)));
        longest.max().unwrap_or_default()
    };
    let gaps = others.iter().zip(&written);
    gaps.map(|(master, written)| (master.name().to_owned(), longest(written)))
        .collect()
}

/// Writes at a master, and records the times of successful writes.
async fn write_continuously(
    cluster: Arc<SimulatedCluster>,
    master: Arc<SimulatedMaster>,
    write_times: WriteTimes,
) {
    let mut writes = JoinSet::new();
    loop {
        let txn = put(format!("{} {}", master.name(), writes.len()));
        let running = master.running().expect("the master runs during the test");
        let (cluster, write_times) = (Arc::clone(&cluster), Arc::clone(&write_times));
        writes.spawn(async move {
            if let Some(Ok(_)) =
                response_unless_stopped_or_timed_out(&running, running.store.txn(txn)).await
            {
                write_times.lock().push(cluster.simulation.elapsed());
            }
        });
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}
