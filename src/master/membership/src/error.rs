//! [`MembershipError`]: what can be wrong with the disk of a node. Each message has the remedy.

use std::path::PathBuf;

/// The files of a node are damaged, inconsistent, or do not fit its options.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MembershipError {
    #[error(transparent)]
    Pki(#[from] kontiki_pki::Error),
    #[error("cannot open the store")]
    Store(#[from] kontiki_raft::OpenError),
    #[error(
        "{path} is damaged; it has the cluster membership of this machine. On a master, copy the file from another master, or from a backup. On a worker, run `kontiki reset` and join again"
    )]
    DamagedRecord {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error(
        "{path} has version {version}, but this binary supports {supported}: use the version that wrote it"
    )]
    RecordVersion {
        path: PathBuf,
        version: u32,
        supported: u32,
    },
    #[error(
        "the options conflict with the cluster that {data_dir} belongs to: {}; remove them, because they cannot be changed after the cluster was created",
        conflicts.join("; ")
    )]
    ConflictingOptions {
        data_dir: PathBuf,
        conflicts: Vec<String>,
    },
    #[error(
        "{data} holds a member of a cluster, but the cluster's keys are not in {pki}: restore them from a backup or from \
         another master (ca.crt, ca.key, peer-ca.crt, peer-ca.key, sa.key). If they are gone, remove this member on \
         another master with `kontiki members remove`, empty both directories with `kontiki reset`, and join again"
    )]
    KeysLost { data: PathBuf, pki: PathBuf },
    #[error(
        "{0} belongs to a master that had begun to join and was not given the cluster's keys: join again with `kontiki join`"
    )]
    JoinWithoutKeys(PathBuf),
    #[error(
        "{0} belonged to a member of a cluster, and its store is gone. If the other masters are a quorum, join again with \
         `kontiki join`; if they are not, run `kontiki recover` on one of them; if this was the only one, restore a snapshot with `kontiki snapshot restore`"
    )]
    StoreLost(PathBuf),
    #[error(
        "{data} belongs to worker {node} of a cluster: start it with `kontiki agent`, or remove it from the cluster with `kontiki leave` first"
    )]
    IsWorker { data: PathBuf, node: String },
    #[error(
        "{pki} holds the keys of a cluster, but there is nothing in {data}. If this was its only master, restore a snapshot with \
         `kontiki snapshot restore`; if others run, join again with `kontiki join`; to begin a new cluster, move {pki} away"
    )]
    KeysWithoutData { data: PathBuf, pki: PathBuf },
}
