//! Puts the slow or failed requests of a route down to what has begun with them.

use jiff::SignedDuration;
use kontiki_gateway::observations::TrafficSlot;

use super::load::neighbours;
use super::traffic::{self, Timing};
use super::{Candidate, NEIGHBOURS, Rank, judge_loads, node_load, regression};
use crate::inquiry::{Finding, Inquiry, RouteTraffic, RunningPod, Symptom, Verdict};
use crate::suspects::Suspect;
use crate::{changes, text};

/// The kubelet measures in intervals of this length.
const LOAD_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// A finding or a change of the other backends of a route that explains its incident.
async fn blame_others(
    inquiry: &mut Inquiry,
    others: &[RunningPod],
    suspects: &[Suspect],
) -> Option<String> {
    let notes = inquiry.notes.len();
    let mut loads = judge_loads(inquiry, others, true).await.into_iter();
    inquiry.notes.truncate(notes);
    match loads.find(|c| c.rank == Rank::Load && c.finding.is_cause()) {
        Some(candidate) => Some(candidate.finding.message),
        None => Some(changes::find(inquiry, suspects).await.ok()?.describe()),
    }
}

/// What the gateways have measured for a route, with the changes that may have brought it about.
pub(super) async fn judge(
    inquiry: &mut Inquiry,
    route: RouteTraffic,
    pods: &[RunningPod],
) -> Option<Candidate> {
    let uid = &route.metadata.uid;
    let backends = Vec::from_iter(pods.iter().filter(|p| p.routes.contains(uid)).cloned());
    // Pods that have been replaced say nothing about the present ones.
    let newest_ms = route.slots.iter().map(|slot| slot.age_ms).min()?;
    let last_request = text::ago(newest_ms.saturating_sub(TrafficSlot::LENGTH_MS));
    if backends.iter().map(|p| p.pod.created_at()).min() > Some(last_request) {
        return None;
    }
    if !route.is_shared {
        inquiry.own_traffic.push(route.slots.clone());
    }
    let Some(traffic::Incident {
        mut finding,
        onset,
        mut timing,
    }) = traffic::judge(&route.slots)
    else {
        let count = traffic::connect_failures(&route.slots)?;
        let address = route.unreachable_endpoint?;
        let ip = address.ip().to_string();
        let pod = &backends
            .iter()
            .find(|p| p.pod.status().pod_ip().get() == ip)?
            .pod;
        let finding = Finding::unknown(format!(
            "{count} connections of the gateway have failed in the last minute, the last to the pod {} at {address}; other pods have answered instead",
            pod.metadata.name
        ))
        .with_remedy("Check that pod's log, and the paths between the nodes with `kontiki doctor`.");
        return Some(Candidate::new(route.chain, finding, Rank::Route));
    };
    let mut suspects = regression::suspects(inquiry, &backends, &onset).await;
    let title = format!("the {} {}", route.kind, route.metadata.name);
    if route.is_shared {
        let others = route.other_pods.into_iter().map(|pod| RunningPod {
            pod,
            chain: Vec::new(),
            routes: Vec::new(),
        });
        let others = Vec::from_iter(others);
        let rivals = regression::suspects(inquiry, &others, &onset).await;
        let has_own = changes::may_explain(inquiry, &suspects).await;
        let proven = if timing == Timing::Clear {
            &rivals[..]
        } else {
            &[]
        };
        if !has_own && let Some(reason) = blame_others(inquiry, &others, proven).await {
            let note = format!("{title} has bad requests, probably at another backend: {reason}");
            inquiry.notes.push(note);
            return None;
        }
        if timing == Timing::Clear && changes::may_explain(inquiry, &rivals).await {
            timing = Timing::Faint;
        }
        finding.message = format!(
            "at {title}, which also leads to other pods, {}",
            finding.message
        );
    } else {
        let rules = Suspect::object(
            route.kind,
            &route.metadata,
            &["spec.rules", "spec.defaultBackend"],
        );
        suspects.push(regression::at(&onset, rules));
        if route.chain.last().is_some_and(|link| link.uid != *uid) {
            finding.message = format!("at {title}, {}", finding.message);
        }
    }
    let mut candidate = Candidate::new(route.chain, finding.suspecting(suspects), Rank::Route);
    candidate.onset = Some((onset, timing));
    Some(candidate)
}

/// Turns a doubt into a cause if it alone has begun together with a route's incident: one change,
/// or the load of a node.
pub(super) async fn weigh(
    inquiry: &mut Inquiry,
    found: &mut [Candidate],
    dependencies: &[RunningPod],
) {
    for index in 0..found.len() {
        let Some((onset, timing)) = found[index].onset else {
            continue;
        };
        let further = regression::suspects(inquiry, dependencies, &onset).await;
        let evidence = &mut found[index].finding.evidence;
        evidence.suspects.extend(further);
        evidence.is_tentative = true;
        let is_slow = evidence.symptom == Some(Symptom::Slowness);
        let culprits = changes::find(inquiry, &evidence.suspects).await;
        let window = onset.last_good - LOAD_INTERVAL..=onset.first_bad + LOAD_INTERVAL;
        let crowded = found.iter().position(|c| {
            let evidence = &c.finding.evidence;
            is_slow
                && evidence.is_wait_unmeasured
                && evidence.since.is_some_and(|t| window.contains(&t))
        });
        match (crowded, culprits) {
            (Some(crowded), Err(none)) if none.is_empty() => {
                if timing != Timing::Clear && !has_busy_neighbours(inquiry, &found[crowded]).await {
                    continue;
                }
                let finding = &mut found[crowded].finding;
                finding.verdict = Verdict::Cause;
                finding.evidence.is_wait_unmeasured = false;
                finding.message += ", but its requests have been slow since the node became busy";
            }
            (None, Ok(_)) if timing == Timing::Clear => {
                let finding = &mut found[index].finding;
                finding.verdict = Verdict::Cause;
                finding.evidence.is_tentative = false;
                finding.remedy = "The application's logs may show what it does differently.".into();
            }
            _ => {}
        }
    }
}

async fn has_busy_neighbours(inquiry: &mut Inquiry, candidate: &Candidate) -> bool {
    let Some((pod, _)) = &candidate.shortage else {
        return false;
    };
    let load = node_load(inquiry, pod.node_name(), NEIGHBOURS).await;
    let own = (&*pod.metadata.namespace, &*pod.metadata.name);
    load.is_some_and(|load| neighbours::take_most_cpus(&load, own))
}
