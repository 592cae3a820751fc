//! The versions of Kubernetes that a release can serve, and their feature gates.
//!
//! `releases.tsv` has the first release of Kontiki for each version. `feature-gates.tsv` has the
//! versions in which each gate is on.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_cost::Lazy;

const FEATURE_GATES: &str = include_str!("../feature-gates.tsv");

struct Release {
    first_kontiki: semver::Version,
    text: &'static str,
    minor: u32,
}

static RELEASES: Lazy<Vec<Release>> = Lazy::new(|| {
    let parse = |row: &'static str| {
        let (kontiki, text) = row.split_once('\t')?;
        Some(Release {
            first_kontiki: kontiki.parse().ok()?,
            text,
            minor: text.split('.').nth(1)?.parse().ok()?,
        })
    };
    let rows = include_str!("../releases.tsv").lines().skip(1);
    let releases: Option<_> = rows.map(parse).collect();
    releases.expect("releases.tsv has two versions in each row")
});

/// A version of Kubernetes that this release can serve. `Display` gives `v1.37.4`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KubernetesVersion(usize);

impl KubernetesVersion {
    /// All of them, the oldest first.
    pub fn all() -> impl DoubleEndedIterator<Item = KubernetesVersion> {
        (0..RELEASES.len()).map(KubernetesVersion)
    }

    /// The oldest one.
    pub const OLDEST: KubernetesVersion = KubernetesVersion(0);

    /// The version of new clusters, and of this release's kubelet.
    pub fn newest() -> KubernetesVersion {
        KubernetesVersion(RELEASES.len() - 1)
    }

    /// The newest version that this release of Kontiki knows. Its prereleases count as the release.
    pub fn of_release(release: &semver::Version) -> KubernetesVersion {
        let release = semver::Version::new(release.major, release.minor, release.patch);
        let found = RELEASES.iter().rposition(|r| r.first_kontiki <= release);
        KubernetesVersion(found.unwrap_or(0))
    }

    /// The newest version that the masters of a cluster can serve, by the `gitVersion` of
    /// `/version`. `None` if they are not Kontiki's.
    pub fn of_masters(git_version: &str) -> Option<KubernetesVersion> {
        let release = git_version.split_once("+kontiki")?.1.parse().ok()?;
        Some(KubernetesVersion::of_release(&release))
    }

    /// The first release of Kontiki that serves it.
    pub fn first_release(self) -> &'static semver::Version {
        &RELEASES[self.0].first_kontiki
    }

    /// Its position in [`KubernetesVersion::all`].
    pub fn index(self) -> usize {
        self.0
    }

    /// The minor number, as in `37`.
    pub fn minor(self) -> u32 {
        RELEASES[self.0].minor
    }

    /// As in `v1.37.4`.
    pub fn as_str(self) -> &'static str {
        RELEASES[self.0].text
    }

    /// Whether it has what the column `since` of a table of facts describes: a minor number, or
    /// nothing for all versions.
    pub fn has_row(self, since: &str) -> bool {
        since
            .parse()
            .ok()
            .is_none_or(|since: u32| since <= self.minor())
    }

    /// Whether a feature gate is on.
    pub fn has(self, feature: Feature) -> bool {
        let minor = self.minor();
        feature.minors.split(',').any(|on| on.parse() == Ok(minor))
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A feature gate of Kubernetes.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// The minor numbers of the versions that have it on, between commas.
    minors: &'static str,
}

impl Feature {
    /// The gate with upstream's name.
    ///
    /// # Panics
    /// There is none. In a `const` that is an error of the compiler, which so finds the uses of
    /// gates that upstream has removed.
    pub const fn named(name: &str) -> Feature {
        let (table, name) = (FEATURE_GATES.as_bytes(), name.as_bytes());
        let mut start = 0;
        while start < table.len() {
            let (mut same, mut end) = (0, start);
            while table[end] != b'\n' {
                end += 1;
            }
            while same < name.len() && table[start + same] == name[same] {
                same += 1;
            }
            if same == name.len() && table[start + same] == b'\t' {
                let minors = FEATURE_GATES.split_at(end).0.split_at(start + same + 1).1;
                return Feature { minors };
            }
            start = end + 1;
        }
        panic!("feature-gates.tsv has no such gate")
    }
}

/// The version that a master serves now. Clones share it.
#[derive(Clone, Debug)]
pub struct ServedVersion(Arc<AtomicUsize>);

impl ServedVersion {
    /// Serves this version until [`ServedVersion::set`] is called.
    pub fn new(version: KubernetesVersion) -> ServedVersion {
        ServedVersion(Arc::new(AtomicUsize::new(version.0)))
    }

    /// The version.
    pub fn get(&self) -> KubernetesVersion {
        KubernetesVersion(self.0.load(Ordering::Acquire))
    }

    /// Serves another version.
    pub fn set(&self, version: KubernetesVersion) {
        self.0.store(version.0, Ordering::Release);
    }
}

impl Default for ServedVersion {
    fn default() -> ServedVersion {
        ServedVersion::new(KubernetesVersion::newest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_serves_the_version_of_the_last_row_that_it_has_reached() {
        let minor =
            |release: &str| KubernetesVersion::of_release(&release.parse().unwrap()).minor();
        let found = ["0.0.9", "0.1.0", "0.1.9", "0.2.0-rc.1", "0.2.0", "0.2.1"].map(minor);
        assert_eq!(found, [36, 36, 36, 37, 37, 37]);
    }

    #[test]
    fn new_clusters_of_this_release_serve_the_newest_version() {
        let own = env!("CARGO_PKG_VERSION").parse().unwrap();
        assert_eq!(
            KubernetesVersion::of_release(&own),
            KubernetesVersion::newest()
        );
    }

    #[test]
    fn a_gate_is_not_taken_for_one_whose_name_it_begins() {
        let on =
            |name| Vec::from_iter(KubernetesVersion::all().map(|v| v.has(Feature::named(name))));
        assert_eq!(on("SELinuxMount"), [false, true]);
        assert_eq!(on("SELinuxMountReadWriteOncePod"), [true, true]);
        assert_eq!(on("ContainerStopSignals"), [false, false]);
    }
}
