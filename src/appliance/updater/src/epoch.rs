//! What a restore or a recovery leaves for the next start of the master, which begins the epoch.

use std::io;

use kontiki_cluster::is_older;
use kontiki_json::json;
use kontiki_machine::release::program_version;
use kontiki_pki::ClusterKeys;
use serde::{Deserialize, Serialize};

use crate::dirs::{ACTIVE, FAILURE, PREVIOUS, RESTORED_RELEASE, TRIAL, UpdaterDirs};

const PENDING_EPOCH: &str = "pending-epoch.json";

/// What the next start needs, and finds nowhere else.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PendingEpoch {
    /// The keys of the snapshot and of the replaced store, which decrypt their records.
    pub keys: Vec<ClusterKeys>,
    /// The records of the keys of service account tokens in the replaced stores.
    pub token_key_records: Vec<String>,
}

/// The release with which a restored master starts: the one that has taken the snapshot, or else
/// the first available one that reads it.
pub fn choose_release<'a>(
    available: &'a [String],
    taken_by: &str,
    cluster_version: &str,
) -> Option<&'a str> {
    let releases = available.iter().map(String::as_str);
    releases
        .filter(|release| !is_older(release, cluster_version))
        .min_by_key(|release| *release != taken_by)
}

impl UpdaterDirs {
    /// The releases that this machine can start without a reboot, the running one first.
    pub fn startable_releases(&self) -> Vec<String> {
        let mut all = vec![program_version().to_owned()];
        if !self.is_image {
            all.extend(self.other_versions());
        }
        all
    }

    /// `None` unless the store may have been restored or recovered since the last start.
    pub fn pending_epoch(&self) -> Option<PendingEpoch> {
        self.read(PENDING_EPOCH)
    }

    /// Precedes a replacement of the store. It adds to what an earlier call has left, as the
    /// replacement may fail.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn add_pending_epoch(&self, new: PendingEpoch) -> io::Result<()> {
        let mut all = self.pending_epoch().unwrap_or_default();
        all.keys.extend(new.keys);
        all.token_key_records.extend(new.token_key_records);
        self.write(PENDING_EPOCH, &all)
    }

    /// Records that the epoch has begun.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove_pending_epoch(&self) -> io::Result<()> {
        self.remove(PENDING_EPOCH)
    }

    /// Makes a restored master start with this release, and take its settings from the store.
    ///
    /// # Errors
    /// The directory cannot be written.
    #[allow(
        clippy::disallowed_macros,
        reason = "a file, which every release reads"
    )]
    pub fn discard_assignments(&self, release: &str) -> io::Result<()> {
        self.write(
            RESTORED_RELEASE,
            &json!({"assignment": {"version": release}}),
        )?;
        [TRIAL, PREVIOUS, FAILURE, ACTIVE]
            .into_iter()
            .try_for_each(|file| self.remove(file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_master_starts_with_a_release_that_reads_the_snapshot() {
        let available = ["2.0.0", "1.0.0", "3.0.0"].map(String::from);
        for (taken_by, cluster_version, want) in [
            ("1.0.0", "1.0.0", Some("1.0.0")),
            ("3.0.0", "2.0.0", Some("3.0.0")),
            ("0.5.0", "", Some("2.0.0")),
            ("2.5.0", "2.5.0", Some("3.0.0")),
            ("4.0.0", "4.0.0", None),
        ] {
            assert_eq!(choose_release(&available, taken_by, cluster_version), want);
        }
    }
}
