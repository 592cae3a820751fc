//! Why a pod is not ready, has failed, or does not go away.

use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::local_volumes::DATA_LOST;
use kontiki_api::pod::InitContainer;
use kontiki_config::HealthCheck;
use kontiki_model::core_v1::{
    ContainerStateTerminated, ContainerStatus, DNSPolicy, PodConditionType, PodPhase, RestartPolicy,
};
use kontiki_model::{Field, Time};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::PersistentVolumeClaim;

use crate::inquiry::{self, Finding, Inquiry, Outcome, Symptom, Verdict};
use crate::objects::{Event, Pod};
use crate::suspects::{self, Edit, Suspect};
use crate::{node, proxy, quantities, scheduling, storage};

/// The time that the scheduler has to look at a pod.
const SCHEDULER_TIME: SignedDuration = SignedDuration::from_secs(5);
/// A container that has run for this long since its last end has recovered.
const RECOVERY_TIME: SignedDuration = SignedDuration::from_mins(5);
/// The time in which a new pod starts, if its node has the image, and if not.
const START_TIME: SignedDuration = SignedDuration::from_secs(30);
const PULL_TIME: SignedDuration = SignedDuration::from_mins(5);
/// The times in objects have whole seconds.
const SECOND: SignedDuration = SignedDuration::from_secs(1);
/// The kubelet's delay before a restart, which doubles up to the maximum.
const BACKOFF_SECONDS: i64 = 10;
const BACKOFF_SECONDS_MAX: i64 = 300;
/// More restarts take longer than the history reaches.
const RESTARTS_MAX: i64 = 10_000;
const PROBES: [&str; 4] = [
    "readinessProbe",
    "livenessProbe",
    "startupProbe",
    "lifecycle",
];
const LOG_LINES: usize = 5;
const CREATE_IT: &str = "Create it in the pod's namespace, or correct the reference.";

pub(crate) async fn explain(inquiry: &mut Inquiry, pod: &Pod) -> Outcome {
    let (metadata, status) = (&pod.metadata, pod.status());
    let state = match status.phase().variant() {
        Some(PodPhase::Running) if pod.is_ready() => "is ready".to_owned(),
        Some(PodPhase::Running) => "is not ready".to_owned(),
        _ => format!("is {}", status.phase().get()),
    };
    inquiry.add_running_pod(pod);
    inquiry.enter("Pod", metadata, state)?;
    inquiry.rely_on(pod);
    if !pod.has_ended() && !pod.node_name().is_empty() {
        check_node(inquiry, pod).await?;
    }
    if let Some(end) = &metadata.deletion_timestamp {
        return Err(match end.parse::<Timestamp>() {
            Ok(time) if time > Timestamp::now() => Finding::waiting(format!(
                "its containers have until {end} to stop (terminationGracePeriodSeconds)"
            )),
            _ => Finding::unknown("its grace period is over, and its node has not removed it"),
        });
    }
    if pod.is_in(PodPhase::Succeeded) {
        return Ok(());
    }
    if !pod.is_ready() {
        quantities::check(pod)?;
    }
    // The phase follows the reason only when the containers have stopped.
    if !pod.is_ready() && !status.reason().is_empty() {
        let message = format!(
            "its node has ended or refused the pod ({}): {}",
            status.reason().get(),
            status.message().get()
        );
        return Err(Finding::cause(
            message,
            "Correct what the message names. This pod does not start again; its controller makes another.",
        ));
    }
    check_lost_data(inquiry, pod).await?;
    if pod.node_name().is_empty() {
        return explain_unscheduled(inquiry, pod).await;
    }
    check_held_volumes(inquiry, pod).await?;
    let events = inquiry.events(&metadata.namespace, &metadata.uid).await?;
    // A later container may have failed while an earlier one is still starting.
    let mut waiting = None;
    for container in Vec::from_iter(status.lasting_containers()) {
        match explain_container(inquiry, pod, container, &events).await {
            Err(finding) if finding.is_cause() => return Err(finding),
            other => waiting = waiting.or(other.err()),
        }
    }
    waiting.map_or(Ok(()), Err)?;
    let containers = || status.container_statuses().iter();
    match conditions::find(&pod.conditions, PodConditionType::Ready) {
        _ if pod.is_ready() => Ok(()),
        Some(c) if c.reason == "ReadinessGatesNotReady" => Err(Finding::cause(
            format!("a readiness gate is closed: {}", c.message),
            "Check the controller that sets this condition, or remove the gate from the template.",
        )),
        _ if containers().any(|c| c.state().terminated().is_set()) => {
            let running = containers().filter(|c| c.state().running().is_set());
            let running = Vec::from_iter(running.map(|c| c.name().get()));
            Err(Finding::waiting(format!(
                "a container has completed, and the pod ends only when {} does too",
                running.join(", ")
            ))
            .with_remedy(
                "If that is a sidecar, make it an init container with restartPolicy: Always.",
            ))
        }
        _ => Err(explain_set_up(pod, &events)),
    }
}

async fn check_node(inquiry: &mut Inquiry, pod: &Pod) -> Outcome {
    let name = pod.node_name();
    match inquiry.get::<NodeView>(known::nodes(), "", name).await {
        Ok(None) => Err(Finding::cause(
            format!("the pod's node {name} does not exist"),
            "Correct or remove spec.nodeName.",
        )),
        Ok(Some(node)) if !node.is_ready() => node::explain(inquiry, &node, false),
        // The status of a pod on a silent node is outdated.
        Err(_)
            if conditions::is_true(&pod.conditions, PodConditionType::ContainersReady)
                && !pod.is_ready()
                && !pod.metadata.is_deleting() =>
        {
            let is_gated = conditions::find(&pod.conditions, PodConditionType::Ready)
                .is_some_and(|c| c.reason == "ReadinessGatesNotReady");
            is_gated.then_some(()).ok_or_else(|| {
                Finding::unknown(format!(
                    "its node {name} may be down; this user may not read nodes"
                ))
            })
        }
        _ => Ok(()),
    }
}

async fn explain_unscheduled(inquiry: &mut Inquiry, pod: &Pod) -> Outcome {
    if let Some(gate) = pod.spec().scheduling_gates().item(0).present() {
        let message = format!(
            "the pod is not scheduled while it has the scheduling gate {}",
            gate.name().get()
        );
        return Err(Finding::cause(
            message,
            "Check the controller that removes this gate, or remove it yourself.",
        ));
    }
    let scheduler = pod.spec().scheduler_name().get();
    let Some(condition) = conditions::find(&pod.conditions, PodConditionType::PodScheduled) else {
        // The scheduler binds a pod only when its volumes are there.
        check_claims(inquiry, pod).await?;
        return Err(match inquiry::age(&pod.metadata) < SCHEDULER_TIME {
            true => Finding::waiting("the scheduler has not looked at the pod yet"),
            false if scheduler == "default-scheduler" => {
                Finding::unknown("the scheduler has not reported on the pod")
                    .with_remedy("`kontiki status`")
            }
            false => Finding::cause(
                format!("no scheduler with the name {scheduler} has looked at the pod"),
                "Start that scheduler, or remove spec.schedulerName.",
            ),
        });
    };
    let text = condition.message.to_lowercase();
    if text.contains("persistentvolumeclaim") || text.contains("volume") || text.contains("taint") {
        check_claims(inquiry, pod).await?;
    }
    let mut finding = scheduling::explain(inquiry, pod, &condition.message).await;
    if let Some(remedy) =
        quantities::remedy_for_cpus(pod).filter(|_| text.contains("insufficient cpu"))
    {
        finding.remedy = format!("{remedy} {}", finding.remedy);
    }
    Err(finding.suspecting(scheduling_suspects(pod, &text)))
}

/// The fields behind the reasons in a scheduler's message, which is in lower case.
fn scheduling_suspects(pod: &Pod, message: &str) -> Vec<Suspect> {
    // Decides by text: a scheduler reports its filters only in this message.
    let mut all = Vec::new();
    for (reason, paths) in [
        ("affinity", &["nodeSelector", "affinity"][..]),
        ("taint", &["tolerations"]),
        ("topology spread", &["topologySpreadConstraints"]),
    ] {
        all.extend(
            message
                .contains(reason)
                .then(|| Suspect::pod_spec(pod, paths)),
        );
    }
    for resource in ["cpu", "memory"] {
        if message.contains(&format!("insufficient {resource}")) {
            let path = format!("resources.requests.{resource}");
            let requests = pod
                .containers()
                .map(|c| Suspect::container(pod, c.name().get(), &[&path]));
            all.extend(requests.map(|request| request.with(Edit::Raised)));
        }
    }
    all.into_iter()
        .map(|suspect| suspect.if_before(pod))
        .collect()
}

/// Whatever else the pod shows follows from the loss of a volume. A user may not read claims.
async fn check_lost_data(inquiry: &mut Inquiry, pod: &Pod) -> Outcome {
    let (resource, scheduled) = (known::persistentvolumeclaims(), pod.for_scheduler());
    for name in Vec::from_iter(scheduled.pvc_names()) {
        let claim = inquiry.get::<PersistentVolumeClaim>(resource, &pod.metadata.namespace, name);
        if let Ok(Some(claim)) = claim.await
            && conditions::is_true(&claim.status.conditions, DATA_LOST)
        {
            storage::explain(inquiry, &claim).await?;
        }
    }
    Ok(())
}

/// A pod that has a node mounts no volume that is held.
async fn check_held_volumes(inquiry: &mut Inquiry, pod: &Pod) -> Outcome {
    if !pod.is_in(PodPhase::Pending) {
        return Ok(());
    }
    let (resource, scheduled) = (known::persistentvolumeclaims(), pod.for_scheduler());
    for name in Vec::from_iter(scheduled.pvc_names()) {
        if let Ok(Some(claim)) = inquiry.get(resource, &pod.metadata.namespace, name).await {
            crate::volume_copies::check_hold(inquiry, &claim).await?;
        }
    }
    Ok(())
}

/// The uids of those with a claim whose data is lost. Such a pod can still be ready.
async fn pods_with_lost_data<'a>(inquiry: &Inquiry, pods: &'a [Pod]) -> Vec<&'a String> {
    let has_claim = |pod: &Pod, is_wanted: &dyn Fn(&String) -> bool| {
        pod.for_scheduler().pvc_names().any(is_wanted)
    };
    let Some(first) = pods.iter().find(|pod| has_claim(pod, &|_| true)) else {
        return Vec::new();
    };
    let claims = inquiry.list(
        known::persistentvolumeclaims(),
        &first.metadata.namespace,
        "",
    );
    let mut lost: Vec<PersistentVolumeClaim> = claims.await.unwrap_or_default();
    lost.retain(|claim| conditions::is_true(&claim.status.conditions, DATA_LOST));
    let is_lost = |name: &String| lost.iter().any(|claim| claim.metadata.name == *name);
    let affected = pods.iter().filter(|pod| has_claim(pod, &is_lost));
    affected.map(|pod| &pod.metadata.uid).collect()
}

async fn check_claims(inquiry: &mut Inquiry, pod: &Pod) -> Outcome {
    let claims = known::persistentvolumeclaims();
    let scheduled = pod.for_scheduler();
    for name in Vec::from_iter(scheduled.pvc_names()) {
        let Some(claim) = inquiry.get(claims, &pod.metadata.namespace, name).await? else {
            let message = format!("the PersistentVolumeClaim {name} does not exist");
            let deleted = Suspect::deleted(claims.kind, &pod.metadata.namespace, name);
            let named = Suspect::pod_spec(pod, &["volumes"]).with(Edit::Introduced(name.clone()));
            return Err(Finding::cause(message, CREATE_IT).suspecting([deleted, named]));
        };
        storage::explain(inquiry, &claim).await?;
        inquiry.chain.pop();
    }
    Ok(())
}

/// For a pod without containers, only the newest Event of its kubelet describes the present.
fn explain_set_up(pod: &Pod, events: &[Event]) -> Finding {
    let is_relevant = |e: &&Event| {
        !matches!(
            &*e.reason,
            "Scheduled"
                | "FailedScheduling"
                | "DNSConfigForming"
                | "FailedToRetrieveImagePullSecret"
        )
    };
    let Some(e) = events.iter().find(is_relevant) else {
        return Finding::waiting("its node has not started the pod yet");
    };
    match &*e.reason {
        "FailedMount" | "FailedAttachVolume" | "FailedMapVolume" => {
            let mentions = |text: &str| e.message.to_lowercase().contains(text);
            let remedy = if mentions("clustertrustbundle") {
                "Create such a ClusterTrustBundle, which has no namespace, or correct the reference."
            } else if mentions("signer") || mentions("podcertificaterequest") {
                "Check that the signer runs; `kubectl get podcertificaterequests` shows its answers."
            } else if mentions("not found") || mentions("non-existent") {
                CREATE_IT
            } else {
                "Correct the volume that the message names."
            };
            Finding::cause(format!("a volume is not ready: {}", e.message), remedy)
                .suspecting(suspects::of_missing_configuration(pod, &e.message))
        }
        "FailedCreatePodSandBox" | "NetworkNotReady" | "FailedPrepareDynamicResources" => {
            Finding::cause(
                format!("the node cannot set the pod up: {}", e.message),
                "Correct what the message names; `kontiki doctor` checks the nodes.",
            )
        }
        _ if e.is_warning => Finding::unknown("the pod has not started"),
        _ => Finding::waiting(format!("the pod is starting: {}", e.message)),
    }
}

async fn explain_container(
    inquiry: &mut Inquiry,
    pod: &Pod,
    status: Field<'_, ContainerStatus>,
    events: &[Event],
) -> Outcome {
    // Decides by text: the kubelet's Events and states have these causes only in their messages.
    let (name, state) = (status.name().get(), status.state());
    let init_container = pod
        .spec()
        .init_containers()
        .find(|c| c.name().get() == name);
    let is_init = init_container.is_set() && !init_container.is_sidecar();
    let own = || events.iter().filter(|e| e.is_about_container(name));
    let last_end = status.last_state().terminated().present();
    if let Some(end) = state.terminated().present() {
        let restarts = !is_init && pod.spec().restart_policy().is(RestartPolicy::Always);
        let is_done = end.exit_code().get() == 0 && !restarts;
        return if is_done {
            Ok(())
        } else {
            Err(explain_end(inquiry, pod, status, end, events).await)
        };
    }
    if let Some(running) = state.running().present() {
        let started_at = time(running.started_at());
        let running_for = Timestamp::now().duration_since(started_at);
        // It has not outlasted its last run yet. `Unknown` is the end in a reboot, and one clean
        // end may be that for another image or size.
        let repeated_end = last_end.filter(|end| {
            let last_run = time(end.finished_at()).duration_since(time(end.started_at()));
            // A lack of memory returns with the load, however long the last run was.
            let proof = match end.reason().get() {
                "OOMKilled" => RECOVERY_TIME,
                _ => RECOVERY_TIME.min(last_run * 2 + SCHEDULER_TIME),
            };
            running_for < proof
                && !["Unknown", "NodeShutdown"].contains(&end.reason().get())
                && (end.exit_code().get() != 0 || status.restart_count().get() > 1)
        });
        if let Some(end) = repeated_end {
            return Err(explain_end(inquiry, pod, status, end, events).await);
        }
        let probe = own().find(|e| {
            e.reason == "Unhealthy" && !e.message.starts_with("Liveness") && e.time >= started_at
        });
        return match probe {
            _ if is_init => Err(Finding::waiting(format!(
                "the init container {name} has been running for {} s",
                running_for.as_secs()
            ))
            .with_remedy(format!(
                "`kubectl logs {} -c {name}` may say what it waits for.",
                inquiry::arguments(&pod.metadata)
            ))),
            // Failures before the pod became ready belong to its start.
            Some(probe) if status.ready().get() && is_intermittent(pod, probe) => {
                let message = format!(
                    "the container {name} is ready, but a probe fails now and then: {}",
                    probe.message.trim()
                );
                Err(Finding::unknown(message)
                    .with_remedy("Requests may fail in the same way: check the container's log."))
            }
            _ if status.ready().get() => Ok(()),
            Some(probe) => {
                let since = pod.readiness_changed_at().unwrap_or(started_at);
                let start = match since > started_at {
                    true => since..=since + SECOND,
                    // It has never been ready.
                    false => pod.created_at()..=started_at + SECOND,
                };
                let suspects = suspects::of_behaviour(pod, name, &PROBES, &start);
                Err(failing_probe(name, probe).suspecting(suspects))
            }
            None => Err(Finding::waiting(format!(
                "the probes of the container {name} have not succeeded yet"
            ))),
        };
    }
    let waiting = state.waiting();
    let message = waiting.message().get();
    Err(match (waiting.reason().get(), last_end) {
        ("CrashLoopBackOff", Some(end)) => explain_end(inquiry, pod, status, end, events).await,
        ("ErrImageNeverPull", _) => Finding::cause(
            format!(
                "the node {} does not have the image {} of the container {name}, and its imagePullPolicy is Never",
                pod.node_name(),
                status.image().get()
            ),
            "Run `kontiki image import FILE` on that node. Or set imagePullPolicy: IfNotPresent, with which it gets the image from a registry or from `kontiki image push FILE`.",
        ),
        ("ErrImagePull" | "ImagePullBackOff" | "InvalidImageName", _) => {
            let secret = events
                .iter()
                .find(|e| e.reason == "FailedToRetrieveImagePullSecret");
            inquiry.notes.extend(secret.map(|e| e.message.clone()));
            let error = own()
                .find(|e| e.message.starts_with("Failed to pull"))
                .map_or(message, |e| e.message.as_str());
            Finding::cause(
                format!(
                    "the node does not get the image {} of the container {name}: {error}",
                    status.image().get()
                ),
                "Check the name, that the node reaches the registry, and the pod's imagePullSecrets. Without a registry, `kontiki image push FILE` provides it, under exactly the name in the file.",
            )
            .suspecting([
                Suspect::container(pod, name, &["image", "imagePullPolicy"]).if_before(pod),
                Suspect::pod_spec(pod, &["imagePullSecrets"]).if_before(pod),
            ])
        }
        ("" | "ContainerCreating" | "PodInitializing", _) => {
            let mut init_containers = pod.status().init_container_statuses().iter();
            if init_containers.any(|c| !c.state().waiting().is_set() || c.restart_count().get() > 0)
            {
                Finding::waiting(format!("the container {name} waits for its turn"))
            } else {
                explain_set_up(pod, events)
            }
        }
        (reason, _) => {
            let is_missing = message.contains("not found") || message.contains("couldn't find key");
            let remedy = if is_missing && reason == "CreateContainerConfigError" {
                CREATE_IT
            } else {
                "Correct what the message names in the pod's spec."
            };
            Finding::cause(
                format!("the container {name} cannot start ({reason}): {message}"),
                remedy,
            )
            .suspecting(suspects::of_missing_configuration(pod, message))
        }
    })
}

fn is_intermittent(pod: &Pod, probe: &Event) -> bool {
    let ready_since = pod.for_scheduler().ready_since;
    ready_since.is_some_and(|since| probe.time > since)
        && Timestamp::now().duration_since(probe.time) < RECOVERY_TIME
}

fn time(field: Field<'_, Time>) -> Timestamp {
    field.timestamp().unwrap_or_default()
}

fn failing_probe(container: &str, event: &Event) -> Finding {
    let finding = Finding::cause(
        format!(
            "a probe of the container {container} fails: {}",
            event.message.trim()
        ),
        "Correct the probe's port, path or command, or give the application more time. If the probe is right, the container's log may say more.",
    );
    // Decides by text: only the message of an Event says how the probe has failed.
    let timeouts = ["timeout", "timed out", "deadline"];
    let message = event.message.to_lowercase();
    match timeouts.iter().any(|text| message.contains(text)) {
        true => finding.with_symptom(Symptom::Slowness),
        false => finding,
    }
}

/// When the first end of a crash loop may have been, by the delays of its restarts.
fn crash_loop_start(
    restarts: i64,
    end: Field<'_, ContainerStateTerminated>,
    events: &[Event],
) -> RangeInclusive<Timestamp> {
    let finished_at = end.finished_at().timestamp().unwrap_or_else(Timestamp::now);
    let started_at = end
        .started_at()
        .timestamp()
        .filter(|time| time.as_second() > 0);
    let run = finished_at.duration_since(started_at.unwrap_or(finished_at));
    let restarts = restarts.clamp(0, RESTARTS_MAX);
    // The first restart has no delay.
    let delays = |restarts: i64| {
        let delay = |index: i64| (BACKOFF_SECONDS << index.min(5)).min(BACKOFF_SECONDS_MAX);
        SignedDuration::from_secs((0..restarts - 1).map(delay).sum())
    };
    let runs = (run.min(RECOVERY_TIME) + SCHEDULER_TIME) * (restarts as i32 + 1);
    let has_pulled = events.iter().any(|e| e.reason == "Pulling");
    let set_up = if has_pulled { PULL_TIME } else { START_TIME };
    // While the container runs again, its count includes the restart after this end.
    finished_at - delays(restarts) - runs - set_up..=finished_at - delays(restarts - 1) + SECOND
}

async fn explain_end(
    inquiry: &mut Inquiry,
    pod: &Pod,
    status: Field<'_, ContainerStatus>,
    end: Field<'_, ContainerStateTerminated>,
    events: &[Event],
) -> Finding {
    let finding = describe_end(inquiry, pod, status, end, events).await;
    if finding.verdict == Verdict::Waiting || end.reason().get().ends_with("Unknown") {
        return finding;
    }
    let name = status.name().get();
    let start = crash_loop_start(status.restart_count().get(), end, events);
    let is_killed = events
        .iter()
        .any(|e| e.is_about_container(name) && e.reason == "Killing");
    let fields: &[&str] = if is_killed { &PROBES } else { &[] };
    let finding = finding.suspecting(suspects::of_behaviour(pod, name, fields, &start));
    match end.reason().get() {
        "OOMKilled" => finding.about_limit(pod, name, "memory"),
        _ => finding,
    }
}

async fn describe_end(
    inquiry: &mut Inquiry,
    pod: &Pod,
    status: Field<'_, ContainerStatus>,
    end: Field<'_, ContainerStateTerminated>,
    events: &[Event],
) -> Finding {
    // Decides by text: only the message of an Event names the probe.
    let name = status.name().get();
    let (reason, message) = (end.reason().get(), end.message().get());
    let started_at = time(end.started_at());
    let during = |e: &&Event| e.is_about_container(name) && e.time >= started_at;
    let is_probe_kill = |e: &&Event| {
        e.is_about_container(name) && e.reason == "Killing" && e.message.contains(" probe")
    };
    let last_kill = events.iter().find(is_probe_kill);
    let of_run = || events.iter().filter(during);
    let probe = of_run().find(|e| e.reason == "Unhealthy" && !e.message.starts_with("Readiness"));
    let hook = of_run().find(|e| e.reason == "FailedPostStartHook");
    let container = pod.containers().find(|c| c.name().get() == name);
    if reason.ends_with("Unknown") {
        return Finding::unknown(format!(
            "the end of the container {name} was not seen, as happens when its node restarts"
        ));
    }
    if reason == "NodeShutdown" {
        return Finding::waiting(format!(
            "the container {name} was stopped for a shutdown of its node, and starts again with it"
        ));
    }
    if reason == "OOMKilled" {
        let limit = container.and_then(|c| c.resources().limits().entry("memory").json()?.as_str());
        let limit = limit.map_or("it has no limit".into(), |limit| {
            format!("its limit is {limit}")
        });
        return Finding::cause(
            format!("the container {name} was killed for lack of memory (OOMKilled); {limit}"),
            "Raise its memory limit and request, or make it use less.",
        );
    }
    // A kubelet drops Events of a pod that has many, so the last end may have none of its own.
    if let Some(kill) = last_kill.filter(|kill| during(kill) || probe.is_some()) {
        return failing_probe(name, probe.unwrap_or(kill));
    }
    if let Some(hook) = hook {
        return Finding::cause(
            format!(
                "the postStart hook of the container {name} fails: {}",
                hook.message.trim_end_matches([':', ' '])
            ),
            "Correct or remove the hook.",
        );
    }
    if reason == "StartError" {
        return Finding::cause(
            format!("the container {name} cannot start: {message}"),
            "Correct its command or its security context, or a mount that hides files of the image.",
        );
    }
    // The kubelet serves the log of a container that waits for its restart as the current one.
    let is_previous = status.state().running().is_set();
    let key = (&*pod.metadata.namespace, &*pod.metadata.name);
    let api = inquiry.client.api();
    let log = api.tail_log(key, name, is_previous, LOG_LINES).await;
    for line in log.unwrap_or_default().lines() {
        inquiry.notes.push(format!("log of {name}: {line}"));
    }
    if !message.is_empty() {
        let note = format!("termination message: {}", message.trim());
        inquiry.notes.push(note);
    }
    let logs = format!(
        "`kubectl logs {} -c {name}{}`",
        inquiry::arguments(&pod.metadata),
        if is_previous { " --previous" } else { "" }
    );
    // A program that is stopped chooses its exit code, and often 0.
    let can_be_stopped = container.is_some_and(|c| {
        c.liveness_probe().is_set()
            || c.startup_probe().is_set()
            || c.lifecycle().post_start().is_set()
    });
    match end.exit_code().get() {
        code if last_kill.is_some() || code == 0 && can_be_stopped => Finding::unknown(format!(
            "the container {name} has ended with the exit code {code}, by itself or because a probe or hook has failed"
        ))
        .with_remedy(logs),
        0 => Finding::cause(
            format!(
                "the process of the container {name} exits with 0, and is started again and again"
            ),
            "Give it a command that keeps running, or use a Job.",
        ),
        // Events of the kubelet may have been dropped.
        code @ (137 | 143) => Finding::unknown(format!(
            "the container {name} has ended with the exit code {code}, which mostly stands for a signal"
        ))
        .with_remedy(logs),
        code => Finding::cause(
            format!("the process of the container {name} fails with the exit code {code}"),
            format!("{logs} says why."),
        ),
    }
}

/// Explains pods until one has a cause; without one, returns the first other finding.
pub(crate) async fn explain_any(inquiry: &mut Inquiry, pods: &[Pod]) -> Outcome {
    const PODS_MAX: usize = 8;
    for pod in pods {
        inquiry.rely_on(pod);
        inquiry.add_running_pod(pod);
    }
    let with_lost_data = pods_with_lost_data(inquiry, pods).await;
    let is_suspect = |pod: &&Pod| {
        let mut containers = pod.status().container_statuses().iter();
        let has_restarted = containers.any(|c| c.restart_count().get() > 0);
        !pod.is_in(PodPhase::Succeeded)
            && (!pod.is_ready() || has_restarted || with_lost_data.contains(&&pod.metadata.uid))
    };
    let mut suspects = Vec::from_iter(pods.iter().filter(is_suspect));
    suspects.sort_by_key(|pod| {
        (
            pod.metadata.is_deleting(),
            pod.has_ended(),
            pod.is_ready(),
            inquiry::age(&pod.metadata),
        )
    });
    let (length, mut first) = (inquiry.chain.len(), None);
    for pod in suspects.into_iter().take(PODS_MAX) {
        match explain(inquiry, pod).await {
            Err(finding) if finding.is_cause() => return Err(finding),
            outcome => {
                let links = inquiry.chain.split_off(length);
                first = first.or(outcome.err().map(|finding| (links, finding)));
            }
        }
    }
    first.map_or(Ok(()), |(links, finding)| {
        inquiry.chain.extend(links);
        Err(finding)
    })
}

/// Whether a pod can resolve the names of Services.
pub(crate) fn check_dns_policy(client: &Pod) -> Outcome {
    let (name, spec) = (&client.metadata.name, client.spec());
    let (dns_policy, has_host_network) = (spec.dns_policy(), spec.host_network().get());
    let uses_node_dns = dns_policy.is(DNSPolicy::Default)
        || has_host_network && dns_policy.is(DNSPolicy::ClusterFirst);
    if !uses_node_dns {
        return Ok(());
    }
    let policy = if has_host_network {
        "ClusterFirstWithHostNet"
    } else {
        "ClusterFirst"
    };
    Err(Finding::cause(
        format!(
            "the client {name} uses the name servers of its node, which do not know the names of Services"
        ),
        format!("Give it dnsPolicy: {policy}."),
    )
    .suspecting([Suspect::pod_spec(client, &["dnsPolicy", "hostNetwork"])]))
}

/// Checks what a client needs for a connection, after all else has passed.
pub(crate) async fn explain_client(inquiry: &mut Inquiry, client: &Pod, uses_dns: bool) -> Outcome {
    if !client.is_in(PodPhase::Running) {
        return explain(inquiry, client).await;
    }
    check_node(inquiry, client).await?;
    if uses_dns {
        check_dns_policy(client)?;
    }
    let from = client.node_name();
    let others = Vec::from_iter(inquiry.nodes().filter(|n| *n != from).map(str::to_owned));
    inquiry.rely_on(client);
    inquiry.confirm_ready_pods().await?;
    if uses_dns {
        proxy::run_check(inquiry, HealthCheck::Dns, Some(from)).await?;
    }
    for to in others {
        let path = format!("/diagnostics/traffic-to-{to}");
        let answer = inquiry.client.api().get_from_kubelet(from, &path).await;
        let answer = answer.map_err(|e| {
            Finding::unknown(format!(
                "the objects are right; the path from the client's node {from} to {to} was not tried: {e}"
            ))
        })?;
        // A firewall may drop only pings, so this is no proof.
        if let Ok(problem) = serde_json::from_slice::<String>(&answer) {
            return Err(Finding::unknown(format!(
                "the objects are right, but the client's node {from} reports: {problem}"
            ))
            .with_remedy("`kontiki doctor` tries the paths between all nodes."));
        }
    }
    Ok(())
}
