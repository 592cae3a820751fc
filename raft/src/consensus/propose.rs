//! Batches concurrent transactions into Raft entries and proposes them.
//!
//! Only a few entries are in flight at a time. Transactions that arrive meanwhile share the next
//! entry and its fsync. A follower forwards its entries to the leader, and responds to its writers
//! once it has applied them too. While there is no leader an entry waits, and is proposed again as
//! long as it is certain that no leader has accepted it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, error::SendTimeoutError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Raft;
use super::leader_client::{LeaderClient, LeaderReply};
use super::store_core::StoreCore;
use super::transport::{PeerRequest, PeerResponse};
use crate::command::{CommandResult, RaftCommand};
use crate::consensus::type_config::{CallbackResponder, TypeConfig};
use crate::datadir::budget::WritePacer;
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_TXNS_MAX, ENTRIES_IN_FLIGHT_MAX, LEADER_RETRY_INTERVAL, QUEUE_TXNS_MAX,
    QUEUE_WAIT_MAX, WRITE_TIMEOUT, check_txn,
};
use crate::{StoreError, Txn, TxnOutcome};

type TxnResult = Result<TxnOutcome, StoreError>;

/// A transaction that waits to be proposed.
pub(crate) struct QueuedTxn {
    txn: Txn,
    bytes: usize,
    result: oneshot::Sender<TxnResult>,
    /// The transaction's share of the queue's byte limit, released with the response.
    permit: OwnedSemaphorePermit,
}

/// The writers' end of the queue in front of the proposer.
pub(crate) struct WriteQueue {
    core: Arc<StoreCore>,
    queue: mpsc::Sender<QueuedTxn>,
    /// Limits the size of the queued transactions: one permit for each KiB.
    kib_permits: Arc<Semaphore>,
    pacer: Mutex<WritePacer>,
}

/// The proposer's end of the queue.
pub(crate) type QueuedTxns = mpsc::Receiver<QueuedTxn>;

impl WriteQueue {
    pub(crate) fn new(core: Arc<StoreCore>) -> (WriteQueue, QueuedTxns) {
        let (queue, txns) = mpsc::channel(QUEUE_TXNS_MAX);
        let writes = WriteQueue {
            kib_permits: Arc::new(Semaphore::new(core.disk.budget().queue_kib())),
            pacer: Mutex::default(),
            core,
            queue,
        };
        (writes, txns)
    }

    /// Queues a transaction and waits for its outcome.
    pub(crate) async fn write(&self, txn: Txn) -> TxnResult {
        let bytes = check_txn(&txn)?;
        self.core.check_serving()?;
        if self.queue.is_closed() {
            return Err(StoreError::Closed);
        }
        self.core.counters.txns.fetch_add(1, Ordering::Relaxed);
        let permit = self.reserve(bytes).await?;
        self.pace_if_space_is_short(bytes).await?;
        let (result, outcome) = oneshot::channel();
        let queued = QueuedTxn {
            txn,
            bytes,
            result,
            permit,
        };
        match self.queue.send_timeout(queued, QUEUE_WAIT_MAX).await {
            Ok(()) => {}
            Err(SendTimeoutError::Closed(_)) => return Err(StoreError::Closed),
            Err(SendTimeoutError::Timeout(_)) => return Err(self.overloaded_error()),
        }
        match tokio::time::timeout(WRITE_TIMEOUT, outcome).await {
            Ok(outcome) => outcome.unwrap_or_else(|_| Err(self.outcome_lost_error())),
            Err(_) => Err(StoreError::OutcomeUnknown {
                reason: format!(
                    "it has not been committed within {WRITE_TIMEOUT:?}: check that a quorum of masters is running"
                ),
            }),
        }
    }

    async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, StoreError> {
        let kib = u32::try_from(bytes.div_ceil(1024)).expect("a transaction's size is limited");
        if let Ok(permit) = Arc::clone(&self.kib_permits).try_acquire_many_owned(kib) {
            return Ok(permit);
        }
        let wait = Arc::clone(&self.kib_permits).acquire_many_owned(kib);
        match tokio::time::timeout(QUEUE_WAIT_MAX, wait).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(StoreError::Closed),
            Err(_) => Err(self.overloaded_error()),
        }
    }

    async fn pace_if_space_is_short(&self, bytes: usize) -> Result<(), StoreError> {
        let core = &self.core;
        let is_full = core.disk.was_full() || core.findings.borrow().are_disks_full;
        if !is_full && !core.disk.was_short() {
            return Ok(());
        }
        let free_bytes = core.disk.measure().free_bytes;
        let delay = self
            .pacer
            .lock()
            .admit(bytes, free_bytes, is_full, Instant::now());
        let delay = delay.ok_or_else(|| self.overloaded_error())?;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Ok(())
    }

    fn overloaded_error(&self) -> StoreError {
        let total = &self.core.counters.overloaded;
        total.fetch_add(1, Ordering::Relaxed);
        StoreError::Overloaded {
            waited: QUEUE_WAIT_MAX,
        }
    }

    /// The error for a transaction that was queued and will never be answered.
    fn outcome_lost_error(&self) -> StoreError {
        StoreError::OutcomeUnknown {
            reason: self
                .core
                .health
                .failure()
                .map_or(
                    "the store was closed while it was being written",
                    |failure| &failure.reason,
                )
                .to_owned(),
        }
    }
}

/// Transactions that share an entry.
struct ProposalBatch {
    command: Arc<RaftCommand>,
    writers: Vec<(oneshot::Sender<TxnResult>, OwnedSemaphorePermit)>,
    /// The deadline for finding a leader.
    deadline: Instant,
    /// The batch's in-flight permit, held until the response arrives or the leader changes.
    in_flight_permit: Option<OwnedSemaphorePermit>,
}

/// Proposes queued transactions.
pub(super) struct Proposer<'a> {
    pub(super) leader: &'a Arc<LeaderClient>,
    pub(super) stop: &'a CancellationToken,
}

/// Takes transactions from the queue, as many as fit into an entry.
struct Batcher<'a> {
    txns: &'a mut QueuedTxns,
    leader: &'a LeaderClient,
    waiting: Vec<QueuedTxn>,
    in_flight_permit: Option<OwnedSemaphorePermit>,
    in_flight: Arc<Semaphore>,
}

impl Batcher<'_> {
    /// The next batch; `None` when the queue is closed and empty. Cancelling this loses nothing.
    async fn next(&mut self, stop: &CancellationToken) -> Option<ProposalBatch> {
        if self.in_flight_permit.is_none() {
            let slot = Arc::clone(&self.in_flight).acquire_owned().await;
            self.in_flight_permit = Some(slot.expect("the semaphore is never closed"));
        }
        while self.waiting.is_empty() {
            tokio::select! {
                biased;
                received = self.txns.recv_many(&mut self.waiting, BATCH_TXNS_MAX) => {
                    if received == 0 {
                        return None;
                    }
                    // The writers whose transactions shared the previous entry wake up together.
                    // Yielding lets their next transactions join this batch.
                    tokio::task::yield_now().await;
                }
                () = stop.cancelled(), if !self.txns.is_closed() => self.txns.close(),
            }
            // While there was no leader, writers may have stopped waiting.
            self.waiting.retain(|queued| !queued.result.is_closed());
        }
        while self.waiting.len() < BATCH_TXNS_MAX {
            let Ok(queued) = self.txns.try_recv() else {
                break;
            };
            self.waiting.push(queued);
        }
        let count = count_fitting_txns(self.waiting.iter().map(|queued| queued.bytes));
        let txns_per_entry = &self.leader.core.counters.txns_per_entry;
        txns_per_entry.observe(count as f64);
        let mut txns = Vec::with_capacity(count);
        let mut writers = Vec::with_capacity(count);
        for queued in self.waiting.drain(..count) {
            txns.push(queued.txn);
            writers.push((queued.result, queued.permit));
        }
        Some(ProposalBatch {
            command: Arc::new(RaftCommand::Txns {
                time_ms: self.leader.core.clock.now_ms(),
                txns,
            }),
            writers,
            deadline: self.leader.leader_wait_deadline(),
            in_flight_permit: self.in_flight_permit.take(),
        })
    }
}

impl Proposer<'_> {
    /// Proposes queued transactions. Once `stop` is cancelled it accepts no new transactions, and
    /// returns when the accepted ones have completed.
    pub(super) async fn run(&self, txns: &mut QueuedTxns) {
        let raft = &self.leader.raft;
        let in_flight = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT_MAX));
        let mut batcher = Batcher {
            txns,
            leader: self.leader,
            waiting: Vec::new(),
            in_flight_permit: None,
            in_flight: Arc::clone(&in_flight),
        };
        // Batches that this member could not propose because it was not the leader. Bounded by the
        // in-flight limit.
        let (retry, mut refused) = mpsc::unbounded_channel();
        let mut sending: JoinSet<Option<ProposalBatch>> = JoinSet::new();
        let mut queue_open = true;
        loop {
            let batch = tokio::select! {
                biased;
                Some(batch) = refused.recv() => {
                    sending.spawn(send_to_leader(Arc::clone(self.leader), batch, true));
                    continue;
                }
                Some(sent) = sending.join_next() => match sent {
                    Ok(Some(batch)) => batch,
                    Ok(None) => continue,
                    Err(error) => {
                        tracing::error!(%error, "sending an entry to the leader ended early");
                        continue;
                    }
                },
                batch = batcher.next(self.stop), if queue_open => {
                    let Some(batch) = batch else {
                        queue_open = false;
                        batcher.in_flight_permit = None;
                        continue;
                    };
                    batch
                }
                permits = acquire_all(&in_flight), if !queue_open => return drop(permits),
            };
            if !raft.is_leader() {
                sending.spawn(send_to_leader(Arc::clone(self.leader), batch, false));
                continue;
            }
            if let Err(fatal) = submit_batch_locally(raft, batch, &retry).await {
                // Dropping the responder closes the writers' channels, so they get an unknown
                // outcome.
                tracing::error!(%fatal, "proposing failed");
                return;
            }
        }
    }
}

/// Proposes a batch to this member's own Raft.
async fn submit_batch_locally(
    raft: &Raft,
    batch: ProposalBatch,
    retry: &mpsc::UnboundedSender<ProposalBatch>,
) -> Result<(), Fatal<TypeConfig>> {
    let command = Arc::clone(&batch.command);
    let retry = retry.clone();
    let respond = move |result: ClientWriteResult<TypeConfig>| match result {
        Ok(response) => batch.respond(response.data),
        // Raft has not accepted the batch, so a retry is safe.
        Err(ClientWriteError::ForwardToLeader(_)) => drop(retry.send(batch)),
        Err(other) => batch.fail(&outcome_unknown_error(&other)),
    };
    let responder = CallbackResponder(Box::new(respond));
    raft.client_write_ff(command, Some(responder)).await
}

/// Waits until no entry is in flight.
async fn acquire_all(in_flight: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permits = u32::try_from(ENTRIES_IN_FLIGHT_MAX).expect("few entries are in flight");
    let permits = Arc::clone(in_flight).acquire_many_owned(permits).await;
    permits.expect("the semaphore is never closed")
}

/// Sends a batch to the leader, waiting for one if there is none. Returns the batch if this member
/// leads. `is_retry` adds a short delay first.
async fn send_to_leader(
    leader: Arc<LeaderClient>,
    mut batch: ProposalBatch,
    is_retry: bool,
) -> Option<ProposalBatch> {
    if is_retry {
        tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
    }
    let command = Arc::clone(&batch.command);
    let request = || PeerRequest::Propose(Arc::clone(&command));
    let reply = leader.call(request, WRITE_TIMEOUT, batch.deadline);
    tokio::pin!(reply);
    let reply = tokio::select! {
        biased;
        reply = &mut reply => reply,
        () = leader.leader_changed() => {
            // The response may still come. Later entries do not wait for it.
            batch.in_flight_permit = None;
            reply.await
        }
    };
    leader.record_whether_leader_was_found(&reply);
    match reply {
        Ok(LeaderReply::Local) => return Some(batch),
        Ok(LeaderReply::Remote(PeerResponse::Proposed { log_id, result })) => {
            // Waits for the local apply, so that the writer can read its own write on this member.
            match leader.wait_applied(&log_id, WRITE_TIMEOUT).await {
                Ok(()) => batch.respond(result),
                Err(error) => batch.fail(&StoreError::OutcomeUnknown {
                    reason: format!(
                        "the write is committed, but this master has not applied it yet: {error}"
                    ),
                }),
            }
        }
        Ok(LeaderReply::Remote(other)) => batch.fail(&StoreError::OutcomeUnknown {
            reason: format!("the leader responded {other:?}"),
        }),
        Err(error) => batch.fail(&error),
    }
    None
}

impl ProposalBatch {
    fn respond(self, result: CommandResult) {
        let CommandResult::Txns(outcomes) = result else {
            panic!("an entry with transactions has the result {result:?}");
        };
        assert_eq!(
            outcomes.len(),
            self.writers.len(),
            "each transaction has its own outcome"
        );
        drop(self.in_flight_permit);
        for ((writer, _permit), outcome) in self.writers.into_iter().zip(outcomes) {
            // The writer may have stopped waiting.
            drop(writer.send(Ok(outcome)));
        }
    }

    fn fail(self, error: &StoreError) {
        drop(self.in_flight_permit);
        for (writer, _permit) in self.writers {
            drop(writer.send(Err(error.clone())));
        }
    }
}

/// How many of the leading transactions, given by size, fit into one entry: at least one, even if
/// it is too big.
fn count_fitting_txns(bytes: impl Iterator<Item = usize>) -> usize {
    let mut sum = 0;
    bytes
        .take(BATCH_TXNS_MAX)
        .take_while(|bytes| {
            let fits = sum == 0 || sum + bytes <= BATCH_BYTES_MAX;
            sum += bytes;
            fits
        })
        .count()
}

fn outcome_unknown_error(error: &ClientWriteError<TypeConfig>) -> StoreError {
    StoreError::OutcomeUnknown {
        reason: error.to_string(),
    }
}

/// Proposes a maintenance command to this member's Raft, and waits until it is applied.
pub(super) async fn propose_locally(
    raft: &Raft,
    command: RaftCommand,
) -> Result<CommandResult, StoreError> {
    match raft.client_write(Arc::new(command)).await {
        Ok(response) => Ok(response.data),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(StoreError::NotLeader {
                leader: forward.leader_id,
            })
        }
        Err(RaftError::APIError(error)) => Err(outcome_unknown_error(&error)),
        Err(RaftError::Fatal(fatal)) => Err(StoreError::OutcomeUnknown {
            reason: fatal.to_string(),
        }),
    }
}

/// Proposes a command to the leader, and waits until it is applied here.
pub(crate) async fn propose_via_leader(
    leader: &LeaderClient,
    command: RaftCommand,
) -> Result<CommandResult, StoreError> {
    let shared = Arc::new(command);
    let deadline = leader.leader_wait_deadline();
    loop {
        let request = || PeerRequest::Propose(Arc::clone(&shared));
        match leader.call(request, WRITE_TIMEOUT, deadline).await? {
            LeaderReply::Remote(PeerResponse::Proposed { log_id, result }) => {
                leader.wait_applied(&log_id, WRITE_TIMEOUT).await?;
                return Ok(result);
            }
            LeaderReply::Remote(other) => {
                return Err(StoreError::OutcomeUnknown {
                    reason: format!("the leader responded {other:?}"),
                });
            }
            LeaderReply::Local => match propose_locally(&leader.raft, (*shared).clone()).await {
                Err(StoreError::NotLeader { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
                }
                result => return result,
            },
        }
    }
}

/// How long the last transactions may take when the store closes.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_takes_as_many_transactions_as_fit_and_at_least_one() {
        assert_eq!(count_fitting_txns([10, 10].into_iter()), 2);
        assert_eq!(count_fitting_txns([BATCH_BYTES_MAX * 2, 1].into_iter()), 1);
        assert_eq!(count_fitting_txns([1, BATCH_BYTES_MAX, 1].into_iter()), 1);
        assert_eq!(count_fitting_txns([BATCH_BYTES_MAX / 2; 5].into_iter()), 2);
        assert_eq!(
            count_fitting_txns(std::iter::repeat_n(1, BATCH_TXNS_MAX * 2)),
            BATCH_TXNS_MAX
        );
    }
}
