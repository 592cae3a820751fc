//! Derives the scenario of a simulation run from its seed: the numbers of masters and clients, and
//! the faults with their times. No I/O.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use simulated_raft::simulation::DiskDamage;

/// How long faults are injected.
const FAULTS_SECONDS: std::ops::RangeInclusive<u64> = 6..=16;
/// 400 days.
const CLOCK_JUMP_MS: i64 = 400 * 24 * 3600 * 1000;
/// The maximum number of masters in a run, including removed ones.
pub(crate) const MASTERS_MAX: usize = 7;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    /// The masters at the start.
    pub(crate) masters: usize,
    /// Clients that write and read.
    pub(crate) clients: usize,
    /// Clients that watch.
    pub(crate) watchers: usize,
    /// Keys that the clients write.
    pub(crate) keys: usize,
    /// The longest pause of a client between two operations.
    pub(crate) pause_max: Duration,
    /// The faults, each with the time since the previous one.
    pub(crate) faults: Vec<(Duration, Fault)>,
}

/// The master that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    /// The leader.
    Leader,
    /// A running master, chosen by this number.
    Any(usize),
}

/// A fault or an administrative operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    /// The process is killed, and started again after a time.
    Kill(Target, Duration),
    /// A machine loses power for a time.
    PowerLoss(Target, Duration),
    /// All machines lose power, and start again one after the other.
    PowerLossOfAll(Duration),
    /// The leader is killed, and then the first master that votes for a new one. The candidate is
    /// isolated, so that the others elect again: a voter that had not persisted its vote would vote
    /// twice. The durations are the delays until the second crash and until the restart.
    CrashVoter(Duration, Duration),
    /// The store transfers its leadership, shuts down, and starts again.
    Restart(Target),
    /// A machine can neither send nor receive.
    Isolate(Target),
    /// A machine receives nothing.
    CutInbound(Target),
    /// A machine sends nothing.
    CutOutbound(Target),
    /// The first machine cannot send to the second.
    CutOneWay(usize, usize),
    /// The machines are partitioned into two groups, by the bits of this number.
    Partition(u64),
    /// All network partitions end.
    HealPartitions,
    /// Messages are lost, delayed and duplicated.
    DegradeNetwork {
        /// Lost messages per thousand.
        lost_permille: u64,
        /// Delayed messages per thousand.
        late_permille: u64,
        /// Duplicated messages per thousand.
        duplicated_permille: u64,
    },
    /// Messages are delivered normally again.
    RestoreNetwork,
    /// A disk's fsyncs are slow, at this rate per thousand.
    SlowDisk(Target, u64),
    /// A disk completes no fsync for a time.
    FreezeDisk(Target, Duration),
    /// A disk fails. Later the machine is restarted with a working disk.
    FailDisk(Target, Duration),
    /// A disk reports no free space for a time.
    FillDisk(Target, Duration),
    /// A machine loses power, and starts again with a damaged disk. Damage that goes back in time
    /// goes back by the duration.
    DamageDisk(Target, DiskDamage, Duration),
    /// A machine's clock is skewed by this many milliseconds.
    SkewClock(Target, i64),
    /// A new master joins.
    Join,
    /// A master is removed from the cluster.
    Remove(Target),
    /// A master loses its machine and disk, and is replaced.
    Replace(Target),
    /// The history is compacted, except for the last revisions.
    Compact(u64),
}

impl Scenario {
    /// The scenario of a seed.
    pub(crate) fn from_seed(seed: u64) -> Scenario {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x5ce_4a71_0000);
        let masters = *[1, 3, 3, 3, 3, 5, 5]
            .choose(&mut rng)
            .expect("the list is not empty");
        let mut remaining = Duration::from_secs(rng.random_range(FAULTS_SECONDS));
        let pause_max = Duration::from_millis(rng.random_range(200..3000));
        let kinds = FaultKinds::draw(&mut rng);
        let mut faults = Vec::new();
        loop {
            let pause = random_duration(&mut rng, 20, pause_max.as_millis() as u64);
            if pause > remaining {
                break;
            }
            remaining -= pause;
            faults.push((pause, kinds.random_fault(&mut rng)));
        }
        Scenario {
            masters,
            clients: rng.random_range(2..=5),
            watchers: rng.random_range(1..=3),
            keys: rng.random_range(1..=5),
            pause_max: Duration::from_millis(*[20, 80, 400].choose(&mut rng).expect("not empty")),
            faults,
        }
    }
}

/// The kinds of faults enabled in a run. With all kinds at once, a cluster would seldom make
/// progress.
struct FaultKinds(Vec<FaultKind>);

#[derive(Clone, Copy, PartialEq)]
enum FaultKind {
    Crashes,
    Partitions,
    Messages,
    Disks,
    Damage,
    Members,
    Maintenance,
}

impl FaultKinds {
    fn draw(rng: &mut SmallRng) -> FaultKinds {
        use FaultKind::{Crashes, Damage, Disks, Maintenance, Members, Messages, Partitions};
        let mut kinds: Vec<FaultKind> = [Crashes, Partitions, Messages, Disks, Damage, Members]
            .into_iter()
            .filter(|_| rng.random_bool(0.5))
            .collect();
        kinds.push(Maintenance);
        if kinds.len() == 1 {
            kinds.push(Crashes);
        }
        FaultKinds(kinds)
    }

    fn random_damage(&self, rng: &mut SmallRng) -> DiskDamage {
        use DiskDamage::{ChangeHash, DestroyDatabase, DestroyMarker, LoseWrites, RollBack};
        // A disk that is an older copy of itself shows no sign of it. Only the members that have
        // the newer writes can tell, so it loses writes if they fail at the same time.
        let failures = [
            FaultKind::Crashes,
            FaultKind::Partitions,
            FaultKind::Messages,
            FaultKind::Disks,
        ];
        let kinds: &[DiskDamage] = if failures.iter().any(|kind| self.0.contains(kind)) {
            &[LoseWrites, DestroyDatabase, DestroyMarker, ChangeHash]
        } else {
            &[RollBack, RollBack, RollBack, LoseWrites, ChangeHash]
        };
        *kinds.choose(rng).expect("not empty")
    }

    fn random_fault(&self, rng: &mut SmallRng) -> Fault {
        let target = if rng.random_bool(0.4) {
            Target::Leader
        } else {
            Target::Any(rng.random_range(0..MASTERS_MAX))
        };
        let fault_duration = random_duration(rng, 10, 2500);
        match self.0.choose(rng).expect("there are always two kinds") {
            FaultKind::Crashes => match rng.random_range(0..8) {
                0 | 1 => Fault::Kill(target, fault_duration),
                2..=4 => Fault::PowerLoss(target, fault_duration),
                5 => Fault::PowerLossOfAll(fault_duration),
                6 => Fault::CrashVoter(random_duration(rng, 2, 12), random_duration(rng, 1, 100)),
                _ => Fault::Restart(target),
            },
            FaultKind::Partitions => match rng.random_range(0..9) {
                0 | 1 => Fault::Isolate(target),
                2 => Fault::CutInbound(target),
                3 => Fault::CutOutbound(target),
                4 => Fault::CutOneWay(rng.random_range(0..7), rng.random_range(0..7)),
                5 => Fault::Partition(rng.random()),
                _ => Fault::HealPartitions,
            },
            FaultKind::Messages => match rng.random_range(0..3) {
                0 | 1 => Fault::DegradeNetwork {
                    lost_permille: rng.random_range(0..150),
                    late_permille: rng.random_range(0..150),
                    duplicated_permille: rng.random_range(0..300),
                },
                _ => Fault::RestoreNetwork,
            },
            FaultKind::Damage => Fault::DamageDisk(target, self.random_damage(rng), fault_duration),
            FaultKind::Disks => match rng.random_range(0..8) {
                6 | 7 => Fault::FillDisk(target, fault_duration * 4),
                0..=2 => Fault::SlowDisk(target, *[0, 30, 300].choose(rng).expect("not empty")),
                3 | 4 => Fault::FreezeDisk(target, fault_duration),
                _ => Fault::FailDisk(target, fault_duration),
            },
            FaultKind::Members => match rng.random_range(0..5) {
                0 | 1 => Fault::Join,
                2 => Fault::Remove(target),
                3 => Fault::Replace(target),
                _ => Fault::Restart(target),
            },
            FaultKind::Maintenance => match rng.random_range(0..6) {
                0 => Fault::SkewClock(target, rng.random_range(-60_000..60_000)),
                1 => Fault::SkewClock(target, rng.random_range(-1..=1) * CLOCK_JUMP_MS),
                _ => Fault::Compact(rng.random_range(0..50)),
            },
        }
    }
}

fn random_duration(rng: &mut SmallRng, ms_min: u64, ms_max: u64) -> Duration {
    Duration::from_millis(rng.random_range(ms_min..=ms_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_have_every_kind_of_fault() {
        let mut kinds: Vec<String> = (0..500)
            .flat_map(|seed| Scenario::from_seed(seed).faults)
            .map(|(_, fault)| format!("{fault:?}"))
            .filter_map(|fault| fault.split(['(', ' ']).next().map(str::to_owned))
            .collect();
        kinds.sort();
        kinds.dedup();
        assert_eq!(kinds.len(), 23, "{kinds:?}");
    }
}
