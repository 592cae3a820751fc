//! [`Fencer`]: the leader's side of fencing.
//!
//! A node runs on for its timeout after each renewal, and after each majority of its witnesses. The
//! fencer therefore looks for a period of that length without a renewal, in which half of the
//! witnesses have vouched for no node. The Leases in its cache show the start of the period, as
//! they can only be late. Its end is proven by records that were written after it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_reconcile::{CallError, Client};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::record::{NodeLease, Record, WATCHDOG_TIMEOUT};

/// Added to each wait, for clocks that run at different rates and for the reset itself.
const MARGIN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The result of [`Fencer::advance`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node has no record, or is marked already.
    Idle,
    /// The next step is due after this time.
    Wait(Duration),
    /// As `Wait`, the first time that these witnesses stand in the way.
    Blocked(Vec<String>, Duration),
    /// The node's Lease has just been marked as fenced.
    Fenced,
}

/// Marks the Leases of nodes that must have been reset. It has no state that another leader needs.
pub struct Fencer {
    client: Client,
    nodes: Mutex<HashMap<String, Observed>>,
}

#[derive(Clone)]
struct Observed {
    lease: Arc<NodeLease>,
    record: Record,
    changed_at: Instant,
    /// When the present value of `record.vouches` was first seen.
    vouched_at: Instant,
    proof: Option<Proof>,
    was_blocked: bool,
}

/// A period without a renewal has ended.
#[derive(Clone)]
struct Proof {
    /// The records of the witnesses that had not reported a vouch, as they were at its end.
    records: HashMap<String, Record>,
    /// By then the node is reset, even if a crash has closed its watchdog, which feeds it once.
    due: Instant,
}

impl Fencer {
    /// A fencer that has seen no Lease.
    pub fn new(client: Client) -> Fencer {
        Fencer {
            client,
            nodes: Mutex::default(),
        }
    }

    /// Takes the next version of a node's Lease, or `None` if it was deleted.
    pub fn observe(&self, node: &str, lease: Option<&Arc<NodeLease>>) {
        let (mut nodes, now) = (self.nodes.lock(), Instant::now());
        let old = nodes.remove(node);
        let lease = lease.filter(|lease| !lease.is_fenced());
        if let Some((lease, record)) = lease.and_then(|lease| Some((lease, lease.record()?))) {
            let old = old.filter(|old| old.record.vouches == record.vouches);
            let observed = Observed {
                lease: lease.clone(),
                record,
                changed_at: now,
                vouched_at: old.map_or(now, |old| old.vouched_at),
                proof: None,
                was_blocked: false,
            };
            nodes.insert(node.to_owned(), observed);
        }
    }

    /// Takes the next step for a node, if one is due. Calls for one node must not overlap.
    ///
    /// # Errors
    /// The API cannot be reached, or the Lease has just changed.
    pub async fn advance(&self, node: &str) -> Result<Progress, CallError> {
        let Some(observed) = self.nodes.lock().get(node).cloned() else {
            return Ok(Progress::Idle);
        };
        let period = observed.record.timeout() + MARGIN;
        let proof = observed.proof.as_ref();
        let due = proof.map_or(observed.changed_at + period, |proof| proof.due);
        if due > Instant::now() {
            return Ok(Progress::Wait(due - Instant::now()));
        }
        if let Some(proof) = proof
            && self.is_complete(&observed.record, proof).await?
        {
            observed.lease.mark_as_fenced(&self.client).await?;
            return Ok(Progress::Fenced);
        }
        let proof = self.begin_proof(node, &observed.record, period).await?;
        let progress = match &proof {
            Ok(proof) => Progress::Wait(proof.due - Instant::now()),
            Err(names) if observed.was_blocked || names.is_empty() => {
                Progress::Wait(RETRY_INTERVAL)
            }
            Err(names) => Progress::Blocked(names.clone(), RETRY_INTERVAL),
        };
        let mut nodes = self.nodes.lock();
        let current = nodes.get_mut(node);
        if let Some(current) = current.filter(|c| Arc::ptr_eq(&c.lease, &observed.lease)) {
            current.was_blocked |= proof.is_err();
            current.proof = proof.ok();
        }
        Ok(progress)
    }

    async fn read_record(&self, node: &str) -> Result<Option<Record>, CallError> {
        let lease = NodeLease::read(&self.client, node).await?;
        Ok(lease.and_then(|lease| lease.record()))
    }

    /// If too many witnesses have vouched in the last `period` or are silent too, returns them.
    async fn begin_proof(
        &self,
        node: &str,
        record: &Record,
        period: Duration,
    ) -> Result<Result<Proof, Vec<String>>, CallError> {
        let counter = |name: &String| {
            let nodes = self.nodes.lock();
            let witness = nodes.get(name).filter(|_| name != node)?;
            let is_calm = witness.vouched_at.elapsed() >= period;
            let is_renewing = witness.changed_at.elapsed() < period;
            (is_calm && is_renewing).then(|| (name.clone(), witness.record.vouches))
        };
        let witnesses = record.witnesses.union(&record.next_witnesses);
        let counters: HashMap<String, u32> = witnesses.clone().filter_map(counter).collect();
        if record.allows_majority(|name| counters.contains_key(name)) {
            let missing = witnesses.filter(|name| *name != node && !counters.contains_key(*name));
            return Ok(Err(missing.cloned().collect()));
        }
        let due = Instant::now() + WATCHDOG_TIMEOUT + MARGIN;
        let mut records = HashMap::new();
        for (name, vouches) in counters {
            let record = self.read_record(&name).await?;
            records.extend(record.filter(|r| r.vouches == vouches).map(|r| (name, r)));
        }
        Ok(Ok(Proof { records, due }))
    }

    /// Whether enough witnesses have confirmed that they did not vouch until the end of the period.
    /// The first record after it may have been composed before it; the second cannot.
    async fn is_complete(&self, record: &Record, proof: &Proof) -> Result<bool, CallError> {
        let mut confirmed = Vec::new();
        for (name, then) in &proof.records {
            if let Some(now) = self.read_record(name).await?
                && now.vouches == then.vouches
                && now.sequence.saturating_sub(then.sequence) >= 2
            {
                confirmed.push(name.as_str());
            }
        }
        Ok(!record.allows_majority(|name| confirmed.contains(&name)))
    }
}
