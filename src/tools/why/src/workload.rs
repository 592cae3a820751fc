//! Why a Deployment, ReplicaSet, StatefulSet, DaemonSet, Job or CronJob lacks its pods.
//!
//! Fields that several of these kinds have are read as those of one of them.

use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_model::apps_v1::{DaemonSet, Deployment, DeploymentConditionType, StatefulSet};
use kontiki_model::batch_v1::{CronJob, Job, JobConditionType};
use kontiki_reconcile::OwnershipView;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::{Object, Pod};
use crate::suspects::{Edit, Suspect};
use crate::{pod, text};

/// Two runs of a CronJob may overlap by chance.
const OVERLAPPING_JOBS_MIN: usize = 3;
/// A rollout that waits this long for each pod is held.
const READY_SECONDS_MIN: i64 = 300;
const HANGING_JOB: &str =
    "See in its log what it waits for. activeDeadlineSeconds ends a Job that hangs.";
/// A part of the refusal of a pod, and its remedy.
const REMEDIES: [(&str, &str); 6] = [
    (
        "must be less than or equal to",
        "Give the container a limit that is not below its request. If the template has none, a LimitRange of the namespace has added it.",
    ),
    (
        "must specify",
        "The namespace has a ResourceQuota: give each container these requests and limits.",
    ),
    (
        "quota",
        "Raise the ResourceQuota, or use less of what it limits. A rollout needs room for further pods, unless it has maxSurge: 0.",
    ),
    (
        "PodSecurity",
        "Change the pod's security context as the message says, or the namespace's label pod-security.kubernetes.io/enforce.",
    ),
    (
        "serviceaccount",
        "Create the ServiceAccount, or correct serviceAccountName.",
    ),
    ("webhook", "Check the webhook's Service and its rules."),
];

fn is_owned_by(metadata: &ObjectMeta, owner: &Object) -> bool {
    metadata
        .controller()
        .is_some_and(|o| o.uid == owner.metadata.uid)
}

fn selector(workload: &Object) -> String {
    let selector = workload.read::<Deployment>().spec().selector().parse();
    let selector = selector.ok().flatten();
    selector.map_or_default(|s| s.to_string())
}

/// `None` for the kinds without this field.
fn replicas(workload: &Object) -> Option<i64> {
    workload.read::<Deployment>().spec().replicas().opt()
}

fn desired_pods(workload: &Object) -> usize {
    let status = workload.read::<DaemonSet>().status();
    let desired = replicas(workload).unwrap_or(status.desired_number_scheduled().get());
    desired.try_into().unwrap_or_default()
}

fn is_complete(job: &Object) -> bool {
    conditions::is_true(&job.conditions, JobConditionType::Complete)
}

/// Whether a Deployment has pods of an earlier template.
pub(crate) fn has_earlier_pods(workload: &Object) -> bool {
    let status = workload.read::<Deployment>().status();
    status.updated_replicas().get() < status.replicas().get()
}

pub(crate) fn has_outdated_replicas(workload: &Object) -> bool {
    let updated = workload.read::<Deployment>().status().updated_replicas();
    updated.get() < replicas(workload).unwrap_or(0) || has_earlier_pods(workload)
}

/// Finds a setting that keeps pods on an earlier template.
pub(crate) fn check_held_rollout(kind: &str, workload: &Object) -> Outcome {
    let metadata = &workload.metadata;
    let subject = format!("the {kind} {}", metadata.name);
    let object = format!("{} {}", kind.to_lowercase(), inquiry::arguments(metadata));
    if workload.read::<Deployment>().spec().paused().get() && has_outdated_replicas(workload) {
        let finding = Finding::cause(
            format!("the rollout of {subject} is paused, so its pods keep an earlier template"),
            format!("`kubectl rollout resume {object}`"),
        );
        let paused = Suspect::object(kind, metadata, &["spec.paused"]);
        return Err(finding.stale().suspecting([paused]));
    }
    let stateful_set = workload.read::<StatefulSet>();
    let status = stateful_set.status();
    let daemons = workload.read::<DaemonSet>().status();
    let outdated = match kind {
        "Deployment" | "StatefulSet" => status.replicas().get() - status.updated_replicas().get(),
        "DaemonSet" => {
            daemons.current_number_scheduled().get() - daemons.updated_number_scheduled().get()
        }
        _ => 0,
    };
    let strategy = stateful_set.spec().update_strategy();
    let partition = strategy.rolling_update().partition().get();
    let ready_seconds = stateful_set.spec().min_ready_seconds().get();
    let is_ready = status.ready_replicas().get() >= status.replicas().get()
        && daemons.number_ready().get() >= daemons.current_number_scheduled().get();
    let (setting, remedy) = match strategy.type_().get() {
        _ if outdated <= 0 => return Ok(()),
        "OnDelete" => (
            "the update strategy OnDelete".to_owned(),
            "Delete these pods one after the other, or set spec.updateStrategy.type to RollingUpdate.",
        ),
        _ if outdated <= partition => (
            format!("the partition {partition}"),
            "Lower spec.updateStrategy.rollingUpdate.partition to 0, once you have verified the new template.",
        ),
        _ if ready_seconds >= READY_SECONDS_MIN && is_ready => (
            format!("minReadySeconds: {ready_seconds}"),
            "Lower spec.minReadySeconds, or wait: each new pod has to be ready for so long before the next follows.",
        ),
        _ => return Ok(()),
    };
    let message = format!(
        "{subject} has {setting}, which leaves {outdated} of its pods on an earlier template"
    );
    let template = Suspect::object(kind, metadata, &["spec.template"]);
    Err(Finding::cause(message, remedy)
        .stale()
        .suspecting([template]))
}

/// Adds a workload to the chain, and finds the settings that keep it from running.
fn enter(inquiry: &mut Inquiry, kind: &str, workload: &Object) -> Outcome {
    let (metadata, deployment) = (&workload.metadata, workload.read::<Deployment>());
    let state = match kind {
        "CronJob" => {
            let schedule = workload.read::<CronJob>().spec().schedule();
            format!("has the schedule {}", schedule.get())
        }
        "Job" if is_complete(workload) => "is complete".into(),
        "Job" => "is not complete".into(),
        _ => {
            let ready = match kind {
                "DaemonSet" => workload.read::<DaemonSet>().status().number_ready(),
                _ => deployment.status().ready_replicas(),
            };
            match (ready.get(), desired_pods(workload)) {
                (ready, desired) if ready > desired as i64 => {
                    format!(
                        "has {} ready, and needs {desired}",
                        text::count(ready as usize, "pod")
                    )
                }
                (ready, desired) => format!("has {ready} of {desired} pods ready"),
            }
        }
    };
    inquiry.enter(kind, metadata, state)?;
    let subject = format!("the {kind} {}", metadata.name);
    let object = format!("{} {}", kind.to_lowercase(), inquiry::arguments(metadata));
    if workload.read::<Job>().spec().suspend().get() {
        return Err(Finding::cause(
            format!("{subject} is suspended"),
            format!(r#"`kubectl patch {object} -p '{{"spec":{{"suspend":false}}}}'`"#),
        )
        .stale()
        .suspecting([Suspect::object(kind, metadata, &["spec.suspend"])]));
    }
    if kind == "Deployment" {
        check_held_rollout(kind, workload)?;
    }
    if replicas(workload) == Some(0) {
        return Err(Finding::cause(
            format!("{subject} is scaled to 0 replicas"),
            format!("`kubectl scale {object} --replicas 1`"),
        )
        .suspecting([Suspect::object(kind, metadata, &["spec.replicas"]).with(Edit::Lowered)]));
    }
    Ok(())
}

pub(crate) async fn explain(inquiry: &mut Inquiry, kind: &str, workload: &Object) -> Outcome {
    enter(inquiry, kind, workload)?;
    let (child_kind, resource) = match kind {
        "Deployment" => ("ReplicaSet", known::replicasets()),
        "CronJob" => ("Job", known::jobs()),
        _ => return explain_pods(inquiry, kind, workload).await,
    };
    let mut children: Vec<Object> = inquiry
        .list(resource, &workload.metadata.namespace, &selector(workload))
        .await?;
    children.retain(|child| is_owned_by(&child.metadata, workload));
    children.sort_by_key(|child| {
        let annotations = &child.metadata.annotations;
        let revision = annotations.get("deployment.kubernetes.io/revision");
        let revision = revision.and_then(|r| r.parse::<u64>().ok());
        (revision, child.metadata.creation_timestamp.clone())
    });
    let Some(newest) = children.pop() else {
        return Err(refusal(inquiry, workload)
            .await?
            .unwrap_or_else(|| Finding::waiting(format!("it has no {child_kind} yet"))));
    };
    if replicas(&newest) == Some(0) {
        return Err(Finding::waiting(
            "the pods of the earlier ReplicaSet have to go first",
        ));
    }
    enter(inquiry, child_kind, &newest)?;
    explain_pods(inquiry, child_kind, &newest).await?;
    if kind == "CronJob" && !is_complete(&newest) {
        let events = inquiry
            .events(&workload.metadata.namespace, &workload.metadata.uid)
            .await?;
        if events
            .first()
            .is_some_and(|e| e.reason == "JobAlreadyActive")
        {
            return Err(Finding::cause(
                format!(
                    "runs are skipped, as the Job {} still runs and concurrencyPolicy is Forbid",
                    newest.metadata.name
                ),
                HANGING_JOB,
            )
            .stale());
        }
        let is_active = |job: &&Object| job.read::<Job>().status().active().get() > 0;
        let running = 1 + children.iter().filter(is_active).count();
        if running >= OVERLAPPING_JOBS_MIN {
            let message = format!(
                "its runs do not end before the next ones start: {running} of its Jobs are running"
            );
            return Err(Finding::cause(message, HANGING_JOB).stale());
        }
        let cron_job = workload.read::<CronJob>();
        if cron_job.spec().concurrency_policy().get() == "Replace"
            && !cron_job.status().last_successful_time().is_set()
            && children.is_empty()
            && events.iter().any(|e| e.reason == "SuccessfulDelete")
        {
            return Err(Finding::unknown(
                "no run has succeeded yet, and with concurrencyPolicy Replace each one that takes too long is ended by the next",
            ).with_remedy("See in its log what it waits for, or give it a slower schedule."));
        }
    }
    if has_outdated_replicas(workload) {
        return Err(Finding::waiting("the rollout is under way"));
    }
    Ok(())
}

/// Why the controller's last try to create something has failed, if it has.
async fn refusal(inquiry: &Inquiry, workload: &Object) -> Outcome<Option<Finding>> {
    let events = inquiry
        .events(&workload.metadata.namespace, &workload.metadata.uid)
        .await?;
    let last = events.iter().find(|e| {
        matches!(
            &*e.reason,
            "FailedCreate" | "SuccessfulCreate" | "ReplicaSetCreateError"
        )
    });
    let condition = conditions::find(
        &workload.conditions,
        DeploymentConditionType::ReplicaFailure,
    )
    .filter(|c| c.status == ConditionStatus::True);
    let message = last
        .filter(|e| e.is_warning)
        .map(|e| &e.message)
        .or(condition.map(|c| &c.message));
    Ok(message.map(|message| {
        let remedy = REMEDIES.iter().find(|(part, _)| message.contains(part));
        Finding::cause(
            format!("the API refuses what its controller creates: {message}"),
            remedy.map_or(
                "Correct what the message names in the template.",
                |(_, remedy)| remedy,
            ),
        )
    }))
}

async fn explain_pods(inquiry: &mut Inquiry, kind: &str, workload: &Object) -> Outcome {
    let (metadata, stateful_set) = (&workload.metadata, workload.read::<StatefulSet>());
    let service_name = stateful_set.spec().service_name().get();
    if is_complete(workload) {
        return Ok(());
    }
    let failure = workload.conditions.iter().find(|c| {
        (c.is(JobConditionType::Failed) || c.is(JobConditionType::FailureTarget))
            && c.status == ConditionStatus::True
    });
    if let Some(c) = failure.filter(|c| c.reason == "DeadlineExceeded") {
        let message = format!(
            "the Job was ended at its deadline, with the pods that would show what has held it up: {}",
            c.message
        );
        return Err(Finding::unknown(message).with_remedy("Create it anew, and ask while it runs. If it was only slow, raise activeDeadlineSeconds."));
    }
    let mut pods: Vec<Pod> = inquiry
        .list(known::pods(), &metadata.namespace, &selector(workload))
        .await?;
    pods.retain(|pod| is_owned_by(&pod.metadata, workload));
    let wanted = if kind == "Job" {
        1
    } else {
        desired_pods(workload)
    };
    let active = pods
        .iter()
        .filter(|pod| !pod.has_ended() && !pod.metadata.is_deleting())
        .count();
    if active < wanted
        && let Some(refusal) = refusal(inquiry, workload).await?
    {
        return Err(refusal);
    }
    // Failed pods stay after they were replaced. They explain only a workload that lacks pods.
    if kind != "Job" && pods.iter().filter(|pod| pod.is_ready()).count() >= wanted {
        pods.retain(Pod::is_ready);
    }
    let is_outdated = |pod: &&Pod| {
        let revision = pod.metadata.labels.get("controller-revision-hash");
        revision.is_none_or(|r| r != stateful_set.status().update_revision().get())
    };
    let mut unready = pods
        .iter()
        .filter(|pod| kind == "StatefulSet" && !pod.is_ready() && !pod.metadata.is_deleting());
    if unready.clone().all(|pod| is_outdated(&pod))
        && let Some(old) = unready.next()
    {
        let finding = pod::explain(inquiry, old).await.err();
        inquiry.notes.extend(
            finding.map(|finding| format!("with the earlier template, {}", finding.message)),
        );
        return Err(Finding::cause(
            format!(
                "the pod {} has an earlier template and is not ready, and a StatefulSet does not replace such a pod",
                old.metadata.name
            ),
            format!(
                "If the present template corrects the fault: `kubectl delete pod {}`",
                inquiry::arguments(&old.metadata)
            ),
        ));
    }
    pod::explain_any(inquiry, &pods).await?;
    match failure {
        Some(c) => Err(Finding::unknown(format!(
            "the Job has failed, and its pods are gone: {}",
            c.message
        ))),
        None if kind == "DaemonSet" && wanted == 0 => {
            let template = workload.read::<DaemonSet>().spec().template();
            let labels = template.spec().node_selector().iter();
            let labels = labels.map(|(key, value)| format!("{key}={}", value.get()));
            let selector = Vec::from_iter(labels).join(",");
            Err(Finding::cause(
                format!(
                    "no node fits the DaemonSet: its nodeSelector ({selector}), its node affinity, or taints exclude them all"
                ),
                "Label a node, correct the template, or add tolerations.",
            ))
        }
        None if active < wanted => Err(Finding::waiting(
            "its controller has not created all pods yet",
        )),
        None if !service_name.is_empty() => match inquiry
            .get::<OwnershipView>(known::services(), &metadata.namespace, service_name)
            .await
        {
            Ok(None) => Err(Finding::unknown(format!(
                "its pods run, but have no names in the DNS: its Service {service_name} does not exist"
            ))),
            _ => Ok(()),
        },
        None => Ok(()),
    }
}
