//! Decides who is to blame for a disk that runs out of space or inodes. No I/O.
//!
//! Stopping a volume frees nothing, and only ends its growth. So growth decides where it is known,
//! and otherwise the excess over the claim.

use crate::config::threshold::StarvedResource;

const MIB: i64 = 1 << 20;

/// The bytes or the inodes of a disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub(super) resource: StarvedResource,
    pub(super) capacity: i64,
    pub(super) available: i64,
    /// The highest eviction threshold; 0 if none covers this disk.
    pub(super) threshold: i64,
}

impl Space {
    fn percent(&self, percent: i64) -> i64 {
        self.capacity / 100 * percent
    }

    /// With less than this available, volumes are stopped.
    pub(super) fn stop_level(&self) -> i64 {
        match self.threshold {
            0 => self.percent(2).min(1024 * MIB),
            threshold => threshold,
        }
    }

    pub(super) fn deficit(&self) -> i64 {
        self.stop_level() - self.available
    }

    pub(super) fn is_short(&self) -> bool {
        self.deficit() > 0
    }

    /// Whether the disk is about to be full.
    pub(super) fn is_critical(&self) -> bool {
        self.available < (self.stop_level() / 2).min(self.percent(5))
    }

    /// Whether a volume could grow for a while before the disk is short.
    pub(super) fn has_room(&self) -> bool {
        self.available >= self.stop_level() + self.percent(10)
    }

    /// What is missing to a tenth of the disk, for which deleted volumes are purged.
    pub(super) fn missing_to_a_tenth(&self) -> i64 {
        self.percent(10) - self.available
    }

    /// The least amount that matters on this disk at all.
    pub(super) fn noticeable(&self) -> i64 {
        let amount = match self.resource {
            StarvedResource::Inodes => 1000,
            _ => 16 * MIB,
        };
        amount.min(self.percent(1)).max(1)
    }

    /// The least amount that matters for the present shortage.
    pub(super) fn significant(&self) -> i64 {
        let amount = (self.deficit() / 4).min(self.percent(1)).min(1024 * MIB);
        amount.max(self.noticeable())
    }

    /// Returns the least usage for which a pod or a volume is stopped, given that of all. Small
    /// ones count only if together they make up the shortage.
    pub(super) fn usage_that_matters(&self, all: &[i64]) -> i64 {
        let sum = all.iter().copied().fold(0, i64::saturating_add);
        let largest = all.iter().copied().max().unwrap_or(0);
        match sum >= self.deficit().max(0) + self.noticeable() {
            true => self.significant().min(largest / 2).max(1),
            false => self.significant(),
        }
    }
}

/// The usage of a volume, in the unit of a [`Space`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VolumeUse {
    pub(super) used: i64,
    /// What its claim entitles it to.
    pub(super) claimed: i64,
    /// Its growth since the baseline.
    pub(super) grown: i64,
    pub(super) is_stopped: bool,
}

impl VolumeUse {
    pub(super) fn excess(&self) -> i64 {
        (self.used - self.claimed).max(0)
    }
}

/// The volumes to stop, by their indexes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Blame {
    NoVolume,
    /// They have just filled the disk.
    Growing(Vec<usize>),
    /// The disk has filled slowly. This one is to blame, unless a pod's own files are larger than
    /// its excess.
    Largest(usize),
}

/// `lost` is the space that the disk has lost since the baseline, if there is one. That is the last
/// measurement without a shortage, or the last stop.
pub(super) fn blame(space: &Space, volumes: &[VolumeUse], lost: Option<i64>) -> Blame {
    let running = || volumes.iter().enumerate().filter(|(_, v)| !v.is_stopped);
    let matters = space.usage_that_matters(&Vec::from_iter(running().map(|(_, v)| v.excess())));
    let exceeding = || running().filter(|(_, v)| v.excess() >= matters);
    let Some(lost) = lost.filter(|lost| *lost >= space.significant()) else {
        let largest = exceeding().max_by_key(|(_, v)| v.excess());
        let largest = largest.filter(|_| !is_explained(space, volumes));
        return largest.map_or(Blame::NoVolume, |(index, _)| Blame::Largest(index));
    };
    let growing = |candidates: Vec<(usize, &VolumeUse)>| {
        let growths = || candidates.iter().map(|(_, v)| v.grown.max(0));
        let most = growths().max()?;
        let fast = candidates.iter().filter(|(_, v)| v.grown >= most / 4);
        (growths().sum::<i64>() >= (lost / 4).max(1)).then(|| fast.map(|(i, _)| *i).collect())
    };
    // Claims can promise more than the disk has.
    let last_resort = || {
        let is_due = space.threshold > 0 && space.is_critical();
        is_due.then(|| growing(running().collect())).flatten()
    };
    let found = growing(exceeding().collect()).or_else(last_resort);
    found.map_or(Blame::NoVolume, Blame::Growing)
}

/// Whether the disk would not be short without the stopped volumes.
pub(super) fn is_explained(space: &Space, volumes: &[VolumeUse]) -> bool {
    let stopped = volumes.iter().filter(|v| v.is_stopped);
    stopped.map(|v| v.used).sum::<i64>() >= space.deficit().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk of 10,000 MiB with a threshold of 15 %.
    fn disk(available_mib: i64) -> Space {
        Space {
            resource: StarvedResource::Storage,
            capacity: 10_000 * MIB,
            available: available_mib * MIB,
            threshold: 1500 * MIB,
        }
    }

    /// Each volume has the MiB that it uses, claims and has grown by.
    fn blamed(available: i64, lost: Option<i64>, volumes: &[[i64; 3]], stopped: usize) -> Blame {
        let volume = |(index, [used, claimed, grown]): (usize, &[i64; 3])| VolumeUse {
            used: used * MIB,
            claimed: claimed * MIB,
            grown: grown * MIB,
            is_stopped: index < stopped,
        };
        let volumes = Vec::from_iter(volumes.iter().enumerate().map(volume));
        blame(&disk(available), &volumes, lost.map(|mib| mib * MIB))
    }

    #[test]
    fn the_volume_that_fills_the_disk_is_blamed_and_not_one_that_was_always_too_large() {
        let volumes = [[5000, 1000, 20], [3000, 10, 3000], [400, 1000, 100]];
        let blame = blamed(1400, Some(3100), &volumes, 0);
        assert_eq!(blame, Blame::Growing(vec![1]));
        let both = [[3000, 10, 2000], [3000, 10, 3000]];
        assert_eq!(blamed(0, Some(5000), &both, 0), Blame::Growing(vec![0, 1]));
    }

    #[test]
    fn no_volume_is_blamed_for_the_files_of_others() {
        assert_eq!(
            blamed(1000, Some(3000), &[[5000, 1000, 20]], 0),
            Blame::NoVolume
        );
        assert_eq!(blamed(1000, None, &[[15, 10, 0]], 0), Blame::NoVolume);
    }

    #[test]
    fn on_a_disk_that_fills_slowly_only_the_largest_excess_is_blamed() {
        let volumes = [[6000, 10, 1], [2000, 1000, 1]];
        assert_eq!(blamed(1499, Some(2), &volumes, 0), Blame::Largest(0));
        assert_eq!(blamed(1499, Some(2), &volumes, 1), Blame::NoVolume);
    }

    #[test]
    fn a_volume_within_its_claim_is_stopped_only_before_the_disk_is_full() {
        let volumes = [[8000, 100_000, 3000]];
        assert_eq!(blamed(1000, Some(3000), &volumes, 0), Blame::NoVolume);
        assert_eq!(
            blamed(400, Some(3000), &volumes, 0),
            Blame::Growing(vec![0])
        );
    }

    #[test]
    fn small_usages_matter_only_if_together_they_make_up_the_shortage() {
        assert!(disk(500).usage_that_matters(&[50 * MIB, MIB]) > 50 * MIB);
        assert!(disk(1499).usage_that_matters(&[MIB; 10]) > MIB);
        assert!(disk(500).usage_that_matters(&[50 * MIB; 100]) <= 50 * MIB);
    }
}
