//! What members tell each other about their state, and what the leader concludes from it. No I/O.
//!
//! The majority decides which state is right, so that one bad leader cannot replace the data of two
//! good followers. A member is repaired only if the remaining voters are a quorum without problems.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::state_hashes::StateHash;
use crate::MemberProblem;
use crate::consensus::type_config::LogId;

/// Tokens are accepted with this leeway. The answers of one round are much closer to each other.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// The end of a member's log, with the term of its vote at the same moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) term: u64,
    pub(crate) last: Option<LogId>,
}

impl LogEnd {
    /// Whether the log ends before this entry's index.
    pub(crate) fn lacks(&self, entry: &LogId) -> bool {
        self.last.is_none_or(|last| last.index < entry.index)
    }
}

/// What a member reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberState {
    pub(crate) log: LogEnd,
    pub(crate) applied: Option<StateHash>,
    /// The damage that a read or a scrub has found.
    pub(crate) damage: Option<String>,
    pub(crate) is_disk_full: bool,
    /// How slow its timers and its disk are.
    pub(crate) delay: Duration,
    /// Its clock, in milliseconds since 1970.
    pub(crate) time_ms: u64,
}

/// The leader's periodic request for a member's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) term: u64,
    /// The last entry that the receiver has confirmed to this leader.
    pub(crate) acknowledged: Option<LogId>,
    /// The result of the previous round.
    pub(crate) findings: Findings,
    /// How slow the leader's timers, its disk and its requests are.
    pub(crate) delay: Duration,
}

/// The leader's conclusions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub(crate) problems: BTreeMap<u64, MemberProblem>,
    /// The members that have to replace their data now.
    pub(crate) repairs: BTreeSet<u64>,
    /// Whether a quorum needs a member whose disk is full.
    pub(crate) are_disks_full: bool,
}

/// What the leader knows about itself, or about a member that has answered its check.
#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    pub(super) id: u64,
    pub(super) is_leader: bool,
    /// Whether the member had the leader's state when they were last compared.
    pub(super) matches_leader: Option<bool>,
    pub(super) damage: Option<String>,
    pub(super) is_disk_full: bool,
    pub(super) is_stalled: bool,
    pub(super) time_ms: u64,
}

/// Decides from one round of checks. `voters` includes those that have not answered.
pub(super) fn conclude(voters: &BTreeSet<u64>, observations: &[Observation]) -> Findings {
    let is_quorum = |counts: &dyn Fn(&Observation) -> bool| {
        let answered = observations.iter().filter(|o| voters.contains(&o.id));
        answered.filter(|o| counts(o)).count() * 2 > voters.len()
    };
    let is_leader_right = !is_quorum(&|o| o.matches_leader == Some(false));
    let is_state_right = |o: &Observation| {
        let matches_leader = o.matches_leader.or(o.is_leader.then_some(true));
        matches_leader.map(|matches| matches == is_leader_right)
    };
    let problem = |o: &Observation| {
        if is_state_right(o) == Some(false) {
            Some(MemberProblem::StateDiffers)
        } else if let Some(damage) = &o.damage {
            Some(MemberProblem::Damaged(damage.clone()))
        } else if o.is_stalled {
            Some(MemberProblem::Stalled)
        } else {
            o.is_disk_full.then_some(MemberProblem::DiskFull)
        }
    };
    let can_repair = is_quorum(&|o| is_state_right(o) == Some(true) && problem(o).is_none());
    let needs_repair = |o: &&Observation| is_state_right(o) == Some(false) || o.damage.is_some();
    let repairs = observations.iter().filter(needs_repair).map(|o| o.id);
    let is_near =
        |a: &Observation, b: &Observation| a.time_ms.abs_diff(b.time_ms) <= CLOCK_SKEW_MS_MAX;
    let right_clock = observations.iter().find(|a| is_quorum(&|b| is_near(a, b)));
    // A wrong clock does not prevent a repair.
    let skew = |o| {
        right_clock
            .filter(|right| !is_near(right, o))
            .map(|_| MemberProblem::ClockSkew)
    };
    let is_full_voter = |o: &Observation| o.is_disk_full && voters.contains(&o.id);
    Findings {
        problems: observations
            .iter()
            .filter_map(|o| Some((o.id, problem(o).or_else(|| skew(o))?)))
            .collect(),
        repairs: repairs.filter(|_| can_repair).collect(),
        are_disks_full: observations.iter().any(is_full_voter) && !is_quorum(&|o| !o.is_disk_full),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings for three voters, of which the first leads. A letter describes each member: the
    /// `s`ame state, an`o`ther, `u`nknown, `d`amaged, a `f`ull disk, another `c`lock, or `-` for no
    /// answer. A fourth one is a learner.
    fn findings(members: &str) -> Findings {
        let observe = |(id, letter): (u64, char)| Observation {
            id,
            is_leader: id == 0,
            matches_leader: (letter != 'u').then_some(letter != 'o'),
            damage: (letter == 'd').then(|| "a test".to_owned()),
            is_disk_full: letter == 'f',
            is_stalled: false,
            time_ms: u64::from(letter == 'c') * (CLOCK_SKEW_MS_MAX + 1),
        };
        let answered = (0..).zip(members.chars()).filter(|(_, c)| *c != '-');
        conclude(
            &[0, 1, 2].into(),
            &answered.map(observe).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn the_majority_decides_and_members_are_repaired_only_beside_a_good_quorum() {
        for (members, with_problems, repaired) in [
            ("sss", &[][..], &[][..]),
            ("sso", &[2], &[2]),
            ("soo", &[0], &[0]),
            ("soos", &[0, 3], &[0, 3]),
            ("ssso", &[3], &[3]),
            ("so-", &[1], &[]),
            ("sou", &[1], &[]),
            ("so-s", &[1], &[]),
            ("dss", &[0], &[0]),
            ("sd-", &[1], &[]),
            ("sdd", &[1, 2], &[]),
            ("sdf", &[1, 2], &[]),
            ("css", &[0], &[]),
            ("scc", &[0], &[]),
            ("sc-", &[], &[]),
            ("sdc", &[1, 2], &[1]),
        ] {
            let found = findings(members);
            assert!(
                found.problems.keys().eq(with_problems),
                "{members}: {found:?}"
            );
            assert!(found.repairs.iter().eq(repaired), "{members}: {found:?}");
        }
    }

    #[test]
    fn growth_is_refused_when_a_quorum_needs_a_full_disk() {
        for members in ["fff", "sff", "sf-"] {
            assert!(findings(members).are_disks_full, "{members}");
        }
        for members in ["fss", "ssff", "s--", "s--f"] {
            assert!(!findings(members).are_disks_full, "{members}");
        }
    }
}
