//! Decides which masters are listed as endpoints of the Service `kubernetes`, from their Leases and their last Raft contact with the
//! leader. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// A master that has not responded to the leader for this long is removed from the endpoints. Shorter pauses are tolerated.
pub const MASTER_UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// The Lease of a master.
#[derive(Clone, Debug)]
pub(super) struct RegisteredMaster {
    /// The Lease's name.
    pub(super) lease: String,
    /// Its member id; `None` in a cluster with one master.
    pub(super) member: Option<u64>,
    /// The address of its API server.
    pub(super) address: SocketAddr,
}

/// The leader's contact with the members.
#[derive(Clone, Debug)]
pub(super) struct LeaderView {
    /// For each member, the time since its last response; `None` while this is unknown.
    pub(super) contacts: Option<BTreeMap<u64, Option<Duration>>>,
    /// The time since this master became the leader.
    pub(super) leading_for: Duration,
}

/// The addresses to publish and the Leases to delete.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MastersPlan {
    /// The addresses to publish.
    pub(super) reachable: BTreeSet<SocketAddr>,
    /// The Leases of masters that have left the Raft cluster.
    pub(super) stale_leases: BTreeSet<String>,
}

/// Selects the masters to publish. If none is reachable, the published ones stay.
pub(super) fn plan_masters(
    registered: &[RegisteredMaster],
    view: &LeaderView,
    listed: &BTreeSet<SocketAddr>,
) -> MastersPlan {
    let mut plan = MastersPlan::default();
    for master in registered {
        let is_reachable = match (&view.contacts, master.member) {
            (Some(contacts), Some(id)) => match contacts.get(&id) {
                None => {
                    plan.stale_leases.insert(master.lease.clone());
                    false
                }
                Some(Some(ago)) => *ago < MASTER_UNREACHABLE_AFTER,
                // A new leader keeps the published masters until they have had time to respond.
                Some(None) => {
                    view.leading_for < MASTER_UNREACHABLE_AFTER && listed.contains(&master.address)
                }
            },
            // Without contact information no master is removed.
            _ => true,
        };
        if is_reachable {
            plan.reachable.insert(master.address);
        }
    }
    if plan.reachable.is_empty() {
        plan.reachable.clone_from(listed);
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, n], 6443))
    }

    fn masters(ids: &[u8]) -> Vec<RegisteredMaster> {
        let master = |n: &u8| RegisteredMaster {
            lease: format!("apiserver-{n}"),
            member: Some(u64::from(*n)),
            address: address(*n),
        };
        ids.iter().map(master).collect()
    }

    fn set(ids: &[u8]) -> BTreeSet<SocketAddr> {
        ids.iter().map(|n| address(*n)).collect()
    }

    fn view(contacts: &[(u64, Option<u64>)], leading_s: u64) -> LeaderView {
        let contact = |(id, ago): &(u64, Option<u64>)| (*id, ago.map(Duration::from_millis));
        LeaderView {
            contacts: Some(contacts.iter().map(contact).collect()),
            leading_for: Duration::from_secs(leading_s),
        }
    }

    #[test]
    fn silent_masters_are_removed_and_paused_ones_stay() {
        let all = masters(&[1, 2, 3]);
        let last_contact = |ms| view(&[(1, Some(0)), (2, Some(100)), (3, Some(ms))], 60);
        assert_eq!(
            plan_masters(&all, &last_contact(4_900), &set(&[1, 2, 3])).reachable,
            set(&[1, 2, 3])
        );
        assert_eq!(
            plan_masters(&all, &last_contact(5_100), &set(&[1, 2, 3])).reachable,
            set(&[1, 2])
        );
        assert_eq!(
            plan_masters(&all, &last_contact(10), &set(&[1, 2])).reachable,
            set(&[1, 2, 3]),
            "a master that responds again is published again"
        );
    }

    #[test]
    fn a_new_leader_keeps_the_published_masters_until_they_could_answer() {
        let all = masters(&[1, 2, 3]);
        let unheard = |s| view(&[(1, Some(0)), (2, None), (3, None)], s);
        assert_eq!(
            plan_masters(&all, &unheard(1), &set(&[1, 2])).reachable,
            set(&[1, 2])
        );
        assert_eq!(
            plan_masters(&all, &unheard(6), &set(&[1, 2])).reachable,
            set(&[1])
        );
    }

    #[test]
    fn leases_of_removed_members_are_deleted_and_the_endpoints_are_never_empty() {
        let plan = plan_masters(&masters(&[1, 9]), &view(&[(1, Some(0))], 60), &set(&[1, 9]));
        assert_eq!(plan.reachable, set(&[1]));
        assert_eq!(plan.stale_leases, ["apiserver-9".to_owned()].into());
        let none = plan_masters(&[], &view(&[(1, Some(0))], 60), &set(&[1]));
        assert_eq!(none.reachable, set(&[1]));
        let unknown = LeaderView {
            contacts: None,
            leading_for: Duration::ZERO,
        };
        assert_eq!(
            plan_masters(&masters(&[1, 2]), &unknown, &set(&[])).reachable,
            set(&[1, 2])
        );
    }
}
