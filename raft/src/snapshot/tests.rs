//! Tests of sending and installing snapshots between two real databases in temporary directories,
//! without Raft or a network.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use openraft::EntryPayload;
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{RaftLogReader, RaftSnapshotBuilder};
use parking_lot::Mutex;

use super::*;
use crate::command::RaftCommand;
use crate::consensus::log::RaftLog;
use crate::consensus::state_machine::StateMachine;
use crate::consensus::store_core::StoreCore;
use crate::consensus::type_config::{
    Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
use crate::datadir::space::DiskSpace;
use crate::datadir::{CHECKPOINT_PREFIX, DataDir, RECEIVED_PREFIX};
use crate::observers::{History, ObserverRegistration};
use crate::platform::now_ms;
use crate::storage::IfMissing;
use crate::{KeyValue, Observer, Op, Range, Revision, StatePart, StoreChange, StoreError, Txn};

const TERM: u64 = 3;

fn log_id(index: u64) -> LogId {
    let leader = LeaderId {
        term: TERM,
        voted_for: 1u64,
    };
    LogId::new(leader.to_committed(), index)
}

fn vote(term: u64) -> Vote {
    let leader = LeaderId {
        term,
        voted_for: 1u64,
    };
    Vote::from_leader_id(leader, true)
}

fn entry(
    index: u64,
    payload: EntryPayload<Arc<RaftCommand>, openraft::Membership<u64, crate::Member>>,
) -> Entry {
    <Entry as openraft::entry::RaftEntry>::new(log_id(index), payload)
}

fn membership_entry(index: u64) -> Entry {
    let nodes = BTreeMap::from([(1, crate::Member::default()), (2, crate::Member::default())]);
    let members = openraft::Membership::new(vec![[1].into()], nodes).unwrap();
    entry(index, EntryPayload::Membership(members))
}

/// An entry that writes a key. Its revision is `index`, because every entry except the first is a
/// write.
fn put_entry(index: u64) -> Entry {
    let txn = Txn {
        preconditions: vec![],
        ops: vec![Op::Put {
            key: format!("k{}", index % 50).into(),
            value: format!("{index:0100}").into(),
            ttl: index
                .is_multiple_of(10)
                .then_some(Duration::from_secs(3600)),
        }],
    };
    let command = RaftCommand::Txns {
        time_ms: now_ms(),
        txns: vec![txn],
    };
    entry(index, EntryPayload::Normal(Arc::new(command)))
}

fn compact_entry(index: u64, to: u64) -> Entry {
    let to = Revision(to);
    entry(
        index,
        EntryPayload::Normal(Arc::new(RaftCommand::Compact { to })),
    )
}

/// The log and state of a member.
struct TestMember {
    state_machine: StateMachine,
    log: RaftLog,
    core: Arc<StoreCore>,
    data_dir: DataDir,
}

#[derive(Default)]
struct RecordingObserver {
    states: Mutex<Vec<Revision>>,
    changes: Mutex<Vec<u64>>,
}

impl Observer for RecordingObserver {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
        parts.into_iter().flatten().for_each(drop);
        self.states.lock().push(revision);
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        let revisions = changes.iter().map(|change| change.revision.0);
        self.changes.lock().extend(revisions);
    }
}

impl TestMember {
    fn open(path: &Path) -> TestMember {
        // "c" is the id of the cluster.
        let mut data_dir = DataDir::open(path, Some("c"), &crate::Bootstrap::NewCluster).unwrap();
        let db = Db::open(
            &data_dir.database_path(),
            IfMissing::for_data_dir(&data_dir).into(),
        )
        .unwrap();
        data_dir.mark_database_complete().unwrap();
        let identity = data_dir.member_identity().clone();
        let config = crate::StoreConfig::new(path, "c");
        let (core, applied) = StoreCore::new(identity, db, DiskSpace::open(path), &config).unwrap();
        let log = RaftLog::open(Arc::clone(&core), true).unwrap();
        TestMember {
            state_machine: StateMachine::new(Arc::clone(&core), log.clone(), applied),
            log,
            core,
            data_dir,
        }
    }

    async fn append_and_apply(&mut self, entries: Vec<Entry>) {
        self.append(entries.clone()).await;
        let items = entries.into_iter().map(|entry| Ok((entry, None)));
        self.state_machine
            .apply(futures::stream::iter(items))
            .await
            .unwrap();
    }

    async fn append(&mut self, entries: Vec<Entry>) {
        let (done, written) = TypeConfig::oneshot();
        let callback = IOFlushed::signal(done);
        self.log.append(entries, callback).await.unwrap();
        written.await.unwrap().unwrap();
    }

    /// A member with a membership entry and `revisions` writes.
    async fn with_writes(path: &Path, revisions: u64) -> TestMember {
        let mut member = TestMember::open(path);
        member.append_and_apply(vec![membership_entry(0)]).await;
        let writes = (1..=revisions).map(put_entry).collect();
        member.append_and_apply(writes).await;
        member
    }

    fn observe(&self) -> (Arc<RecordingObserver>, ObserverRegistration) {
        let observer = Arc::new(RecordingObserver::default());
        let observers = &self.core.observers;
        let registration = observers.register(&self.core.state, Range::all(), observer.clone());
        (observer, registration.unwrap())
    }

    /// The revisions of the changes in `from..=to`.
    fn changes(&self, from: u64, to: u64) -> Result<Vec<u64>, StoreError> {
        let (from, to) = (Revision(from), Revision(to));
        let page = History::changes(&self.core.state, &Range::all(), from, to, usize::MAX)?;
        let revisions = page.changes.iter().map(|change| change.revision.0);
        Ok(revisions.collect())
    }

    fn contents(&self) -> Vec<KeyValue> {
        // At the newest revision (`None`), and without a limit (0).
        let page = self.core.state.range(&Range::all(), None, 0).unwrap();
        page.kvs
    }

    fn database_dirs(&self) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(self.data_dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name.starts_with("db") || name.starts_with(CHECKPOINT_PREFIX))
            .collect();
        names.sort();
        names
    }
}

async fn transfer_snapshot(
    from: &TestMember,
    to: &TestMember,
) -> io::Result<(SnapshotMeta, SnapshotData)> {
    let outgoing = OutgoingSnapshot::take(&from.core.snapshots).await?;
    assert!(outgoing.bytes() > 0);
    assert!(from.core.snapshots.is_log_needed_after_sent_snapshot());
    let mut parts = Box::pin(outgoing.into_stream());
    let mut incoming = IncomingSnapshot::begin(&to.core.snapshots).await?;
    while let Some(part) = parts.next().await {
        incoming = incoming.push(part).await?;
    }
    drop(parts);
    // The receiver needs the log until it has installed the snapshot.
    assert!(from.core.snapshots.is_log_needed_after_sent_snapshot());
    let later = Instant::now() + SNAPSHOT_INSTALL_TIME_MAX;
    assert!(!from.core.snapshots.outgoing.lock().need_log(later));
    incoming.finish(&vote(TERM)).await
}

#[tokio::test]
async fn an_installed_snapshot_continues_the_history() {
    let directory = tempfile::tempdir().unwrap();
    let sender = TestMember::with_writes(&directory.path().join("a"), 400).await;
    let path = directory.path().join("b");
    let mut receiver = TestMember::with_writes(&path, 100).await;
    receiver.log.save_vote(&vote(TERM)).await.unwrap();
    let (observer, registration) = receiver.observe();
    let before = receiver.core.state.range(&Range::all(), None, 0).unwrap();

    let (meta, data) = transfer_snapshot(&sender, &receiver).await.unwrap();
    assert_eq!(meta.last_log_id, Some(log_id(400)));
    assert_eq!(sender.database_dirs(), ["db"]);
    receiver
        .state_machine
        .install_snapshot(&meta, data)
        .await
        .unwrap();

    assert_eq!(receiver.contents(), sender.contents());
    assert_eq!(*observer.changes.lock(), (101..=400).collect::<Vec<_>>());
    assert_eq!(*observer.states.lock(), [Revision(100)]);
    assert_eq!(
        receiver.changes(90, 400).unwrap(),
        (90..=400).collect::<Vec<_>>()
    );
    let earlier = receiver
        .core
        .state
        .range(&Range::all(), Some(Revision(100)), 0);
    assert_eq!(earlier.unwrap().kvs, before.kvs);
    let deadline = receiver.core.state.earliest_expiry_ms().unwrap().unwrap();
    let known = receiver
        .core
        .maintenance
        .next_expiry_ms
        .load(Ordering::Acquire);
    assert_eq!(known, deadline);
    // The log begins after the snapshot. The vote is kept.
    let state = receiver.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(400)));
    assert_eq!(state.last_log_id, Some(log_id(400)));
    assert_eq!(receiver.log.len(), 0);

    receiver
        .append_and_apply((401..=420).map(put_entry).collect())
        .await;
    assert_eq!(*observer.changes.lock(), (101..=420).collect::<Vec<_>>());
    let names = receiver.database_dirs();
    assert_eq!(names.len(), 1, "the old database is removed: {names:?}");
    assert!(names[0].starts_with(RECEIVED_PREFIX), "{names:?}");

    let contents = receiver.contents();
    drop((registration, receiver));
    let mut reopened = TestMember::open(&path);
    assert_eq!(reopened.contents(), contents);
    assert_eq!(reopened.core.observers.published_revision(), Revision(420));
    assert_eq!(reopened.log.read_vote().await.unwrap(), Some(vote(TERM)));
    let (applied, _) = reopened.state_machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(log_id(420)));
    assert_eq!(reopened.log.len(), 20);
    assert_eq!(
        reopened
            .data_dir
            .database_path()
            .file_name()
            .unwrap()
            .to_str(),
        Some(&*names[0])
    );
}

#[tokio::test]
async fn an_installed_snapshot_with_a_shorter_history_replaces_the_state_of_observers() {
    let directory = tempfile::tempdir().unwrap();
    let mut sender = TestMember::with_writes(&directory.path().join("a"), 400).await;
    sender.append_and_apply(vec![compact_entry(401, 300)]).await;
    sender.core.state.collect_garbage(usize::MAX).unwrap();
    let mut receiver = TestMember::with_writes(&directory.path().join("b"), 100).await;
    let (observer, _registration) = receiver.observe();

    let (meta, data) = transfer_snapshot(&sender, &receiver).await.unwrap();
    receiver
        .state_machine
        .install_snapshot(&meta, data)
        .await
        .unwrap();

    assert_eq!(receiver.contents(), sender.contents());
    assert_eq!(receiver.core.state.compacted_revision(), Revision(300));
    assert_eq!(
        receiver.core.state.garbage_collected_revision(),
        Revision(300)
    );
    assert_eq!(*observer.states.lock(), [Revision(100), Revision(400)]);
    assert_eq!(*observer.changes.lock(), [] as [u64; 0]);
    let error = receiver.changes(101, 400).unwrap_err();
    assert!(matches!(error, StoreError::Compacted { .. }), "{error}");
    assert_eq!(
        receiver.changes(350, 400).unwrap(),
        (350..=400).collect::<Vec<_>>()
    );
    let old = receiver
        .core
        .state
        .range(&Range::all(), Some(Revision(100)), 0);
    assert!(matches!(old, Err(StoreError::Compacted { .. })));
    receiver.append_and_apply(vec![put_entry(402)]).await;
    assert_eq!(*observer.changes.lock(), [401]);
}

#[tokio::test]
async fn entries_after_an_installed_snapshot_stay_in_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let sender = TestMember::with_writes(&directory.path().join("a"), 400).await;
    let path = directory.path().join("b");
    let mut receiver = TestMember::with_writes(&path, 100).await;
    // The receiver has the entries, but does not know that they are committed.
    receiver.append((101..=500).map(put_entry).collect()).await;
    let (meta, data) = transfer_snapshot(&sender, &receiver).await.unwrap();
    receiver
        .state_machine
        .install_snapshot(&meta, data)
        .await
        .unwrap();
    receiver.log.purge(log_id(400)).await.unwrap();
    receiver.append(vec![put_entry(501)]).await;

    for reopen in [false, true] {
        if reopen {
            drop(receiver);
            receiver = TestMember::open(&path);
        }
        let entries = receiver.log.try_get_log_entries(0..1000).await.unwrap();
        let indexes: Vec<u64> = entries.iter().map(|entry| entry.log_id.index).collect();
        assert_eq!(indexes, (401..=501).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn appends_after_a_snapshot_wait_until_it_is_installed() {
    let directory = tempfile::tempdir().unwrap();
    let sender = TestMember::with_writes(&directory.path().join("a"), 400).await;
    let path = directory.path().join("b");
    let mut receiver = TestMember::with_writes(&path, 100).await;
    let (meta, data) = transfer_snapshot(&sender, &receiver).await.unwrap();
    let mut log = receiver.log.clone();
    let (done, written) = TypeConfig::oneshot();
    let mut append = Box::pin(log.append([put_entry(401)], IOFlushed::signal(done)));
    // The append waits, because writing it now would leave a gap in the log.
    assert!(futures::poll!(&mut append).is_pending());
    receiver
        .state_machine
        .install_snapshot(&meta, data)
        .await
        .unwrap();
    append.await.unwrap();
    written.await.unwrap().unwrap();
    drop((log, receiver));
    let mut log = TestMember::open(&path).log;
    let entries = log.try_get_log_entries(..).await.unwrap();
    assert_eq!(entries.len(), 1);
    assert_eq!(entries[0].log_id, log_id(401));
}

#[tokio::test]
async fn incomplete_and_damaged_snapshots_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let sender = TestMember::with_writes(&directory.path().join("a"), 400).await;
    let receiver = TestMember::with_writes(&directory.path().join("b"), 10).await;
    let mut stream = Box::pin(OutgoingSnapshot::stream(&sender.core.snapshots));
    assert_eq!(
        sender.database_dirs(),
        ["db"],
        "the checkpoint is taken with the first chunk"
    );
    assert!(stream.next().await.is_some());
    assert!(sender.core.snapshots.is_log_needed_after_sent_snapshot());
    drop(stream);
    assert!(
        !sender.core.snapshots.is_log_needed_after_sent_snapshot(),
        "the log is not kept after the stream is dropped"
    );
    assert_eq!(sender.database_dirs(), ["db"]);
    let parts: Vec<Bytes> = OutgoingSnapshot::stream(&sender.core.snapshots)
        .collect()
        .await;
    assert!(parts.len() > 3, "{}", parts.len());
    let damaged = |at: usize| {
        let mut parts = parts.clone();
        let mut bytes = parts[at].to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        parts[at] = bytes.into();
        parts
    };
    let mut doubled = parts.clone();
    doubled.push(parts[1].clone());
    for (what, parts) in [
        ("empty", vec![]),
        ("truncated", parts[..parts.len() - 1].to_vec()),
        ("without the list of files", parts[1..].to_vec()),
        ("with a duplicated chunk", doubled),
        ("damaged", damaged(2)),
    ] {
        let mut incoming = Ok(IncomingSnapshot::begin(&receiver.core.snapshots)
            .await
            .unwrap());
        for part in parts {
            incoming = match incoming {
                Ok(incoming) => incoming.push(part).await,
                Err(error) => Err(error),
            };
        }
        let finished = match incoming {
            Ok(incoming) => incoming.finish(&vote(TERM)).await.map(|_| ()),
            Err(error) => Err(error),
        };
        let error = finished.expect_err(what);
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{what}: {error}");
        assert_eq!(receiver.database_dirs(), ["db"], "{what}");
    }
    // A received snapshot that is not installed is removed too.
    let (_, data) = transfer_snapshot(&sender, &receiver).await.unwrap();
    assert_eq!(receiver.database_dirs().len(), 2);
    drop(data);
    assert_eq!(receiver.database_dirs(), ["db"]);
}

#[tokio::test]
async fn snapshots_of_former_leaders_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let sender = TestMember::with_writes(&directory.path().join("a"), 10).await;
    let receiver = TestMember::open(&directory.path().join("b"));
    let outgoing = OutgoingSnapshot::take(&sender.core.snapshots)
        .await
        .unwrap();
    let mut parts = Box::pin(outgoing.into_stream());
    let mut incoming = IncomingSnapshot::begin(&receiver.core.snapshots)
        .await
        .unwrap();
    while let Some(part) = parts.next().await {
        incoming = incoming.push(part).await.unwrap();
    }
    let refused = incoming.finish(&vote(TERM - 1)).await;
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(receiver.database_dirs(), ["db"]);
}

#[tokio::test]
async fn a_local_snapshot_is_only_the_log_position_of_the_current_state() {
    let directory = tempfile::tempdir().unwrap();
    let mut member = TestMember::open(&directory.path().join("a"));
    assert!(
        member
            .state_machine
            .get_current_snapshot()
            .await
            .unwrap()
            .is_none()
    );
    member
        .append_and_apply(vec![membership_entry(0), put_entry(1)])
        .await;
    let mut builder = member.state_machine.get_snapshot_builder().await;
    member.append_and_apply(vec![put_entry(2)]).await;
    let marker = builder.build_snapshot().await.unwrap();
    assert_eq!(marker.meta.last_log_id, Some(log_id(1)));
    let now = member
        .state_machine
        .get_current_snapshot()
        .await
        .unwrap()
        .unwrap();
    assert_eq!(now.meta.last_log_id, Some(log_id(2)));
    let members: &StoredMembership = &now.meta.last_membership;
    assert_eq!(members.membership().nodes().count(), 2);
    // Installing a marker of an applied state has no effect.
    member
        .state_machine
        .install_snapshot(&marker.meta, marker.snapshot)
        .await
        .unwrap();
    let ahead = SnapshotMeta {
        last_log_id: Some(log_id(3)),
        ..now.meta
    };
    let refused = member
        .state_machine
        .install_snapshot(&ahead, SnapshotData::Marker)
        .await;
    assert!(refused.is_err());
}
