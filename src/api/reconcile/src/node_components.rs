//! [`NodeComponents`]: runs the components of a node so that the failure of one stops no other.

use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{Backoff, Tasks, error_chain};
use tokio::time::Instant;

use crate::Api;
use crate::node_patcher::{NodeField, NodePatcher};

/// The reason of a Node's conditions about components that do not run.
pub const COMPONENT_FAILED: &str = "ComponentFailed";
const RESTART_DELAY_INITIAL: Duration = Duration::from_millis(500);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(10);

/// Starts the components of a node.
#[derive(Clone, Copy)]
pub struct NodeComponents<'a> {
    /// The API, for the conditions.
    pub api: &'a Arc<dyn Api>,
    /// The name of the Node.
    pub node: &'a str,
    /// The group with which the components stop.
    pub tasks: &'a Tasks,
}

impl std::fmt::Debug for NodeComponents<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeComponents").finish_non_exhaustive()
    }
}

impl NodeComponents<'_> {
    /// Starts a component in a task group of its own, and returns after the first attempt.
    ///
    /// If `start` returns an error, or an essential task of the group ends, the group is stopped
    /// and `start` is called again. Meanwhile the Node has the condition, with the error.
    pub async fn start<Started>(
        self,
        condition: &'static str,
        start: impl Fn(Tasks) -> Started + Send + 'static,
    ) where
        Started: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send,
    {
        let field = NodeField::Condition {
            kind: condition,
            reason: COMPONENT_FAILED,
        };
        let problem = NodePatcher::start(field, self.api, self.node, self.tasks);
        let (tasks, mut group) = (self.tasks.clone(), self.tasks.child());
        let mut result = start(group.clone()).await;
        self.tasks.spawn(condition, async move {
            let mut backoff = Backoff::new(RESTART_DELAY_INITIAL, RESTART_DELAY_MAX);
            loop {
                let started = Instant::now();
                if result.is_ok() {
                    problem.set(None);
                    group.token().cancelled().await;
                }
                group.stop().await;
                let error = result.err().map(|e| error_chain(&*e));
                let error = error.or_else(|| group.failure());
                if error.is_some() && problem.set(error.clone()) {
                    tracing::error!(condition, error, "a component has failed, and is retried");
                }
                if started.elapsed() > RESTART_DELAY_MAX {
                    backoff.reset();
                }
                group = tasks.child();
                tokio::select! {
                    biased;
                    () = tasks.token().cancelled() => return,
                    () = tokio::time::sleep(backoff.next_delay()) => {}
                }
                result = start(group.clone()).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kontiki_api::catalogue::known;
    use kontiki_json::json;
    use tokio::time::sleep;

    use super::*;
    use crate::fake::FakeApi;

    #[tokio::test(start_paused = true)]
    async fn a_component_that_fails_is_reported_and_started_again() {
        let (fake, tasks) = (FakeApi::default(), Tasks::default());
        let (api, attempts) = (fake.api(), Arc::new(AtomicUsize::new(0)));
        let components = NodeComponents {
            api: &api,
            node: "n1",
            tasks: &tasks,
        };
        let counter = attempts.clone();
        let start = move |group: Tasks| {
            let attempt = counter.fetch_add(1, Ordering::Relaxed);
            async move {
                match attempt {
                    0..10 => return Err("the port is in use".into()),
                    10 => group.spawn("short-lived", async {}),
                    _ => group.spawn_until_cancelled("server", std::future::pending()),
                }
                Ok(())
            }
        };
        components.start("DNSUnavailable", start).await;
        // The Node is registered after the failure.
        sleep(Duration::from_secs(1)).await;
        fake.put(known::nodes(), json!({"metadata": {"name": "n1"}}));
        let node = || fake.objects(known::nodes())[0].to_string();
        sleep(Duration::from_secs(5)).await;
        assert!(node().contains("the port is in use"), "{}", node());
        sleep(Duration::from_secs(200)).await;
        assert!(!node().contains(COMPONENT_FAILED), "{}", node());
        assert_eq!(attempts.load(Ordering::Relaxed), 12);
        assert!(!tasks.token().is_cancelled());
        tasks.stop().await;
        assert_eq!(tasks.failure(), None);
    }
}
