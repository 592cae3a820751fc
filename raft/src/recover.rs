//! Disaster recovery: turns a stopped member's data directory into a new single-member cluster,
//! when the old cluster has lost its quorum permanently.
//!
//! The database is copied to a staging directory with hard links, and two entries are appended to
//! the copy's log: a membership with this member as the only voter, and an advance of the revision.
//! Then the two directories are exchanged atomically, and the original is kept beside the new one.
//! The rest of the log is applied at the next start, as after any crash.
//!
//! The new cluster keeps everything in this member's log. That includes all acknowledged writes,
//! unless this member lagged behind. It also includes uncommitted entries, which cannot be
//! identified without a quorum: a write whose client got an error or no response may take effect.
//!
//! The cluster gets a new id, so that returning members of the old cluster are refused: they may
//! have entries that this member lacks. They must empty their data directories and join again.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use openraft::EntryPayload;
use openraft::impls::leader_id_std::LeaderId;
use openraft::vote::{RaftLeaderId, RaftVote};

use crate::backup::restore::{put_raft_state, put_record, single_voter_membership, write_batch};
use crate::backup::save::{
    StoppedStore, corrupt_database_error, last_log_id, open_database, read_applied,
    unapplied_entries,
};
use crate::backup::staging;
use crate::backup::{BackupRecord, first_revision};
use crate::codec;
use crate::command::RaftCommand;
use crate::consensus::connector::PeerConnector;
use crate::consensus::repair;
use crate::consensus::timing::Timing;
use crate::consensus::transport::{PeerCallError, PeerRequest, PeerResponse, PeerTarget};
use crate::consensus::type_config::{Entry, LogId, Vote};
use crate::datadir::peers::Peers;
use crate::datadir::space::release_reserve;
use crate::datadir::{DataDir, MemberIdentity};
use crate::limits::APPLY_BATCH_BYTES_MAX;
use crate::platform::now_ms;
use crate::storage::state::{AppliedState, decode_record};
use crate::storage::{ColumnFamily, Db, IfMissing, RowIterator, keys};
use crate::{Bootstrap, Member, MemberRole, OpenError, PeerConfig, Revision, StoreConfig};

/// How long another member may take to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// A stopped member's data directory, locked for a recovery.
pub struct Recovery {
    path: PathBuf,
    dir: DataDir,
    db: Arc<Db>,
    applied: AppliedState,
    last_log_id: LogId,
    membership: openraft::Membership<u64, Member>,
    /// Whether the database is damaged, and only its readable keys are taken.
    accepts_data_loss: bool,
}

/// The state of the old cluster according to another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerQuorumStatus {
    /// A quorum answers: the cluster works.
    HasQuorum,
    /// The cluster works, and this member has been removed from it.
    Removed,
    /// The peer runs, and has no quorum either.
    NoQuorum(String),
    /// The peer runs and refuses this member, as it does after its own restore or recovery.
    Refuses(String),
    /// The peer does not answer.
    Unreachable(String),
}

/// The result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The new cluster's id.
    pub cluster: String,
    /// The old cluster's id.
    pub previous_cluster: String,
    /// The member's new id.
    pub node_id: u64,
    /// The revision up to which the state had been applied.
    pub revision: Revision,
    /// Entries of the log that were not applied yet. They are applied at the next start.
    pub unapplied_entries_kept: u64,
    /// The new path of the old data directory.
    pub old_data_dir: PathBuf,
}

impl Recovery {
    /// Locks the data directory of a stopped member.
    ///
    /// # Errors
    /// Fails if the directory holds no member, is in use, or is damaged.
    pub fn open(data_dir: &Path) -> Result<Recovery, OpenError> {
        let (dir, db) = StoppedStore::open(data_dir)?.into_parts();
        repair::check_synced_writes(&dir, &db)?;
        let database = dir.database_path();
        let applied = read_applied(&db, &database)?;
        let last = last_log_id(&db, &database)?.max(applied.last);
        let Some(last) = last else {
            return Err(OpenError::Empty {
                path: data_dir.to_owned(),
            });
        };
        let membership = newest_membership(&db, &applied, &database)?;
        Ok(Recovery {
            path: data_dir.to_owned(),
            dir,
            db,
            applied,
            last_log_id: last,
            membership,
            accepts_data_loss: false,
        })
    }

    /// Like [`Recovery::open`], for a directory whose write-ahead log is damaged or has lost
    /// writes. The new cluster gets the state from before the damage.
    ///
    /// # Errors
    /// Fails if the directory holds no member, is in use, or has no readable state.
    pub fn open_accepting_data_loss(data_dir: &Path) -> Result<Recovery, OpenError> {
        let dir = match DataDir::open(data_dir, None, &Bootstrap::RefuseEmptyDirectory) {
            Err(OpenError::CorruptDatabase { path, reason }) => {
                return Err(unreadable(&path, &reason));
            }
            opened => opened?,
        };
        let database = dir.database_path();
        let db = Db::open_damaged(&database).map_err(|error| unreadable(&database, &error))?;
        let applied =
            read_applied(&db, &database).map_err(|error| unreadable(&database, &error))?;
        let Some(last_log_id) = applied.last else {
            return Err(unreadable(&database, &"all writes are lost"));
        };
        let mut membership = applied.membership.membership().clone();
        if let Some(peers) = Peers::read(data_dir) {
            // The damaged state may be from before other members joined.
            let mut nodes: BTreeMap<u64, Member> = peers.others.into_iter().collect();
            let own = membership.get_node(&peers.owner.node_id).cloned();
            nodes.insert(peers.owner.node_id, own.unwrap_or_default());
            let voters = membership.voter_ids().filter(|id| nodes.contains_key(id));
            let voters = voters.chain([peers.owner.node_id]).collect();
            membership = openraft::Membership::new(vec![voters], nodes).unwrap_or(membership);
        }
        Ok(Recovery {
            path: data_dir.to_owned(),
            dir,
            db: Arc::new(db),
            applied,
            last_log_id,
            membership,
            accepts_data_loss: true,
        })
    }

    /// The cluster's id.
    pub fn cluster(&self) -> &str {
        &self.dir.member_identity().cluster
    }

    /// This member's id.
    pub fn node_id(&self) -> u64 {
        self.dir.member_identity().node_id
    }

    /// The revision up to which the state has been applied.
    pub fn revision(&self) -> Revision {
        self.applied.progress.revision
    }

    /// Entries of the log that are not applied yet.
    pub fn unapplied_entries(&self) -> u64 {
        unapplied_entries(&self.applied, Some(self.last_log_id))
    }

    /// The cluster's members, as this one last knew them.
    pub fn members(&self) -> Vec<(u64, Member, MemberRole)> {
        let voters: Vec<u64> = self.membership.voter_ids().collect();
        self.membership
            .nodes()
            .map(|(id, member)| {
                let role = if voters.contains(id) {
                    MemberRole::Voter
                } else {
                    MemberRole::Learner
                };
                (*id, member.clone(), role)
            })
            .collect()
    }

    /// Queries the other members to find out whether the cluster still has a quorum.
    pub async fn query_peer_quorum(&self, peers: &PeerConfig) -> Vec<(Member, PeerQuorumStatus)> {
        let timing = Arc::new(Timing::new(&StoreConfig::new(&self.path, self.cluster())));
        let transport = peers.transport(self.dir.member_identity().clone(), timing);
        let transport = &transport;
        let own_id = self.node_id();
        let others = self.members().into_iter().filter(|(id, ..)| *id != own_id);
        join_all(others.map(|(id, member, _)| async move {
            let target = PeerTarget {
                id,
                address: member.address.clone(),
            };
            let response = transport
                .call(&target, PeerRequest::ReadIndex, PEER_TIMEOUT)
                .await;
            (member, quorum_status(response))
        }))
        .await
    }

    /// Turns the data directory into a single-member cluster, with this name and address.
    ///
    /// # Errors
    /// The disk fails, or an operator has to clean up after an interrupted attempt. The member is
    /// unchanged then.
    pub fn run(self, member: Member) -> Result<Recovered, OpenError> {
        let staged = staging::sibling_path(&self.path, ".recovering")?;
        if let Some(leftover) = staging::remove_or_move_aside(&staged)? {
            tracing::warn!(path = %leftover.display(), "an interrupted recovery has left this directory; it is not needed if this one succeeds");
        }
        // No cluster id is given, so the directory gets a new one.
        let mut dir = DataDir::open(&staged, None, &Bootstrap::NewCluster)?;
        let database = dir.database_path();
        let owner = dir.member_identity().clone();
        if self.accepts_data_loss {
            self.copy_keys(&database, &owner, member)?;
        } else {
            self.db
                .checkpoint(&database)
                .map_err(|error| corrupt_database_error(&database, &error))?;
            fail_point!("recover-after-copy");
            self.append_recovery_entries(&database, owner.node_id, member)?;
        }
        fail_point!("recover-before-ready");
        dir.mark_database_complete()?;
        let recovered = Recovered {
            previous_cluster: self.cluster().to_owned(),
            cluster: owner.cluster.clone(),
            node_id: owner.node_id,
            revision: self.revision(),
            unapplied_entries_kept: self.unapplied_entries(),
            old_data_dir: staging::sibling_path(&self.path, &format!(".before-{}", owner.cluster))?,
        };
        // The database is closed before the exchange: closing writes files by path, which would hit
        // the new directory afterwards.
        let path = self.path;
        if Arc::into_inner(self.db).is_none() {
            return Err(OpenError::InUse { path });
        }
        fail_point!("recover-before-exchange");
        staging::exchange(&staged, &path)?;
        fail_point!("recover-after-exchange");
        staging::rename(&staged, &recovered.old_data_dir)?;
        if let Err(error) = release_reserve(&recovered.old_data_dir) {
            tracing::warn!(%error, "the old data directory keeps its reserve of disk space");
        }
        Ok(recovered)
    }

    /// Builds a database from the current keys, as a restore does. Without its write-ahead log, the
    /// column families of a database may be from different moments, but each is consistent.
    fn copy_keys(
        &self,
        database: &Path,
        owner: &MemberIdentity,
        member: Member,
    ) -> Result<(), OpenError> {
        let unreadable = |error: &dyn Display| unreadable(&self.dir.database_path(), error);
        let (source, copy) = (
            self.db.pin_current_database(),
            open_database(database, IfMissing::Create)?,
        );
        let (mut batch, mut revision) = (copy.batch(), self.revision());
        let mut rows = source.rows(ColumnFamily::Current, None);
        rows.seek_to_first();
        while let Some((key, row)) = rows.item() {
            let record = decode_record(row).map_err(|error| unreadable(&error))?;
            revision = revision.max(record.mod_revision);
            let key = Bytes::copy_from_slice(key);
            put_record(&mut batch, &BackupRecord { key, record });
            if batch.bytes() >= APPLY_BATCH_BYTES_MAX {
                write_batch(&copy, std::mem::replace(&mut batch, copy.batch()), database)?;
            }
            rows.next();
        }
        rows.status().map_err(|error| unreadable(&error))?;
        let revision = first_revision(revision, now_ms());
        put_raft_state(
            &mut batch,
            owner,
            member,
            revision,
            self.applied.progress.time_ms,
        );
        write_batch(&copy, batch, database)?;
        copy.sync_blocking()
            .map_err(|error| corrupt_database_error(database, &error))
    }

    /// Adds the entries to the copy's log that make this member the only one.
    fn append_recovery_entries(
        &self,
        database: &Path,
        node_id: u64,
        member: Member,
    ) -> Result<(), OpenError> {
        let db = open_database(database, IfMissing::Fail)?;
        let vote: Option<Vote> = db
            .get_meta(keys::META_VOTE)
            .map_err(|error| corrupt_database_error(database, &error))?;
        let vote_term = vote.map_or(0, |vote| vote.leader_id.term);
        // As if this member had been elected once more, and had crashed after it logged the change.
        let leader = LeaderId {
            term: vote_term.max(self.last_log_id.leader_id.term) + 1,
            voted_for: node_id,
        };
        // `true`: the vote is committed, as after a won election.
        let vote = <Vote as RaftVote>::from_leader_id(leader, true);
        let advance = RaftCommand::Advance {
            revisions: first_revision(self.revision(), now_ms()).0 - self.revision().0,
        };
        let payloads = [
            EntryPayload::Membership(single_voter_membership(node_id, member)),
            EntryPayload::Normal(Arc::new(advance)),
        ];
        let mut batch = db.batch();
        for (index, payload) in (self.last_log_id.index + 1..).zip(payloads) {
            let entry = Entry {
                log_id: LogId::new(leader.to_committed(), index),
                payload,
            };
            batch.put(ColumnFamily::Log, keys::log(index), codec::encode(&entry));
        }
        batch.put(ColumnFamily::Meta, keys::META_VOTE, codec::encode(&vote));
        fail_point!("recover-before-write");
        write_batch(&db, batch, database)?;
        db.sync_blocking()
            .map_err(|error| corrupt_database_error(database, &error))
    }
}

fn unreadable(database: &Path, error: &dyn Display) -> OpenError {
    OpenError::Unreadable {
        path: database.to_owned(),
        reason: error.to_string(),
    }
}

/// The last membership in the log, or else the applied membership.
fn newest_membership(
    db: &Db,
    applied: &AppliedState,
    path: &Path,
) -> Result<openraft::Membership<u64, Member>, OpenError> {
    let mut membership = applied.membership.membership().clone();
    // Pinning keeps the database open while its rows are read. `None`: the rows have no end key.
    let db = db.pin_current_database();
    let mut rows = db.rows(ColumnFamily::Log, None);
    rows.seek(keys::log(applied.last.map_or(0, |last| last.index + 1)));
    while let Some(value) = rows.value() {
        let entry: Entry =
            codec::decode(value).map_err(|error| corrupt_database_error(path, &error))?;
        if let EntryPayload::Membership(newer) = entry.payload {
            membership = newer;
        }
        rows.next();
    }
    rows.status()
        .map_err(|error| corrupt_database_error(path, &error))?;
    Ok(membership)
}

fn quorum_status(response: Result<PeerResponse, PeerCallError>) -> PeerQuorumStatus {
    match response {
        Ok(PeerResponse::ReadIndex(_)) => PeerQuorumStatus::HasQuorum,
        Ok(PeerResponse::NotMember) => PeerQuorumStatus::Removed,
        Ok(PeerResponse::NotLeader(leader)) => PeerQuorumStatus::NoQuorum(leader.map_or_else(
            || "it knows of no leader".to_owned(),
            |id| format!("it follows master {id:016x}"),
        )),
        Ok(PeerResponse::Unavailable(reason)) => PeerQuorumStatus::NoQuorum(reason),
        Ok(other) => PeerQuorumStatus::NoQuorum(format!("it responded {other:?}")),
        Err(PeerCallError::Rejected(reason)) => PeerQuorumStatus::Refuses(reason),
        Err(PeerCallError::NotSent(reason) | PeerCallError::OutcomeUnknown(reason)) => {
            PeerQuorumStatus::Unreachable(reason)
        }
    }
}
