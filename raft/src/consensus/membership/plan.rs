//! Decides the leader's changes to the Raft membership. No I/O.
//!
//! A member is *silent* while it does not respond to the leader. If it has never responded to this
//! leader, its silence is counted from the election. A new member *replaces* a silent one with the
//! same name or address: it is the same master, which has joined again with an empty data directory
//! and so with a new id.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Member;
use crate::consensus::transport::MemberReport;
use crate::limits::{
    MEMBER_UNHEALTHY_AFTER, PROMOTION_LAG_ENTRIES_MAX, VOTER_REPLACE_AFTER, VOTERS_MAX,
};

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MembershipChange {
    /// Make exactly these members the voters.
    SetVoters(BTreeSet<u64>),
    /// Transfer the leadership to this voter.
    TransferLeadership(u64),
    /// Remove this member, because another member has replaced it.
    Remove(u64),
}

/// The next change, if one is needed.
pub(super) fn plan(members: &[MemberReport]) -> Option<MembershipChange> {
    if members.iter().any(|member| member.leader && !member.voter) {
        // The leader was demoted while it led, or was elected during the change. Raft lets it
        // continue, but a leader that is not a voter must not choose the voters.
        return choose_leader(members, |_| true).map(MembershipChange::TransferLeadership);
    }
    let voters = choose_voters(members, |_| true);
    let current: BTreeSet<u64> = members.iter().filter(|m| m.voter).map(|m| m.id).collect();
    if voters != current && has_quorum(members, &voters) {
        return Some(MembershipChange::SetVoters(voters));
    }
    let replaced = members.iter().find(|member| {
        !member.voter
            && has_been_silent_for(member, MEMBER_UNHEALTHY_AFTER)
            // With enough voters, the new member stays a learner.
            && members
                .iter()
                .any(|other| other.healthy && is_same_node(other, &member.member))
    });
    replaced.map(|member| MembershipChange::Remove(member.id))
}

/// The best next leader among the voters that `eligible` accepts.
pub(super) fn choose_leader(
    members: &[MemberReport],
    eligible: impl Fn(&MemberReport) -> bool,
) -> Option<u64> {
    let others = members.iter().filter(|member| !member.leader);
    others
        .filter(|member| member.voter && member.healthy && eligible(member))
        .min_by_key(|member| member.lag.unwrap_or(u64::MAX))
        .map(|member| member.id)
}

/// Chooses the voters among the members that `remains` accepts: the largest odd number of good
/// candidates, preferring the current voters.
fn choose_voters(
    members: &[MemberReport],
    remains: impl Fn(&MemberReport) -> bool,
) -> BTreeSet<u64> {
    let ready = |member: &MemberReport| {
        member.healthy
            && member
                .lag
                .is_some_and(|lag| lag <= PROMOTION_LAG_ENTRIES_MAX)
    };
    let replaced = |old: &MemberReport| {
        has_been_silent_for(old, MEMBER_UNHEALTHY_AFTER)
            && members.iter().any(|new| {
                // The new member may have got a vote before the old one counted as silent.
                new.id != old.id && ready(new) && is_same_node(new, &old.member)
            })
    };
    // Best first: the leader, healthy voters, briefly silent voters, learners that have caught up,
    // and long-silent voters.
    let rank = |member: &MemberReport| match (member.leader, member.voter) {
        (true, _) => Some(0),
        (false, true) if member.healthy => Some(1),
        (false, true) if !has_been_silent_for(member, VOTER_REPLACE_AFTER) => Some(2),
        (false, false) => ready(member).then_some(3),
        (false, true) => Some(4),
    };
    let mut candidates: Vec<(u8, u64)> = members
        .iter()
        .filter(|member| remains(member) && !replaced(member))
        .filter_map(|member| Some((rank(member)?, member.id)))
        .collect();
    candidates.sort_unstable();
    let count = candidates.len().min(VOTERS_MAX);
    let odd = if count.is_multiple_of(2) {
        count.saturating_sub(1)
    } else {
        count
    };
    candidates.into_iter().take(odd).map(|(_, id)| id).collect()
}

/// Whether a majority of these voters is healthy.
fn has_quorum(members: &[MemberReport], voters: &BTreeSet<u64>) -> bool {
    let healthy = members
        .iter()
        .filter(|member| voters.contains(&member.id) && member.healthy)
        .count();
    healthy * 2 > voters.len()
}

/// Whether a member has not answered for at least `time`. On slow machines it stays healthy through
/// a longer silence, which then does not count.
fn has_been_silent_for(member: &MemberReport, time: Duration) -> bool {
    let silent = member.last_contact_ms.map(Duration::from_millis);
    !member.healthy && silent.is_some_and(|silent| silent >= time)
}

fn is_same_node(a: &MemberReport, b: &Member) -> bool {
    a.member.name == b.name || a.member.address == b.address
}

/// The decision on a node's request to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum JoinDecision {
    AlreadyMember,
    Refused(String),
    /// It is not yet known whether the member with the same name or address is still running.
    RetryLater(String),
    /// The node becomes a learner and replaces these learners. A voter is replaced only once the
    /// new member has caught up.
    Admit {
        replaces: BTreeSet<u64>,
    },
}

pub(super) fn decide_join(members: &[MemberReport], id: u64, member: &Member) -> JoinDecision {
    if members.iter().any(|other| other.id == id) {
        return JoinDecision::AlreadyMember;
    }
    let mut replaces = BTreeSet::new();
    for other in members.iter().filter(|other| is_same_node(other, member)) {
        if other.healthy {
            let duplicate = if other.member.name == member.name {
                format!("name {:?}", member.name)
            } else {
                format!("peer address {}", member.address)
            };
            return JoinDecision::Refused(format!(
                "the {duplicate} belongs to master {:016x}, which is running: choose a different one, or stop that master and \
                 remove it with `kontiki members remove {:016x}`",
                other.id, other.id
            ));
        }
        if !has_been_silent_for(other, MEMBER_UNHEALTHY_AFTER) {
            return JoinDecision::RetryLater(format!(
                "the leader was just elected, and has not heard from master {:016x} with the same name or address yet",
                other.id
            ));
        }
        if !other.voter {
            replaces.insert(other.id);
        }
    }
    JoinDecision::Admit { replaces }
}

/// Returns the voters after the removal of a member.
///
/// # Errors
/// Returns the reason why the member cannot be removed.
pub(super) fn voters_after_removal(
    members: &[MemberReport],
    id: u64,
) -> Result<BTreeSet<u64>, String> {
    let Some(member) = members.iter().find(|member| member.id == id) else {
        return Err(format!(
            "there is no member {id:016x}: `kontiki members` lists them"
        ));
    };
    if members.len() == 1 {
        return Err("it is the only master: removing it would destroy the cluster".to_owned());
    }
    let current: BTreeSet<u64> = members.iter().filter(|m| m.voter).map(|m| m.id).collect();
    if !member.voter {
        return Ok(current);
    }
    let voters = choose_voters(members, |other| other.id != id);
    if voters.is_empty() {
        return Err(
            "it is the only voter, and no other master has caught up: wait until `kontiki members` shows one that has"
                .to_owned(),
        );
    }
    if !has_quorum(members, &voters) {
        return Err(format!(
            "of the {} remaining voters only {} respond: the cluster would lose its quorum. Bring the others \
             back, or remove the lost ones first",
            voters.len(),
            members
                .iter()
                .filter(|m| voters.contains(&m.id) && m.healthy)
                .count()
        ));
    }
    Ok(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, voter: bool) -> MemberReport {
        MemberReport {
            id,
            member: Member::new(format!("m{id}"), format!("10.0.0.{id}:2380")),
            voter,
            leader: id == 1,
            lag: Some(0),
            last_contact_ms: Some(10),
            healthy: true,
        }
    }

    fn silent_for(mut member: MemberReport, silent: Duration) -> MemberReport {
        member.healthy = false;
        member.last_contact_ms = Some(u64::try_from(silent.as_millis()).unwrap());
        member
    }

    fn set_voters_change(ids: &[u64]) -> Option<MembershipChange> {
        Some(MembershipChange::SetVoters(ids.iter().copied().collect()))
    }

    #[test]
    fn a_second_master_does_not_vote_without_a_third() {
        assert_eq!(plan(&[member(1, true)]), None);
        assert_eq!(plan(&[member(1, true), member(2, false)]), None);
        let three = [member(1, true), member(2, false), member(3, false)];
        assert_eq!(plan(&three), set_voters_change(&[1, 2, 3]));
    }

    #[test]
    fn a_learner_that_has_not_caught_up_does_not_vote() {
        let mut behind = member(3, false);
        behind.lag = Some(PROMOTION_LAG_ENTRIES_MAX + 1);
        assert_eq!(
            plan(&[member(1, true), member(2, false), behind.clone()]),
            None
        );
        behind.lag = None;
        assert_eq!(plan(&[member(1, true), member(2, false), behind]), None);
    }

    #[test]
    fn there_are_at_most_five_voters() {
        let four: Vec<_> = (1..=4).map(|id| member(id, id <= 3)).collect();
        assert_eq!(plan(&four), None);
        let five: Vec<_> = (1..=5).map(|id| member(id, id <= 3)).collect();
        assert_eq!(plan(&five), set_voters_change(&[1, 2, 3, 4, 5]));
        let seven: Vec<_> = (1..=7).map(|id| member(id, id <= 5)).collect();
        assert_eq!(plan(&seven), None);
    }

    #[test]
    fn a_voter_that_is_silent_for_a_moment_stays() {
        let away = silent_for(member(3, true), Duration::from_secs(3));
        let members = [member(1, true), member(2, true), away, member(4, false)];
        assert_eq!(plan(&members), None);
    }

    #[test]
    fn a_learner_replaces_a_voter_that_is_silent_for_long() {
        let unreachable = silent_for(
            member(3, true),
            VOTER_REPLACE_AFTER + Duration::from_secs(1),
        );
        let members = [
            member(1, true),
            member(2, true),
            unreachable,
            member(4, false),
        ];
        assert_eq!(plan(&members), set_voters_change(&[1, 2, 4]));
    }

    #[test]
    fn a_replacement_votes_at_once_and_the_old_member_is_removed() {
        let unreachable = silent_for(member(3, true), Duration::from_secs(3));
        let mut new = member(9, false);
        new.member = unreachable.member.clone();
        let members = [
            member(1, true),
            member(2, true),
            unreachable.clone(),
            new.clone(),
        ];
        assert_eq!(plan(&members), set_voters_change(&[1, 2, 9]));
        let mut old = unreachable;
        old.voter = false;
        new.voter = true;
        let members = [member(1, true), member(2, true), old, new];
        assert_eq!(plan(&members), Some(MembershipChange::Remove(3)));
        // A learner that is only slow has not replaced itself.
        let [one, _, mut slow, _] = members;
        slow.healthy = true;
        assert_eq!(plan(&[one, slow]), None);
    }

    #[test]
    fn a_master_does_not_keep_two_votes() {
        let mut new = member(9, true);
        new.member = member(4, true).member;
        let old = silent_for(member(4, true), Duration::from_secs(3));
        let members = [member(1, true), member(2, true), member(3, true), old, new];
        assert_eq!(plan(&members), set_voters_change(&[1, 2, 3]));
    }

    #[test]
    fn a_replacement_that_has_not_answered_yet_is_not_removed() {
        let unreachable = silent_for(member(3, true), Duration::from_secs(3));
        let mut new = member(9, false);
        new.member = unreachable.member.clone();
        new.lag = None;
        new.last_contact_ms = None;
        new.healthy = false;
        assert_eq!(
            plan(&[member(1, true), member(2, true), unreachable, new]),
            None
        );
    }

    /// A member that has not answered the leader since its election.
    fn never_responded(mut member: MemberReport, leading_for: Duration) -> MemberReport {
        member.lag = None;
        silent_for(member, leading_for)
    }

    #[test]
    fn a_voter_that_has_not_answered_a_new_leader_yet_keeps_its_vote() {
        let members = |leading_for| {
            let third = never_responded(member(3, true), leading_for);
            [member(1, true), member(2, true), third, member(4, false)]
        };
        assert_eq!(plan(&members(Duration::from_millis(1))), None);
        assert_eq!(
            plan(&members(VOTER_REPLACE_AFTER)),
            set_voters_change(&[1, 2, 4])
        );
    }

    #[test]
    fn a_join_with_the_name_of_a_possibly_running_member_is_deferred() {
        let third = |leading_for| never_responded(member(3, false), leading_for);
        let same = member(3, false).member;
        let members = [member(1, true), third(Duration::from_millis(1))];
        assert!(matches!(
            decide_join(&members, 7, &same),
            JoinDecision::RetryLater(_)
        ));
        let members = [member(1, true), third(MEMBER_UNHEALTHY_AFTER)];
        let replaces = BTreeSet::from([3]);
        assert_eq!(
            decide_join(&members, 7, &same),
            JoinDecision::Admit { replaces }
        );
    }

    #[test]
    fn an_even_number_of_voters_is_reduced_by_one() {
        let members = [member(1, true), member(2, true)];
        assert_eq!(plan(&members), set_voters_change(&[1]));
    }

    #[test]
    fn a_leader_without_a_vote_transfers_the_leadership() {
        let mut behind = member(2, true);
        behind.lag = None;
        let members = [member(1, false), behind.clone(), member(3, true)];
        assert_eq!(
            plan(&members),
            Some(MembershipChange::TransferLeadership(3))
        );
        let absent = silent_for(behind, Duration::from_secs(3));
        assert_eq!(plan(&[member(1, false), absent]), None);
        assert_eq!(
            voters_after_removal(&[member(1, true), member(2, false)], 1).unwrap(),
            BTreeSet::from([2])
        );
    }

    #[test]
    fn removal_keeps_the_number_of_voters_odd() {
        let three: Vec<_> = (1..=3).map(|id| member(id, true)).collect();
        assert_eq!(
            voters_after_removal(&three, 3).unwrap(),
            BTreeSet::from([1])
        );
        let five: Vec<_> = (1..=5).map(|id| member(id, true)).collect();
        assert_eq!(
            voters_after_removal(&five, 5).unwrap(),
            BTreeSet::from([1, 2, 3])
        );
        let mut spare: Vec<_> = three.clone();
        spare.push(member(4, false));
        assert_eq!(
            voters_after_removal(&spare, 2).unwrap(),
            BTreeSet::from([1, 3, 4])
        );
        assert_eq!(
            voters_after_removal(&spare, 4).unwrap(),
            BTreeSet::from([1, 2, 3])
        );
    }

    #[test]
    fn a_removal_that_would_break_the_quorum_is_refused_with_the_reason() {
        assert!(
            voters_after_removal(&[member(1, true)], 1)
                .unwrap_err()
                .contains("only master")
        );
        assert!(
            voters_after_removal(&[member(1, true)], 7)
                .unwrap_err()
                .contains("no member")
        );
        let mut learner = member(2, false);
        learner.lag = Some(1_000_000);
        let reason = voters_after_removal(&[member(1, true), learner], 1).unwrap_err();
        assert!(reason.contains("caught up"), "{reason}");
        // Four of five members remain, three of them would vote, and only one of these responds.
        let unreachable = |id| silent_for(member(id, true), Duration::from_secs(3));
        let members = [
            member(1, true),
            member(2, true),
            unreachable(3),
            unreachable(4),
            unreachable(5),
        ];
        let reason = voters_after_removal(&members, 2).unwrap_err();
        assert!(reason.contains("only 1 respond"), "{reason}");
        assert_eq!(
            voters_after_removal(&members, 4).unwrap(),
            BTreeSet::from([1, 2, 3])
        );
    }

    #[test]
    fn the_name_and_address_of_a_healthy_member_are_refused() {
        let members = [member(1, true), member(2, true)];
        let mut newcomer = member(7, false).member;
        newcomer.name = "m2".to_owned();
        assert!(
            matches!(decide_join(&members, 7, &newcomer), JoinDecision::Refused(reason) if reason.contains("m2"))
        );
        let mut newcomer = member(7, false).member;
        newcomer.address = "10.0.0.2:2380".to_owned();
        assert!(matches!(
            decide_join(&members, 7, &newcomer),
            JoinDecision::Refused(_)
        ));
        assert_eq!(
            decide_join(&members, 2, &newcomer),
            JoinDecision::AlreadyMember
        );
    }

    #[test]
    fn a_silent_voter_is_replaced_only_once_the_new_member_has_caught_up() {
        let unreachable = |voter| silent_for(member(2, voter), Duration::from_secs(3));
        let same = member(2, true).member;
        let members = [member(1, true), unreachable(true)];
        let admitted = JoinDecision::Admit {
            replaces: BTreeSet::new(),
        };
        assert_eq!(decide_join(&members, 7, &same), admitted);
        let members = [member(1, true), unreachable(false)];
        let admitted = JoinDecision::Admit {
            replaces: BTreeSet::from([2]),
        };
        assert_eq!(decide_join(&members, 7, &same), admitted);
    }
}
