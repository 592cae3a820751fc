//! The controller runtime: workers that take keys from a work queue and reconcile them.

use std::any::Any;
use std::fmt::Debug;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use kontiki_base::logging::clipped;
use kontiki_base::{CancellationToken, Tasks, error_chain};
use tracing::{Instrument, Span};

use crate::api::CallError;
use crate::work_queue::WorkQueue;

/// When a key is reconciled again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// After the next event.
    AwaitChange,
    /// After the next event, or after this time at the latest.
    RequeueAfter(Duration),
}

impl From<Option<Duration>> for Action {
    fn from(requeue_after: Option<Duration>) -> Action {
        requeue_after.map_or(Action::AwaitChange, Action::RequeueAfter)
    }
}

/// A controller: drives the object that a key identifies to its desired state.
#[async_trait]
pub trait Reconciler<K>: Send + Sync + 'static {
    /// The name of the controller in logs, such as `deployment`.
    fn name(&self) -> &'static str;

    /// Reconciles a key. After an error the key is retried with a backoff; conflicts are only
    /// logged at debug level.
    async fn reconcile(&self, key: &K) -> Result<Action, CallError>;
}

/// Runs a controller with a number of workers until the group of tasks ends.
pub fn run<K>(
    tasks: &Tasks,
    queue: &WorkQueue<K>,
    workers: usize,
    reconciler: Arc<dyn Reconciler<K>>,
) where
    K: Clone + Eq + Hash + Send + Sync + Debug + 'static,
{
    let controller = reconciler.name();
    queue.set_name(controller);
    let queue = queue.clone();
    let start = move |token| work(queue.clone(), reconciler.clone(), token).boxed();
    spawn_workers(tasks, controller, workers, &(Arc::new(start) as _));
}

type StartWorker = Arc<dyn Fn(CancellationToken) -> BoxFuture<'static, ()> + Send + Sync>;

fn spawn_workers(tasks: &Tasks, controller: &str, workers: usize, start: &StartWorker) {
    for i in 0..workers {
        let (start, token) = (start.clone(), tasks.token().clone());
        tasks.spawn_restarting(format!("{controller}-{i}"), move || {
            let (worker, token) = (start(token.clone()), token.clone());
            // Reconciliation can be interrupted at any point. Waiting for a call to an unreachable
            // API would delay stopping the controllers, as when another master takes them over.
            async move {
                tokio::select! {
                    biased;
                    () = token.cancelled() => {}
                    () = worker => {}
                }
            }
        });
    }
}

/// The loop of a worker, which is compiled for each type of key.
async fn work<K>(queue: WorkQueue<K>, reconciler: Arc<dyn Reconciler<K>>, token: CancellationToken)
where
    K: Clone + Eq + Hash + Debug + 'static,
{
    let controller = reconciler.name();
    while !token.is_cancelled() {
        let key = queue.get().await;
        let span = span(controller, &key_text(&key));
        let action = attempt(reconciler.reconcile(&key), span).await;
        queue.done(&key);
        // A long queue of keys that need no call would keep the thread from other controllers.
        tokio::task::consume_budget().await;
        match action {
            Some(action) => {
                queue.forget(&key);
                if let Action::RequeueAfter(delay) = action {
                    queue.add_after(key, delay);
                }
            }
            None => queue.add_rate_limited(key),
        }
    }
}

/// Logs a failure, and returns `None` for it.
async fn attempt(
    reconciling: BoxFuture<'_, Result<Action, CallError>>,
    span: Span,
) -> Option<Action> {
    // A panic delays only its key. A restart of the worker would delay all others.
    let reconciling = AssertUnwindSafe(reconciling).catch_unwind();
    let result = reconciling.instrument(span.clone()).await;
    let _entered = span.enter();
    match result {
        Ok(Ok(action)) => return Some(action),
        Ok(Err(e)) if e.is_conflict() => tracing::debug!("conflict, retrying"),
        Ok(Err(e)) => tracing::warn!(error = error_chain(&e), "reconciliation failed, retrying"),
        Err(_) => tracing::error!("reconciliation panicked, retrying"),
    }
    None
}

fn span(controller: &str, key: &str) -> Span {
    tracing::info_span!("reconcile", controller, key = clipped(key))
}

/// Most keys are a name, or a namespace and a name.
fn key_text(key: &(impl Any + Debug)) -> String {
    let any: &dyn Any = key;
    match (
        any.downcast_ref::<String>(),
        any.downcast_ref::<(String, String)>(),
    ) {
        (Some(name), _) => name.clone(),
        (_, Some((namespace, name))) if namespace.is_empty() => name.clone(),
        (_, Some((namespace, name))) => format!("{namespace}/{name}"),
        _ if any.is::<()>() => String::new(),
        _ => format!("{key:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    struct Flaky(AtomicU32);

    #[async_trait]
    impl Reconciler<&'static str> for Flaky {
        fn name(&self) -> &'static str {
            "flaky"
        }

        async fn reconcile(&self, _: &&'static str) -> Result<Action, CallError> {
            match self.0.fetch_add(1, Ordering::SeqCst) {
                0 => panic!("on purpose"),
                1 => Err(CallError::Malformed("on purpose".into())),
                2 => Ok(Action::RequeueAfter(Duration::from_secs(1))),
                _ => Ok(Action::AwaitChange),
            }
        }
    }

    #[test]
    fn keys_are_logged_as_kubectl_names_objects() {
        let key = |namespace: &str| (namespace.to_owned(), "web".to_owned());
        assert_eq!(
            [key("shop"), key("")].map(|k| key_text(&k)),
            ["shop/web", "web"]
        );
        assert_eq!([key_text(&()), key_text(&Some(1))], ["", "Some(1)"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_does_not_delay_other_keys() {
        let (tasks, queue) = (Tasks::default(), WorkQueue::default());
        let flaky = Arc::new(Flaky(AtomicU32::new(0)));
        run(&tasks, &queue, 1, flaky.clone());
        queue.add("panics");
        queue.add("other");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(flaky.0.load(Ordering::SeqCst), 2);
        tasks.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_retried_after_panic_failure_and_delay() {
        let (tasks, queue) = (Tasks::default(), WorkQueue::default());
        let flaky = Arc::new(Flaky(AtomicU32::new(0)));
        run(&tasks, &queue, 2, flaky.clone());
        queue.add("k");
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(flaky.0.load(Ordering::SeqCst), 4);
        tasks.stop().await;
    }
}
