//! The membership record `cluster.json` in the data directory: whether this node is a master or a
//! worker, and of which cluster.
//!
//! It is written before the keys and the store, so that a start can distinguish an interrupted join
//! from a lost disk. A master has a copy, which counts while the file is damaged or missing.

use std::path::{Path, PathBuf};

use kontiki_config::Settings;
use kontiki_pki::files::{self, ReadableBy};
use serde::{Deserialize, Serialize};

use crate::error::MembershipError;
use crate::settings::ClusterSettings;

/// The format version that this program writes.
const VERSION: u32 = 1;

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("cluster.json")
}

fn copy_path(data_dir: &Path) -> PathBuf {
    data_dir.join("cluster.copy.json")
}

/// The file with the name of a master, which outlasts changes of the host name.
const MASTER_NAME_FILE: &str = "master-name";

/// Saves the name under which a master has started.
///
/// # Errors
/// The file cannot be written.
pub fn save_master_name(data_dir: &Path, name: &str) -> Result<(), kontiki_pki::Error> {
    files::write(
        &data_dir.join(MASTER_NAME_FILE),
        &format!("{name}\n"),
        ReadableBy::Everyone,
    )
}

/// The name under which a master has last started, if it is known.
pub fn master_name(data_dir: &Path) -> Option<String> {
    let text = files::read(&data_dir.join(MASTER_NAME_FILE)).ok()??;
    Some(text.trim().to_owned()).filter(|name| !name.is_empty())
}

/// The state of this node's membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MembershipStage {
    /// The node is creating a new cluster; the store may not exist yet.
    New,
    /// The node has the cluster's keys, but is not yet a Raft member.
    Joining {
        /// The id of the cluster.
        cluster: String,
        /// The peer addresses of the cluster's masters.
        seeds: Vec<String>,
    },
    /// The node is a master whose store has been created.
    Member,
    /// The node is a worker with a client certificate.
    Worker {
        /// The name of the Node object, which is also in the certificate.
        node: String,
        /// The masters that the worker joined through.
        masters: Vec<String>,
        /// The most recent list of masters that the cluster published.
        known: Vec<String>,
        /// The id of the cluster for API clients.
        cluster: Option<String>,
    },
}

/// The content of `cluster.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MembershipRecord {
    version: u32,
    /// How far the node has joined.
    pub stage: MembershipStage,
    /// The settings of its cluster.
    pub settings: ClusterSettings,
}

impl MembershipRecord {
    /// A record in the current format.
    pub fn new(stage: MembershipStage, settings: ClusterSettings) -> MembershipRecord {
        MembershipRecord {
            version: VERSION,
            stage,
            settings,
        }
    }

    /// Reads the record of a data directory; `None` if there is none.
    ///
    /// # Errors
    /// The file cannot be read, or has another format version.
    pub fn read(data_dir: &Path) -> Result<Option<MembershipRecord>, MembershipError> {
        let found = MembershipRecord::read_file(path(data_dir));
        let is_lost = match &found {
            Ok(None) | Err(MembershipError::DamagedRecord { .. }) => true,
            Err(MembershipError::Pki(error)) => error.is_damage(),
            _ => false,
        };
        if is_lost && let Ok(Some(copy)) = MembershipRecord::read_file(copy_path(data_dir)) {
            tracing::warn!(
                "cluster.json is damaged or missing; the master restores it from its copy"
            );
            return Ok(Some(copy));
        }
        found
    }

    fn read_file(path: PathBuf) -> Result<Option<MembershipRecord>, MembershipError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let Some(text) = files::read(&path)? else {
            return Ok(None);
        };
        let damaged = |source| MembershipError::DamagedRecord {
            path: path.clone(),
            source,
        };
        let Versioned { version } = serde_json::from_str(&text).map_err(damaged)?;
        if version != VERSION {
            return Err(MembershipError::RecordVersion {
                path,
                version,
                supported: VERSION,
            });
        }
        Ok(Some(serde_json::from_str(&text).map_err(damaged)?))
    }

    /// Replaces the record atomically.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), MembershipError> {
        let text = serde_json::to_string_pretty(self).expect("plain data") + "\n";
        files::write(&path(data_dir), &text, ReadableBy::Everyone)?;
        let copy = copy_path(data_dir);
        // A copy must not outlast the stage that it has.
        if self.stage == MembershipStage::Member || copy.exists() {
            files::write(&copy, &text, ReadableBy::Everyone)?;
        }
        Ok(())
    }

    /// The node name of a worker.
    pub fn worker_name(&self) -> Option<&str> {
        match &self.stage {
            MembershipStage::Worker { node, .. } => Some(node),
            _ => None,
        }
    }

    /// The cluster settings that the node's options must match; `None` while the cluster may not
    /// exist yet.
    pub fn immutable_settings(&self) -> Option<&ClusterSettings> {
        (self.stage != MembershipStage::New).then_some(&self.settings)
    }

    /// Compares the options, and the settings `configured` by them, with the cluster settings that
    /// they must match.
    ///
    /// # Errors
    /// Options and settings differ; the message lists the differences.
    pub fn check_options_match_cluster_settings(
        &self,
        options: &Settings,
        configured: &ClusterSettings,
        data_dir: &Path,
    ) -> Result<(), MembershipError> {
        let Some(settings) = self.immutable_settings() else {
            return Ok(());
        };
        let conflicts = settings.with_added_ip_family(configured).conflicts(options);
        if !conflicts.is_empty() {
            let data_dir = data_dir.to_owned();
            return Err(MembershipError::ConflictingOptions {
                data_dir,
                conflicts,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_round_trips_and_conflicting_options_of_members_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(MembershipRecord::read(dir.path()).expect("none"), None);

        let mut record = MembershipRecord::new(MembershipStage::New, ClusterSettings::fake());
        record.write(dir.path()).expect("written");
        assert_eq!(
            MembershipRecord::read(dir.path()).expect("there"),
            Some(record.clone())
        );
        let other = Settings::parse("network: {domain: other.test}").expect("valid");
        let other_config = ClusterSettings {
            cluster_domain: "other.test".into(),
            ..ClusterSettings::fake()
        };
        assert!(
            record
                .check_options_match_cluster_settings(&other, &other_config, dir.path())
                .is_ok()
        );
        record.stage = MembershipStage::Member;
        let e = record
            .check_options_match_cluster_settings(&other, &other_config, dir.path())
            .expect_err("it differs");
        assert!(
            e.to_string()
                .contains("network.domain is cluster.local and not other.test"),
            "{e}"
        );
        let newer = std::fs::read_to_string(path(dir.path()))
            .expect("there")
            .replace("\"version\": 1", "\"version\": 2");
        std::fs::write(path(dir.path()), newer).expect("written");
        let e = MembershipRecord::read(dir.path()).expect_err("newer");
        assert!(
            e.to_string().contains("use the version that wrote it"),
            "{e}"
        );
    }

    #[test]
    fn the_copy_of_a_master_replaces_a_damaged_or_missing_record() {
        let dir = tempfile::tempdir().expect("a directory");
        let read = || MembershipRecord::read(dir.path()).expect("readable");
        for stage in [MembershipStage::Member, MembershipStage::New] {
            let record = MembershipRecord::new(stage, ClusterSettings::fake());
            record.write(dir.path()).expect("written");
            for damaged in [&b""[..], b"{\"version\": 1}", b"\xff"] {
                std::fs::write(path(dir.path()), damaged).expect("written");
                assert_eq!(read().as_ref(), Some(&record));
            }
            std::fs::remove_file(path(dir.path())).expect("removed");
            assert_eq!(read(), Some(record));
        }
        std::fs::write(path(dir.path()), "{\"version\": 2}").expect("written");
        assert!(
            MembershipRecord::read(dir.path()).is_err(),
            "a newer format is no damage"
        );
    }
}
