//! Simulated clients: they send random reads and writes to the stores of a simulated cluster, and
//! record each operation for the linearizability check.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulated_raft::{
    KeyValue, Op, Precondition, Range, Revision, Store, StoreError, Txn, TxnOutcome, WriteCertainty,
};
use tokio_util::sync::CancellationToken;

use crate::cluster::{RunningMaster, SimulatedCluster, increment};
use crate::invariants::linearizable::{Operation, OperationKind, WriteResponse};
use crate::scenario::{Scenario, Target};

/// How long a client waits for an answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The time until the next request after a failure.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The operations of all clients.
#[derive(Default)]
pub(crate) struct ClientHistory {
    operations: Mutex<Vec<Operation>>,
    /// The newest revision that any response has contained.
    revision_max: AtomicU64,
    /// The number of written values.
    value_count: AtomicU64,
}

impl ClientHistory {
    pub(crate) fn newest_revision(&self) -> u64 {
        self.revision_max.load(Ordering::Relaxed)
    }

    /// Returns a value that no other write uses.
    pub(crate) fn unique_value(&self) -> Bytes {
        let number = self.value_count.fetch_add(1, Ordering::Relaxed);
        Bytes::from(format!("value {number}"))
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().clone()
    }

    /// Adds a completed operation. `revision_min` is the newest revision known before the call;
    /// `response_revision` is the revision in the response, if there was one.
    pub(crate) fn add(
        &self,
        description: String,
        revision_min: u64,
        response_revision: Option<u64>,
        kind: OperationKind,
    ) {
        self.revision_max
            .fetch_max(response_revision.unwrap_or(0), Ordering::Relaxed);
        self.operations.lock().push(Operation {
            description,
            revision_min,
            kind,
        });
    }
}

/// A client that writes and reads.
pub(crate) struct Client {
    pub(crate) name: String,
    cluster: Arc<SimulatedCluster>,
    pub(crate) history: Arc<ClientHistory>,
    rng: SmallRng,
    key_count: usize,
    pause_max: Duration,
    /// The last known revision of each key, which is the precondition of the next write.
    revisions: Vec<Revision>,
}

impl Client {
    pub(crate) fn new(
        number: usize,
        seed: u64,
        scenario: &Scenario,
        cluster: Arc<SimulatedCluster>,
        history: Arc<ClientHistory>,
    ) -> Client {
        Client {
            name: format!("c{number}"),
            cluster,
            history,
            rng: SmallRng::seed_from_u64(seed.wrapping_mul(1000) + number as u64),
            key_count: scenario.keys,
            pause_max: scenario.pause_max,
            revisions: vec![Revision::ZERO; scenario.keys],
        }
    }

    /// Sends requests until it is stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let pause = self.rng.random_range(0..=self.pause_max.as_micros() as u64);
            tokio::time::sleep(Duration::from_micros(pause)).await;
            // The number decides which of the running masters gets the request.
            let target = Target::Any(self.rng.random_range(0..100));
            let Some(master) = self.cluster.choose_running(target) else {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            };
            let key = self.rng.random_range(0..self.key_count);
            let served = match self.rng.random_range(0..10) {
                0..=4 => self.compare_and_swap(&master, key).await,
                5 => self.put_two_keys(&master, key).await,
                6 => self.put_expiring(&master).await,
                7 | 8 => self.read(&master, key).await,
                _ => self.list(&master).await,
            };
            if !served {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Writes or deletes a key by compare-and-swap on its last known revision.
    async fn compare_and_swap(&mut self, master: &RunningMaster, key: usize) -> bool {
        let expected = self.revisions[key];
        let key = key_name(key);
        let condition = Precondition::ModRevision {
            key: key.clone(),
            revision: expected,
        };
        let delete = expected != Revision::ZERO && self.rng.random_ratio(1, 8);
        let op = if delete {
            Op::Delete { key }
        } else {
            self.put(key, None)
        };
        self.write(master, vec![condition], vec![op]).await
    }

    /// Writes two keys in a transaction, with a precondition on one of them.
    async fn put_two_keys(&mut self, master: &RunningMaster, key: usize) -> bool {
        let condition = Precondition::ModRevision {
            key: key_name(key),
            revision: self.revisions[key],
        };
        let ops = vec![
            self.put(key_name(key), None),
            self.put(key_name(self.key_count), None),
        ];
        self.write(master, vec![condition], ops).await
    }

    /// Writes a key with a short time to live.
    async fn put_expiring(&mut self, master: &RunningMaster) -> bool {
        let key = Bytes::from(format!("expiring {}", self.rng.random_range(0..3)));
        let ttl = Duration::from_millis(self.rng.random_range(1..5000));
        let op = self.put(key, Some(ttl));
        self.write(master, Vec::new(), vec![op]).await
    }

    fn put(&self, key: Bytes, ttl: Option<Duration>) -> Op {
        Op::Put {
            key,
            value: self.history.unique_value(),
            ttl,
        }
    }

    /// Writes, and returns whether the master responded with an outcome.
    pub(crate) async fn write(
        &mut self,
        master: &RunningMaster,
        preconditions: Vec<Precondition>,
        ops: Vec<Op>,
    ) -> bool {
        let txn = Txn { preconditions, ops };
        let revision_min = self.history.newest_revision();
        let answer =
            match response_unless_stopped_or_timed_out(master, master.store.txn(txn.clone())).await
            {
                Some(Ok(outcome)) => WriteResponse::Outcome(outcome),
                Some(Err(error)) if error.write_certainty() == WriteCertainty::NotWritten => {
                    WriteResponse::NotWritten
                }
                Some(Err(_)) | None => WriteResponse::Unknown,
            };
        let response_revision = match &answer {
            WriteResponse::Outcome(
                TxnOutcome::Committed { revision }
                | TxnOutcome::PreconditionFailed { revision, .. },
            ) => Some(revision.0),
            WriteResponse::NotWritten | WriteResponse::Unknown => None,
        };
        self.update_revisions(&txn, &answer);
        match &answer {
            WriteResponse::Outcome(_) => increment(&self.cluster.counts.writes),
            WriteResponse::Unknown => increment(&self.cluster.counts.writes_with_unknown_outcome),
            WriteResponse::NotWritten => {}
        }
        self.cluster
            .trace(&self.name, &("writes", master.name(), response_revision));
        self.record(
            master,
            revision_min,
            response_revision,
            OperationKind::Write { txn, answer },
        );
        response_revision.is_some()
    }

    fn update_revisions(&mut self, txn: &Txn, answer: &WriteResponse) {
        let WriteResponse::Outcome(outcome) = answer else {
            return;
        };
        for key in 0..self.key_count {
            let name = key_name(key);
            match outcome {
                TxnOutcome::Committed { revision } => {
                    for op in &txn.ops {
                        if *op.key() == name {
                            let deleted = matches!(op, Op::Delete { .. });
                            self.revisions[key] = if deleted { Revision::ZERO } else { *revision };
                        }
                    }
                }
                TxnOutcome::PreconditionFailed { index, current, .. } => {
                    if *txn.preconditions[*index].key() == name {
                        self.revisions[key] = mod_revision(current.as_ref());
                    }
                }
            }
        }
    }

    pub(crate) async fn read(&mut self, master: &RunningMaster, key: usize) -> bool {
        let revision_min = self.history.newest_revision();
        let name = key_name(key);
        let Some(revision) = read_index(master).await else {
            return false;
        };
        let current = match master.store.get(&name, Some(revision)) {
            Ok(current) => current,
            // The revision was compacted after the read began.
            Err(StoreError::Compacted { .. }) => return true,
            Err(error) => {
                self.cluster.invariants.fail(format!(
                    "{} cannot read its applied state: {error}",
                    master.name()
                ));
                return false;
            }
        };
        self.revisions[key] = mod_revision(current.as_ref());
        increment(&self.cluster.counts.reads);
        self.cluster
            .trace(&self.name, &("reads", master.name(), revision));
        let kind = OperationKind::Read {
            key: name,
            revision: revision.0,
            kv: current,
        };
        self.record(master, revision_min, Some(revision.0), kind);
        true
    }

    pub(crate) async fn list(&mut self, master: &RunningMaster) -> bool {
        let revision_min = self.history.newest_revision();
        let Some(revision) = read_index(master).await else {
            return false;
        };
        // At the newest applied revision (`None`), and without a limit (0).
        let page = match master.store.range(Range::all(), None, 0) {
            Ok(page) if page.revision >= revision => page,
            other => {
                self.cluster.invariants.fail(format!(
                    "{} has applied {revision}, but lists {other:?}",
                    master.name()
                ));
                return false;
            }
        };
        increment(&self.cluster.counts.reads);
        let revision = page.revision.0;
        self.cluster
            .trace(&self.name, &("lists", master.name(), revision));
        let kind = OperationKind::List {
            revision,
            kvs: page.kvs,
        };
        self.record(master, revision_min, Some(revision), kind);
        true
    }

    fn record(
        &self,
        master: &RunningMaster,
        revision_min: u64,
        response_revision: Option<u64>,
        kind: OperationKind,
    ) {
        let description = format!(
            "{} at {} until {:?}",
            self.name,
            master.name(),
            self.cluster.simulation.elapsed()
        );
        self.history
            .add(description, revision_min, response_revision, kind);
    }
}

/// Waits for an answer until a timeout, or until the machine stops. The request uses the machine's
/// simulated clock and randomness, but is not one of the tasks that a crash of the machine aborts.
pub(crate) async fn response_unless_stopped_or_timed_out<T>(
    master: &RunningMaster,
    request: impl Future<Output = T>,
) -> Option<T> {
    let answered = master
        .stopped
        .run_until_cancelled(master.machine.run_surviving_crashes(request));
    tokio::time::timeout(REQUEST_TIMEOUT, answered)
        .await
        .ok()
        .flatten()
}

/// The revision for a read that follows at once. A crash can come in the same instant as the
/// answer: the process is then gone, and its disk has lost what was not synced.
async fn read_index(master: &RunningMaster) -> Option<Revision> {
    let answer = response_unless_stopped_or_timed_out(master, master.store.read_index()).await;
    answer?.ok().filter(|_| !master.stopped.is_cancelled())
}

fn key_name(key: usize) -> Bytes {
    Bytes::from(format!("key {key}"))
}

fn mod_revision(current: Option<&KeyValue>) -> Revision {
    current.map_or(Revision::ZERO, |kv| kv.mod_revision)
}
