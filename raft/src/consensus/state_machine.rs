//! The Raft state machine: applies committed entries to the database and notifies observers (such
//! as the watch cache).
//!
//! It is deterministic (no clock, randomness or hash order): the effects of an entry follow from
//! the entry and the state alone. The effects of one call are written in one batch with the new log
//! position, without a sync: the log is already durable, and is applied again from that position
//! after a crash.
//!
//! A local snapshot is only a marker (a log position without data), because the state in the
//! database is durable by itself. A snapshot received from another member has data (see
//! [`crate::snapshot`]).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;

use super::log::RaftLog;
use super::store_core::StoreCore;
use crate::command::{CommandResult, RaftCommand};
use crate::consensus::type_config::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::limits::{
    APPLY_BATCH_BYTES_MAX, APPLY_INLINE_BYTES_MAX, LOG_BYTES_MAX, LOG_BYTES_ON_FULL_DISK_MAX,
    LOG_BYTES_SINGLE_MEMBER_MAX,
};
use crate::platform;
use crate::snapshot::{ReceivedSnapshot, SnapshotData};
use crate::storage::state::{AppliedState, PendingWrites, StoreProgress};
use crate::storage::summary::StateSummary;
use crate::transaction::{self, Effect, evaluate};
use crate::{Revision, StoreChange, StoreError, Txn, TxnOutcome};

/// The state machine, as Raft drives it.
pub(crate) struct StateMachine {
    /// Never contended: the state machine has one owner. Raft requires `Sync`, which a database
    /// batch is not.
    applier: Mutex<Applier>,
}

impl StateMachine {
    pub(crate) fn new(core: Arc<StoreCore>, log: RaftLog, applied: AppliedState) -> StateMachine {
        let pending = PendingWrites::new(&core.state, core.hashes.summary());
        StateMachine {
            applier: Mutex::new(Applier {
                core,
                log,
                applied,
                pending_writes: pending,
                changes: Vec::new(),
                results: Vec::new(),
            }),
        }
    }
}

/// Applies entries.
struct Applier {
    core: Arc<StoreCore>,
    log: RaftLog,
    applied: AppliedState,
    pending_writes: PendingWrites,
    changes: Vec<Arc<StoreChange>>,
    results: Vec<(ApplyResponder<TypeConfig>, CommandResult)>,
}

impl Applier {
    async fn apply_all<S>(&mut self, mut entries: S) -> Result<(), StoreError>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) =
                item.map_err(|error| StoreError::storage("reading the log", error))?;
            let result = match entry.payload {
                EntryPayload::Blank => CommandResult::Nothing,
                EntryPayload::Normal(command) => self.apply_command(&command).await?,
                EntryPayload::Membership(membership) => {
                    self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    CommandResult::Nothing
                }
            };
            self.applied.last = Some(entry.log_id);
            let summary = self.pending_writes.summary();
            self.core.hashes.record(&self.applied, summary);
            if let Some(responder) = responder {
                self.results.push((responder, result));
            }
            if self.pending_writes.bytes() >= APPLY_BATCH_BYTES_MAX {
                self.flush().await?;
            }
        }
        self.flush().await
    }

    async fn apply_command(&mut self, command: &RaftCommand) -> Result<CommandResult, StoreError> {
        match command {
            RaftCommand::Txns { time_ms, txns } => {
                let now_ms = self.advance_clock(*time_ms);
                let outcomes: Result<Vec<TxnOutcome>, StoreError> =
                    txns.iter().map(|txn| self.apply_txn(txn, now_ms)).collect();
                outcomes.map(CommandResult::Txns)
            }
            RaftCommand::Compact { to } => {
                let progress = &mut self.applied.progress;
                progress.compacted = (*to).min(progress.revision).max(progress.compacted);
                Ok(CommandResult::Compacted(progress.compacted))
            }
            // After a recovery from a lost quorum: skips the revisions that clients may have seen
            // before.
            RaftCommand::Advance { revisions } => {
                let progress = &mut self.applied.progress;
                progress.revision = Revision(progress.revision.0 + revisions);
                progress.compacted = progress.revision;
                Ok(CommandResult::Compacted(progress.compacted))
            }
            RaftCommand::Expire { time_ms, keys_max } => {
                // Expiry times are read from the database, so pending writes of earlier entries are
                // flushed first.
                self.flush().await?;
                let now_ms = self.advance_clock(*time_ms);
                self.expire(now_ms, *keys_max).map(CommandResult::Expired)
            }
        }
    }

    /// The store's time at an entry: the proposer's, unless that is behind the time of an earlier
    /// entry.
    fn advance_clock(&mut self, time_ms: u64) -> u64 {
        let progress = &mut self.applied.progress;
        progress.time_ms = progress.time_ms.max(time_ms);
        self.core.clock.advance_to(time_ms);
        progress.time_ms
    }

    fn apply_txn(&mut self, txn: &Txn, now_ms: u64) -> Result<TxnOutcome, StoreError> {
        let revision = self.applied.progress.revision;
        let mut view = self.pending_writes.view(&self.core.state);
        let (outcome, effects) = evaluate(&mut view, txn, revision, now_ms)?;
        self.stage_effects(effects);
        Ok(outcome)
    }

    /// Deletes expired keys, each in a transaction of its own.
    fn expire(&mut self, now_ms: u64, keys_max: u32) -> Result<u32, StoreError> {
        let mut expired = 0;
        for (_, key) in self.core.state.expired_keys(now_ms, keys_max as usize)? {
            let mut view = self.pending_writes.view(&self.core.state);
            if let Some(effect) = transaction::expire(&mut view, &key, now_ms)? {
                self.stage_effects(vec![effect]);
                expired += 1;
            }
        }
        Ok(expired)
    }

    /// Assigns the next revision to the effects of a transaction.
    fn stage_effects(&mut self, effects: Vec<Effect>) {
        if effects.is_empty() {
            return;
        }
        let revision = self.applied.progress.revision.next();
        self.applied.progress.revision = revision;
        self.changes.extend(
            effects
                .iter()
                .map(|effect| Arc::new(effect.to_change(revision))),
        );
        self.pending_writes.add(revision, effects);
    }

    /// Writes the pending effects, notifies the observers, and then responds to the writers.
    async fn flush(&mut self) -> Result<(), StoreError> {
        let (batch, earliest_expiry_ms) = self.pending_writes.take(&self.core.state, &self.applied);
        let StoreProgress {
            revision,
            compacted,
            ..
        } = self.applied.progress;
        let interval_bytes = &self.core.maintenance.interval_bytes;
        interval_bytes.fetch_add(batch.bytes() as u64, Ordering::Relaxed);
        // Observers parse the values, and a slow disk blocks writes: heartbeats must not wait for
        // either. For small batches, waking another thread would cost more than the work.
        let may_take_long =
            batch.bytes() > APPLY_INLINE_BYTES_MAX || self.core.timing.is_disk_slow();
        let (core, changes) = (Arc::clone(&self.core), std::mem::take(&mut self.changes));
        let write_and_publish = move || {
            fail_point!("state-before-write");
            let written = core.state.db.write(batch);
            written.map_err(|error| StoreError::storage("writing the state", error))?;
            fail_point!("state-after-write");
            core.state.set_compacted_revision(compacted);
            core.observers.publish(&changes, revision);
            Ok::<(), StoreError>(())
        };
        if may_take_long {
            platform::spawn_blocking(write_and_publish)
                .await
                .map_err(|error| StoreError::storage("notifying observers", error))??;
        } else {
            write_and_publish()?;
        }
        for (responder, result) in self.results.drain(..) {
            if let CommandResult::Expired(expired) = result {
                let total = &self.core.counters.expired;
                total.fetch_add(expired.into(), Ordering::Relaxed);
            }
            responder.send(result);
        }
        let long_log = self.report_applied();
        self.wake_maintenance_if_needed(earliest_expiry_ms, revision, compacted, long_log);
        Ok(())
    }

    /// Reports the applied position to the log. Returns true if the log should be considered for
    /// purging.
    fn report_applied(&self) -> bool {
        let Some(last) = self.applied.last else {
            return false;
        };
        let has_peers = has_other_members(&self.applied.membership);
        self.log
            .set_applied(last.index, has_peers, log_bytes_max(&self.core, has_peers))
    }

    /// Replaces the state with a snapshot from another member.
    async fn install_snapshot(&mut self, received: ReceivedSnapshot) -> Result<(), StoreError> {
        self.applied = self
            .log
            .install_snapshot(received)
            .await
            .map_err(|error| StoreError::storage("installing a snapshot", error))?;
        self.report_applied();
        self.core.clock.advance_to(self.applied.progress.time_ms);
        let core = Arc::clone(&self.core);
        let revision = self.applied.progress.revision;
        // Observers may take long. Nothing is applied meanwhile, but Raft keeps running.
        let notify = move || {
            core.observers
                .catch_up_after_snapshot(&core.state, revision)?;
            let db = core.state.db.pin_current_database();
            let summary = StateSummary::load(&db.view(), revision)?;
            Ok::<_, StoreError>((summary, core.state.earliest_expiry_ms()?))
        };
        let (summary, earliest_expiry_ms) = platform::spawn_blocking(notify)
            .await
            .map_err(|error| StoreError::storage("notifying observers of a snapshot", error))??;
        self.pending_writes = PendingWrites::new(&self.core.state, summary);
        self.core.hashes.record(&self.applied, summary);
        let signals = &self.core.maintenance;
        signals
            .next_expiry_ms
            .store(earliest_expiry_ms.unwrap_or(u64::MAX), Ordering::Release);
        signals.wake.notify_one();
        Ok(())
    }

    /// Wakes the maintenance task if a key now expires sooner, or the history or the log has become
    /// too long.
    fn wake_maintenance_if_needed(
        &self,
        earliest_expiry_ms: Option<u64>,
        revision: Revision,
        compacted: Revision,
        long_log: bool,
    ) {
        let signals = &self.core.maintenance;
        let sooner = earliest_expiry_ms.is_some_and(|earliest_expiry_ms| {
            earliest_expiry_ms
                < signals
                    .next_expiry_ms
                    .fetch_min(earliest_expiry_ms, Ordering::AcqRel)
        });
        let long_history = revision.0 - compacted.0 > signals.history_revisions_max
            || self.core.is_history_over_budget();
        if sooner || long_history || long_log {
            signals.wake.notify_one();
        }
    }
}

/// Whether there are other members, which may need the log.
pub(super) fn has_other_members(membership: &StoredMembership) -> bool {
    membership.membership().nodes().nth(1).is_some()
}

/// How big the log may become.
pub(super) fn log_bytes_max(core: &StoreCore, has_other_members: bool) -> u64 {
    let bytes = if core.disk.was_full() {
        LOG_BYTES_ON_FULL_DISK_MAX
    } else if has_other_members {
        LOG_BYTES_MAX
    } else {
        LOG_BYTES_SINGLE_MEMBER_MAX
    };
    platform::byte_limit_scaled_in_simulation(bytes.min(core.disk.budget().log_bytes()))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotMarker;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = &self.applier.get_mut().applied;
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let applier = self.applier.get_mut();
        applier.apply_all(entries).await.map_err(|error| {
            let reason = format!("applying the log: {error}");
            applier.core.health.mark_store_failed(reason);
            io::Error::other(error)
        })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotMarker {
        SnapshotMarker(self.applier.get_mut().applied.snapshot_meta())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let applier = self.applier.get_mut();
        if meta.last_log_id <= applier.applied.last {
            return Ok(());
        }
        let SnapshotData::Received(received) = snapshot else {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "a snapshot marker is ahead of the state",
            ));
        };
        applier.install_snapshot(*received).await.map_err(|error| {
            applier.core.health.mark_store_failed(error.to_string());
            io::Error::other(error)
        })
    }

    /// Returns a marker for the current state. No snapshot file is needed, because the database
    /// keeps the state and its position.
    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        let applied = &self.applier.get_mut().applied;
        Ok(applied.last.map(|_| Snapshot {
            meta: applied.snapshot_meta(),
            snapshot: SnapshotData::Marker,
        }))
    }
}

/// The position of the state at some moment: the log up to it can be purged.
pub(crate) struct SnapshotMarker(SnapshotMeta);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotMarker {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        Ok(Snapshot {
            meta: self.0.clone(),
            snapshot: SnapshotData::Marker,
        })
    }
}
