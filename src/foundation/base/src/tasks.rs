//! [`Tasks`]: a group of named, supervised tokio tasks that are cancelled together. The group
//! handles tasks that exit early or panic.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, JoinMap};

use crate::Backoff;

/// How long [`Tasks::stop`] waits for tasks to end before it aborts them.
const STOP_GRACE: Duration = Duration::from_secs(10);
const RESTART_DELAY_INITIAL: Duration = Duration::from_millis(100);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);

/// One type for all tasks: tokio's code for a task is otherwise compiled once for each, a thousand
/// times in the program.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A group of supervised tasks. Clones refer to the same group.
///
/// When an essential task exits early or panics, the whole group is cancelled and
/// [`Tasks::failure`] names the task, so that a component never keeps running with a part missing.
#[derive(Clone, Debug)]
pub struct Tasks {
    inner: Arc<TaskSet>,
    token: CancellationToken,
}

#[derive(Debug, Default)]
struct TaskSet {
    running: Mutex<JoinMap<TaskKey, ()>>,
    next_task_number: AtomicU64,
    failure: Mutex<Option<String>>,
}

/// Names are not unique, so a task also has a number.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TaskKey {
    number: u64,
    name: String,
}

impl Default for Tasks {
    fn default() -> Self {
        Tasks::new(CancellationToken::new())
    }
}

impl Tasks {
    /// A group that is cancelled with this token.
    pub fn new(token: CancellationToken) -> Tasks {
        Tasks {
            inner: Arc::default(),
            token,
        }
    }

    /// A group that is cancelled with this one, and can be stopped before it.
    #[must_use]
    pub fn child(&self) -> Tasks {
        Tasks::new(self.token.child_token())
    }

    /// The token that cancels the tasks. Tasks select on it.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Runs an essential task. It has to run until the group is cancelled.
    pub fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: impl Into<String>,
        future: F,
    ) {
        self.spawn_essential(name.into(), Box::pin(future));
    }

    fn spawn_essential(&self, name: String, future: Task) {
        let (task_name, inner, token) = (name.clone(), self.inner.clone(), self.token.clone());
        let guarded = async move {
            let guard = EssentialTaskGuard {
                name: task_name,
                inner,
                token,
            };
            future.await;
            guard.ended();
        };
        self.spawn_in_group(name, Box::pin(guarded));
    }

    /// Runs a task that may end at any time, such as the handler of one connection. A panic is only
    /// logged.
    pub fn spawn_transient<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: impl Into<String>,
        future: F,
    ) {
        self.spawn_in_group(name.into(), Box::pin(future));
    }

    /// Runs an essential task that needs no clean-up: its future is dropped when the group is
    /// cancelled.
    pub fn spawn_until_cancelled(
        &self,
        name: impl Into<String>,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_essential(name.into(), self.until_cancelled(Box::pin(future)));
    }

    /// Runs a transient task that needs no clean-up: its future is dropped when the group is
    /// cancelled.
    pub fn spawn_transient_until_cancelled(
        &self,
        name: impl Into<String>,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_in_group(name.into(), self.until_cancelled(Box::pin(future)));
    }

    fn until_cancelled(&self, future: Task) -> Task {
        let token = self.token.clone();
        Box::pin(async move {
            token.run_until_cancelled(future).await;
        })
    }

    /// Runs a task that is restarted, after a backoff, when it ends or panics before the group is
    /// cancelled.
    pub fn spawn_restarting<F, Fut>(&self, name: impl Into<String>, mut make: F)
    where
        F: FnMut() -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.restart_until_cancelled(name.into(), Box::new(move || Box::pin(make())));
    }

    fn restart_until_cancelled(&self, name: String, mut make: Box<dyn FnMut() -> Task + Send>) {
        let (task_name, token) = (name.clone(), self.token.clone());
        let restarting = async move {
            let mut backoff = Backoff::new(RESTART_DELAY_INITIAL, RESTART_DELAY_MAX);
            while !token.is_cancelled() {
                let started = tokio::time::Instant::now();
                // Aborted with this task: otherwise it would outlive a group that was stopped.
                match AbortOnDropHandle::new(tokio::spawn(make())).await {
                    Ok(()) if token.is_cancelled() => return,
                    Ok(()) => tracing::warn!(task = task_name, "task ended, restarting it"),
                    Err(e) if e.is_cancelled() => return,
                    Err(e) => {
                        tracing::error!(task = task_name, panic = %panic_text(e), "task panicked, restarting it");
                    }
                }
                if started.elapsed() > RESTART_DELAY_MAX {
                    backoff.reset();
                }
                tokio::select! {
                    () = token.cancelled() => return,
                    () = tokio::time::sleep(backoff.next_delay()) => {}
                }
            }
        };
        self.spawn_in_group(name, Box::pin(restarting));
    }

    fn spawn_in_group(&self, name: String, future: Task) {
        let mut running = self.inner.running.lock();
        // Ended tasks are removed here, so that the group does not grow with every connection.
        while let Some((key, result)) = running.try_join_next() {
            log_panic(&key, result);
        }
        let number = self.inner.next_task_number.fetch_add(1, Ordering::Relaxed);
        running.spawn(TaskKey { number, name }, future);
    }

    /// The name of the essential task that exited early, if any.
    pub fn failure(&self) -> Option<String> {
        self.inner.failure.lock().clone()
    }

    /// Cancels the group and waits for its tasks. Tasks that do not end within ten seconds are
    /// aborted.
    pub async fn stop(&self) {
        self.token.cancel();
        let mut running = std::mem::take(&mut *self.inner.running.lock());
        let join_all = async {
            while let Some((key, result)) = running.join_next().await {
                log_panic(&key, result);
            }
        };
        if tokio::time::timeout(STOP_GRACE, join_all).await.is_err() {
            let names: Vec<&str> = running.keys().map(|key| key.name.as_str()).collect();
            let names = names.join(", ");
            tracing::warn!(tasks = names, "tasks did not stop in time, aborting them");
            running.shutdown().await;
        }
    }
}

fn log_panic(task: &TaskKey, result: Result<(), JoinError>) {
    if let Some(e) = result.err().filter(JoinError::is_panic) {
        tracing::error!(task = task.name, panic = %panic_text(e), "task panicked");
    }
}

fn panic_text(e: JoinError) -> String {
    match e.try_into_panic() {
        Ok(p) => p
            .downcast_ref::<&str>()
            .map(|s| (*s).to_owned())
            .or_else(|| p.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "panic without a message".into()),
        Err(e) => e.to_string(),
    }
}

/// Cancels the group when it is dropped: by the end of an essential task, or by its panic.
struct EssentialTaskGuard {
    name: String,
    inner: Arc<TaskSet>,
    token: CancellationToken,
}

impl EssentialTaskGuard {
    fn ended(self) {
        drop(self);
    }
}

impl Drop for EssentialTaskGuard {
    fn drop(&mut self) {
        if !self.token.is_cancelled() {
            let outcome = if std::thread::panicking() {
                "panicked"
            } else {
                "ended"
            };
            let text = format!("task {} {outcome}", self.name);
            tracing::error!("{text}, stopping its component");
            self.inner.failure.lock().get_or_insert(text);
            self.token.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_panic_of_an_essential_task_cancels_its_group() {
        let tasks = Tasks::default();
        tasks.spawn("good", {
            let token = tasks.token().clone();
            async move { token.cancelled().await }
        });
        tasks.spawn("bad", async { panic!("on purpose") });
        tasks.token().cancelled().await;
        tasks.stop().await;
        assert_eq!(tasks.failure().as_deref(), Some("task bad panicked"));
    }

    #[tokio::test]
    async fn a_transient_task_may_end_or_panic() {
        let tasks = Tasks::default();
        tasks.spawn_transient("short", async {});
        tasks.spawn_transient("bad", async { panic!("on purpose") });
        tokio::task::yield_now().await;
        assert!(!tasks.token().is_cancelled());
        tasks.stop().await;
        assert_eq!(tasks.failure(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarting_task_is_restarted_after_a_panic() {
        let tasks = Tasks::default();
        let runs = Arc::new(AtomicU32::new(0));
        let (run_counter, token) = (runs.clone(), tasks.token().clone());
        tasks.spawn_restarting("flaky", move || {
            let (n, token) = (run_counter.fetch_add(1, Ordering::SeqCst), token.clone());
            async move {
                assert!(n >= 2, "fails twice on purpose");
                token.cancelled().await;
            }
        });
        while runs.load(Ordering::SeqCst) < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tasks.stop().await;
        assert_eq!(tasks.failure(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn no_task_outlives_a_group_that_was_stopped() {
        let (parent, task_references) = (Tasks::default(), Arc::new(()));
        for _ in 0..20 {
            let (child, held) = (parent.child(), task_references.clone());
            child.spawn_restarting("deaf", move || {
                let held = held.clone();
                async move {
                    let _held = held;
                    std::future::pending::<()>().await;
                }
            });
            tokio::time::sleep(Duration::from_millis(1)).await;
            child.stop().await;
        }
        while Arc::strong_count(&task_references) > 1 {
            tokio::task::yield_now().await;
        }
        assert!(!parent.token().is_cancelled());
        let child = parent.child();
        parent.stop().await;
        assert!(child.token().is_cancelled());
    }
}
