//! Why something that runs is slow or stale. These checks follow those of the objects, and cover
//! the running pods and the routes that those have seen.

mod dependencies;
mod exposure;
mod images;
mod incidents;
pub(crate) mod load;
mod readiness;
mod regression;
pub(crate) mod schedules;
pub(crate) mod shifts;
mod space;
mod stale;
pub(crate) mod traffic;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_kubelet::load::{NODE_LOAD_PATH, NodeLoad, PodLoad};
use kontiki_model::core_v1::DNSPolicy;
use kontiki_networkpolicy::verdict::ConnectionSource;
use kontiki_reconcile::views::ServiceView;
use serde::de::DeserializeOwned;

use crate::inquiry::{ChainLink, Finding, Inquiry, Outcome, RunningPod, Symptom, Trouble, Verdict};
use crate::objects::{Object, Pod, labels_text};
use crate::owners::{self, Workload};
use crate::suspects::{Edit, Suspect};
use crate::{autoscaler, changes, pod, quantities, service, workload};
use exposure::Exposure;
use load::{Judgement, Shortage, neighbours};
use stale::Configurations;
use traffic::{Onset, Timing};

/// So many pods are measured, first one of each workload.
const PODS_MAX: usize = 32;
const CONCURRENT_PODS_MAX: usize = 8;
/// Dependencies of dependencies are followed to this depth.
const DEPTH_MAX: usize = 3;
const DEPENDENCIES_MAX: usize = 16;
const FURTHER_FINDINGS_MAX: usize = 3;
const NEIGHBOURS: &str = "which other pods load the node";
const LOAD: &str = "throttling, pressure and disks";

/// The order in which findings of one verdict are preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Load,
    Dependency,
    Readiness,
    /// A full volume.
    Space,
    Stale,
    Autoscaler,
    /// A Job is expected to use what it may.
    LoadOfJob,
    Route,
    /// Nothing suffers yet.
    Risk,
}

struct Candidate {
    chain: Vec<ChainLink>,
    finding: Finding,
    rank: Rank,
    slowdown: u64,
    /// The pod, and what it competes for on its node.
    shortage: Option<(Pod, Shortage)>,
    /// For a route whose requests are bad.
    onset: Option<(Onset, Timing)>,
}

impl Candidate {
    fn new(chain: Vec<ChainLink>, finding: Finding, rank: Rank) -> Candidate {
        Candidate {
            chain,
            finding,
            rank,
            slowdown: 0,
            shortage: None,
            onset: None,
        }
    }
}

/// The UID of a pod's controller, or else its own.
fn group(pod: &Pod) -> &str {
    let metadata = &pod.metadata;
    metadata
        .controller()
        .map_or(&metadata.uid, |owner| &owner.uid)
}

async fn load_of(inquiry: &Inquiry, pod: &Pod) -> Result<PodLoad, String> {
    inquiry.check_time().map_err(|finding| finding.message)?;
    let key = (&*pod.metadata.namespace, &*pod.metadata.name);
    let container = pod.spec().containers().item(0).name().get();
    let body = inquiry.client.api().pod_load(key, container).await;
    serde_json::from_slice(&body.map_err(|e| e.to_string())?).map_err(|e| e.to_string())
}

async fn measure<'a>(
    inquiry: &mut Inquiry,
    pods: &'a [RunningPod],
) -> Vec<(&'a RunningPod, PodLoad)> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut chosen = Vec::new();
    for running in pods {
        let count = counts.entry(group(&running.pod)).or_default();
        chosen.push((*count, running));
        *count += 1;
    }
    chosen.sort_by_key(|(position, _)| *position);
    if chosen.len() > PODS_MAX {
        inquiry.note_unchecked(
            LOAD,
            &format!("only {PODS_MAX} of {} pods were measured", pods.len()),
        );
        chosen.truncate(PODS_MAX);
    }
    let requests = Vec::from_iter(
        chosen
            .iter()
            .map(|(_, running)| load_of(inquiry, &running.pod)),
    );
    let loads: Vec<_> = futures::stream::iter(requests)
        .buffered(CONCURRENT_PODS_MAX)
        .collect()
        .await;
    let mut measured = Vec::new();
    for ((_, running), load) in chosen.into_iter().zip(loads) {
        match load {
            Ok(load) => {
                if load.containers.is_empty() || load.containers.iter().any(|c| !c.is_measured) {
                    let why = format!(
                        "the pod {} has not been measured yet",
                        running.pod.metadata.name
                    );
                    inquiry.note_unchecked(LOAD, &why);
                }
                measured.push((running, load));
            }
            Err(why) => inquiry.note_unchecked(LOAD, &why),
        }
    }
    measured
}

async fn follows_change(inquiry: &Inquiry, finding: &Finding) -> bool {
    let change = changes::find(inquiry, &finding.evidence.suspects).await;
    change.is_ok()
}

/// `is_slow` says that requests or probes were seen to be slow.
async fn judge_loads(inquiry: &mut Inquiry, pods: &[RunningPod], is_slow: bool) -> Vec<Candidate> {
    let mut found = Vec::new();
    let mut noted_groups = BTreeSet::new();
    let mut summaries = space::Summaries::default();
    for (running, load) in measure(inquiry, pods).await {
        let pod = &running.pod;
        let is_job = pod.metadata.controller().is_some_and(|o| o.kind == "Job");
        let mut notes = Vec::from_iter(quantities::note_on_requests(pod));
        for judgement in load::judge(pod, &load) {
            let (finding, slowdown, shortage) = match judgement {
                Judgement::Finding(finding, slowdown, shortage) => (finding, slowdown, shortage),
                Judgement::SlowStart(mut finding) if is_slow => {
                    finding.verdict = Verdict::Cause;
                    (finding, 100, None)
                }
                Judgement::SlowStart(finding)
                    if finding.verdict == Verdict::Waiting
                        || follows_change(inquiry, &finding).await =>
                {
                    (finding, 100, None)
                }
                Judgement::Guess(mut finding) => {
                    match follows_change(inquiry, &finding).await {
                        true => finding.verdict = Verdict::Cause,
                        false => finding.evidence.is_guess = true,
                    }
                    (finding, 100, None)
                }
                Judgement::SlowStart(Finding { message: note, .. }) | Judgement::Note(note) => {
                    notes.push(note);
                    continue;
                }
            };
            let rank = match finding.evidence.trouble {
                Trouble::AtRisk => Rank::Risk,
                _ if is_job => Rank::LoadOfJob,
                _ => Rank::Load,
            };
            let mut candidate = Candidate::new(running.chain.clone(), finding, rank);
            candidate.slowdown = slowdown;
            candidate.shortage = shortage.map(|shortage| (pod.clone(), shortage));
            add_scaling(inquiry, pod, &mut candidate.finding).await;
            found.push(candidate);
        }
        if let Err(finding) = readiness::explain(inquiry, pod, &load).await {
            found.push(Candidate::new(
                running.chain.clone(),
                finding,
                Rank::Readiness,
            ));
        }
        if let Some(finding) = summaries.explain(inquiry, pod).await {
            found.push(Candidate::new(running.chain.clone(), finding, Rank::Space));
        }
        if !notes.is_empty()
            && noted_groups.len() < FURTHER_FINDINGS_MAX
            && noted_groups.insert(group(pod))
        {
            inquiry.notes.extend(notes);
        }
    }
    found
}

/// A pod gets more load when its workload loses replicas, or its autoscaler may keep fewer.
async fn add_scaling(inquiry: &Inquiry, pod: &Pod, finding: &mut Finding) {
    if let Some(window) = finding.evidence.more_load_within.clone()
        && let Some(owner) = owners::of_pod(inquiry, &pod.metadata).await
    {
        let replicas = Suspect::object(owner.kind, &owner.object.metadata, &["spec.replicas"]);
        let mut suspects = vec![replicas];
        let autoscalers = autoscaler::list(inquiry, &pod.metadata.namespace).await;
        for scaler in autoscalers.unwrap_or_default() {
            if autoscaler::scales(&scaler, owner.kind, &owner.object.metadata.name) {
                suspects.push(autoscaler::maximum(&scaler));
            }
        }
        let lowered = |suspect: Suspect| suspect.with(Edit::Reduced).within(window.clone());
        (finding.evidence.suspects).extend(suspects.into_iter().map(lowered));
    }
}

/// The pods that a Deployment cannot create, or that have other labels, are behind no Service.
async fn judge_rollout(
    inquiry: &mut Inquiry,
    chain: Vec<ChainLink>,
    deployment: &Object,
) -> Option<Candidate> {
    let subject = std::mem::replace(&mut inquiry.chain, chain);
    let outcome = workload::explain(inquiry, "Deployment", deployment).await;
    let chain = std::mem::replace(&mut inquiry.chain, subject);
    inquiry.running_pods.clear();
    let mut finding = outcome.err()?;
    if !workload::has_earlier_pods(deployment) {
        return finding
            .is_cause()
            .then(|| Candidate::new(chain, finding, Rank::Autoscaler));
    }
    finding.message = format!(
        "the Deployment {} still has pods of an earlier template: {}",
        deployment.metadata.name, finding.message
    );
    Some(Candidate::new(chain, finding, Rank::Stale))
}

/// Rollouts and resizes that have not reached the pods, and autoscalers at their maximum.
async fn judge_workloads(inquiry: &mut Inquiry, pods: &[RunningPod]) -> Vec<Candidate> {
    let mut found = Vec::new();
    let mut groups = BTreeSet::new();
    let mut autoscalers: BTreeMap<&str, Vec<Object>> = BTreeMap::new();
    for RunningPod { pod, chain, .. } in pods {
        if let Some(c) = conditions::find(&pod.conditions, "PodResizePending") {
            let message = format!(
                "the pod {} keeps its earlier resources ({}): {}",
                pod.metadata.name, c.reason, c.message
            );
            let finding = Finding::cause(message, "Make room on its node, or replace the pod.");
            found.push(Candidate::new(chain.clone(), finding, Rank::Stale));
        }
        if !groups.insert(group(pod)) {
            continue;
        }
        let Some(Workload { kind, object }) = owners::of_pod(inquiry, &pod.metadata).await else {
            continue;
        };
        inquiry.relate(kind, &object.metadata.name);
        let above = chain[..chain.len().saturating_sub(1).max(1)].to_vec();
        let is_followed = chain.iter().any(|link| link.uid == object.metadata.uid);
        if let Err(finding) = workload::check_held_rollout(kind, &object) {
            found.push(Candidate::new(above, finding, Rank::Stale));
        } else if kind == "Deployment" && !is_followed && workload::has_outdated_replicas(&object) {
            found.extend(judge_rollout(inquiry, above, &object).await);
        }
        let namespace = &*pod.metadata.namespace;
        if !autoscalers.contains_key(namespace) {
            let all = autoscaler::list(inquiry, namespace).await;
            let all = all.map_err(|f| inquiry.note_unchecked("autoscalers", &f.message));
            autoscalers.insert(namespace, all.unwrap_or_default());
        }
        for autoscaler in &autoscalers[namespace] {
            if autoscaler::scales(autoscaler, kind, &object.metadata.name) {
                inquiry.relate("HorizontalPodAutoscaler", &autoscaler.metadata.name);
                let finding = autoscaler::check_maximum(autoscaler).err();
                found.extend(finding.map(|f| Candidate::new(chain.clone(), f, Rank::Autoscaler)));
            }
        }
    }
    found
}

/// Whether a pod asks the cluster's DNS first.
async fn check_name_servers(inquiry: &Inquiry, client: &Pod) -> Outcome {
    pod::check_dns_policy(client)?;
    let spec = client.spec();
    if !spec.dns_policy().is(DNSPolicy::None) {
        return Ok(());
    }
    let first = spec.dns_config().nameservers().item(0).get();
    match inquiry
        .get::<ServiceView>(known::services(), "kube-system", "kube-dns")
        .await
    {
        Ok(Some(dns)) if dns.spec.cluster_ip != first => {
            let message = format!(
                "the client {} first asks the name server {first} of its dnsConfig, and not the cluster's at {}",
                client.metadata.name, dns.spec.cluster_ip
            );
            let fields = Suspect::pod_spec(client, &["dnsPolicy", "dnsConfig"]);
            Err(Finding::cause(message, "Give it dnsPolicy: ClusterFirst.").suspecting([fields]))
        }
        _ => Ok(()),
    }
}

/// Adds the pods of the Services that these pods name to the inquiry. Returns the faults of those
/// without a ready pod, or behind a NetworkPolicy.
async fn enter_dependencies(
    inquiry: &mut Inquiry,
    pods: &[RunningPod],
    objects: &Configurations,
    seen: &mut BTreeSet<dependencies::ServiceName>,
) -> Vec<Candidate> {
    let mut found = Vec::new();
    for RunningPod { pod, chain, .. } in pods {
        for key in dependencies::named_by(pod, objects) {
            if seen.len() >= DEPENDENCIES_MAX || !seen.insert(key.clone()) {
                continue;
            }
            // Most words that look like a host are no Service, and say nothing if they cannot be
            // read.
            let (namespace, name) = &key;
            let Ok(Some(service)) = inquiry
                .get::<ServiceView>(known::services(), namespace, name)
                .await
            else {
                continue;
            };
            let selector = labels_text(&service.spec.selector);
            if selector.is_empty() {
                continue;
            }
            let Ok(backends) = inquiry
                .list::<Pod>(known::pods(), namespace, &selector)
                .await
            else {
                continue;
            };
            let subject = std::mem::replace(&mut inquiry.chain, chain.clone());
            if let Some(ready) = backends.iter().find(|backend| backend.is_ready()) {
                if inquiry
                    .enter(
                        "Service",
                        &service.metadata,
                        "is named in its configuration",
                    )
                    .is_ok()
                {
                    backends
                        .iter()
                        .for_each(|backend| inquiry.add_running_pod(backend));
                    let chain = inquiry.chain.clone();
                    let blocked = match check_name_servers(inquiry, pod).await {
                        Ok(()) => {
                            service::find_blocking_policy(inquiry, &service, ready, pod).await
                        }
                        Err(finding) => Some(finding),
                    };
                    found.extend(blocked.map(|f| Candidate::new(chain, f, Rank::Dependency)));
                }
            } else if let Err(finding) =
                service::explain(inquiry, &service, None, ConnectionSource::Any).await
            {
                found.push(Candidate::new(
                    inquiry.chain.clone(),
                    finding,
                    Rank::Dependency,
                ));
            }
            inquiry.chain = subject;
        }
    }
    found
}

/// Turns doubts into notes if the gateway has just seen only fast answers of the pods.
fn dismiss_if_healthy(
    inquiry: &mut Inquiry,
    found: &mut Vec<Candidate>,
    is_doubt: fn(&Finding) -> bool,
) {
    let traffic = &inquiry.own_traffic;
    // A namespace has pods to which no route leads.
    if traffic.is_empty()
        || !traffic.iter().all(|t| traffic::is_healthy(t))
        || inquiry.subject_kind() == "Namespace"
    {
        return;
    }
    let dismissed = Vec::from_iter(found.extract_if(.., |c| is_doubt(&c.finding)));
    let notes = dismissed
        .iter()
        .map(|c| format!("its requests are fast, but {}", c.finding.message));
    inquiry.notes.extend(notes.take(FURTHER_FINDINGS_MAX));
}

/// A dependency is the cause only of something that was seen to suffer, or after a change that
/// accounts for its fault. Also returns the pods of all dependencies.
async fn judge_dependencies(
    inquiry: &mut Inquiry,
    pods: &[RunningPod],
    objects: &mut Configurations,
    symptom: Option<Symptom>,
) -> (Vec<Candidate>, Vec<RunningPod>) {
    let mut seen = BTreeSet::new();
    let mut all = Vec::new();
    let mut found = enter_dependencies(inquiry, pods, objects, &mut seen).await;
    for depth in 1..=DEPTH_MAX {
        let pods = std::mem::take(&mut inquiry.running_pods);
        found.extend(judge_loads(inquiry, &pods, false).await);
        all.extend_from_slice(&pods);
        if pods.is_empty() || depth == DEPTH_MAX {
            break;
        }
        objects
            .read(inquiry, &Vec::from_iter(pods.iter().map(|p| &p.pod)))
            .await;
        found.extend(enter_dependencies(inquiry, &pods, objects, &mut seen).await);
    }
    found.retain(|c| c.finding.is_cause() && c.rank != Rank::Risk);
    for candidate in &mut found {
        let finding = &mut candidate.finding;
        let service = candidate.chain.iter().rfind(|link| link.kind == "Service");
        let name = service.map_or("", |link| &link.name);
        let fits = match symptom {
            Some(Symptom::Errors) => finding.evidence.trouble != Trouble::Slow,
            Some(Symptom::Slowness) => true,
            None => follows_change(inquiry, finding).await,
        };
        if fits {
            finding.message = format!(
                "its pods name the Service {name}, and there {}",
                finding.message
            );
        } else {
            finding.verdict = Verdict::Unknown;
            finding.message = format!(
                "its pods may depend on the Service {name}, which they name, and there {}",
                finding.message
            );
        }
        candidate.rank = Rank::Dependency;
    }
    // A dependency that the requests do not need, or that is fast enough for them.
    if symptom.is_none() {
        dismiss_if_healthy(inquiry, &mut found, |_| true);
    }
    (found, all)
}

/// Without an answer, a note says that `what` was not checked.
async fn ask_kubelet<T: DeserializeOwned>(
    inquiry: &mut Inquiry,
    node: &str,
    path: &str,
    what: &str,
) -> Option<T> {
    let body = inquiry.client.api().get_from_kubelet(node, path).await;
    let answer = body.map_err(|e| e.to_string());
    let answer = answer.and_then(|body| serde_json::from_slice(&body).map_err(|e| e.to_string()));
    answer
        .map_err(|why| inquiry.note_unchecked(what, &why))
        .ok()
}

async fn node_load(inquiry: &mut Inquiry, node: &str, what: &str) -> Option<NodeLoad> {
    ask_kubelet(inquiry, node, NODE_LOAD_PATH, what).await
}

pub(crate) async fn explain_node(inquiry: &mut Inquiry, name: &str) -> Outcome {
    let load = node_load(inquiry, name, "the load of the node").await;
    load.and_then(|load| neighbours::judge_node(name, &load))
        .map_or(Ok(()), Err)
}

async fn name_neighbours(inquiry: &mut Inquiry, candidate: &mut Candidate) {
    let Some((pod, shortage)) = &candidate.shortage else {
        return;
    };
    let load = node_load(inquiry, pod.node_name(), NEIGHBOURS).await;
    let own = (&*pod.metadata.namespace, &*pod.metadata.name);
    if let Some(users) = load.and_then(|load| neighbours::describe(&load, *shortage, own)) {
        candidate.finding.message += &format!("; {users}");
    }
}

async fn candidates(inquiry: &mut Inquiry, outcome: &Outcome) -> (Vec<Candidate>, Option<Symptom>) {
    let mut pods = std::mem::take(&mut inquiry.running_pods);
    let subject = inquiry.subject_kind().to_owned();
    let namespace = inquiry.subject_namespace().to_owned();
    let mut exposure = None;
    if !pods.is_empty() && !matches!(&*subject, "PersistentVolumeClaim" | "Job" | "CronJob") {
        let exposure = exposure.insert(Exposure::read(inquiry, &namespace).await);
        if !matches!(&*subject, "Ingress" | "HTTPRoute" | "Namespace") {
            exposure.observe(inquiry, &mut pods).await;
        }
        inquiry.extend_deadline();
    }
    let mut found = Vec::new();
    for route in std::mem::take(&mut inquiry.routes) {
        found.extend(incidents::judge(inquiry, route, &pods).await);
    }
    let earlier = outcome.as_ref().err();
    let mut findings = found.iter().map(|c| &c.finding).chain(earlier);
    let symptom = findings.find_map(|finding| finding.evidence.symptom);
    found.extend(judge_loads(inquiry, &pods, symptom == Some(Symptom::Slowness)).await);
    dismiss_if_healthy(inquiry, &mut found, |f| {
        f.evidence.is_guess || f.evidence.is_wait_unmeasured
    });
    if subject == "PersistentVolumeClaim" {
        found.retain(|candidate| candidate.finding.evidence.is_about_disk);
        return (found, symptom);
    }
    // A rollout replaces what is stale.
    if earlier.is_some_and(|finding| finding.verdict == Verdict::Waiting) && subject != "Namespace"
    {
        return (found, symptom);
    }
    let deferred = std::mem::take(&mut inquiry.deferred).into_iter();
    found.extend(deferred.map(|(chain, finding)| Candidate::new(chain, finding, Rank::Risk)));
    found.extend(judge_workloads(inquiry, &pods).await);
    let plain = Vec::from_iter(pods.iter().map(|running| &running.pod));
    let mut objects = Configurations::default();
    objects.read(inquiry, &plain).await;
    let mut outdated = stale::explain(inquiry, &plain, &objects).await;
    outdated.extend(images::explain(inquiry, &pods).await);
    let mut groups = BTreeSet::new();
    for (index, pod) in plain.iter().enumerate() {
        if groups.insert(group(pod)) {
            let finding = versions::of_configuration(inquiry, pod, &objects).await;
            outdated.extend(finding.map(|finding| (index, finding)));
        }
    }
    for (index, finding) in outdated {
        found.push(Candidate::new(
            pods[index].chain.clone(),
            finding,
            Rank::Stale,
        ));
    }
    if let Some(exposure) = &exposure {
        for finding in versions::of_deployments(inquiry, &namespace, exposure).await {
            found.push(Candidate::new(inquiry.chain.clone(), finding, Rank::Stale));
        }
    }
    let mut dependencies = Vec::new();
    if !found
        .iter()
        .any(|c| c.rank == Rank::Load && c.finding.is_cause())
    {
        let faults;
        (faults, dependencies) = judge_dependencies(inquiry, &pods, &mut objects, symptom).await;
        found.extend(faults);
    }
    inquiry.extend_deadline();
    incidents::weigh(inquiry, &mut found, &dependencies).await;
    (found, symptom)
}

/// Whether a finding of this rank can explain a symptom.
fn explains(rank: Rank, symptom: Option<Symptom>) -> bool {
    match symptom {
        None => true,
        Some(Symptom::Slowness) => !matches!(
            rank,
            Rank::Space | Rank::Stale | Rank::Risk | Rank::LoadOfJob
        ),
        Some(Symptom::Errors) => !matches!(rank, Rank::Risk | Rank::LoadOfJob),
    }
}

/// Improves on the outcome of the checks of objects. Further findings become notes.
pub(crate) async fn explain(inquiry: &mut Inquiry, outcome: Outcome) -> Outcome {
    let is_final = |f: &Finding| {
        f.is_cause() && f.evidence.symptom.is_none() && f.evidence.trouble != Trouble::AtRisk
    };
    if outcome.as_ref().is_err_and(is_final) {
        return outcome;
    }
    inquiry.extend_deadline();
    let (mut found, symptom) = candidates(inquiry, &outcome).await;
    // What was asked about is stale even if that does not explain the latency of its route.
    let is_about_route =
        outcome.is_err() || matches!(inquiry.subject_kind(), "Ingress" | "HTTPRoute");
    found.sort_by_key(|c| {
        let is_likely = symptom == Some(Symptom::Errors) && c.rank == Rank::Stale;
        let is_cause = c.finding.is_cause();
        (
            is_about_route && !explains(c.rank, symptom),
            !is_cause,
            !explains(c.rank, symptom),
            !is_likely,
            c.rank,
            std::cmp::Reverse(c.slowdown),
        )
    });
    let is_better = |best: &Candidate| match &outcome {
        Ok(()) => true,
        Err(earlier) if earlier.depends_on_client => true,
        Err(earlier) => {
            let adds_time = best.rank == Rank::Route
                && !earlier.is_cause()
                && earlier.verdict != Verdict::Waiting;
            best.finding.is_cause() && explains(best.rank, symptom) || adds_time
        }
    };
    let route = found
        .iter()
        .find(|c| c.onset.is_some_and(|(_, timing)| timing != Timing::Unseen))
        .map(|c| c.finding.evidence.clone());
    let (mut finding, earlier) = match found.first().is_some_and(is_better) {
        true => {
            let mut best = found.remove(0);
            name_neighbours(inquiry, &mut best).await;
            inquiry.chain = best.chain;
            (best.finding, outcome.err())
        }
        false => match outcome {
            Ok(()) => return Ok(()),
            Err(earlier) => (earlier, None),
        },
    };
    // The gateway knows when requests were still good, and so which changes have preceded the bad
    // ones.
    let is_about_requests =
        finding.evidence.symptom.is_some() || finding.evidence.more_load_within.is_some();
    if let Some(route) = route.filter(|_| is_about_requests) {
        finding.evidence.suspects.extend(route.suspects);
        finding.evidence.since = route.since;
    }
    // The replicas of a workload have the same findings.
    let mut shown = BTreeSet::from([(finding.remedy.clone(), parent(&inquiry.chain))]);
    found.retain(|c| shown.insert((c.finding.remedy.clone(), parent(&c.chain))));
    let further = earlier
        .into_iter()
        .chain(found.into_iter().map(|c| c.finding));
    for mut further in further.take(FURTHER_FINDINGS_MAX) {
        changes::introduce(&mut further, None);
        inquiry.notes.push(format!("also: {}", further.message));
    }
    Err(finding)
}

/// The UID of the object before the last one.
fn parent(chain: &[ChainLink]) -> Option<String> {
    chain.iter().rev().nth(1).map(|link| link.uid.clone())
}
