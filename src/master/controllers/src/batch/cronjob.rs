//! The CronJob controller: creates Jobs on a schedule, deletes old Jobs, and writes the status of
//! CronJobs.

mod plan;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::object::{self, time_text};
use kontiki_json::Value;
use kontiki_model::batch_v1;
use kontiki_model::{metadata, metadata_mut};
use kontiki_reconcile::{Action, CallError, DeleteOptions, EventRecorder, ObjectRef, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, queue_of_keys};
use crate::controller_utils::{Owner, add_controller_indexer, controlled_by, enqueue_controllers};
use crate::views::{ActiveJob, CronJob, Job};

const WORKERS: usize = 5;
const NAME: &str = "cronjob-controller";
/// The annotation of a Job with the time that it was scheduled for.
const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

struct CronJobController {
    cron_jobs: CachedClient<CronJob>,
    jobs: CachedClient<Job>,
    recorder: EventRecorder,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let cron_jobs = context.cached_client::<CronJob>(known::cronjobs(), NAME);
    let jobs = context.cached_client::<Job>(known::jobs(), NAME);
    add_controller_indexer(&jobs);
    let queue = queue_of_keys(&cron_jobs);
    let q = queue.clone();
    jobs.add_event_handler(move |e| enqueue_controllers(&q, known::cronjobs(), e));
    let controller = CronJobController {
        cron_jobs,
        jobs,
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for CronJobController {
    fn name(&self) -> &'static str {
        "cronjob"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.cron_jobs.wait_for_sync(), self.jobs.wait_for_sync());
        let Some(cron_job) = self.cron_jobs.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let jobs = controlled_by(&self.jobs, &cron_job.metadata.uid);
        let mut plan = plan::plan(&cron_job, &jobs, self.context.clock.now());
        let object_ref = || ObjectRef::new(known::cronjobs(), &cron_job.metadata);
        for (event_type, reason, message) in std::mem::take(&mut plan.events) {
            self.recorder
                .record(object_ref(), event_type, reason, message);
        }
        for job in &plan.delete {
            self.delete_job(&cron_job, job).await?;
        }
        if let Some(scheduled) = plan.create {
            let active = self.create_job(&cron_job, scheduled).await?;
            plan.status.active.extend(active);
            plan.status.last_schedule_time = Some(time_text(scheduled));
        }
        if plan.status != cron_job.status {
            let status = model!(batch_v1::CronJobStatus, plan.status);
            self.cron_jobs.patch_status(&cron_job, &status).await?;
        }
        Ok(Action::from(plan.requeue_after))
    }
}

impl CronJobController {
    async fn delete_job(&self, cron_job: &CronJob, job: &Job) -> Result<(), CallError> {
        let m = &job.metadata;
        let options = DeleteOptions {
            propagation_policy: Some("Background"),
            ..DeleteOptions::for_uid(&m.uid)
        };
        let object_ref = ObjectRef::new(known::cronjobs(), &cron_job.metadata);
        match self.jobs.delete(job, &options).await {
            Err(e) => {
                let message = format!("Deleted job: {e}");
                self.recorder.warning(object_ref, "FailedDelete", message);
                Err(e)
            }
            Ok(_) => {
                let message = format!("Deleted job {}", m.name);
                self.recorder
                    .normal(object_ref, "SuccessfulDelete", message);
                Ok(())
            }
        }
    }

    /// Creates the Job for a scheduled time, and returns a reference to it. Returns `None` if
    /// another object has its name.
    async fn create_job(
        &self,
        cron_job: &CronJob,
        scheduled: Timestamp,
    ) -> Result<Option<ActiveJob>, CallError> {
        let object_ref = ObjectRef::new(known::cronjobs(), &cron_job.metadata);
        let namespace = &cron_job.metadata.namespace;
        let job = new_job(cron_job, scheduled);
        let name = object::name(&job).to_owned();
        let client = &self.jobs.client;
        let job: Value = match client.create(known::jobs(), namespace, &job).await {
            Ok(created) => {
                let message = format!("Created job {name}");
                self.recorder
                    .normal(object_ref, "SuccessfulCreate", message);
                created
            }
            // The controller was stopped before it could write the status.
            Err(e) if e.is_already_exists() => client.get(known::jobs(), namespace, &name).await?,
            Err(e) => {
                let message = format!("Error creating job: {e}");
                self.recorder.warning(object_ref, "FailedCreate", message);
                return Err(e);
            }
        };
        self.jobs.cache_write_response(&job);
        let owners = metadata(&job).owner_references();
        let is_owned = owners
            .iter()
            .any(|o| o.uid().get() == cron_job.metadata.uid);
        Ok(is_owned.then(|| ActiveJob {
            api_version: known::jobs().api_version(),
            kind: known::jobs().kind.to_owned(),
            namespace: namespace.clone(),
            uid: object::uid(&job).to_owned(),
            resource_version: metadata(&job).resource_version().get().to_owned(),
            name,
        }))
    }
}

/// The Job for a scheduled time.
fn new_job(cron_job: &CronJob, scheduled: Timestamp) -> Value {
    let mut template = cron_job.job_template();
    let zone = plan::time_zone(cron_job).unwrap_or(jiff::tz::TimeZone::UTC);
    let local = scheduled.to_zoned_datetime(zone);
    let time = if local.offset().is_zero() {
        time_text(scheduled)
    } else {
        local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
    };
    metadata_mut(&mut template)
        .annotations()
        .insert(SCHEDULED_TIMESTAMP, time);
    let owner = Owner::new(known::cronjobs(), &cron_job.metadata);
    let mut job = model!(batch_v1::Job, {"apiVersion": "batch/v1", "kind": "Job", "metadata": {
        "name": plan::job_name(cron_job, scheduled), "namespace": cron_job.metadata.namespace,
        "ownerReferences": [owner.controller_ref()],
    }});
    let (mut new, template) = (
        batch_v1::Job::of_mut(&mut job),
        batch_v1::JobTemplateSpec::of(&template),
    );
    new.metadata()
        .labels()
        .copy_from(template.metadata().labels());
    new.metadata()
        .annotations()
        .copy_from(template.metadata().annotations());
    new.spec().copy_from(template.spec());
    job
}
