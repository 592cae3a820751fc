//! The TTL-after-finished controller: deletes Jobs when `spec.ttlSecondsAfterFinished` has passed
//! since they finished.

use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_reconcile::{Action, CallError, DeleteOptions, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of};
use crate::views::Job;

const WORKERS: usize = 2;

struct TtlController {
    jobs: CachedClient<Job>,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let jobs = context.cached_client::<Job>(known::jobs(), "ttl-after-finished-controller");
    let queue = queue_of(&jobs, |job| {
        let has_ttl = job.spec.ttl_seconds_after_finished.is_some();
        (has_ttl && job.finished_condition().is_some()).then(|| key_of(&job.metadata))
    });
    let controller = TtlController {
        jobs,
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// The time until a Job expires, if it does.
fn time_left(job: &Job, now: Timestamp) -> Option<Duration> {
    let ttl = job.spec.ttl_seconds_after_finished?;
    let finished = job.finished_condition()?.last_transition_time.as_deref()?;
    let finished: Timestamp = finished.parse().ok()?;
    let seconds_left = ttl.saturating_sub(now.duration_since(finished).as_secs());
    (!job.metadata.is_deleting())
        .then(|| Duration::from_secs(u64::try_from(seconds_left).unwrap_or(0)))
}

#[async_trait]
impl Reconciler<ControllerKey> for TtlController {
    fn name(&self) -> &'static str {
        "ttl-after-finished"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        self.jobs.wait_for_sync().await;
        let Some(job) = self.jobs.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        match time_left(&job, self.context.clock.now()) {
            Some(Duration::ZERO) => {
                let m = &job.metadata;
                // The precondition protects a Job whose TTL was changed in the meantime.
                let mut options =
                    DeleteOptions::for_uid(&m.uid).with_resource_version(&m.resource_version);
                options.propagation_policy = Some("Foreground");
                self.jobs.delete(&job, &options).await?;
                Ok(Action::AwaitChange)
            }
            delay => Ok(Action::from(delay)),
        }
    }
}
