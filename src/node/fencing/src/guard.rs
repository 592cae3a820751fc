//! [`Guard`]: a node's side of fencing.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{Backoff, CancellationToken, Tasks, error_chain};
use kontiki_host::watchdog::Watchdog;
use kontiki_reconcile::{Api, COMPONENT_FAILED, CallError, Client, NodeField, NodePatcher};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::gate::PodGate;
use crate::record::{NodeLease, Record, WATCHDOG_TIMEOUT, Witnesses};
use crate::witness::{Peers, Witness};

const FIELD_MANAGER: &str = "kontiki-fencing";
/// The leader waits for two renewals of a witness within [`WATCHDOG_TIMEOUT`].
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// How often the watchdog is fed, and witnesses are asked while no master answers.
const TICK: Duration = Duration::from_secs(1);
const CHOICE_INTERVAL: Duration = Duration::from_secs(30);
/// While a node has fewer witnesses, it looks for more at the shorter interval.
const WITNESSES_WANTED: usize = 3;
const SHORT_CHOICE_INTERVAL: Duration = Duration::from_secs(5);

const UNAVAILABLE: NodeField = NodeField::Condition {
    kind: "FencingUnavailable",
    reason: COMPONENT_FAILED,
};
const NOT_FENCEABLE: NodeField = NodeField::Condition {
    kind: "NotFenceable",
    reason: "NoWitness",
};
const NO_WITNESS: &str = "no other worker answers as a witness, so after a failure this node's pods wait as without fencing; add a worker, or open the kubelet's port between the nodes";

/// How a node fences itself.
pub struct GuardConfig {
    /// Whether the node is also a master.
    pub is_master: bool,
    /// The time from the last contact to the reset; more than ten seconds.
    pub timeout: Duration,
    /// The machine's watchdog.
    pub watchdog: Arc<dyn Watchdog>,
    /// Where witnesses are found.
    pub peers: Arc<dyn Peers>,
}

/// Renews a node's record and feeds its watchdog. With fencing off, it only removes the record of
/// an earlier process.
#[derive(Clone)]
pub struct Guard {
    name: String,
    client: Client,
    opened: CancellationToken,
    tasks: Tasks,
    fencing: Option<Arc<Fencing>>,
}

struct Fencing {
    config: GuardConfig,
    witness: Arc<Witness>,
    unavailable: NodePatcher,
    state: Mutex<State>,
}

struct State {
    /// Every stored record of this process has these witnesses. `None` while the watchdog does not
    /// run: the record then names only this node.
    witnesses: Option<Witnesses>,
    next_witnesses: Witnesses,
    feed_until: Option<Instant>,
}

impl Guard {
    /// The guard of a node, which does nothing until [`Guard::start`].
    pub fn new(name: &str, api: &Arc<dyn Api>, tasks: &Tasks) -> Guard {
        Guard {
            name: name.to_owned(),
            client: Client::new(api.clone(), FIELD_MANAGER),
            opened: CancellationToken::new(),
            tasks: tasks.child(),
            fencing: None,
        }
    }

    /// The API for the node's components. It lists no pods while the leader may fence the node
    /// although it runs, or has fenced it.
    pub fn api(&self) -> Arc<dyn Api> {
        Arc::new(PodGate {
            api: self.client.api().clone(),
            opened: self.opened.clone(),
        })
    }

    /// What answers other nodes, if fencing is on.
    pub fn witness(&self) -> Option<Arc<Witness>> {
        Some(self.fencing.as_ref()?.witness.clone())
    }

    /// Starts the guard; `None` turns fencing off.
    pub fn start(&mut self, config: Option<GuardConfig>) {
        let [unavailable, not_fenceable] = [UNAVAILABLE, NOT_FENCEABLE]
            .map(|field| NodePatcher::start(field, self.client.api(), &self.name, &self.tasks));
        let Some(config) = config else {
            unavailable.set(None);
            not_fenceable.set(None);
            let guard = self.clone();
            return self
                .tasks
                .spawn_transient_until_cancelled("fencing-off", async move {
                    until_done(|| guard.remove_record()).await;
                    guard.opened.cancel();
                });
        };
        let witness = Arc::new(Witness::new(&self.name, config.is_master));
        let fencing = Arc::new(Fencing {
            state: Mutex::new(State {
                witnesses: None,
                next_witnesses: witness.alone(),
                feed_until: None,
            }),
            config,
            witness,
            unavailable,
        });
        self.fencing = Some(fencing.clone());
        let guard = self.clone();
        self.tasks.spawn_until_cancelled("fencing", async move {
            let renew = async {
                loop {
                    until_done(|| guard.renew(&fencing)).await;
                    sleep(RENEW_INTERVAL).await;
                }
            };
            tokio::join!(
                renew,
                fencing.keep_feeding(),
                fencing.keep_asking(),
                fencing.keep_choosing(&not_fenceable)
            );
        });
    }

    /// Withdraws the node's promise and stops the watchdog, so that pods can outlive the process.
    /// Without a master that is impossible, and the watchdog resets the machine.
    pub async fn release(&self) {
        let Some(fencing) = &self.fencing else { return };
        self.tasks.stop().await;
        let removed = timeout(REQUEST_TIMEOUT, until_done(|| self.remove_record()));
        let witnesses = fencing.state.lock().witnesses.clone();
        if removed.await.is_ok() || witnesses == Some(fencing.witness.alone()) {
            if let Err(error) = fencing.config.watchdog.disarm() {
                tracing::error!(%error, "cannot stop the watchdog, which resets this machine");
            }
        } else if witnesses.is_some() {
            tracing::error!(
                "no master can turn off the fencing of this node, so the watchdog resets the machine within {WATCHDOG_TIMEOUT:?}"
            );
        }
    }

    /// Returns whether the node is not fenced.
    async fn remove_record(&self) -> Result<bool, CallError> {
        match NodeLease::read(&self.client, &self.name).await? {
            Some(lease) if lease.is_fenced() => Ok(false),
            Some(lease) if lease.is_annotated() => lease.void(&self.client).await.map(|()| true),
            _ => Ok(true),
        }
    }

    /// Returns whether the record was renewed.
    async fn renew(&self, fencing: &Fencing) -> Result<bool, CallError> {
        let sent = Instant::now();
        let lease = NodeLease::read(&self.client, &self.name).await?;
        if lease.as_ref().is_some_and(NodeLease::is_fenced) {
            fencing.state.lock().witnesses = None;
            return Ok(false);
        }
        let previous = lease.as_ref().and_then(NodeLease::record);
        if previous.is_none() {
            // The leader needs a record, and counts from the time of its write.
            self.opened.cancel();
            if fencing.state.lock().witnesses.is_some() {
                fencing.extend(sent);
            }
        }
        // The kubelet creates the Lease.
        let Some(lease) = lease else { return Ok(false) };
        let record = fencing.record_after(previous.as_ref());
        lease.write_record(&self.client, &record).await?;
        fencing.witness.record_renewal();
        if fencing.extend(sent) {
            fencing.state.lock().witnesses = Some(record.next_witnesses);
        }
        self.opened.cancel();
        Ok(true)
    }
}

/// Repeats a step until it returns true.
async fn until_done<F: Future<Output = Result<bool, CallError>>>(step: impl Fn() -> F) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    loop {
        match timeout(REQUEST_TIMEOUT, step()).await {
            Ok(Ok(true)) => return,
            Ok(Err(e)) => tracing::debug!(error = error_chain(&e), "cannot reach the node's Lease"),
            _ => {}
        }
        sleep(backoff.next_delay()).await;
    }
}

impl Fencing {
    fn record_after(&self, previous: Option<&Record>) -> Record {
        let state = self.state.lock();
        let witnesses = state.witnesses.clone();
        Record {
            sequence: previous.map_or(0, |record| record.sequence.wrapping_add(1)),
            vouches: self.witness.vouches(),
            timeout_seconds: (self.config.timeout.as_secs_f64().ceil() as u16),
            witnesses: witnesses.unwrap_or_else(|| self.witness.alone()),
            next_witnesses: state.next_witnesses.clone(),
        }
    }

    /// Lets the machine run until the timeout has passed since `sent`, the start of the request
    /// that has allowed it. Returns whether the watchdog runs.
    fn extend(&self, sent: Instant) -> bool {
        let until = sent + self.config.timeout.saturating_sub(WATCHDOG_TIMEOUT);
        let mut state = self.state.lock();
        state.feed_until = state.feed_until.max(Some(until));
        self.feed(&mut state)
    }

    fn feed(&self, state: &mut State) -> bool {
        if state.feed_until.is_none_or(|until| until <= Instant::now()) {
            if state.feed_until.take().is_some() && state.witnesses.is_some() {
                tracing::error!(
                    "this node is cut off from the masters and from most of its witnesses; the watchdog resets the machine within {WATCHDOG_TIMEOUT:?}"
                );
            }
            return false;
        }
        let error = self.config.watchdog.feed(WATCHDOG_TIMEOUT).err();
        let problem = error.map(|error| format!("cannot use the watchdog: {error}"));
        if problem.is_some() {
            state.witnesses = None;
        }
        if self.unavailable.set(problem.clone()) && problem.is_some() {
            tracing::error!(problem, "this node cannot be fenced");
        }
        problem.is_none()
    }

    async fn keep_feeding(&self) {
        loop {
            sleep(TICK).await;
            self.feed(&mut self.state.lock());
        }
    }

    async fn keep_asking(&self) {
        loop {
            sleep(TICK).await;
            let (sent, witnesses) = (Instant::now(), self.state.lock().witnesses.clone());
            if let Some(witnesses) = witnesses.filter(|_| self.witness.has_lost_masters())
                && (self.witness.has_majority(&*self.config.peers, &witnesses)).await
            {
                self.extend(sent);
            }
        }
    }

    async fn keep_choosing(&self, not_fenceable: &NodePatcher) {
        loop {
            // A choice is of no use until it can be stored.
            while self.witness.has_lost_masters() {
                sleep(TICK).await;
            }
            let chosen = self.witness.choose(&*self.config.peers).await;
            not_fenceable.set((chosen == self.witness.alone()).then(|| NO_WITNESS.to_owned()));
            let interval = match chosen.len() < WITNESSES_WANTED {
                true => SHORT_CHOICE_INTERVAL,
                false => CHOICE_INTERVAL,
            };
            self.state.lock().next_witnesses = chosen;
            sleep(interval).await;
        }
    }
}
