//! Simulated clients that watch all changes as the API server's watch cache does: with a store
//! observer for new changes, and by reading the history for missed changes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulated_raft::{Observer, Range, Revision, StatePart, Store, StoreChange, StoreError};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_util::sync::CancellationToken;

use crate::clients::RETRY_INTERVAL;
use crate::cluster::{RunningMaster, SimulatedCluster, increment};
use crate::invariants::watches_have_no_gaps::WatchPosition;
use crate::scenario::Target;

/// An update of the observed state.
enum StateUpdate {
    /// The state was replaced by the one at a revision.
    Replaced(Revision),
    Changed(Vec<Arc<StoreChange>>),
}

/// Sends the updates of a master to a watcher.
struct UpdateSender(UnboundedSender<StateUpdate>);

impl Observer for UpdateSender {
    fn replace_state(&self, _parts: Vec<StatePart<'_>>, revision: Revision) {
        // The watcher may have stopped.
        drop(self.0.send(StateUpdate::Replaced(revision)));
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        drop(self.0.send(StateUpdate::Changed(changes.to_vec())));
    }
}

/// A client that watches one master after another.
pub(crate) struct Watcher {
    name: String,
    cluster: Arc<SimulatedCluster>,
    pub(crate) position: Arc<Mutex<WatchPosition>>,
    rng: SmallRng,
}

impl Watcher {
    pub(crate) fn new(number: usize, seed: u64, cluster: Arc<SimulatedCluster>) -> Watcher {
        Watcher {
            name: format!("w{number}"),
            cluster,
            position: Arc::default(),
            rng: SmallRng::seed_from_u64(seed.wrapping_mul(1000) + 500 + number as u64),
        }
    }

    /// Watches until it is stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            // The number, modulo the count of running masters, selects one of them.
            let target = Target::Any(self.rng.random_range(0..100));
            if let Some(master) = self.cluster.choose_running(target) {
                let time = Duration::from_millis(self.rng.random_range(10..6000));
                let watching = master.stopped.run_until_cancelled(self.watch(&master));
                drop(tokio::time::timeout(time, watching).await);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Watches one master until the watch fails.
    async fn watch(&self, master: &RunningMaster) {
        // The first revision to receive. A partly received transaction is received again.
        let from = self.position.lock().resume();
        self.cluster
            .trace(&self.name, &("watches", master.name(), from));
        let (sender, mut updates) = unbounded_channel();
        let observer = Arc::new(UpdateSender(sender));
        let _registration = match master.store.observe(Range::all(), observer) {
            Ok(registration) => registration,
            Err(error) => return self.handle_error(master, &error),
        };
        while let Some(update) = updates.recv().await {
            let received = match update {
                StateUpdate::Replaced(revision) => match self.read_missed(master, revision) {
                    Ok(changes) => self.check_changes(&changes),
                    Err(error) => return self.handle_error(master, &error),
                },
                StateUpdate::Changed(mut changes) => {
                    // The master may lag behind the one that was watched before.
                    changes.retain(|change| change.revision.0 >= from);
                    self.check_changes(&changes)
                }
            };
            if let Err(violation) = received {
                let violation = format!("{} at {}: {violation}", self.name, master.name());
                return self.cluster.invariants.fail(violation);
            }
        }
    }

    /// Reads the changes between the watcher's position and a revision.
    fn read_missed(
        &self,
        master: &RunningMaster,
        upto: Revision,
    ) -> Result<Vec<Arc<StoreChange>>, StoreError> {
        let mut next = Revision(self.position.lock().revision()).next();
        let mut changes = Vec::new();
        while next <= upto {
            let page = master.store.changes(&Range::all(), next, upto)?;
            changes.extend(page.changes);
            next = page.next;
        }
        Ok(changes)
    }

    fn check_changes(&self, changes: &[Arc<StoreChange>]) -> Result<(), String> {
        for change in changes {
            increment(&self.cluster.counts.watched_changes);
            let mut position = self.position.lock();
            self.cluster
                .invariants
                .with_applied_states(|states| position.advance(change, states))?;
        }
        Ok(())
    }

    /// After a compaction the watcher continues at the current state.
    fn handle_error(&self, master: &RunningMaster, error: &StoreError) {
        self.cluster
            .trace(&self.name, &("watch fails", error.to_string()));
        let StoreError::Compacted { compacted, .. } = error else {
            return;
        };
        let next = self.position.lock().revision() + 1;
        if compacted.0 < next {
            return self.cluster.invariants.fail(format!(
                "{} needs revision {next}, and gets the error that the history begins after {compacted}",
                self.name
            ));
        }
        // Reads the newest state, without a limit, for its revision.
        if let Ok(page) = master.store.range(Range::all(), None, 0)
            && page.revision.0 >= next
        {
            increment(&self.cluster.counts.restarted_watches);
            self.position.lock().reset(page.revision.0);
        }
    }
}
