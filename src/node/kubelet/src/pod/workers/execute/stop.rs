//! Stops a container: runs its preStop hook, then has the runtime send SIGTERM and SIGKILL.

use std::time::Duration;

use kontiki_base::error_chain;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::PodExecutor;
use crate::pod::events;
use crate::pod::probe::{ProbeTarget, run_hook};
use crate::pod::state::PodState;
use crate::pod::view::Pod;

/// The delay before a failed stop is retried.
const STOP_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The minimum time between SIGTERM and SIGKILL, even if the hook has used the whole grace period.
const SIGTERM_GRACE_SECONDS_MIN: i64 = 2;

impl PodExecutor {
    pub(super) async fn stop_container(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        name: &str,
        id: &str,
        grace_seconds: i64,
        message: &str,
    ) {
        let context = &self.context;
        let object_ref = || events::container_ref(pod, name);
        context.recorder.normal(object_ref(), "Killing", message);
        let started = Instant::now();
        let grace = Duration::from_secs(u64::try_from(grace_seconds).unwrap_or(0));
        let container = pod.container(name).filter(|_| !grace.is_zero());
        let hook = container.and_then(|c| Some((c, c.lifecycle.as_ref()?.pre_stop.as_ref()?)));
        if let Some((container, hook)) = hook {
            let ip = state.lock().runtime.observed.ips().first().cloned();
            let target = ProbeTarget {
                runtime: &context.runtime,
                container,
                id,
                ip: &ip.unwrap_or_default(),
            };
            // A sleep would outlast a container that has exited, or that a stop with a shorter
            // grace period has killed.
            let result = tokio::select! {
                result = run_hook(&target, hook, grace) => result,
                () = super::hooks::wait_for_exit(state, id), if hook.sleep.is_some() => Ok(()),
            };
            if let Err(e) = result {
                let message = format!("PreStopHook failed: {e}");
                context
                    .recorder
                    .warning(object_ref(), "FailedPreStopHook", message);
            }
        }
        let elapsed = i64::try_from(started.elapsed().as_secs()).unwrap_or(i64::MAX);
        let remaining = if grace_seconds == 0 {
            0
        } else {
            (grace_seconds - elapsed).max(SIGTERM_GRACE_SECONDS_MIN)
        };
        if let Err(e) = context
            .runtime
            .stop_container(id.to_owned(), remaining)
            .await
            && !e.is_not_found()
        {
            tracing::warn!(
                container = name,
                error = error_chain(&e),
                "cannot stop a container, will retry"
            );
            tokio::time::sleep(STOP_RETRY_DELAY).await;
        }
    }
}
