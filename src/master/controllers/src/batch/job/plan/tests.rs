//! Unit tests of the Job plan: its commands are applied to pods in memory.

use std::collections::HashSet;

use kontiki_api::OwnerReference;
use kontiki_api::object::time_text;
use kontiki_json::{Value, json};

use super::*;
use crate::views::JobPodFields;
use crate::views::job::TRACKING_FINALIZER;

fn now() -> Timestamp {
    "2026-12-21T12:00:00Z".parse().expect("a time")
}

fn job(spec: Value) -> Job {
    let started = time_text(now());
    let mut job = json!({"metadata": {"name": "j", "uid": "u"}, "spec": {"parallelism": 1, "backoffLimit": 6}, "status": {"startTime": started}});
    if let (Value::Object(fields), Some(all)) = (spec, job["spec"].as_object_mut()) {
        all.extend(fields);
    }
    kontiki_json::from_value(job).expect("a Job")
}

/// A pod in this phase. A terminated pod finished a minute ago.
fn pod(name: &str, phase: &str, index: Option<i32>) -> Pod {
    let mut pod = Pod {
        phase: phase.into(),
        job_fields: Some(Box::new(JobPodFields {
            index,
            finished_at: now().checked_sub(jiff::SignedDuration::from_mins(1)).ok(),
            ..JobPodFields::default()
        })),
        ..Pod::default()
    };
    pod.metadata.name = name.into();
    pod.metadata.uid = name.into();
    pod.metadata.finalizers = vec![TRACKING_FINALIZER.into()];
    pod.metadata.owner_references = vec![OwnerReference::default()];
    pod
}

/// Plans, applies the plan to the pods, and updates the status until it is stable. Returns the
/// number of pods that were created.
fn reconcile(job: &mut Job, pods: &mut Vec<Arc<Pod>>) -> usize {
    let no_expected_deletions = HashSet::new();
    if outcome(&JobPods::new(job, pods, &no_expected_deletions), now()).is_some() {
        update_status_until_stable(job, pods);
    }
    let job_pods = JobPods::new(job, pods, &no_expected_deletions);
    let outcome = outcome(&job_pods, now());
    let plan = plan_pods(&job_pods, outcome.as_ref(), now());
    let mut created = 0;
    match plan.command {
        Some(JobCommand::Create(new)) => {
            created = new.len();
            for new in new {
                let name = format!("new-{}-{}", pods.len(), job.status.failed);
                let mut pod = pod(&name, "Pending", new.index);
                if let (Some(job_pods), Some(failures)) = (&mut pod.job_fields, new.index_failures)
                {
                    (job_pods.index_failures, job_pods.index_ignored_failures) =
                        (failures.counted, failures.ignored);
                }
                pods.push(Arc::new(pod));
            }
        }
        Some(JobCommand::DeleteAsFailed(deleted) | JobCommand::DeleteUncounted(deleted)) => {
            pods.retain(|p| !deleted.iter().any(|d| d.metadata.uid == p.metadata.uid));
        }
        None => {}
    }
    update_status_until_stable(job, pods);
    created
}

/// Counts the finished pods in the Job's status and removes their finalizers, until none is left to
/// count.
fn update_status_until_stable(job: &mut Job, pods: &mut [Arc<Pod>]) {
    let no_expected_deletions = HashSet::new();
    loop {
        let job_pods = JobPods::new(job, pods, &no_expected_deletions);
        let outcome = outcome(&job_pods, now());
        let update = plan_status(&job_pods, outcome.as_ref(), now());
        let is_done = update.finalizers_to_remove.is_empty();
        job.status = update.status;
        // A controller that stops here leaves the finalizers. After a restart it must compute the
        // same state.
        let repeated = plan_status(
            &JobPods::new(job, pods, &no_expected_deletions),
            outcome.as_ref(),
            now(),
        );
        assert_eq!(repeated.status, job.status, "nothing is counted twice");
        for pod in pods.iter_mut() {
            if update
                .finalizers_to_remove
                .iter()
                .any(|c| c.metadata.uid == pod.metadata.uid)
            {
                Arc::make_mut(pod).metadata.finalizers.clear();
            }
        }
        if is_done {
            return;
        }
    }
}

fn set_phase(pods: &mut [Arc<Pod>], from: &str, to: &str) {
    for pod in pods.iter_mut().filter(|p| p.phase.as_str() == from) {
        Arc::make_mut(pod).phase = to.into();
    }
}

#[test]
fn a_job_runs_its_completions_and_completes() {
    let (mut job, mut pods) = (job(json!({"completions": 5, "parallelism": 2})), Vec::new());
    let created: Vec<usize> = std::iter::repeat_with(|| {
        set_phase(&mut pods, "Pending", "Succeeded");
        reconcile(&mut job, &mut pods)
    })
    .take(4)
    .collect();
    assert_eq!(created, [2, 2, 1, 0]);
    let status = &job.status;
    assert_eq!((status.succeeded, status.active), (5, 0));
    let kinds: Vec<&str> = status.conditions.iter().map(|c| &*c.kind).collect();
    assert_eq!(kinds, ["SuccessCriteriaMet", "Complete"]);
    assert!(status.completion_time.is_some());
}

#[test]
fn failures_are_replaced_up_to_the_limit() {
    let (mut job, mut pods) = (
        job(json!({"completions": 1, "backoffLimit": 1})),
        Vec::new(),
    );
    assert_eq!(reconcile(&mut job, &mut pods), 1);
    set_phase(&mut pods, "Pending", "Failed");
    assert_eq!(
        reconcile(&mut job, &mut pods),
        1,
        "a minute is longer than the backoff"
    );
    set_phase(&mut pods, "Pending", "Failed");
    assert_eq!(reconcile(&mut job, &mut pods), 0);
    let failed = job.finished_condition().expect("it has failed");
    assert_eq!(
        (&*failed.kind, &*failed.reason),
        ("Failed", "BackoffLimitExceeded")
    );
    assert_eq!(job.status.failed, 2);
}

#[test]
fn replacements_wait_longer_with_each_failure_since_the_last_success() {
    let job = job(json!({"completions": 9}));
    let finished_seconds_ago = |name: &str, phase: &str, seconds: i64| {
        let mut pod = pod(name, phase, None);
        pod.job_fields.as_mut().expect("facts").finished_at = now()
            .checked_sub(jiff::SignedDuration::from_secs(seconds))
            .ok();
        Arc::new(pod)
    };
    let no_expected_deletions = HashSet::new();
    let backoff = |pods: &[Arc<Pod>]| {
        let job_pods = JobPods::new(&job, pods, &no_expected_deletions);
        plan_pods(&job_pods, None, now())
            .requeue_after
            .map(|d| d.as_secs())
    };
    let mut pods = vec![finished_seconds_ago("a", "Failed", 5)];
    assert_eq!(backoff(&pods), Some(5));
    pods.push(finished_seconds_ago("b", "Failed", 1));
    assert_eq!(backoff(&pods), Some(19));
    pods.push(finished_seconds_ago("c", "Succeeded", 3));
    assert_eq!(backoff(&pods), Some(9));
    pods.push(finished_seconds_ago("d", "Succeeded", 0));
    assert_eq!(backoff(&pods), None);
}

#[test]
fn each_index_of_an_indexed_job_completes_once() {
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed"});
    let (mut job, mut pods) = (job(spec), Vec::new());
    assert_eq!(reconcile(&mut job, &mut pods), 3);
    let duplicate = pod("twin", "Pending", Some(1));
    pods.push(Arc::new(duplicate));
    reconcile(&mut job, &mut pods);
    let mut indexes: Vec<_> = pods.iter().map(|p| completion_index(p)).collect();
    indexes.sort_unstable();
    assert_eq!(
        indexes,
        [Some(0), Some(1), Some(2)],
        "one of the two with index 1 is deleted"
    );
    Arc::make_mut(&mut pods[0]).phase = "Succeeded".into();
    reconcile(&mut job, &mut pods);
    assert_eq!(
        (job.status.succeeded, job.status.completed_indexes.len()),
        (1, 1)
    );
    set_phase(&mut pods, "Pending", "Succeeded");
    reconcile(&mut job, &mut pods);
    assert_eq!(job.status.completed_indexes, "0-2");
    assert!(job.true_condition(JobConditionType::Complete).is_some());
}

#[test]
fn each_index_has_its_own_backoff_limit() {
    let spec = json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed", "backoffLimitPerIndex": 1, "backoffLimit": i32::MAX});
    let (mut job, mut pods) = (job(spec), Vec::new());
    reconcile(&mut job, &mut pods);
    let fail_index_0 = |pods: &mut Vec<Arc<Pod>>| {
        for pod in pods
            .iter_mut()
            .filter(|p| completion_index(p) == Some(0) && p.phase == PodPhase::Pending)
        {
            Arc::make_mut(pod).phase = "Failed".into();
        }
    };
    fail_index_0(&mut pods);
    assert_eq!(reconcile(&mut job, &mut pods), 1);
    let last = pods
        .last()
        .and_then(|p| p.job_fields.as_ref())
        .expect("a replacement");
    assert_eq!((last.index, last.index_failures), (Some(0), 1));
    fail_index_0(&mut pods);
    assert_eq!(reconcile(&mut job, &mut pods), 0, "the index has failed");
    assert_eq!(job.status.failed_indexes.as_deref(), Some("0"));
    assert!(
        job.finished_condition().is_none(),
        "the other index keeps running"
    );
    set_phase(&mut pods, "Pending", "Succeeded");
    reconcile(&mut job, &mut pods);
    let failed = job.finished_condition().expect("it has finished");
    assert_eq!(
        (&*failed.kind, &*failed.reason),
        ("Failed", "FailedIndexes")
    );
}

#[test]
fn policies_decide_on_failures_and_success() {
    let rule = |action: &str| json!({"rules": [{"action": action, "onExitCodes": {"operator": "In", "values": [42]}}]});
    let run = |action: &str| {
        let mut job =
            job(json!({"completions": 1, "backoffLimit": 0, "podFailurePolicy": rule(action)}));
        let mut failed = pod("p", "Failed", None);
        failed.job_fields.as_mut().expect("facts").exit_codes = vec![("c".into(), 42)];
        let created = reconcile(&mut job, &mut vec![Arc::new(failed)]);
        (
            created,
            job.status.failed,
            job.finished_condition().map(|c| c.message.clone()),
        )
    };
    assert_eq!(run("Ignore"), (1, 0, None));
    let message =
        "Container c for pod /p failed with exit code 42 matching FailJob rule at index 0";
    assert_eq!(run("FailJob"), (0, 1, Some(message.into())));
    assert_eq!(
        run("Count").2.as_deref(),
        Some("Job has reached the specified backoff limit")
    );

    let policy = json!({"rules": [{"succeededIndexes": "0", "succeededCount": 1}]});
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "successPolicy": policy, "backoffLimit": 0});
    let (mut job, mut pods) = (job(spec), Vec::new());
    reconcile(&mut job, &mut pods);
    let first = pods
        .iter_mut()
        .find(|p| completion_index(p) == Some(0))
        .expect("index 0");
    Arc::make_mut(first).phase = "Succeeded".into();
    reconcile(&mut job, &mut pods);
    let status = &job.status;
    assert_eq!(
        (status.succeeded, status.failed),
        (1, 0),
        "the others do not count as failed"
    );
    assert_eq!(
        job.finished_condition().map(|c| &*c.reason),
        Some("SuccessPolicy")
    );
}

#[test]
fn suspended_jobs_have_no_pods_and_their_deadline_is_paused() {
    let spec = json!({"completions": 1, "activeDeadlineSeconds": 60});
    let (mut job, mut pods) = (job(spec), Vec::new());
    reconcile(&mut job, &mut pods);
    job.spec.suspend = true;
    reconcile(&mut job, &mut pods);
    assert!(pods.is_empty());
    assert_eq!((job.status.failed, &job.status.start_time), (0, &None));
    assert!(job.true_condition(JobConditionType::Suspended).is_some());
    job.spec.suspend = false;
    assert_eq!(reconcile(&mut job, &mut pods), 1);
    assert!(job.true_condition(JobConditionType::Suspended).is_none());
    job.status.start_time = Some("2026-12-21T11:59:00Z".into());
    reconcile(&mut job, &mut pods);
    assert_eq!(
        job.finished_condition().map(|c| &*c.reason),
        Some("DeadlineExceeded")
    );
}

#[test]
fn a_job_with_a_deadline_of_zero_fails_without_a_pod() {
    let (mut job, mut pods) = (job(json!({"activeDeadlineSeconds": 0})), Vec::new());
    job.status.start_time = None;
    assert_eq!(reconcile(&mut job, &mut pods), 0);
    assert_eq!(
        job.finished_condition().map(|c| &*c.reason),
        Some("DeadlineExceeded")
    );
}

#[test]
fn pods_that_were_deleted_for_a_suspension_do_not_delay_the_resumption() {
    let terminating = |i: i32| {
        let mut pod = pod(&format!("old-{i}"), "Running", None);
        pod.metadata.finalizers.clear();
        pod.metadata.deletion_timestamp = Some(time_text(now()));
        Arc::new(pod)
    };
    let mut pods: Vec<Arc<Pod>> = (0..8).map(terminating).collect();
    assert_eq!(reconcile(&mut job(json!({"parallelism": 8})), &mut pods), 8);
}
