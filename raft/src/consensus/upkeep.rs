//! The background work of a member on its own files: the scrub, the copy of the membership, and
//! giving space back to a full disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::leader_client::LeaderClient;
use super::propose::propose_locally;
use super::store_core::StoreCore;
use crate::command::RaftCommand;
use crate::datadir::directory_owner;
use crate::datadir::peers::Peers;
use crate::error::corruption_error;
use crate::platform;
use crate::storage::ColumnFamily;
use crate::storage::scrub::SCRUB_STEP_BYTES;

/// The rate of a scrub. It leaves disk time for the log.
const SCRUB_BYTES_PER_SECOND: u32 = 32 * 1024 * 1024;
/// The pause after a scrub is at least this multiple of its duration.
const SCRUB_PAUSE_FACTOR: u32 = 100;
/// How often history is compacted while disks are full.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(5);
/// Files are rewritten when the state has shrunk by this much.
const REWRITE_AFTER_BYTES: u64 = 8 * 1024 * 1024;
/// The room for rewriting the log and the history, of which a full disk keeps little.
const REWRITE_FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the whole database again and again. Runs until dropped.
pub(super) async fn scrub(core: &Arc<StoreCore>, interval: Duration) {
    let step = Duration::from_secs(1) / (SCRUB_BYTES_PER_SECOND / SCRUB_STEP_BYTES as u32);
    let dropped = CancellationToken::new();
    let _guard = dropped.clone().drop_guard();
    let mut pause = interval;
    loop {
        tokio::time::sleep(pause).await;
        let (started, db, dropped) = (Instant::now(), Arc::clone(&core.state.db), dropped.clone());
        let continues = move || {
            std::thread::park_timeout(step);
            !dropped.is_cancelled()
        };
        let data_dir = core.data_dir.clone();
        let check = move || match directory_owner(&data_dir) {
            // RocksDB goes on reading and writing the deleted files that it has open.
            Ok(None) => Err(corruption_error("the store's directory", &"it was deleted")),
            _ => db.scrub(continues),
        };
        if let Ok(Err(error)) = platform::spawn_blocking(check).await {
            tracing::warn!(%error, "a scrub has failed");
            core.health.note_read_error(&error);
        }
        core.counters.scrubs.fetch_add(1, Ordering::Relaxed);
        pause = interval.max(started.elapsed() * SCRUB_PAUSE_FACTOR);
    }
}

/// Keeps the file `PEERS` and its copy equal to the membership. Runs until dropped.
pub(super) async fn save_peers(member: &LeaderClient, copy: Option<&Path>) {
    let mut metrics = member.raft.server_metrics();
    let mut saved = None;
    loop {
        // A member that replaces another keeps the old file until it is in the membership itself.
        if let Some(peers) = current_peers(member).filter(|peers| saved.as_ref() != Some(peers)) {
            let data_dir = member.core.data_dir.clone();
            let copy = copy.map(Path::to_path_buf);
            let write = move || peers.write(&data_dir, copy.as_deref()).map(|()| peers);
            match platform::spawn_blocking(write).await {
                Ok(Ok(peers)) => saved = Some(peers),
                failed => {
                    tracing::warn!(?failed, "cannot save the addresses of the other masters");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
        }
        if metrics.changed().await.is_err() {
            // Raft has shut down; the caller drops this future.
            std::future::pending::<()>().await;
        }
    }
}

fn current_peers(member: &LeaderClient) -> Option<Peers> {
    let owner = member.core.identity.clone();
    let metrics = member.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    membership.get_node(&owner.node_id)?;
    let others = membership.nodes().filter(|(id, _)| **id != owner.node_id);
    let other_voters = membership.voter_ids().filter(|id| *id != owner.node_id);
    Some(Peers {
        others: others.map(|(id, other)| (*id, other.clone())).collect(),
        others_are_quorum: other_voters.count() * 2 > membership.voter_ids().count(),
        owner,
    })
}

/// While this member's disk is full, frees the space of deleted keys soon: a deletion first moves a
/// value into the history, and then leaves it in RocksDB's files. Runs until dropped.
pub(super) async fn reclaim_space(member: &LeaderClient) {
    let core = &member.core;
    let mut findings = core.findings.subscribe();
    loop {
        tokio::select! {
            biased;
            () = core.disk.became_full() => {}
            () = async { drop(findings.wait_for(|found| found.are_disks_full).await) } => {}
        }
        let mut rewritten_at_bytes = u64::MAX;
        let full_since = core.observers.published_revision();
        while core.disk.measure().is_full || core.are_disks_full() {
            let (to, bytes) = (
                core.observers.published_revision(),
                core.hashes.summary().bytes,
            );
            tokio::time::sleep(RECLAIM_INTERVAL).await;
            if member.raft.is_leader()
                && core.are_disks_full()
                && to > core.state.compacted_revision()
                && let Err(error) = propose_locally(&member.raft, RaftCommand::Compact { to }).await
            {
                tracing::debug!(%error, "the history is not compacted yet");
            }
            core.maintenance.wake.notify_one();
            // The new files are written before the old ones are deleted. Writes that go on leave
            // deleted rows in the log and the history, even if the state keeps its size.
            if core.disk.measure().free_bytes > REWRITE_FREE_BYTES_MIN {
                rewrite_files(core, &[ColumnFamily::Log]).await;
                if core.are_disks_full() && core.state.garbage_collected_revision() >= full_since {
                    rewrite_files(core, &[ColumnFamily::Undo]).await;
                }
            }
            let disk = core.disk.measure();
            if disk.is_full
                && bytes < disk.free_bytes / 2
                && bytes + REWRITE_AFTER_BYTES < rewritten_at_bytes
            {
                rewritten_at_bytes = bytes;
                // Meanwhile the leader compacts the history of the last deletions, and each member
                // removes it.
                tokio::time::sleep(RECLAIM_INTERVAL).await;
                rewrite_files(
                    core,
                    &[ColumnFamily::Current, ColumnFamily::Undo, ColumnFamily::Log],
                )
                .await;
            }
        }
        // The leader's findings follow a moment later.
        tokio::time::sleep(RECLAIM_INTERVAL).await;
    }
}

async fn rewrite_files(core: &Arc<StoreCore>, families: &'static [ColumnFamily]) {
    let db = Arc::clone(&core.state.db);
    let rewrite = move || {
        for &family in families {
            db.compact_files(family);
        }
    };
    if let Err(error) = platform::spawn_blocking(rewrite).await {
        tracing::warn!(%error, "cannot rewrite the database's files");
    }
}
