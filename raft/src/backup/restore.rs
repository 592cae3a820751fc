//! Creates the data directory of a new cluster's first and only member, from a backup or from the
//! caller's keys.
//!
//! The directory is built in a sibling staging directory, and renamed once the whole backup has
//! been verified. A crash or a damaged backup therefore leaves the target unchanged.
//!
//! The new cluster has a new id, so that members of the old cluster are refused. Its revision is
//! ahead of all that the cluster has had ([`first_revision`]), and all earlier revisions are
//! compacted: a client that has seen a newer revision than the backup's gets an error, instead of a
//! different change with the same revision.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use openraft::vote::{RaftLeaderId, RaftVote};

use super::read::BackupPart;
use super::save::{corrupt_database_error, open_database};
use super::{BackupError, BackupReader, BackupRecord, BackupSummary, staging};
use crate::codec;
use crate::consensus::type_config::{LogId, StoredMembership, Vote};
use crate::datadir::{DataDir, MemberIdentity};
use crate::limits::APPLY_BATCH_BYTES_MAX;
use crate::platform::now_ms;
use crate::storage::record::Record;
use crate::storage::state::{AppliedState, StoreProgress};
use crate::storage::{ColumnFamily, Db, IfMissing, WriteBatch, keys};
use crate::{Bootstrap, Member, OpenError, Revision};

/// The number of revisions that a restore or recovery skips if the clock is behind.
pub const REVISIONS_SKIPPED_ON_RESTORE: u64 = 1_000_000_000;
/// A clock before the year 2020 has not been set.
const CLOCK_MS_MIN: u64 = 1_577_836_800_000;

/// The first revision of a restored or recovered store, given the newest one that is known.
///
/// It is the time in microseconds. No store writes that fast, so it is also ahead of the revisions
/// that only clients remember, and it is exact in a 64-bit float until the year 2255.
pub fn first_revision(known: Revision, now_ms: u64) -> Revision {
    let now_us = now_ms.saturating_mul(1000);
    if now_ms >= CLOCK_MS_MIN && now_us > known.0 {
        Revision(now_us)
    } else {
        Revision(known.0 + REVISIONS_SKIPPED_ON_RESTORE)
    }
}

/// Why a backup was not restored. No data directory was created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The data directory is in use.
    #[error(
        "{} holds member {node_id:016x} of cluster {cluster}: if that cluster is really lost, \
         --replace-store moves it aside",
        path.display()
    )]
    Occupied {
        /// The data directory.
        path: PathBuf,
        /// The cluster that the directory belongs to.
        cluster: String,
        /// The member that the directory belongs to.
        node_id: u64,
    },
    /// The directory cannot be used.
    #[error(transparent)]
    Directory(#[from] OpenError),
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The backup.
    pub summary: BackupSummary,
    /// The new cluster's id.
    pub cluster: String,
    /// The member's id.
    pub node_id: u64,
    /// The first revision of the new cluster.
    pub revision: Revision,
}

/// Checks that a data directory is empty.
///
/// # Errors
/// Fails if the directory holds a member or cannot be used.
pub fn check_data_dir_is_empty(data_dir: &Path) -> Result<(), RestoreError> {
    // `None`: the directory may belong to any cluster.
    match DataDir::open(data_dir, None, &Bootstrap::RefuseEmptyDirectory) {
        Err(OpenError::Empty { .. }) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(dir) => Err(RestoreError::Occupied {
            path: data_dir.to_owned(),
            cluster: dir.member_identity().cluster.clone(),
            node_id: dir.member_identity().node_id,
        }),
    }
}

/// Restores a backup into a data directory. `member` is the name and address of the new cluster's
/// only member. `replaced` is the revision of the store that it replaces, or zero.
///
/// # Errors
/// The directory is not empty, the backup is damaged, or the disk fails. The directory is unchanged
/// then.
pub fn restore<R: Read>(
    mut backup: BackupReader<R>,
    data_dir: &Path,
    member: Member,
    replaced: Revision,
) -> Result<Restored, RestoreError> {
    let known = backup.header().revision.max(replaced);
    let mut summary = None;
    let created = create(data_dir, member, known, |store| {
        store.time_ms = backup.header().time_ms;
        while summary.is_none() {
            match backup.next()? {
                BackupPart::End(end) => summary = Some(end),
                BackupPart::Records(rows) => rows.iter().try_for_each(|row| store.add(row))?,
            }
        }
        Ok::<_, RestoreError>(())
    })?;
    Ok(Restored {
        summary: summary.expect("the backup was read to its end"),
        cluster: created.cluster,
        node_id: created.node_id,
        revision: created.revision,
    })
}

/// The store that [`create`] has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedStore {
    /// The new cluster's id.
    pub cluster: String,
    /// The member's id.
    pub node_id: u64,
    /// The first revision of the new cluster.
    pub revision: Revision,
}

/// Takes the keys of a new store, in any order.
pub struct StoreBuilder {
    batch: WriteBatch,
    db: Arc<Db>,
    path: PathBuf,
    revision: Revision,
    /// The clock with which the store begins.
    time_ms: u64,
}

impl StoreBuilder {
    /// The first revision of the store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Adds a key that was last written at `revision`, which is not after the store's first one.
    /// Each key is added once.
    ///
    /// # Errors
    /// The disk fails.
    pub fn put(
        &mut self,
        key: Bytes,
        value: Bytes,
        revision: Revision,
        ttl: Option<Duration>,
    ) -> Result<(), RestoreError> {
        assert!(revision <= self.revision, "a key is newer than its store");
        let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let record = Record {
            create_revision: revision,
            mod_revision: revision,
            expires_at_ms: ttl_ms.map_or(0, |ttl_ms| self.time_ms.saturating_add(ttl_ms)),
            value,
        };
        self.add(&BackupRecord { key, record })
    }

    fn add(&mut self, row: &BackupRecord) -> Result<(), RestoreError> {
        put_record(&mut self.batch, row);
        if self.batch.bytes() >= APPLY_BATCH_BYTES_MAX {
            let full = std::mem::replace(&mut self.batch, self.db.batch());
            write_batch(&self.db, full, &self.path)?;
        }
        Ok(())
    }
}

/// Creates the data directory of a new cluster's only member, with the keys that `fill` adds.
/// `known` is the newest revision that clients are known to have seen.
///
/// # Errors
/// The directory is not empty, or `fill` or the disk fails. The directory is unchanged then.
pub fn create<E: From<RestoreError>>(
    data_dir: &Path,
    member: Member,
    known: Revision,
    fill: impl FnOnce(&mut StoreBuilder) -> Result<(), E>,
) -> Result<CreatedStore, E> {
    check_data_dir_is_empty(data_dir)?;
    let staged = staging::sibling_path(data_dir, ".restoring").map_err(RestoreError::from)?;
    remove_staging_dir(&staged).map_err(RestoreError::from)?;
    let build = || {
        let (dir, mut store) = begin_data_dir(&staged, known)?;
        fill(&mut store)?;
        Ok(complete_data_dir(dir, store, member)?)
    };
    match build() {
        Ok(created) => {
            fail_point!("restore-before-rename");
            staging::rename(&staged, data_dir).map_err(RestoreError::from)?;
            fail_point!("restore-after-rename");
            Ok(created)
        }
        Err(error) => {
            if let Err(cleanup_error) = staging::remove(&staged) {
                tracing::warn!(left = %cleanup_error, "an incomplete data directory cannot be removed");
            }
            Err(error)
        }
    }
}

/// Removes the staging directory of an interrupted restore. Nothing is lost, because the backup
/// still has all data.
fn remove_staging_dir(staged: &Path) -> Result<(), OpenError> {
    if crate::directory_owner(staged)?.is_some() {
        // Fails while another process has locked the directory.
        drop(DataDir::open(
            staged,
            None,
            &Bootstrap::RefuseEmptyDirectory,
        )?);
    }
    staging::remove(staged)
}

fn begin_data_dir(staged: &Path, known: Revision) -> Result<(DataDir, StoreBuilder), RestoreError> {
    let dir = DataDir::open(staged, None, &Bootstrap::NewCluster)?;
    let path = dir.database_path();
    let db = open_database(&path, IfMissing::Create)?;
    let time_ms = now_ms();
    let store = StoreBuilder {
        batch: db.batch(),
        db,
        path,
        revision: first_revision(known, time_ms),
        time_ms,
    };
    Ok((dir, store))
}

fn complete_data_dir(
    mut dir: DataDir,
    store: StoreBuilder,
    member: Member,
) -> Result<CreatedStore, RestoreError> {
    let StoreBuilder {
        mut batch,
        db,
        path,
        revision,
        time_ms,
    } = store;
    put_raft_state(&mut batch, dir.member_identity(), member, revision, time_ms);
    fail_point!("restore-before-write");
    write_batch(&db, batch, &path)?;
    fail_point!("restore-before-sync");
    db.sync_blocking()
        .map_err(|error| corrupt_database_error(&path, &error))?;
    drop(db);
    fail_point!("restore-before-ready");
    dir.mark_database_complete()?;
    Ok(CreatedStore {
        cluster: dir.member_identity().cluster.clone(),
        node_id: dir.member_identity().node_id,
        revision,
    })
}

pub(crate) fn put_record(batch: &mut WriteBatch, row: &BackupRecord) {
    batch.put(ColumnFamily::Current, &row.key, codec::encode(&row.record));
    if row.record.expires_at_ms != 0 {
        batch.put(
            ColumnFamily::Ttl,
            keys::ttl(row.record.expires_at_ms, &row.key),
            b"",
        );
    }
}

/// Writes the vote and log position of a member that has just been elected in a new cluster. The
/// log is recorded as purged after its first entry, so that joining members receive a snapshot
/// instead of an incomplete log.
pub(crate) fn put_raft_state(
    batch: &mut WriteBatch,
    owner: &MemberIdentity,
    member: Member,
    revision: Revision,
    time_ms: u64,
) {
    let leader = LeaderId {
        term: 1,
        voted_for: owner.node_id,
    };
    let first = LogId::new(leader.to_committed(), 1);
    let applied = AppliedState {
        last: Some(first),
        membership: StoredMembership::new(
            Some(first),
            single_voter_membership(owner.node_id, member),
        ),
        progress: StoreProgress {
            revision,
            compacted: revision,
            time_ms,
        },
    };
    // `true`: the vote is committed, as after a won election.
    let vote = <Vote as RaftVote>::from_leader_id(leader, true);
    batch.put(
        ColumnFamily::Meta,
        keys::META_APPLIED,
        codec::encode(&applied),
    );
    batch.put(
        ColumnFamily::Meta,
        keys::META_GARBAGE_COLLECTED_REVISION,
        codec::encode(&revision),
    );
    batch.put(ColumnFamily::Meta, keys::META_PURGED, codec::encode(&first));
    batch.put(ColumnFamily::Meta, keys::META_VOTE, codec::encode(&vote));
}

/// The membership of a cluster with one member.
pub(crate) fn single_voter_membership(
    node_id: u64,
    member: Member,
) -> openraft::Membership<u64, Member> {
    openraft::Membership::new(
        vec![[node_id].into()],
        std::collections::BTreeMap::from([(node_id, member)]),
    )
    .expect("the voter is a member")
}

pub(crate) fn write_batch(db: &Arc<Db>, batch: WriteBatch, path: &Path) -> Result<(), OpenError> {
    db.write(batch)
        .map_err(|error| corrupt_database_error(path, &error))
}
