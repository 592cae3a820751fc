//! Tests of the Job and CronJob controllers against the in-memory `FakeApi`. The tests write the
//! status of pods in place of a kubelet.

use super::fixture;

use crate::ControllersConfig;
use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::Verb;
use kontiki_reconcile::fake::FakeApi;

use fixture::start_controllers;

fn start(fake: &FakeApi) -> Tasks {
    let controllers = ["job", "cronjob", "ttl-after-finished"];
    start_controllers(fake, &controllers, ControllersConfig::default())
}

fn job(spec: &Value) -> Value {
    let labels = json!({"job-name": "j"});
    let mut job = json!({"metadata": {"namespace": "ns", "name": "j"}, "spec": {"parallelism": 3, "completions": 20, "backoffLimit": 6,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"restartPolicy": "Never", "containers": [{"name": "c"}]}}}});
    let fields = spec.as_object().expect("an object").clone();
    job["spec"]
        .as_object_mut()
        .expect("an object")
        .extend(fields);
    job
}

fn has_condition(object: &Value, kind: &str) -> bool {
    let conditions = object::list(object, &["status", "conditions"]);
    conditions
        .iter()
        .any(|c| c["type"] == kind && c["status"] == "True")
}

/// Lets every new pod succeed until the Job has completed.
async fn run_until_complete(fake: &FakeApi) -> Value {
    for _ in 0..2000 {
        for mut pod in fake.objects(known::pods()) {
            if pod["status"]["phase"].is_null() {
                pod["status"] = json!({"phase": "Succeeded"});
                fake.put(known::pods(), pod);
            }
        }
        let job = fake.object(known::jobs(), "ns", "j").expect("it exists");
        if has_condition(&job, "Complete") {
            return job;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!(
        "it never completes: {:?}",
        fake.object(known::jobs(), "ns", "j")
    );
}

/// The controllers stop and start again at any point, as they do when another master becomes the
/// leader.
#[tokio::test]
async fn a_job_counts_each_pod_once_whenever_its_controller_is_replaced() {
    let fake = FakeApi::default();
    fake.put(known::jobs(), job(&json!({"completionMode": "Indexed"})));
    let fake2 = fake.clone();
    let leaders = tokio::spawn(async move {
        loop {
            let tasks = start(&fake2);
            let requests_before = fake2.requests().len();
            while fake2.requests().len() < requests_before + 7 {
                tokio::task::yield_now().await;
            }
            tasks.stop().await;
        }
    });
    let done = run_until_complete(&fake).await;
    leaders.abort();
    assert_eq!(done["status"]["succeeded"], 20);
    assert_eq!(done["status"]["completedIndexes"], "0-19");
    let pods = fake.objects(known::pods());
    assert!(
        pods.iter()
            .all(|p| object::list(p, &["metadata", "finalizers"]).is_empty())
    );
    let variable = &pods[0]["spec"]["containers"][0]["env"][0]["name"];
    assert_eq!(variable, "JOB_COMPLETION_INDEX");
}

#[tokio::test]
async fn a_job_creates_no_extra_pods_and_is_deleted_after_its_ttl() {
    let fake = FakeApi::default();
    let tasks = start(&fake);
    fake.put(known::jobs(), job(&json!({})));
    run_until_complete(&fake).await;
    let requests = fake.requests();
    let created = requests
        .iter()
        .filter(|q| q.resource.plural == "pods" && q.verb == Verb::Create);
    assert_eq!(created.count(), 20);
    let mut done = fake.object(known::jobs(), "ns", "j").expect("it exists");
    done["spec"]["ttlSecondsAfterFinished"] = 0.into();
    fake.put(known::jobs(), done);
    fake.wait_for(known::jobs(), "be deleted", |jobs| {
        jobs.iter()
            .all(|j| !j["metadata"]["deletionTimestamp"].is_null())
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn pods_without_a_job_lose_their_finalizer() {
    let fake = FakeApi::default();
    let orphan = json!({"metadata": {"namespace": "ns", "name": "orphan", "finalizers": ["batch.kubernetes.io/job-tracking", "example.com/other"]}});
    fake.put(known::pods(), orphan);
    let tasks = start(&fake);
    fake.wait_for(known::pods(), "have the other finalizer only", |pods| {
        pods[0]["metadata"]["finalizers"] == json!(["example.com/other"])
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_cron_job_creates_the_job_of_a_missed_time_once() {
    let fake = FakeApi::default();
    let tasks = start(&fake);
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": job(&json!({}))["spec"]});
    fake.put(known::cronjobs(), json!({"metadata": {"namespace": "ns", "name": "c", "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"schedule": "0 0 1 1 *", "concurrencyPolicy": "Allow", "jobTemplate": template},
        "status": {"lastScheduleTime": "2025-01-01T00:00:00Z"}}));
    fake.wait_for(known::cronjobs(), "have an active Job", |c| {
        !c[0]["status"]["active"].is_null()
    })
    .await;
    let jobs = fake.objects(known::jobs());
    assert_eq!(jobs.len(), 1);
    let annotations = &jobs[0]["metadata"]["annotations"];
    let time = annotations["batch.kubernetes.io/cronjob-scheduled-timestamp"].as_str();
    assert!(
        time.is_some_and(|t| t.ends_with("-01-01T00:00:00Z")),
        "{time:?}"
    );
    assert_eq!(jobs[0]["metadata"]["ownerReferences"][0]["kind"], "CronJob");
    tasks.stop().await;
}
