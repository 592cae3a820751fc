//! Injects a scenario's faults (crashes, partitions, disk faults, membership changes) into the
//! simulated cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use simulated_raft::simulation::{Crash, DiskBehavior, DiskDamage, NetworkBehavior};
use simulated_raft::{ClusterError, MemberRole, Revision, Store};
use tokio::task::JoinSet;

use crate::clients::response_unless_stopped_or_timed_out;
use crate::cluster::{FirstStart, SimulatedCluster, SimulatedMaster, increment};
use crate::scenario::{Fault, Target};

/// The time between two attempts to remove a member.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long an election may take.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Attempts to remove a member.
const ATTEMPTS_MAX: usize = 40;

/// How long after its stop a master may still be admitted to the cluster, because of delayed
/// messages.
const LATE_JOIN_DELAY_MAX: Duration = Duration::from_secs(15);

/// Tasks for the delayed parts of faults, for example restarts.
pub(crate) type DelayedTasks = JoinSet<()>;

/// Injects a fault. Its later consequences are added to `pending`.
pub(crate) fn inject(cluster: &Arc<SimulatedCluster>, fault: &Fault, pending: &mut DelayedTasks) {
    cluster.trace("fault", fault);
    let network = cluster.simulation.network();
    match fault {
        Fault::Kill(target, downtime) => {
            crash(cluster, *target, Crash::ProcessKill, *downtime, pending);
        }
        Fault::PowerLoss(target, downtime) => {
            crash(cluster, *target, Crash::PowerLoss, *downtime, pending);
        }
        Fault::PowerLossOfAll(downtime) => {
            for (master, times) in cluster.unremoved_masters().into_iter().zip(1..) {
                cluster.crash(&master, Crash::PowerLoss);
                spawn_after(cluster, pending, *downtime * times / 2, move |cluster| {
                    cluster.start(&master, FirstStart::Join);
                });
            }
        }
        Fault::CrashVoter(after, downtime) => {
            let (cluster, after, downtime) = (Arc::clone(cluster), *after, *downtime);
            pending.spawn(async move { crash_voter(&cluster, after, downtime).await });
        }
        Fault::Restart(target) => {
            if let Some(master) = cluster.choose(*target) {
                let cluster = Arc::clone(cluster);
                pending.spawn(async move {
                    cluster.stop(&master).await;
                    cluster.start(&master, FirstStart::Join);
                });
            }
        }
        Fault::Isolate(target) => for_each_peer_of_target(cluster, *target, |one, other| {
            network.cut(one, other);
            network.cut(other, one);
        }),
        Fault::CutInbound(target) => {
            for_each_peer_of_target(cluster, *target, |one, other| network.cut(other, one));
        }
        Fault::CutOutbound(target) => {
            for_each_peer_of_target(cluster, *target, |one, other| network.cut(one, other));
        }
        Fault::CutOneWay(one, other) => {
            let members = cluster.unremoved_masters();
            let (one, other) = (
                &members[one % members.len()],
                &members[other % members.len()],
            );
            if one.name() != other.name() {
                network.cut(one.name(), other.name());
            }
        }
        Fault::Partition(sides) => partition(cluster, *sides),
        Fault::HealPartitions => network.heal(),
        Fault::DegradeNetwork {
            lost_permille,
            late_permille,
            duplicated_permille,
        } => network.set_behavior(NetworkBehavior {
            lost_permille: *lost_permille,
            late_permille: *late_permille,
            duplicated_permille: *duplicated_permille,
            ..NetworkBehavior::default()
        }),
        Fault::RestoreNetwork => network.set_behavior(NetworkBehavior::default()),
        Fault::SlowDisk(target, slow_permille) => {
            if let Some(master) = cluster.choose(*target) {
                master.machine.disk().set_behavior(DiskBehavior {
                    slow_permille: *slow_permille,
                    ..DiskBehavior::default()
                });
            }
        }
        Fault::FreezeDisk(target, time) => {
            if let Some(master) = cluster.choose(*target) {
                master.machine.disk().set_behavior(DiskBehavior {
                    frozen: true,
                    ..DiskBehavior::default()
                });
                spawn_after(cluster, pending, *time, move |_| {
                    master.machine.disk().set_behavior(DiskBehavior::default());
                });
            }
        }
        Fault::FailDisk(target, time) => {
            if let Some(master) = cluster.choose(*target) {
                master.machine.disk().set_behavior(DiskBehavior {
                    failing: true,
                    ..DiskBehavior::default()
                });
                spawn_after(cluster, pending, *time, move |cluster| {
                    cluster.crash(&master, Crash::ProcessKill);
                    master.machine.disk().set_behavior(DiskBehavior::default());
                    cluster.start(&master, FirstStart::Join);
                });
            }
        }
        Fault::FillDisk(target, time) => {
            if let Some(master) = cluster.choose(*target) {
                master.machine.disk().set_behavior(DiskBehavior {
                    full: true,
                    ..DiskBehavior::default()
                });
                spawn_after(cluster, pending, *time, move |_| {
                    master.machine.disk().set_behavior(DiskBehavior::default());
                });
            }
        }
        Fault::DamageDisk(target, damage, age) => {
            if let Some(master) = cluster.choose(*target) {
                let (cluster, damage, age) = (Arc::clone(cluster), *damage, *age);
                pending.spawn(async move {
                    if let Err(error) = damage_disk(&cluster, &master, damage, age).await {
                        cluster
                            .invariants
                            .fail(format!("cannot damage a disk: {error}"));
                    }
                });
            }
        }
        Fault::SkewClock(target, skew_ms) => {
            if let Some(master) = cluster.choose(*target) {
                master.machine.set_clock_skew(*skew_ms);
            }
        }
        Fault::Join => {
            if let Some(master) = cluster.add_master() {
                increment(&cluster.counts.joined);
                cluster.start(&master, FirstStart::Join);
            }
        }
        Fault::Remove(target) => {
            if let Some(master) = cluster.choose(*target) {
                let cluster = Arc::clone(cluster);
                pending.spawn(async move { remove(&cluster, &master).await });
            }
        }
        Fault::Replace(target) => {
            if let Some(master) = cluster.choose(*target) {
                let cluster = Arc::clone(cluster);
                pending.spawn(async move { replace(&cluster, &master).await });
            }
        }
        Fault::Compact(ago) => compact(cluster, *ago, pending),
    }
}

fn crash(
    cluster: &Arc<SimulatedCluster>,
    target: Target,
    crash: Crash,
    downtime: Duration,
    pending: &mut DelayedTasks,
) {
    if let Some(master) = cluster.choose(target) {
        cluster.crash(&master, crash);
        spawn_after(cluster, pending, downtime, move |cluster| {
            cluster.start(&master, FirstStart::Join);
        });
    }
}

/// Kills the leader, then kills the first master that votes for a candidate, and isolates that
/// candidate. The remaining masters have to elect again. The voter crashes `after` its vote, and
/// restarts `downtime` later.
async fn crash_voter(cluster: &Arc<SimulatedCluster>, after: Duration, downtime: Duration) {
    let Some(leader) = cluster.choose(Target::Leader) else {
        return;
    };
    let mut votes = cluster.invariants.votes();
    cluster.crash(&leader, Crash::ProcessKill);
    let named = |id: u64| {
        cluster
            .unremoved_masters()
            .into_iter()
            .find(|master| master.id() == Some(id))
    };
    let granted = async {
        while let Some(vote) = votes.recv().await {
            let voter = cluster
                .unremoved_masters()
                .into_iter()
                .find(|master| master.name() == vote.voter);
            if let (Some(voter), Some(candidate)) = (voter, named(vote.candidate))
                && voter.name() != candidate.name()
            {
                return Some((voter, candidate));
            }
        }
        None
    };
    let granted = tokio::time::timeout(ELECTION_TIMEOUT, granted).await;
    if let Ok(Some((voter, candidate))) = granted {
        // The candidate receives the vote first.
        tokio::time::sleep(after).await;
        cluster.crash(&voter, Crash::PowerLoss);
        for_each_peer(cluster, &candidate, |one, other| {
            cluster.simulation.network().cut(one, other);
            cluster.simulation.network().cut(other, one);
        });
        tokio::time::sleep(downtime).await;
        cluster.start(&voter, FirstStart::Join);
    }
    cluster.start(&leader, FirstStart::Join);
}

fn spawn_after(
    cluster: &Arc<SimulatedCluster>,
    pending: &mut DelayedTasks,
    pause: Duration,
    then: impl FnOnce(&Arc<SimulatedCluster>) + Send + 'static,
) {
    let cluster = Arc::clone(cluster);
    pending.spawn(async move {
        tokio::time::sleep(pause).await;
        then(&cluster);
    });
}

/// Calls `cut` with the target and each other member.
fn for_each_peer_of_target(cluster: &SimulatedCluster, target: Target, cut: impl Fn(&str, &str)) {
    if let Some(one) = cluster.choose(target) {
        for_each_peer(cluster, &one, cut);
    }
}

/// Calls `cut` with a master and each other member.
fn for_each_peer(cluster: &SimulatedCluster, one: &SimulatedMaster, cut: impl Fn(&str, &str)) {
    for other in cluster.unremoved_masters() {
        if other.name() != one.name() {
            cut(one.name(), other.name());
        }
    }
}

/// Splits the members into two groups. Bit `n` of `sides` is the group of member `n`.
fn partition(cluster: &SimulatedCluster, sides: u64) {
    let members = cluster.unremoved_masters();
    let side = |number: usize| sides >> number & 1;
    for (number, one) in members.iter().enumerate() {
        for (other_number, other) in members.iter().enumerate() {
            if side(number) != side(other_number) {
                cluster.simulation.network().cut(one.name(), other.name());
            }
        }
    }
}

/// Removes a master from the cluster permanently.
async fn remove(cluster: &Arc<SimulatedCluster>, master: &Arc<SimulatedMaster>) {
    let Some(id) = master.id() else {
        return;
    };
    if cluster.unremoved_masters().len() < 2 || !cluster.try_begin_membership_change() {
        return;
    }
    match remove_member(cluster, id, master.name(), OnRefusal::GiveUp).await {
        RemovalOutcome::Removed => {
            increment(&cluster.counts.removed);
            cluster.trace(master.name(), &"is removed");
            cluster.stop_permanently(master);
            // If the master was still joining, a delayed request may have added it again.
            tokio::time::sleep(LATE_JOIN_DELAY_MAX).await;
            if remove_member(cluster, id, master.name(), OnRefusal::Retry).await
                == RemovalOutcome::Removed
            {
                cluster.end_membership_change();
            }
        }
        RemovalOutcome::Refused => cluster.end_membership_change(),
        // The removal may still happen, so no other member may be removed in this run.
        RemovalOutcome::Unknown => {}
    }
}

/// Whether the cluster can lose a master: it has three voters or more, and all members work.
async fn is_redundant(master: &SimulatedMaster) -> bool {
    let Some(running) = master.running() else {
        return false;
    };
    let members = response_unless_stopped_or_timed_out(&running, running.store.members()).await;
    let members = members.and_then(Result::ok).unwrap_or_default();
    members
        .iter()
        .filter(|m| m.role == MemberRole::Voter)
        .count()
        >= 3
        && members.iter().all(|m| m.healthy && m.problem.is_none())
}

/// Damages the disk of one master at a time. Nothing but a start helps it.
async fn damage_disk(
    cluster: &Arc<SimulatedCluster>,
    master: &Arc<SimulatedMaster>,
    damage: DiskDamage,
    age: Duration,
) -> std::io::Result<()> {
    if !is_redundant(master).await || !cluster.try_begin_membership_change() {
        return Ok(());
    }
    let (earlier, id) = (master.machine.copy_disk()?, master.id());
    tokio::time::sleep(age).await;
    if !is_redundant(master).await {
        cluster.end_membership_change();
        return Ok(());
    }
    increment(&cluster.counts.damaged);
    cluster.crash(master, Crash::PowerLoss);
    master.expect_repair();
    master.machine.damage_disk(damage, &earlier)?;
    cluster.start(master, FirstStart::Join);
    for _ in 0..ATTEMPTS_MAX {
        tokio::time::sleep(RETRY_INTERVAL).await;
        if master.id() != id && is_redundant(master).await {
            cluster.end_membership_change();
            break;
        }
    }
    Ok(())
}

/// Replaces a master whose machine and disk are lost by a new one with the same address.
async fn replace(cluster: &Arc<SimulatedCluster>, master: &Arc<SimulatedMaster>) {
    // Only one master is replaced, and only if the others have a quorum.
    let Some(id) = master.id() else {
        return;
    };
    if !is_redundant(master).await || cluster.counts.replaced.load(Ordering::Relaxed) > 0 {
        return;
    }
    if !cluster.try_begin_membership_change() {
        return;
    }
    increment(&cluster.counts.replaced);
    cluster.crash(master, Crash::PowerLoss);
    if master.is_started() {
        return;
    }
    cluster.replace_disk(master);
    if remove_member(cluster, id, master.name(), OnRefusal::Retry).await == RemovalOutcome::Removed
    {
        cluster.start(master, FirstStart::Join);
        cluster.end_membership_change();
    } else {
        cluster.invariants.fail(format!(
            "{} is not removed after the loss of its disk",
            master.name()
        ));
    }
}

/// What follows a refused request to remove a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnRefusal {
    Retry,
    GiveUp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RemovalOutcome {
    Removed,
    Refused,
    Unknown,
}

/// Requests the removal of a member, trying one master after another.
async fn remove_member(
    cluster: &Arc<SimulatedCluster>,
    id: u64,
    name: &str,
    on_refusal: OnRefusal,
) -> RemovalOutcome {
    let mut unknown = false;
    for number in 0..ATTEMPTS_MAX {
        if let Some(running) = cluster.choose_running(Target::Any(number))
            && running.name() != name
        {
            match response_unless_stopped_or_timed_out(&running, running.store.remove_member(id))
                .await
            {
                Some(Ok(()) | Err(ClusterError::NotFound { .. })) => {
                    return RemovalOutcome::Removed;
                }
                Some(Err(ClusterError::Refused { reason })) => {
                    cluster.trace(name, &("is not removed", &reason));
                    if !unknown && on_refusal == OnRefusal::GiveUp {
                        return RemovalOutcome::Refused;
                    }
                }
                Some(Err(ClusterError::Store(error))) => {
                    cluster.trace(name, &("is not removed yet", error.to_string()));
                    unknown = true;
                }
                None => unknown = true,
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    RemovalOutcome::Unknown
}

/// Compacts the history at a running master. `revisions_kept` also serves as the arbitrary number
/// that chooses the master.
fn compact(cluster: &Arc<SimulatedCluster>, revisions_kept: u64, pending: &mut DelayedTasks) {
    let Some(running) = cluster.choose_running(Target::Any(revisions_kept as usize)) else {
        return;
    };
    let to = running
        .store
        .applied_revision()
        .0
        .saturating_sub(revisions_kept);
    let cluster = Arc::clone(cluster);
    pending.spawn(async move {
        if let Some(Ok(())) =
            response_unless_stopped_or_timed_out(&running, running.store.compact(Revision(to)))
                .await
        {
            increment(&cluster.counts.compactions);
        }
    });
}
