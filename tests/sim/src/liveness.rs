//! Checks liveness at the end of a simulation run: after the faults, all members serve, have the
//! same state, and report the right membership and number of voters, and all watchers are up to
//! date.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use simulated_raft::{MemberRole, Op, Range, Store};

use crate::clients::{Client, ClientHistory, response_unless_stopped_or_timed_out};
use crate::cluster::{RunningMaster, SimulatedCluster};
use crate::invariants::Violation;
use crate::invariants::states_are_equal::AppliedStates;
use crate::invariants::watches_have_no_gaps::WatchPosition;
use crate::scenario::Scenario;

/// How long the cluster may take to become healthy.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of voters in a cluster.
const VOTERS_MAX: usize = 5;
/// The time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until the cluster is healthy.
pub(crate) async fn check(
    seed: u64,
    scenario: &Scenario,
    cluster: &Arc<SimulatedCluster>,
    history: &Arc<ClientHistory>,
    positions: &[Arc<Mutex<WatchPosition>>],
) -> Result<(), Violation> {
    // 999 is the client's number, for its name and its random seed.
    let mut probe = Client::new(
        999,
        seed,
        scenario,
        Arc::clone(cluster),
        Arc::clone(history),
    );
    let mut problem = "no check has ended".to_owned();
    let healthy = async {
        let mut probed = BTreeSet::new();
        loop {
            match check_once(cluster, &mut probe, &mut probed, positions).await {
                Ok(()) => return,
                Err(reason) => problem = reason,
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(RECOVERY_TIMEOUT, healthy)
        .await
        .is_err()
    {
        return Err(format!(
            "{RECOVERY_TIMEOUT:?} after the last fault {problem}"
        ));
    }
    cluster.trace("all", &"healthy");
    Ok(())
}

/// Checks the cluster once, and returns the first problem.
async fn check_once(
    cluster: &Arc<SimulatedCluster>,
    probe: &mut Client,
    probed: &mut BTreeSet<String>,
    positions: &[Arc<Mutex<WatchPosition>>],
) -> Result<(), String> {
    let masters = cluster.unremoved_masters();
    let mut running: Vec<RunningMaster> = Vec::new();
    for master in &masters {
        running.push(
            master
                .running()
                .ok_or_else(|| format!("{} is not running", master.name()))?,
        );
    }
    for running in &running {
        let name = running.name();
        if probed.contains(name) {
            continue;
        }
        let op = Op::Put {
            key: Bytes::from(format!("probe {name}")),
            value: probe.history.unique_value(),
            ttl: None,
        };
        if !probe.write(running, Vec::new(), vec![op]).await {
            return Err(format!("{name} does not write"));
        }
        if !probe.list(running).await {
            return Err(format!("{name} does not read"));
        }
        probed.insert(name.to_owned());
    }
    check_members(cluster, &running).await?;
    check_states(cluster, &running)?;
    let newest = cluster
        .invariants
        .with_applied_states(AppliedStates::newest_revision);
    match positions
        .iter()
        .position(|position| position.lock().revision() < newest)
    {
        Some(slow) => Err(format!("watcher w{slow} has not seen revision {newest}")),
        None => Ok(()),
    }
}

async fn check_members(
    cluster: &SimulatedCluster,
    running: &[RunningMaster],
) -> Result<(), String> {
    let queried = &running[0];
    let Some(Ok(members)) =
        response_unless_stopped_or_timed_out(queried, queried.store.members()).await
    else {
        return Err(format!(
            "{} does not list the members",
            queried.machine.name()
        ));
    };
    let ids: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
    let expected: BTreeSet<u64> = running
        .iter()
        .map(|running| running.store.node_id())
        .collect();
    if ids != expected {
        return Err(format!("the members are {members:?}"));
    }
    // Clocks are never set right: the store has to work without that.
    if let Some(unhealthy) = members.iter().find(|member| {
        !member.healthy
            || !matches!(
                member.problem,
                None | Some(simulated_raft::MemberProblem::ClockSkew)
            )
    }) {
        return Err(format!("{unhealthy:?} is not healthy"));
    }
    if let Some(refusal) = running
        .iter()
        .find_map(|running| running.store.growth_refusal())
    {
        return Err(refusal);
    }
    let voters = members
        .iter()
        .filter(|member| member.role == MemberRole::Voter);
    let (voters, largest_odd_count) = (voters.count(), (members.len() - 1) / 2 * 2 + 1);
    if voters != largest_odd_count.min(VOTERS_MAX) {
        return Err(format!("{voters} of {} members vote", members.len()));
    }
    let leaders = cluster
        .unremoved_masters()
        .iter()
        .filter(|master| master.is_leader())
        .count();
    if leaders != 1 {
        return Err(format!("{leaders} masters lead"));
    }
    Ok(())
}

fn check_states(cluster: &SimulatedCluster, running: &[RunningMaster]) -> Result<(), String> {
    cluster.invariants.with_applied_states(|applied| {
        let newest = applied.newest_revision();
        let expected: Vec<_> = applied.key_values_at(newest).collect();
        for RunningMaster { machine, store, .. } in running {
            // At the newest applied revision (`None`), and without a limit (0).
            let page = store
                .range(Range::all(), None, 0)
                .map_err(|error| format!("{} does not list: {error}", machine.name()))?;
            if page.revision.0 != newest {
                return Err(format!(
                    "{} is at {} of {newest}",
                    machine.name(),
                    page.revision
                ));
            }
            let kvs: Vec<_> = page
                .kvs
                .iter()
                .map(|kv| (&kv.key, kv.mod_revision.0, &kv.value))
                .collect();
            if kvs != expected {
                return Err(format!(
                    "{} holds {kvs:?} and not {expected:?}",
                    machine.name()
                ));
            }
        }
        Ok(())
    })
}
