//! [`Timing`]: extends the time-outs of a member by the delays that it observes. No I/O.
//!
//! A heartbeat can wait for a processor and for an fsync, on two machines, and for the network. A
//! member therefore measures how late its timers fire and how long its fsyncs and requests take,
//! and members report that to each other. Delays below the heartbeat interval do not count, so a
//! quiet cluster has no extension.
//!
//! On a slow link every answer is late. After a partition only one is, so a round trip counts only
//! until the next. Likewise, one long stop of this machine counts only while it catches up.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{StoreConfig, platform};

/// How long a delay stays in effect.
const DELAY_WINDOW: Duration = Duration::from_secs(60);
/// A timer that is this late shows that the machine was suspended, unless it has just been.
const SUSPENSION_MIN: Duration = Duration::from_secs(1);
const DELAYS_KEPT_MAX: usize = 64;
/// The extension as a multiple of the delay. An election takes three fsyncs in a row, and members
/// wait between a half and the whole of the extension, so that they do not campaign together.
const EXTENSION_PER_DELAY: u32 = 6;
/// The election timeout without an extension, in heartbeat intervals.
const ELECTION_HEARTBEATS: f64 = 3.2;

/// Where a delay was observed.
#[derive(Clone, Copy)]
pub(crate) enum DelaySource {
    Timer,
    Disk,
    /// Another member has reported it, or has taken this long to vote.
    Peer,
}

/// The adaptive part of a member's time-outs.
pub(crate) struct Timing {
    pub(crate) heartbeat: Duration,
    pub(crate) extension_max: Duration,
    observed: Mutex<Observed>,
}

struct Observed {
    /// For each source, its recent delays with their times.
    delays: [VecDeque<(Instant, Duration)>; 3],
    /// By the ID of the other member.
    round_trips: BTreeMap<u64, RoundTrips>,
    /// When the last suspension of this machine ended.
    resumed_at: Option<Instant>,
    is_saving_vote: bool,
    vote_saved_at: Option<Instant>,
    campaigned_at: Instant,
    /// The part of the election timeout that this member waits before it campaigns.
    patience: f64,
}

/// How long a member has taken for its last two answers.
struct RoundTrips {
    at: Instant,
    last: Duration,
    previous: Duration,
}

impl Observed {
    /// The largest of one value for each link.
    fn slowest_link(&self, delay: fn(&RoundTrips) -> Duration) -> Duration {
        let recent = self.round_trips.values();
        let recent = recent.filter(|link| link.at.elapsed() < DELAY_WINDOW);
        recent.map(delay).max().unwrap_or_default()
    }

    /// The largest and the second largest delay. A single one need not recur.
    fn largest(&self, source: DelaySource) -> [Duration; 2] {
        let recent = self.delays[source as usize].iter();
        let recent = recent.filter(|(at, _)| at.elapsed() < DELAY_WINDOW);
        recent.fold([Duration::ZERO; 2], |[first, second], (_, delay)| {
            [first.max(*delay), second.max(first.min(*delay))]
        })
    }
}

impl Timing {
    pub(crate) fn new(config: &StoreConfig) -> Timing {
        Timing {
            heartbeat: config.heartbeat,
            extension_max: config.election_timeout_max,
            observed: Mutex::new(Observed {
                delays: Default::default(),
                round_trips: BTreeMap::new(),
                resumed_at: None,
                is_saving_vote: false,
                vote_saved_at: None,
                campaigned_at: Instant::now(),
                patience: random_patience(),
            }),
        }
    }

    pub(crate) fn record(&self, source: DelaySource, delay: Duration) {
        if delay < self.heartbeat {
            return;
        }
        let (mut observed, now) = (self.observed.lock(), Instant::now());
        match source {
            DelaySource::Timer if delay >= SUSPENSION_MIN => {
                let is_repeated = self.was_catching_up(&observed, delay);
                observed.resumed_at = Some(now);
                if !is_repeated {
                    // An fsync that has just ended was suspended too.
                    let fsyncs = &mut observed.delays[DelaySource::Disk as usize];
                    return fsyncs.retain(|(at, _)| at.elapsed() > self.base_timeout());
                }
            }
            DelaySource::Disk if self.was_catching_up(&observed, Duration::ZERO) => return,
            _ => {}
        }
        let delays = &mut observed.delays[source as usize];
        if delays.len() == DELAYS_KEPT_MAX {
            delays.pop_front();
        }
        delays.push_back((now, delay));
    }

    /// Whether this machine had just resumed this long ago. What the others have sent it may still
    /// be unread then.
    fn was_catching_up(&self, observed: &Observed, ago: Duration) -> bool {
        let is_recent = |at: Instant| at.elapsed().saturating_sub(ago) < self.base_timeout() * 2;
        observed.resumed_at.is_some_and(is_recent)
    }

    /// Records how long a member has taken for an answer that needs no disk.
    pub(crate) fn record_round_trip(&self, member: u64, time: Duration) {
        let links = &mut self.observed.lock().round_trips;
        links.retain(|_, link| link.at.elapsed() < DELAY_WINDOW);
        let previous = links.get(&member).map_or(Duration::ZERO, |link| link.last);
        if time < self.heartbeat {
            links.remove(&member);
        } else {
            let (at, last) = (Instant::now(), time);
            links.insert(member, RoundTrips { at, last, previous });
        }
    }

    /// Records the delay that a leader reports. It replaces the round trips of this member, which
    /// measures no further ones while it follows.
    pub(crate) fn record_leader_delay(&self, delay: Duration) {
        self.observed.lock().round_trips.clear();
        self.record(DelaySource::Peer, delay);
    }

    /// The recurring delay that this member has measured, which it reports to the others.
    pub(crate) fn own_delay(&self) -> Duration {
        let observed = self.observed.lock();
        let [_, timer] = observed.largest(DelaySource::Timer);
        let [_, disk] = observed.largest(DelaySource::Disk);
        let round_trip = observed.slowest_link(|link| link.last.min(link.previous));
        timer.max(disk).max(round_trip)
    }

    /// Whether writes to this machine's disk have been slow repeatedly.
    pub(crate) fn is_disk_slow(&self) -> bool {
        !self.observed.lock().largest(DelaySource::Disk)[1].is_zero()
    }

    /// The time to add to each time-out for an answer of another member.
    pub(crate) fn extension(&self) -> Duration {
        let observed = self.observed.lock();
        if self.was_catching_up(&observed, Duration::ZERO) {
            return self.extension_max;
        }
        let [timer, _] = observed.largest(DelaySource::Timer);
        let [_, disk] = observed.largest(DelaySource::Disk);
        let round_trip = observed.slowest_link(|link| link.last);
        let [peer, _] = observed.largest(DelaySource::Peer);
        self.extension_for(timer.max(disk).max(round_trip).max(peer))
    }

    /// The extension for a round of requests to all members. If none has answered the last round,
    /// the links may be slower than is known, and only an answer can show that.
    pub(crate) fn extension_for_round(&self, was_unanswered: bool) -> Duration {
        if was_unanswered {
            self.extension_max
        } else {
            self.extension()
        }
    }

    /// The election timeout of a quiet cluster.
    pub(crate) fn base_timeout(&self) -> Duration {
        self.heartbeat.mul_f64(ELECTION_HEARTBEATS)
    }

    /// How long a leader counts as alive after the last contact. Members support no other
    /// candidate in this time. Nothing but liveness depends on it: there are no lease reads.
    pub(crate) fn lease(&self) -> Duration {
        self.base_timeout() + self.extension() / 2
    }

    /// How long a leader waits for the answer to a heartbeat before it sends the next. That is
    /// longer than an election, so a leader that can send but not receive loses its followers.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        self.base_timeout() * 4 + self.extension()
    }

    fn extension_for(&self, delay: Duration) -> Duration {
        let extension = delay.saturating_mul(EXTENSION_PER_DELAY);
        extension.min(self.extension_max)
    }

    /// Records that a vote is being saved, which is a step of an election.
    pub(crate) fn begin_saving_vote(&self) {
        self.observed.lock().is_saving_vote = true;
    }

    pub(crate) fn end_saving_vote(&self) {
        let mut observed = self.observed.lock();
        observed.is_saving_vote = false;
        observed.vote_saved_at = Some(Instant::now());
        observed.patience = random_patience();
    }

    pub(crate) fn is_saving_vote(&self) -> bool {
        self.observed.lock().is_saving_vote
    }

    /// Records the start of a pre-vote round.
    pub(crate) fn begin_campaign(&self) {
        let mut observed = self.observed.lock();
        observed.campaigned_at = Instant::now();
        observed.patience = random_patience();
    }

    /// When this member has waited long enough for its leader, and for the last election to end.
    /// `None` while it saves a vote.
    pub(crate) fn campaign_at(&self, leader_contact: Option<Instant>) -> Option<Instant> {
        let (base, extension) = (self.base_timeout(), self.extension());
        let observed = self.observed.lock();
        let [disk, _] = observed.largest(DelaySource::Disk);
        let timeout = |extension: Duration| (base + extension).mul_f64(observed.patience);
        let after_leader = leader_contact.map(|at| at + base + timeout(extension));
        let vote_timeout = timeout(extension.max(self.extension_for(disk)));
        let after_vote = observed.vote_saved_at.map(|at| at + vote_timeout);
        let after_campaign = observed.campaigned_at + timeout(Duration::ZERO);
        let due = after_leader.max(after_vote).max(Some(after_campaign));
        due.filter(|_| !observed.is_saving_vote)
    }
}

/// A random number from 0.5 to 1.
fn random_patience() -> f64 {
    (500 + platform::random_id() % 501) as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[tokio::test(start_paused = true)]
    async fn only_long_delays_extend_time_outs_and_only_for_a_while() {
        let timing = Timing::new(&StoreConfig::new("", ""));
        timing.record(DelaySource::Timer, ms(5));
        timing.record(DelaySource::Disk, ms(900));
        assert_eq!(timing.extension(), Duration::ZERO, "one slow fsync");
        let wait = || timing.campaign_at(Some(Instant::now())).unwrap() - Instant::now();
        assert!((ms(336)..=ms(448)).contains(&wait()));

        timing.record(DelaySource::Timer, ms(100));
        assert_eq!((timing.extension(), timing.own_delay()), (ms(600), ms(0)));
        timing.record(DelaySource::Disk, ms(200));
        assert_eq!(
            (timing.extension(), timing.own_delay()),
            (ms(1200), ms(200))
        );
        assert!((ms(936)..=ms(1648)).contains(&wait()));
        assert_eq!(
            timing.lease(),
            ms(824),
            "it ends before any member campaigns"
        );
        advance(DELAY_WINDOW).await;
        assert_eq!(timing.extension(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspended_machine_is_not_slow_but_one_that_hardly_runs_is() {
        let timing = Timing::new(&StoreConfig::new("", ""));
        let stop = async |time| {
            advance(time).await;
            timing.record(DelaySource::Disk, time);
            timing.record(DelaySource::Timer, time);
            timing.record(DelaySource::Disk, time);
            assert_eq!(timing.extension(), timing.extension_max);
        };
        for seconds in [2, 2, 7200] {
            stop(Duration::from_secs(seconds)).await;
            advance(ms(500)).await;
            assert_eq!((timing.extension(), timing.own_delay()), (ms(0), ms(0)));
        }
        for _ in 0..3 {
            stop(ms(1500)).await;
        }
        advance(ms(500)).await;
        assert_eq!(timing.own_delay(), ms(1500));
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_slow_only_while_its_answers_are_late() {
        let timing = Timing::new(&StoreConfig::new("", ""));
        let delays = || (timing.extension(), timing.own_delay());
        for _partition in 0..3 {
            timing.record_round_trip(1, ms(400));
            timing.record_round_trip(2, ms(300));
            assert_eq!(delays(), (ms(2400), ms(0)));
            timing.record_round_trip(1, ms(1));
            timing.record_round_trip(2, ms(1));
            assert_eq!(delays(), (ms(0), ms(0)));
        }
        timing.record_round_trip(1, ms(400));
        timing.record_round_trip(1, ms(300));
        assert_eq!(delays(), (ms(1800), ms(300)));
        timing.record_leader_delay(ms(0));
        assert_eq!(delays(), (ms(0), ms(0)));
    }
}
