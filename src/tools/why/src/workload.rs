//! Why a Deployment, ReplicaSet, StatefulSet, DaemonSet, Job or CronJob lacks its pods.

use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::labels::LabelSelector;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::pod;
use crate::views::{Metadata, Object, Pod, labels_text, views};

pub(crate) type Workload = Object<WorkloadSpec, WorkloadStatus>;

views! {
    struct WorkloadSpec { replicas: Option<usize>, selector: LabelSelector, template: Pod, paused: bool, suspend: bool, schedule: String, service_name: String }
    struct WorkloadStatus {
        updated_replicas: usize,
        update_revision: String,
        #[serde(alias = "numberReady")]
        ready_replicas: usize,
        desired_number_scheduled: usize,
        conditions: Vec<Condition>,
    }
}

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

fn is_owned_by(metadata: &ObjectMeta, owner: &Workload) -> bool {
    metadata
        .controller()
        .is_some_and(|o| o.uid == owner.metadata.uid)
}

fn selector(workload: &Workload) -> String {
    let selector = workload.spec.selector.to_selector();
    selector.map(|s| s.to_string()).unwrap_or_default()
}

fn has_outdated_replicas(workload: &Workload) -> bool {
    workload.status.updated_replicas < workload.spec.replicas.unwrap_or(0)
}

/// Adds a workload to the chain, and finds the settings that keep it from running.
fn enter(inquiry: &mut Inquiry, kind: &str, workload: &Workload) -> Outcome {
    let (metadata, spec, status) = (&workload.metadata, &workload.spec, &workload.status);
    let state = match kind {
        "CronJob" => format!("has the schedule {}", spec.schedule),
        "Job" if conditions::is_true(&status.conditions, "Complete") => "is complete".into(),
        "Job" => "is not complete".into(),
        _ => format!(
            "has {} of {} pods ready",
            status.ready_replicas,
            spec.replicas.unwrap_or(status.desired_number_scheduled)
        ),
    };
    inquiry.enter(kind, metadata, state)?;
    let subject = format!("the {kind} {}", metadata.name);
    let object = format!("{} {}", kind.to_lowercase(), inquiry::arguments(metadata));
    if spec.suspend {
        return Err(Finding::cause(
            format!("{subject} is suspended"),
            format!(r#"`kubectl patch {object} -p '{{"spec":{{"suspend":false}}}}'`"#),
        ));
    }
    if spec.paused && has_outdated_replicas(workload) {
        return Err(Finding::cause(
            format!("the rollout of {subject} is paused"),
            format!("`kubectl rollout resume {object}`"),
        ));
    }
    if spec.replicas == Some(0) {
        return Err(Finding::cause(
            format!("{subject} is scaled to 0 replicas"),
            format!("`kubectl scale {object} --replicas 1`"),
        ));
    }
    Ok(())
}

pub(crate) async fn explain(inquiry: &mut Inquiry, kind: &str, workload: &Workload) -> Outcome {
    enter(inquiry, kind, workload)?;
    let (child_kind, resource) = match kind {
        "Deployment" => ("ReplicaSet", known::replicasets()),
        "CronJob" => ("Job", known::jobs()),
        _ => return explain_pods(inquiry, kind, workload).await,
    };
    let mut children: Vec<Workload> = inquiry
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
    if newest.spec.replicas == Some(0) {
        return Err(Finding::waiting(
            "the pods of the earlier ReplicaSet have to go first",
        ));
    }
    enter(inquiry, child_kind, &newest)?;
    explain_pods(inquiry, child_kind, &newest).await?;
    if kind == "CronJob" && !conditions::is_true(&newest.status.conditions, "Complete") {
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
                "See in its log what it waits for. activeDeadlineSeconds ends a Job that hangs.",
            ));
        }
    }
    if has_outdated_replicas(workload) {
        return Err(Finding::waiting("the rollout is under way"));
    }
    Ok(())
}

/// Why the controller's last try to create something has failed, if it has.
async fn refusal(inquiry: &Inquiry, workload: &Workload) -> Outcome<Option<Finding>> {
    let events = inquiry
        .events(&workload.metadata.namespace, &workload.metadata.uid)
        .await?;
    let last = events.iter().find(|e| {
        matches!(
            &*e.reason,
            "FailedCreate" | "SuccessfulCreate" | "ReplicaSetCreateError"
        )
    });
    let condition = conditions::find(&workload.status.conditions, "ReplicaFailure")
        .filter(|c| c.status == "True");
    let message = last
        .filter(|e| e.is_warning())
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

async fn explain_pods(inquiry: &mut Inquiry, kind: &str, workload: &Workload) -> Outcome {
    let (metadata, spec, status) = (&workload.metadata, &workload.spec, &workload.status);
    if conditions::is_true(&status.conditions, "Complete") {
        return Ok(());
    }
    let failure = status
        .conditions
        .iter()
        .find(|c| matches!(&*c.kind, "Failed" | "FailureTarget") && c.status == "True");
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
        spec.replicas.unwrap_or(status.desired_number_scheduled)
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
        pod.metadata.labels.get("controller-revision-hash") != Some(&status.update_revision)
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
            let selector = labels_text(&spec.template.spec.node_selector);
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
        None if !spec.service_name.is_empty() => match inquiry
            .get::<Metadata>(known::services(), &metadata.namespace, &spec.service_name)
            .await
        {
            Ok(None) => Err(Finding::unknown(format!(
                "its pods run, but have no names in the DNS: its Service {} does not exist",
                spec.service_name
            ))),
            _ => Ok(()),
        },
        None => Ok(()),
    }
}
