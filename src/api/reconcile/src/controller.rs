//! The controller runtime: workers that take keys from a work queue and reconcile them.

use std::any::Any;
use std::fmt::Debug;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use kontiki_base::logging::clipped;
use kontiki_base::{Tasks, error_chain};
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
#[allow(
    clippy::needless_pass_by_value,
    reason = "callers create the reconciler in the call"
)]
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
    for i in 0..workers {
        let (queue, reconciler, token) = (queue.clone(), reconciler.clone(), tasks.token().clone());
        tasks.spawn_restarting(format!("{controller}-{i}"), move || {
            let (queue, reconciler, token) = (queue.clone(), reconciler.clone(), token.clone());
            async move {
                loop {
                    let key = tokio::select! {
                        () = token.cancelled() => return,
                        key = queue.get() => key,
                    };
                    // A panic delays only its key. A restart of the worker would delay all others.
                    let reconciling = AssertUnwindSafe(reconciler.reconcile(&key)).catch_unwind();
                    let span = span(controller, &key_text(&key));
                    // Reconciliation can be interrupted at any point. Waiting for a call to an
                    // unreachable API would delay stopping the controllers, as when another master
                    // takes them over.
                    let result = tokio::select! {
                        () = token.cancelled() => return,
                        result = reconciling.instrument(span.clone()) => result,
                    };
                    queue.done(&key);
                    // A long queue of keys that need no call would keep the thread from other
                    // controllers.
                    tokio::task::consume_budget().await;
                    match result {
                        Ok(Ok(action)) => {
                            queue.forget(&key);
                            if let Action::RequeueAfter(delay) = action {
                                queue.add_after(key, delay);
                            }
                            continue;
                        }
                        Ok(Err(e)) => span.in_scope(|| match e.is_conflict() {
                            true => tracing::debug!("conflict, retrying"),
                            false => {
                                let error = error_chain(&e);
                                tracing::warn!(error, "reconciliation failed, retrying");
                            }
                        }),
                        Err(_) => {
                            span.in_scope(|| tracing::error!("reconciliation panicked, retrying"));
                        }
                    }
                    queue.add_rate_limited(key);
                }
            }
        });
    }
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
