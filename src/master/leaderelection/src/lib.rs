//! Starts the control plane when this master becomes the Raft leader, and stops it when the master
//! loses the leadership.
//!
//! Entry points: [`run`]; [`leases`] shows the leader to tools that expect upstream's Leases.
//!
//! Invariants: the tasks of one term have stopped before those of the next one start.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

pub mod leases;

use std::error::Error;
use std::time::Duration;

use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_raft::Leadership;
use tokio::sync::watch;

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Why the leader's tasks do not start.
pub type StartError = Box<dyn Error + Send + Sync>;

/// Called when this master gains or loses the leadership, as client-go's `LeaderCallbacks`.
pub trait LeaderCallbacks: Send + Sync + 'static {
    /// Starts the leader's tasks for this term, in a task group that is cancelled when the
    /// leadership is lost.
    fn started_leading(
        &self,
        term: u64,
        group: &Tasks,
    ) -> impl Future<Output = Result<(), StartError>> + Send;

    /// Reports why the tasks do not start; `None` if they run, or if this master does not lead.
    fn report_start_failure(&self, failure: Option<String>);

    /// Called after the leader's tasks have stopped.
    fn stopped_leading(&self);
}

/// Follows the leadership of this master until the task group stops.
pub fn run(
    leadership: watch::Receiver<Leadership>,
    callbacks: impl LeaderCallbacks,
    tasks: &Tasks,
) {
    let group = tasks.clone();
    tasks.spawn("leader-election", async move {
        if let Err(error) = follow_leadership(leadership, &callbacks, &group).await {
            tracing::error!(error, "a task of the leader has failed");
        }
    });
}

async fn follow_leadership(
    mut leadership: watch::Receiver<Leadership>,
    callbacks: &impl LeaderCallbacks,
    tasks: &Tasks,
) -> Result<(), String> {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    loop {
        let elected = tokio::select! {
            biased;
            () = tasks.token().cancelled() => return Ok(()),
            l = leadership.wait_for(|l| l.is_leader) => l.map(|l| l.term),
        };
        // The store has been closed, and the process is about to stop.
        let Ok(term) = elected else {
            tasks.token().cancelled().await;
            return Ok(());
        };
        let group = tasks.child();
        let mut changes = leadership.clone();
        let lost = async {
            let is_closed = changes
                .wait_for(|l| !l.is_leader || l.term != term)
                .await
                .is_err();
            if is_closed {
                group.token().cancelled().await;
            }
        };
        let leading = async {
            let elected_at = std::time::Instant::now();
            if let Err(e) = callbacks.started_leading(term, &group).await {
                let error = error_chain(&*e);
                tracing::warn!(
                    term,
                    error,
                    "scheduler and controllers do not start, trying again"
                );
                callbacks.report_start_failure(Some(error));
                tokio::time::sleep(backoff.next_delay()).await;
                return;
            }
            backoff.reset();
            callbacks.report_start_failure(None);
            tracing::info!(term, took = ?elected_at.elapsed(), "this master leads");
            group.token().cancelled().await;
        };
        tokio::select! {
            () = lost => {
                tracing::info!(term, "this master is no longer the leader");
                callbacks.report_start_failure(None);
            }
            () = leading => {}
            // A start may be waiting for caches that stopped with the task group.
            () = group.token().cancelled() => {}
        }
        group.stop().await;
        callbacks.stopped_leading();
        if let Some(reason) = group.failure() {
            return Err(reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use parking_lot::Mutex;

    use super::*;
    use kontiki_base::testing::Wait;

    /// Counts running tasks.
    #[derive(Clone, Default)]
    struct Counter {
        running: Arc<AtomicUsize>,
        runs: Arc<AtomicUsize>,
        reference_count: Arc<()>,
    }

    impl LeaderCallbacks for Counter {
        async fn started_leading(&self, _term: u64, group: &Tasks) -> Result<(), StartError> {
            assert_eq!(self.running.load(Ordering::SeqCst), 0, "one at a time");
            let (counter, token) = (self.clone(), group.token().clone());
            group.spawn("counter", async move {
                counter.running.fetch_add(1, Ordering::SeqCst);
                counter.runs.fetch_add(1, Ordering::SeqCst);
                token.cancelled().await;
                counter.running.fetch_sub(1, Ordering::SeqCst);
            });
            Ok(())
        }

        fn report_start_failure(&self, failure: Option<String>) {
            assert_eq!(failure, None);
        }

        fn stopped_leading(&self) {}
    }

    fn leadership(term: u64, leads: bool) -> Leadership {
        Leadership {
            term,
            leader: leads.then_some(1),
            is_leader: leads,
        }
    }

    const WAIT: Wait = Wait::at_most(Duration::from_secs(10)).every(Duration::from_millis(1));

    #[tokio::test]
    async fn tasks_start_and_stop_with_the_leadership() {
        let (tasks, callbacks) = (Tasks::default(), Counter::default());
        let sender = watch::Sender::new(leadership(1, false));
        run(sender.subscribe(), callbacks.clone(), &tasks);
        for term in 1..=20 {
            sender.send_replace(leadership(term, true));
            let runs = usize::try_from(term).expect("small");
            WAIT.until("it runs", async || {
                callbacks.runs.load(Ordering::SeqCst) == runs
                    && callbacks.running.load(Ordering::SeqCst) == 1
            })
            .await;
            sender.send_replace(leadership(term, false));
            WAIT.until("it stops", async || {
                callbacks.running.load(Ordering::SeqCst) == 0
            })
            .await;
        }
        // Only the test and the election task still hold references; the leader's tasks have
        // dropped theirs.
        WAIT.until("the tasks are dropped", async || {
            Arc::strong_count(&callbacks.reference_count) == 2
        })
        .await;
        tasks.stop().await;
        assert_eq!(tasks.failure(), None);
    }

    #[tokio::test]
    async fn tasks_restart_for_a_new_term_even_without_an_observed_loss() {
        let (tasks, callbacks) = (Tasks::default(), Counter::default());
        let sender = watch::Sender::new(leadership(1, true));
        run(sender.subscribe(), callbacks.clone(), &tasks);
        WAIT.until("it runs", async || {
            callbacks.runs.load(Ordering::SeqCst) == 1
        })
        .await;
        // Another master led in term 2.
        sender.send_replace(leadership(3, true));
        WAIT.until("it runs again", async || {
            callbacks.runs.load(Ordering::SeqCst) == 2
                && callbacks.running.load(Ordering::SeqCst) == 1
        })
        .await;
        tasks.stop().await;
        assert_eq!(callbacks.running.load(Ordering::SeqCst), 0);
    }

    struct Panics;

    impl LeaderCallbacks for Panics {
        async fn started_leading(&self, _term: u64, group: &Tasks) -> Result<(), StartError> {
            group.spawn("panics", async { panic!("on purpose") });
            Ok(())
        }

        fn report_start_failure(&self, _: Option<String>) {}

        fn stopped_leading(&self) {}
    }

    #[tokio::test]
    async fn a_panic_of_a_leader_task_stops_the_process() {
        let tasks = Tasks::default();
        let sender = watch::Sender::new(leadership(1, true));
        run(sender.subscribe(), Panics, &tasks);
        tasks.token().cancelled().await;
        assert!(tasks.failure().is_some());
        tasks.stop().await;
    }

    /// Callbacks whose start never finishes.
    struct Hangs(Arc<AtomicUsize>);

    impl LeaderCallbacks for Hangs {
        async fn started_leading(&self, _term: u64, _group: &Tasks) -> Result<(), StartError> {
            self.0.fetch_add(1, Ordering::SeqCst);
            std::future::pending().await
        }

        fn report_start_failure(&self, _: Option<String>) {}

        fn stopped_leading(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_stops_at_once_even_while_it_starts() {
        for _ in 0..20 {
            let (tasks, starts) = (Tasks::default(), Arc::new(AtomicUsize::new(0)));
            let sender = watch::Sender::new(leadership(1, true));
            run(sender.subscribe(), Hangs(starts.clone()), &tasks);
            WAIT.until("it starts", async || starts.load(Ordering::SeqCst) == 1)
                .await;
            let stopped = tokio::time::Instant::now();
            tasks.stop().await;
            assert!(stopped.elapsed() < Duration::from_secs(1));
            assert_eq!(starts.load(Ordering::SeqCst), 1);
        }
    }

    /// Callbacks that fail the first two starts.
    #[derive(Clone, Default)]
    struct FailsTwice {
        tries: Arc<AtomicUsize>,
        reported: Arc<Mutex<Vec<Option<String>>>>,
    }

    impl LeaderCallbacks for FailsTwice {
        async fn started_leading(&self, _term: u64, _group: &Tasks) -> Result<(), StartError> {
            let tries = self.tries.fetch_add(1, Ordering::SeqCst);
            if tries < 2 {
                return Err(format!("try {tries}").into());
            }
            Ok(())
        }

        fn report_start_failure(&self, failure: Option<String>) {
            self.reported.lock().push(failure);
        }

        fn stopped_leading(&self) {}
    }

    #[tokio::test]
    async fn failed_starts_are_reported_and_retried() {
        let (tasks, callbacks) = (Tasks::default(), FailsTwice::default());
        let sender = watch::Sender::new(leadership(1, true));
        run(sender.subscribe(), callbacks.clone(), &tasks);
        let has_reports = |n: usize| callbacks.reported.lock().len() == n;
        WAIT.until("it runs", async || has_reports(3)).await;
        let failed = |n: u32| Some(format!("try {n}"));
        assert_eq!(*callbacks.reported.lock(), [failed(0), failed(1), None]);
        sender.send_replace(leadership(2, false));
        WAIT.until("the leadership is lost", async || has_reports(4))
            .await;
        tasks.stop().await;
    }
}
