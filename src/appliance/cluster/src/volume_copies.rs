//! [`VolumeCopies`]: what the leader records of the backups and the standby of a local volume. It
//! is an annotation of the PersistentVolume, so that one write changes it and the volume's node.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::{ObjectMeta, go_duration};
use kontiki_reconcile::volumes::{PersistentVolumeClaim, StorageClass};
use serde::{Deserialize, Serialize};

/// The annotation of a PersistentVolume with its [`VolumeCopies`].
pub const COPIES_ANNOTATION: &str = "kontiki.dev/local-volume-copies";
/// With the value `false` on a claim or its class, its volume has no scheduled backups, and does
/// not count for `BackedUp`.
pub const BACKUP_ANNOTATION: &str = "kontiki.dev/backup";
/// The parameter of a StorageClass whose volumes have a standby: the time between its updates.
pub const STANDBY_PARAMETER: &str = "standbyInterval";
/// The condition of a claim with its last good backup.
pub const BACKED_UP: &str = "BackedUp";
/// The condition of a claim with the node and the lag of its standby.
pub const STANDBY_READY: &str = "StandbyReady";
/// Masters list [`ListedBackup`]s here, the oldest first. The query may have `namespace` and
/// `claim`.
pub const BACKUPS_PATH: &str = "/kontiki/v1/volume-backups";

/// A shorter interval would keep the pods frozen for too much of the time.
const STANDBY_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The other copies of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeCopies {
    /// The id of the cluster that has last found the data on its node. A restore begins another.
    pub cluster: String,
    /// The last backup that was read back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<LastBackup>,
    /// Why the last attempt of a backup has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_problem: Option<CopyProblem>,
    /// The node that stores its backups if there is no bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_node: Option<String>,
    /// Its second copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
    /// Why the last update of the standby has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby_problem: Option<CopyProblem>,
    /// The copy that its node has yet to make the volume's directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arrival: Option<Arrival>,
    /// The nodes that still have an earlier directory of the volume.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_nodes: BTreeSet<String>,
    /// The other local volumes of its last pods. They stay together also while there is no pod.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub companions: BTreeSet<String>,
    /// The uid of the last operation that has given it a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_operation: Option<String>,
}

/// A good backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The first digits of its id.
    pub id: String,
    /// The moment that it shows.
    pub time: Timestamp,
    /// Where its repository is: a URL, a path, or `NODE:PATH`.
    pub repository: String,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProblem {
    /// When it has failed.
    pub time: Timestamp,
    /// The cause.
    pub message: String,
    /// How many attempts in a row have failed.
    pub attempts: u32,
}

/// The copy on a second node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// That node.
    pub node: String,
    /// The moment that it shows; `None` until it is complete.
    pub time: Option<Timestamp>,
}

/// A verified copy on the volume's node, which is about to become its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Arrival {
    /// The id of its root tree.
    pub tree: String,
    /// Whether it is from a backup, and not from another node.
    pub is_restored: bool,
    /// The node to which the volume returns if its new one fails first.
    pub fallback: Option<String>,
}

/// A backup in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedBackup {
    /// The id of restic's snapshot.
    pub id: String,
    /// The moment that it shows.
    pub time: Timestamp,
    /// The namespace of the claim.
    pub namespace: String,
    /// The name of the claim.
    pub claim: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The size of its files.
    pub bytes: u64,
    /// As [`LastBackup::repository`].
    pub repository: String,
}

/// The response of [`BACKUPS_PATH`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BackupList {
    /// The backups.
    pub backups: Vec<ListedBackup>,
    /// Why there may be more.
    pub problems: Vec<String>,
}

impl VolumeCopies {
    /// The record of a PersistentVolume; an empty one if it has none.
    pub fn of(volume: &ObjectMeta) -> VolumeCopies {
        let text = volume.annotations.get(COPIES_ANNOTATION);
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }
}

/// Whether neither a claim nor its class opts out of backups.
pub fn wants_backups(claim: &PersistentVolumeClaim, class: Option<&StorageClass>) -> bool {
    let mut owners = std::iter::once(&claim.metadata).chain(class.map(|c| &c.metadata));
    let choice = owners.find_map(|owner| owner.annotations.get(BACKUP_ANNOTATION));
    choice.is_none_or(|value| value != "false")
}

/// A class asks for standbys in a way that gives none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the class {class} has {name}: {text:?}; write {STANDBY_PARAMETER} with a time of at least 1s, such as 1m"
)]
pub struct InvalidInterval {
    class: String,
    name: String,
    text: String,
}

/// The time between the updates of the standbys of a class, if it has them.
///
/// # Errors
/// The parameter is misspelled, no time, or less than a second.
pub fn standby_interval(class: &StorageClass) -> Result<Option<Duration>, InvalidInterval> {
    let similar =
        || (class.parameters.iter()).find(|(name, _)| name.to_lowercase().contains("standby"));
    let Some((name, text)) = class
        .parameters
        .get_key_value(STANDBY_PARAMETER)
        .or_else(similar)
    else {
        return Ok(None);
    };
    let interval = go_duration::parse(text, go_duration::GO_UNITS);
    let interval =
        interval.filter(|time| *time >= STANDBY_INTERVAL_MIN && name == STANDBY_PARAMETER);
    interval.map(Some).ok_or_else(|| InvalidInterval {
        class: class.metadata.name.clone(),
        name: name.clone(),
        text: text.clone(),
    })
}
