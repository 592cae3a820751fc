//! The Job controller: runs the pods of each Job until the requested number has succeeded or the
//! Job fails. Creates and deletes pods, removes their tracking finalizers, and writes the status of
//! Jobs.

// Sets of completion indexes of indexed Jobs.
mod indexes;
// Removes the tracking finalizer from pods whose Job was deleted or has finished.
mod orphans;
mod plan;
mod pods;
// Evaluates the pod failure policy and the success policy.
mod policies;

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use kontiki_api::batch_v1::JobConditionType;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::names::GENERATE_NAME_BYTES_MAX;
use kontiki_json::Value;
use kontiki_model::core_v1::{Container, PodTemplateSpec};
use kontiki_model::{FieldMut, metadata_mut};
use kontiki_reconcile::{Action, CallError, EventRecorder, ObjectRef, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, queue_of_keys};
use crate::controller_utils::{
    ControllerRefManager, Owner, PodControl, ReconcileThrottle, add_pod_indexers, controlled_by,
    enqueue_owners_on_change, pod_from_template, slow_start_batch,
};
use crate::views::job::{
    COMPLETION_INDEX, INDEX_FAILURE_COUNT, INDEX_IGNORED_FAILURE_COUNT, TRACKING_FINALIZER,
};
use crate::views::{Job, Pod};
use crate::writes::{is_namespace_terminating, remove_finalizers_patch};
use plan::{IndexFailures, JobCommand, JobOutcome, JobStatusUpdate, NewPod};
use pods::JobPods;

const WORKERS: usize = 5;
const NAME: &str = "job-controller";
/// The environment variable with the completion index of a pod.
const COMPLETION_INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

struct JobController {
    jobs: CachedClient<Job>,
    pods: CachedClient<Pod>,
    recorder: EventRecorder,
    pod_control: PodControl,
    /// Keeps an interval between the reconciliations of a Job with many pods. The interval grows
    /// with the number of pods.
    throttle: ReconcileThrottle<ControllerKey>,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let jobs = context.cached_client::<Job>(known::jobs(), NAME);
    let pods = context.cached_client::<Pod>(known::pods(), NAME);
    add_pod_indexers(&pods);
    orphans::start(context, &jobs, &pods);
    let queue = queue_of_keys(&jobs);
    enqueue_owners_on_change(&pods, &queue, &jobs, Job::selector);
    let recorder = context.recorder(NAME);
    let pod_control = PodControl::new(&pods, recorder.clone());
    let controller = JobController {
        pod_control,
        jobs,
        pods,
        recorder,
        throttle: ReconcileThrottle::default(),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for JobController {
    fn name(&self) -> &'static str {
        "job"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.jobs.wait_for_sync(), self.pods.wait_for_sync());
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let Some(job) = self.jobs.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        if job.is_managed_externally() || job.finished_condition().is_some() {
            return Ok(Action::AwaitChange);
        }
        let pod_count = self.claim_pods(&job).await?;
        // The outcome is written before pods are deleted, because deleted pods count as failed and
        // could change the outcome.
        let job = if self.with_pods_and_outcome(&job, |_, outcome| outcome.is_some()) {
            self.count_pods_and_write_status(job).await?
        } else {
            Some(job)
        };
        let Some(job) = job.filter(|j| j.finished_condition().is_none()) else {
            return Ok(Action::AwaitChange);
        };
        let plan = self.with_pods_and_outcome(&job, |pods, outcome| {
            plan::plan_pods(pods, outcome, self.context.clock.now())
        });
        let reaches_burst_limit = plan
            .command
            .as_ref()
            .is_some_and(JobCommand::reaches_burst_limit);
        let result = match plan.command {
            Some(command) => self.execute(&job, command).await,
            None => Ok(()),
        };
        self.count_pods_and_write_status(job).await?;
        let namespace_terminates = match result {
            Err(e) if !is_namespace_terminating(&e) => return Err(e),
            result => result.is_err(),
        };
        // If the command reached the limit of pods per reconciliation, more pods remain, so the
        // next reconciliation follows at once instead of after an interval.
        if !reaches_burst_limit || namespace_terminates {
            self.throttle.delay_next_reconcile(key, pod_count);
        }
        Ok(Action::from(plan.requeue_after))
    }
}

impl JobController {
    /// Adopts pods that match the selector, and releases pods that no longer match it. Returns the
    /// number of the Job's pods.
    async fn claim_pods(&self, job: &Job) -> Result<usize, CallError> {
        let owner = Owner::new(known::jobs(), &job.metadata);
        let refs = ControllerRefManager::new(owner, &self.pods)
            .with_finalizer_on_adoption(TRACKING_FINALIZER);
        let selector = job.selector();
        let matches = |p: &Pod| selector.matches(&p.metadata.labels);
        let owned = refs.claim_pods(matches).await?;
        Ok(owned.len())
    }

    /// Calls `decide` with the current pods of the Job and the outcome that follows from them.
    fn with_pods_and_outcome<T>(
        &self,
        job: &Job,
        decide: impl Fn(&JobPods<'_>, Option<&JobOutcome>) -> T,
    ) -> T {
        let pods = controlled_by(&self.pods, &job.metadata.uid);
        let deleted = self.pod_control.expected_deletions();
        let pods = JobPods::new(job, &pods, &deleted);
        let outcome = plan::outcome(&pods, self.context.clock.now());
        decide(&pods, outcome.as_ref())
    }

    async fn execute(&self, job: &Job, command: JobCommand) -> Result<(), CallError> {
        let owner = Owner::new(known::jobs(), &job.metadata);
        match command {
            JobCommand::Create(new) => {
                let template = pod_template(job);
                slow_start_batch(new.len(), |i| {
                    let pod = new_pod(job, &template, &new[i]);
                    async move { self.pod_control.create(owner, &pod).await }
                })
                .await
            }
            JobCommand::DeleteAsFailed(pods) => {
                let deletions = pods.iter().map(|p| self.pod_control.delete(owner, p));
                join_all(deletions).await.into_iter().collect()
            }
            JobCommand::DeleteUncounted(pods) => {
                let deletions = pods.iter().map(|p| async move {
                    // Without the tracking finalizer, the deleted pod is not counted as failed.
                    remove_tracking_finalizer(&self.pods, p).await?;
                    self.pod_control.delete(owner, p).await
                });
                join_all(deletions).await.into_iter().collect()
            }
        }
    }

    /// Counts pods that have terminated, removes their finalizers, and writes the status, until
    /// nothing changes any more. Returns the updated Job, if it still exists.
    async fn count_pods_and_write_status(
        &self,
        mut job: Arc<Job>,
    ) -> Result<Option<Arc<Job>>, CallError> {
        loop {
            let now = self.context.clock.now();
            let update = self
                .with_pods_and_outcome(&job, |pods, outcome| plan::plan_status(pods, outcome, now));
            if update.status != job.status {
                let patch = model!(batch_v1::Job, { "status": update.status });
                let written = self.jobs.patch_subresource(&job, "status", patch);
                let m = &job.metadata;
                let current = match written.await? {
                    Some(_) => self.jobs.get(&m.namespace, &m.name),
                    None => None,
                };
                let Some(current) = current.filter(|j| j.metadata.uid == m.uid) else {
                    return Ok(None);
                };
                self.record_status_events(&current, &update);
                job = current;
            }
            if update.finalizers_to_remove.is_empty() || job.finished_condition().is_some() {
                return Ok(Some(job));
            }
            let pods = update.finalizers_to_remove.iter();
            let removals = pods.map(|p| remove_tracking_finalizer(&self.pods, p));
            let results = join_all(removals).await;
            results.into_iter().collect::<Result<(), _>>()?;
        }
    }

    /// Records events for the changes in the status of a Job.
    fn record_status_events(&self, job: &Job, update: &JobStatusUpdate) {
        let job_ref = || ObjectRef::new(known::jobs(), &job.metadata);
        if update.suspension_changed {
            if job.spec.suspend {
                self.recorder
                    .normal(job_ref(), "Suspended", "Job suspended");
            } else {
                self.recorder.normal(job_ref(), "Resumed", "Job resumed");
            }
        }
        match job.finished_condition() {
            Some(c) if c.is(JobConditionType::Complete) => {
                let succeeded = job.status.succeeded;
                if job
                    .spec
                    .completions
                    .is_some_and(|wanted| succeeded > wanted)
                {
                    let text = "Too many succeeded pods running after completion count reached";
                    self.recorder
                        .warning(job_ref(), "TooManySucceededPods", text);
                }
                self.recorder
                    .normal(job_ref(), "Completed", "Job completed");
            }
            Some(c) => self.recorder.warning(job_ref(), &c.reason, &*c.message),
            None => {}
        }
    }
}

/// Removes the finalizer of a pod that its Job has counted, or will not count.
async fn remove_tracking_finalizer(pods: &CachedClient<Pod>, pod: &Pod) -> Result<(), CallError> {
    // The kubelet may have written the status since the pod was observed.
    let m = &pod.metadata;
    let current = pods.get(&m.namespace, &m.name);
    let Some(pod) = current.filter(|p| p.metadata.uid == m.uid && pods::has_tracking_finalizer(p))
    else {
        return Ok(());
    };
    let patch = remove_finalizers_patch(&pod.metadata, &[TRACKING_FINALIZER]);
    pods.patch(&pod, patch).await
}

/// The template of the pods of a Job.
fn pod_template(job: &Job) -> Value {
    let mut template = job.template();
    let mut pod = PodTemplateSpec::of_mut(&mut template);
    if !pod
        .read()
        .metadata()
        .finalizers()
        .contains(TRACKING_FINALIZER)
    {
        pod.metadata().finalizers().push_json(TRACKING_FINALIZER);
    }
    if job.is_indexed() {
        pod.spec().change_lasting_containers(add_index_variable);
    }
    template
}

fn add_index_variable(mut container: FieldMut<'_, Container>) {
    let path = format!("metadata.labels['{COMPLETION_INDEX}']");
    let variable = model!(core_v1::EnvVar, {
        "name": COMPLETION_INDEX_VARIABLE,
        "valueFrom": {"fieldRef": {"fieldPath": path}},
    });
    let env = container.read().env();
    if !env
        .iter()
        .any(|v| v.name().get() == COMPLETION_INDEX_VARIABLE)
    {
        container.env().push_json(variable);
    }
}

fn new_pod(job: &Job, template: &Value, new: &NewPod) -> Value {
    let owner = Owner::new(known::jobs(), &job.metadata);
    let mut pod = pod_from_template(owner, template);
    let Some(index) = new.index else {
        return pod;
    };
    let name = &job.metadata.name;
    let suffix = format!("-{index}-");
    let length = GENERATE_NAME_BYTES_MAX.saturating_sub(suffix.len());
    let base = name.get(..length).unwrap_or(name);
    PodTemplateSpec::of_mut(&mut pod)
        .spec()
        .hostname()
        .set(&format!("{name}-{index}"));
    let mut metadata = metadata_mut(&mut pod);
    metadata.generate_name().set(&format!("{base}{suffix}"));
    metadata
        .labels()
        .insert(COMPLETION_INDEX, index.to_string());
    let mut annotations = metadata.annotations();
    annotations.insert(COMPLETION_INDEX, index.to_string());
    if let Some(IndexFailures { counted, ignored }) = new.index_failures {
        annotations.insert(INDEX_FAILURE_COUNT, counted.to_string());
        if ignored > 0 {
            annotations.insert(INDEX_IGNORED_FAILURE_COUNT, ignored.to_string());
        }
    }
    pod
}
