//! The state machine that decides when a master probes for, adds, renews and releases the API server's virtual IP. A probe checks whether
//! another host on the link holds the address. No I/O.

use std::time::Duration;

use kontiki_host::Mac;

/// The number of unanswered probes before the address counts as free. More than one, because a packet can be lost.
const UNANSWERED_PROBES: u32 = 2;
/// The probe interval while the previous leader holds the address. That master releases it at once, or its kernel does within three
/// seconds.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(250);
/// After this many answered probes, the holder is assumed to be an unrelated machine rather than the previous leader.
const HANDOVER_PROBES_MAX: u32 = 20;
/// The probe interval while an unrelated machine holds the address, and the retry interval after failures.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The renewal interval. Several renewals can be missed before the kernel removes the address.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// The first renewals announce the address again, because announcements can be lost.
const ANNOUNCED_RENEWALS: u32 = 5;
/// The number of renewals between later announcements, which refresh the tables of switches. A duplicate check precedes each.
const RENEWALS_PER_ANNOUNCEMENT: u32 = 60;

/// The claim of this master to the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// The master has no claim.
    None,
    /// This many probes were not answered.
    Unanswered { probes: u32 },
    /// Another host has answered this many probes.
    Answered { owner: Mac, probes: u32 },
    /// The master holds the address, and has renewed it this many times.
    Held { renewals: u32 },
}

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Do nothing.
    Wait,
    /// Remove the address.
    Release,
    /// Probe whether another host holds the address.
    Probe,
    /// Add and announce the address.
    Acquire,
    /// Renew the lifetime of the address.
    Renew { announce: bool },
    /// Probe for a duplicate of the address that this master holds.
    CheckDuplicate,
}

/// Returns the next step, given whether this master is the leader.
pub(super) fn next_step(leads: bool, claim: Claim) -> Step {
    match claim {
        Claim::Held { .. } if !leads => Step::Release,
        _ if !leads => Step::Wait,
        Claim::Unanswered { probes } if probes >= UNANSWERED_PROBES => Step::Acquire,
        Claim::None | Claim::Unanswered { .. } | Claim::Answered { .. } => Step::Probe,
        Claim::Held { renewals } => match (renewals + 1) % RENEWALS_PER_ANNOUNCEMENT {
            0 => Step::CheckDuplicate,
            n => Step::Renew {
                announce: n == 1 || renewals < ANNOUNCED_RENEWALS,
            },
        },
    }
}

/// The time until the next step; `None` if there is no step until the leadership changes.
pub(super) fn delay_until_next_step(leads: bool, claim: Claim) -> Option<Duration> {
    leads.then_some(match claim {
        Claim::Unanswered { .. } => Duration::ZERO,
        Claim::Answered { probes, .. } if probes < HANDOVER_PROBES_MAX => HANDOVER_INTERVAL,
        Claim::None | Claim::Answered { .. } => RETRY_INTERVAL,
        Claim::Held { .. } => RENEWAL_INTERVAL,
    })
}

impl Claim {
    /// Whether this master holds the address.
    pub(super) fn is_held(self) -> bool {
        matches!(self, Claim::Held { .. })
    }

    /// The claim after another probe.
    pub(super) fn after_probe(self, answer: Option<Mac>) -> Claim {
        match (answer, self) {
            (None, Claim::Unanswered { probes }) => Claim::Unanswered { probes: probes + 1 },
            (None, _) => Claim::Unanswered { probes: 1 },
            (Some(owner), Claim::Answered { probes, .. }) => Claim::Answered {
                owner,
                probes: probes.saturating_add(1),
            },
            (Some(owner), _) => Claim::Answered { owner, probes: 1 },
        }
    }

    /// The claim after another renewal.
    pub(super) fn after_renewal(self) -> Claim {
        match self {
            Claim::Held { renewals } => Claim::Held {
                renewals: renewals.wrapping_add(1),
            },
            other => other,
        }
    }

    /// Returns the MAC address of an unrelated machine that holds the address, only at the probe that confirms the conflict.
    pub(super) fn confirmed_conflict(self) -> Option<Mac> {
        match self {
            Claim::Answered { owner, probes } if probes == HANDOVER_PROBES_MAX => Some(owner),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: Mac = Mac([2, 0, 0, 0, 0, 9]);

    #[test]
    fn only_the_leader_holds_the_address_and_only_if_it_is_free() {
        let unanswered = |probes| Claim::Unanswered { probes };
        let answered = |probes| Claim::Answered {
            owner: OWNER,
            probes,
        };
        let held = |renewals| Claim::Held { renewals };
        let renew = |announce| Step::Renew { announce };
        for (leads, claim, want) in [
            (false, Claim::None, Step::Wait),
            (false, unanswered(2), Step::Wait),
            (false, answered(1), Step::Wait),
            (false, held(7), Step::Release),
            (true, Claim::None, Step::Probe),
            (true, unanswered(1), Step::Probe),
            (true, unanswered(2), Step::Acquire),
            (true, answered(1), Step::Probe),
            (true, answered(1000), Step::Probe),
            (true, held(0), renew(true)),
            (true, held(5), renew(false)),
            (true, held(59), Step::CheckDuplicate),
            (true, held(60), renew(true)),
            (true, held(61), renew(false)),
        ] {
            assert_eq!(next_step(leads, claim), want, "{leads} {claim:?}");
        }
    }

    #[test]
    fn a_neighbour_that_keeps_the_address_is_reported_once() {
        let mut claim = Claim::None;
        let mut waited = Duration::ZERO;
        let mut reported = Vec::new();
        for _ in 0..40 {
            claim = claim.after_probe(Some(OWNER));
            reported.extend(claim.confirmed_conflict().map(|_| waited));
            waited += delay_until_next_step(true, claim).expect("the leader probes again");
        }
        // A hung master would have lost the address by this time.
        assert_eq!(reported.len(), 1);
        assert!(reported[0] > Duration::from_secs(4), "{reported:?}");
        // An unanswered probe restarts the count.
        let claim = claim.after_probe(None);
        assert_eq!(claim, Claim::Unanswered { probes: 1 });
        let again = claim.after_probe(Some(OWNER));
        assert_eq!(delay_until_next_step(true, again), Some(HANDOVER_INTERVAL));
        assert_eq!(delay_until_next_step(false, again), None);
    }
}
