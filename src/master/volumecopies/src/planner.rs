//! Decides what a volume needs next, from its record and the state of its nodes. No I/O.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kontiki_cluster::volume_copies::{CopyProblem, VolumeCopies};

/// A volume gets its first backup at this age, when its application has set it up.
pub(crate) const FIRST_BACKUP_AGE: Duration = Duration::from_mins(5);
/// The first and the longest delay after a failure. An attempt can freeze pods.
const BACKUP_RETRY: (Duration, Duration) = (Duration::from_secs(30), Duration::from_hours(1));
const STANDBY_RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_mins(10));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    Up,
    /// It is not ready, and may still run pods.
    Down,
    /// It is known to run no pods.
    Fenced,
    Gone,
}

#[derive(Clone, Debug)]
pub(crate) struct VolumeFacts<'a> {
    pub(crate) now: Timestamp,
    pub(crate) created: Timestamp,
    pub(crate) copies: &'a VolumeCopies,
    /// Whether this cluster has found the data, and not only the one that it was restored from.
    pub(crate) is_confirmed: bool,
    pub(crate) node: NodeState,
    /// Whether its node lists the directory; `None` if it does not say.
    pub(crate) has_directory: Option<bool>,
    /// Whether it has had data whose loss is not accepted.
    pub(crate) is_used: bool,
    pub(crate) is_held: bool,
    /// Whether its hold is that of a restore which has not ended.
    pub(crate) is_held_for_restore: bool,
    /// Whether a move or a restore of it has not ended.
    pub(crate) has_operation: bool,
    pub(crate) is_standby_up: bool,
    /// Whether its pods have other volumes than its record lists.
    pub(crate) has_new_companions: bool,
    pub(crate) is_fallback_up: bool,
    /// When the last of the nodes that its copies need has become ready.
    pub(crate) nodes_ready_since: Option<Timestamp>,
    /// A node that is up and has a copy which the record no longer needs.
    pub(crate) node_to_clean: Option<String>,
    pub(crate) standby_interval: Option<Duration>,
    pub(crate) backup_interval: Option<Duration>,
    /// Whether its last backup is where new ones go.
    pub(crate) is_backup_in_place: bool,
}

/// The next change of a volume's node, hold or second copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Make the copy that has arrived the volume's directory, and end the hold.
    Arrive,
    /// The new node has failed before that, so the old one keeps the volume.
    FallBack,
    /// End the hold of an operation that was interrupted.
    Release,
    /// The standby becomes the volume.
    TakeOver,
    /// Find the data that a restored cluster lacks.
    Recover,
    /// Record that this cluster has found the data.
    Confirm,
    RecordCompanions,
    Clean(String),
    UpdateStandby,
    ForgetStandby,
}

/// Something to do now, or the time until there may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next<T> {
    Now(T),
    After(Duration),
    Nothing,
}

impl VolumeFacts<'_> {
    fn is_in_use(&self) -> bool {
        self.node == NodeState::Up && self.has_directory != Some(false) && self.is_used
    }

    /// A time from a clock that was ahead delays nothing for longer than `delay`.
    fn after<T>(&self, since: Timestamp, delay: Duration, step: T) -> Next<T> {
        let age = self.now.duration_since(since);
        let is_of_wrong_clock = age < -SignedDuration::from_mins(1);
        match delay.checked_sub(age.max(SignedDuration::ZERO).unsigned_abs()) {
            Some(left) if !left.is_zero() && !is_of_wrong_clock => Next::After(left),
            _ => Next::Now(step),
        }
    }

    fn retry<T>(&self, problem: &CopyProblem, delays: (Duration, Duration), step: T) -> Next<T> {
        if (self.nodes_ready_since).is_some_and(|since| problem.time < since && since <= self.now) {
            return Next::Now(step);
        }
        let factor = 2_u32.saturating_pow(problem.attempts.saturating_sub(1));
        self.after(
            problem.time,
            delays.0.saturating_mul(factor).min(delays.1),
            step,
        )
    }
}

pub(crate) fn plan_placement(facts: &VolumeFacts<'_>) -> Next<Step> {
    let copies = facts.copies;
    if copies.arrival.is_some() {
        return match facts.node {
            NodeState::Up => Next::Now(Step::Arrive),
            _ if facts.is_fallback_up => Next::Now(Step::FallBack),
            // A restore can then give it another node.
            NodeState::Gone => Next::Now(Step::Release),
            _ => Next::Nothing,
        };
    }
    if facts.is_held_for_restore {
        return Next::Nothing;
    }
    let is_lost =
        facts.node == NodeState::Up && facts.has_directory == Some(false) && facts.is_used;
    if is_lost && !facts.is_confirmed {
        return Next::Now(Step::Recover);
    }
    let has_standby = copies.standby.as_ref().is_some_and(|s| s.time.is_some());
    if (is_lost || facts.node == NodeState::Fenced)
        && has_standby
        && facts.is_standby_up
        && facts.standby_interval.is_some()
    {
        return Next::Now(Step::TakeOver);
    }
    if facts.is_held {
        return Next::Now(Step::Release);
    }
    // Every other copy may be the last one.
    if !facts.is_in_use() {
        return Next::Nothing;
    }
    if !facts.is_confirmed {
        return Next::Now(Step::Confirm);
    }
    if facts.has_new_companions {
        return Next::Now(Step::RecordCompanions);
    }
    if let Some(node) = facts
        .node_to_clean
        .as_ref()
        .filter(|_| !facts.has_operation)
    {
        return Next::Now(Step::Clean(node.clone()));
    }
    let time = copies.standby.as_ref().and_then(|standby| standby.time);
    match (facts.standby_interval, &copies.standby_problem, time) {
        (None, None, _) if copies.standby.is_none() => Next::Nothing,
        (None, ..) => Next::Now(Step::ForgetStandby),
        (Some(_), Some(problem), _) => facts.retry(problem, STANDBY_RETRY, Step::UpdateStandby),
        (Some(interval), None, Some(time)) => facts.after(time, interval, Step::UpdateStandby),
        (Some(_), None, None) => Next::Now(Step::UpdateStandby),
    }
}

pub(crate) fn plan_backup(facts: &VolumeFacts<'_>) -> Next<()> {
    let interval = facts.backup_interval;
    let Some(interval) = interval.filter(|_| facts.is_in_use() && !facts.is_held) else {
        return Next::Nothing;
    };
    match (&facts.copies.backup_problem, &facts.copies.backup) {
        (Some(problem), _) => {
            facts.retry(problem, (BACKUP_RETRY.0, BACKUP_RETRY.1.min(interval)), ())
        }
        (None, Some(_)) if !facts.is_backup_in_place => Next::Now(()),
        (None, Some(last)) => facts.after(last.time, interval, ()),
        (None, None) => facts.after(facts.created, FIRST_BACKUP_AGE.min(interval), ()),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_cluster::volume_copies::{LastBackup, Standby};

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).expect("a time")
    }

    fn healthy(copies: &VolumeCopies) -> VolumeFacts<'_> {
        VolumeFacts {
            now: at(100),
            created: at(98),
            copies,
            is_confirmed: true,
            node: NodeState::Up,
            has_directory: Some(true),
            is_used: true,
            is_held: false,
            is_held_for_restore: false,
            has_operation: false,
            is_standby_up: true,
            has_new_companions: false,
            is_fallback_up: false,
            nodes_ready_since: Some(at(0)),
            node_to_clean: None,
            standby_interval: Some(MINUTE),
            backup_interval: Some(60 * MINUTE),
            is_backup_in_place: true,
        }
    }

    #[test]
    fn a_standby_takes_over_only_from_a_node_that_cannot_write() {
        let (node, time) = ("b".to_owned(), Some(at(100)));
        let copies = VolumeCopies {
            standby: Some(Standby { node, time }),
            ..VolumeCopies::default()
        };
        for (node, has_directory, want) in [
            (NodeState::Up, true, Next::Now(Step::Clean("c".into()))),
            (NodeState::Up, false, Next::Now(Step::TakeOver)),
            (NodeState::Fenced, true, Next::Now(Step::TakeOver)),
            (NodeState::Down, true, Next::Nothing),
            (NodeState::Gone, true, Next::Nothing),
        ] {
            let facts = VolumeFacts {
                node,
                has_directory: Some(has_directory),
                node_to_clean: Some("c".into()),
                ..healthy(&copies)
            };
            assert_eq!(plan_placement(&facts), want, "{node:?}");
        }
    }

    #[test]
    fn backups_follow_the_interval_and_back_off_until_a_node_returns() {
        let mut copies = VolumeCopies::default();
        assert_eq!(plan_backup(&healthy(&copies)), Next::After(3 * MINUTE));
        for (minute, want) in [
            (90, Next::After(50 * MINUTE)),
            (40, Next::Now(())),
            (999, Next::Now(())),
        ] {
            copies.backup = Some(LastBackup {
                id: String::new(),
                time: at(minute),
                repository: String::new(),
            });
            assert_eq!(plan_backup(&healthy(&copies)), want, "{minute}");
        }
        copies.backup_problem = Some(CopyProblem {
            time: at(99),
            message: String::new(),
            attempts: 4,
        });
        let mut facts = healthy(&copies);
        assert_eq!(plan_backup(&facts), Next::After(3 * MINUTE));
        facts.nodes_ready_since = Some(at(100));
        assert_eq!(plan_backup(&facts), Next::Now(()));
    }
}
