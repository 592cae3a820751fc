//! [`BindOptions`]: the options of mount(8) that belong to a mount and not to its file system. No
//! I/O.

use rustix::fs::StatVfsMountFlags;
use rustix::mount::MountFlags;

const NONE: MountFlags = MountFlags::empty();
const ATIME: MountFlags = MountFlags::NOATIME
    .union(MountFlags::RELATIME)
    .union(MountFlags::STRICTATIME);

/// Each option with the flags that it clears and the flags that it sets.
const OPTIONS: [(&str, MountFlags, MountFlags); 16] = [
    ("defaults", NONE, NONE),
    ("bind", NONE, NONE),
    ("ro", NONE, MountFlags::RDONLY),
    ("rw", MountFlags::RDONLY, NONE),
    ("nosuid", NONE, MountFlags::NOSUID),
    ("suid", MountFlags::NOSUID, NONE),
    ("nodev", NONE, MountFlags::NODEV),
    ("dev", MountFlags::NODEV, NONE),
    ("noexec", NONE, MountFlags::NOEXEC),
    ("exec", MountFlags::NOEXEC, NONE),
    ("noatime", ATIME, MountFlags::NOATIME),
    ("relatime", ATIME, MountFlags::RELATIME),
    ("strictatime", ATIME, MountFlags::STRICTATIME),
    ("nodiratime", NONE, MountFlags::NODIRATIME),
    ("diratime", MountFlags::NODIRATIME, NONE),
    ("nosymfollow", NONE, MountFlags::NOSYMFOLLOW),
];

/// The flags that a remount would clear unless it names them again.
const RESTRICTIONS: [(StatVfsMountFlags, MountFlags); 4] = [
    (StatVfsMountFlags::RDONLY, MountFlags::RDONLY),
    (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
    (StatVfsMountFlags::NODEV, MountFlags::NODEV),
    (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
];

/// The options of a bind mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindOptions(MountFlags);

impl BindOptions {
    /// Reads options as mount(8) does: they are separated by commas, and the last one wins. Also
    /// returns the options that a bind mount cannot have, such as `discard`.
    pub fn parse(options: &[String]) -> (BindOptions, Vec<&str>) {
        let (mut flags, mut others) = (NONE, Vec::new());
        for option in options.iter().flat_map(|o| o.split(',')) {
            match OPTIONS.iter().find(|(name, ..)| *name == option) {
                Some((_, cleared, set)) => flags = flags.difference(*cleared).union(*set),
                None => others.push(option),
            }
        }
        (BindOptions(flags), others)
    }

    /// Whether the options change nothing.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Whether the options forbid writing.
    pub fn is_read_only(self) -> bool {
        self.0.contains(MountFlags::RDONLY)
    }

    /// Only the options `nosuid`, `nodev`, `noexec` and `nosymfollow`.
    #[must_use]
    pub fn restrictions(self) -> BindOptions {
        let others = MountFlags::RDONLY | MountFlags::NODIRATIME | ATIME;
        BindOptions(self.0.difference(others))
    }

    /// The flags for the remount of a mount that has the flags `current`.
    pub(super) fn remount_flags(self, current: StatVfsMountFlags) -> MountFlags {
        let kept = RESTRICTIONS.iter().filter(|(f, _)| current.contains(*f));
        kept.fold(self.0 | MountFlags::BIND, |all, (_, flag)| all | *flag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn the_last_option_wins_and_options_of_file_systems_are_returned() {
        let options = ["ro,noatime", "discard", "rw", "relatime,nodev"].map(str::to_owned);
        let expected = BindOptions(MountFlags::RELATIME | MountFlags::NODEV);
        assert_eq!(BindOptions::parse(&options), (expected, vec!["discard"]));
    }
}
