//! Tests when masters repair their stores. The faults are scripted, because those of a seed change
//! with the code. All sleeps are in simulated time.

use simulated_raft::simulation::DiskDamage;

use super::*;
use crate::cluster::RunningMaster;
use crate::scenario::Target;

/// Enough for joins, elections and repairs, and for a crashed master to count as unhealthy.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Three voters, and their leader.
async fn three_voters(directory: &Path) -> (Arc<SimulatedCluster>, RunningMaster) {
    let cluster = new_cluster(1, directory, false);
    form_cluster(3, &cluster).await.expect("a cluster");
    tokio::time::sleep(SETTLE_TIME).await;
    let leader = cluster.choose_running(Target::Leader).expect("a leader");
    (cluster, leader)
}

/// Returns the name of the new leader.
async fn transfer_leadership(cluster: &SimulatedCluster, from: &RunningMaster) -> String {
    let transfer = from.store.transfer_leadership();
    from.machine.run_surviving_crashes(transfer).await;
    tokio::time::sleep(SETTLE_TIME).await;
    let leader = cluster.choose(Target::Leader).expect("a leader");
    leader.name().to_owned()
}

/// The old leader saves two votes of the new term in a row. During the second, its log has that
/// term, Raft still reports it as the leader, and the others have applied an entry that it lacks.
#[test]
fn a_deposed_leader_with_a_slow_disk_keeps_its_store() {
    let (directory, runtime) = new_directory_and_runtime();
    runtime.block_on(async {
        let (cluster, old) = three_voters(directory.path()).await;
        let latency = Duration::from_secs(2);
        old.machine.disk().set_behavior(DiskBehavior {
            sync_latency: latency..=latency,
            ..DiskBehavior::default()
        });
        assert_ne!(transfer_leadership(&cluster, &old).await, old.name());
        assert_eq!(old.store.failure(), None);
    });
}

#[test]
fn a_damaged_member_finds_a_leader_that_has_joined_while_it_was_away() {
    let (directory, runtime) = new_directory_and_runtime();
    runtime.block_on(async {
        let (cluster, old) = three_voters(directory.path()).await;
        let mut followers = cluster.masters();
        followers.retain(|master| master.name() != old.name());
        let (damaged, other) = (&followers[0], &followers[1]);
        let (id, machine) = (damaged.id(), &damaged.machine);
        cluster.crash(damaged, Crash::PowerLoss);
        damaged.expect_repair();
        let copy = machine.copy_disk().expect("a copy");
        let destroyed = machine.damage_disk(DiskDamage::DestroyDatabase, &copy);
        destroyed.expect("the files are removed");
        for _ in 0..2 {
            cluster.start(&cluster.add_master().expect("a master"), FirstStart::Join);
        }
        tokio::time::sleep(SETTLE_TIME).await;
        // Only the new masters remain as successors.
        cluster.crash(other, Crash::ProcessKill);
        tokio::time::sleep(SETTLE_TIME).await;
        assert_ne!(transfer_leadership(&cluster, &old).await, old.name());
        cluster.start(other, FirstStart::Join);
        cluster.start(damaged, FirstStart::Join);
        tokio::time::sleep(SETTLE_TIME).await;
        assert_ne!(damaged.id(), id);
    });
}
