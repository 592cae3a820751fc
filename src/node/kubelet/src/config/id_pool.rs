//! [`IdPool`]: the host UIDs and GIDs that are mapped into the user namespaces of pods. Reads
//! `/etc/subuid` and `/etc/subgid`.

use kontiki_config::IDS_PER_POD_MIN;
use std::io;
use std::path::{Path, PathBuf};

/// The user whose subordinate IDs are the pool.
const USER: &str = "kubelet";

/// The subordinate IDs of the user `kubelet` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdPoolError {
    /// A file cannot be read.
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    /// The user has several lines, or a line that is not `kubelet:FIRST:COUNT`.
    #[error("{} must have one line for the user kubelet, as in kubelet:65536:7208960", .0.display())]
    Format(PathBuf),
    /// The user IDs differ from the group IDs.
    #[error("the user kubelet must have the same IDs in subuid and subgid")]
    Mismatch,
    /// The IDs cannot be divided into per-pod ranges.
    #[error(
        "the first subordinate ID of the user kubelet ({first}) and their count ({count}) must be positive multiples of {ids_per_pod}"
    )]
    Alignment {
        /// The first ID.
        first: u32,
        /// The number of IDs.
        count: u32,
        /// The IDs of one pod.
        ids_per_pod: u32,
    },
    /// There are fewer ranges than the node can have pods.
    #[error(
        "the subordinate IDs are enough for only {ranges} pods, but the node allows {pods_max}"
    )]
    TooSmall {
        /// The number of ranges.
        ranges: u32,
        /// The node's maximum number of pods.
        pods_max: u32,
    },
}

/// Consecutive ranges of IDs, one for each pod. No range includes the host's root user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdPool {
    first: u32,
    ranges: u32,
    ids_per_pod: u32,
}

impl Default for IdPool {
    fn default() -> IdPool {
        IdPool::new(IDS_PER_POD_MIN, u32::MAX, IDS_PER_POD_MIN)
    }
}

impl IdPool {
    pub(crate) fn new(first: u32, count: u32, ids_per_pod: u32) -> IdPool {
        // `u32::MAX` is the invalid ID, which the kernel does not map.
        let ranges = count.min(u32::MAX - first) / ids_per_pod;
        IdPool {
            first,
            ranges,
            ids_per_pod,
        }
    }

    /// The IDs of the user `kubelet` in the files `subuid` and `subgid` of a directory, or without
    /// such lines all IDs from `ids_per_pod` on, which is a positive multiple of
    /// [`IDS_PER_POD_MIN`]. The rules are those of
    /// <https://kubernetes.io/docs/concepts/workloads/pods/user-namespaces/>.
    ///
    /// # Errors
    /// The lines are invalid, or the IDs are not enough for `pods_max` pods.
    pub fn detect(etc: &Path, ids_per_pod: u32, pods_max: u32) -> Result<IdPool, IdPoolError> {
        let ids = subordinate_ids(&etc.join("subuid"))?;
        if ids != subordinate_ids(&etc.join("subgid"))? {
            return Err(IdPoolError::Mismatch);
        }
        let is_aligned = |n: u32| n > 0 && n.is_multiple_of(ids_per_pod);
        let pool = match ids {
            None => IdPool::new(ids_per_pod, u32::MAX, ids_per_pod),
            Some((first, count)) if is_aligned(first) && is_aligned(count) => {
                IdPool::new(first, count, ids_per_pod)
            }
            Some((first, count)) => {
                return Err(IdPoolError::Alignment {
                    first,
                    count,
                    ids_per_pod,
                });
            }
        };
        if pool.ranges < pods_max {
            let ranges = pool.ranges;
            return Err(IdPoolError::TooSmall { ranges, pods_max });
        }
        Ok(pool)
    }

    /// The number of IDs in each range.
    pub fn ids_per_pod(&self) -> u32 {
        self.ids_per_pod
    }

    /// Returns the first ID of every range, starting at the range that `start` selects and wrapping
    /// around.
    pub(crate) fn range_starts_from(self, start: u32) -> impl Iterator<Item = u32> {
        let start = start.checked_rem(self.ranges).unwrap_or(0);
        let indices = (start..self.ranges).chain(0..start);
        indices.map(move |index| self.first + index * self.ids_per_pod)
    }
}

/// The first ID and the count of the user in a file of `subuid(5)`.
fn subordinate_ids(path: &Path) -> Result<Option<(u32, u32)>, IdPoolError> {
    let text = match std::fs::read(path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(IdPoolError::Read(path.to_owned(), e)),
    };
    let fields = text.lines().filter_map(|l| l.trim().split_once(':'));
    let mut entries = fields.filter(|(user, _)| *user == USER).map(|(_, ids)| {
        let (first, count) = ids.split_once(':')?;
        first.parse().ok().zip(count.parse().ok())
    });
    match (entries.next(), entries.next()) {
        (None, _) => Ok(None),
        (Some(Some(ids)), None) => Ok(Some(ids)),
        _ => Err(IdPoolError::Format(path.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(uids: &str, gids: &str) -> Result<IdPool, IdPoolError> {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("subuid"), uids).expect("written");
        std::fs::write(dir.path().join("subgid"), gids).expect("written");
        IdPool::detect(dir.path(), IDS_PER_POD_MIN, 2)
    }

    #[test]
    fn the_default_has_neither_the_ids_of_the_node_nor_the_invalid_one() {
        let pool = detect("anna:100000:65536\n", "").expect("valid");
        assert_eq!(pool, IdPool::default());
        assert_eq!(pool.range_starts_from(7).min(), Some(65_536));
        assert_eq!(pool.range_starts_from(7).max(), Some(0xfffe_0000));
    }

    #[test]
    fn the_ids_of_the_user_kubelet_are_used_if_they_are_valid() {
        let both = |line: &str| detect(line, line);
        let pool = both("kubelet:131072:196608").expect("valid");
        let ranges: Vec<u32> = pool.range_starts_from(4).collect();
        assert_eq!(ranges, [196_608, 262_144, 131_072]);
        for line in ["kubelet:0:131072", "kubelet:100000:131072"] {
            assert!(matches!(both(line), Err(IdPoolError::Alignment { .. })));
        }
        for line in ["kubelet:x:1", "kubelet:65536:131072\nkubelet:262144:131072"] {
            assert!(matches!(both(line), Err(IdPoolError::Format(_))));
        }
        for line in ["kubelet:65536:65536", "kubelet:4294901760:655360"] {
            assert!(matches!(both(line), Err(IdPoolError::TooSmall { .. })));
        }
        let only_users = detect("kubelet:65536:131072", "");
        assert!(matches!(only_users, Err(IdPoolError::Mismatch)));
    }
}
