//! Pods that are ready now, and whose probes fail again and again.

use jiff::{SignedDuration, Timestamp};
use kontiki_kubelet::load::PodLoad;

use crate::inquiry::{Finding, Inquiry, Outcome};
use crate::objects::Pod;
use crate::suspects::Suspect;
use crate::text;

const RECENT_MS: u64 = 5 * 60_000;
/// A pod that stops being ready once may have had a reason.
const LOSSES_MIN: usize = 2;
const FAILURES_MIN: i64 = 3;
const FAILURE_RECENT: SignedDuration = SignedDuration::from_mins(2);
const REMEDY: &str = "If the application is only slow at times, raise the probe's timeoutSeconds or failureThreshold. Otherwise the container's log may say why it fails.";

pub(crate) async fn explain(inquiry: &mut Inquiry, pod: &Pod, load: &PodLoad) -> Outcome {
    if !pod.is_ready() || !pod.containers().any(|c| c.readiness_probe().is_set()) {
        return Ok(());
    }
    // The restart of one container makes the pod unready for the others.
    let losses = load.containers.iter().map(|c| {
        let ages = c.readiness_loss_ages_ms.iter().copied();
        Vec::from_iter(ages.filter(|age_ms| *age_ms < 2 * RECENT_MS))
    });
    let losses = losses.min_by_key(Vec::len).unwrap_or_default();
    let name = &pod.metadata.name;
    let events = inquiry
        .events(&pod.metadata.namespace, &pod.metadata.uid)
        .await;
    let mut events = events.unwrap_or_default().into_iter();
    // Decides by text: only the message of an Event names the probe.
    let failure = events.find(|e| e.reason == "Unhealthy" && e.message.starts_with("Readiness"));
    let reason = failure
        .as_ref()
        .map_or_default(|e| format!(": {}", e.message.trim()));
    match losses[..] {
        [newest, .., oldest] if losses.len() >= LOSSES_MIN && newest < RECENT_MS => {
            let message = format!(
                "the pod {name} is ready now, but its readiness flaps, and it has left its Services {} times{reason}",
                losses.len()
            );
            let finding = match failure {
                Some(_) => Finding::cause(message, REMEDY),
                None => Finding::unknown(message),
            };
            let probes = pod.containers().map(|c| {
                Suspect::container(pod, c.name().get(), &["readinessProbe"]).if_before(pod)
            });
            Err(finding.since(text::ago(oldest)).suspecting(probes))
        }
        [newest, ..] if newest < RECENT_MS => Err(Finding::unknown(format!(
            "the pod {name} is ready now, but was not {} ago{reason}",
            text::milliseconds(newest)
        ))
        .with_remedy(REMEDY)),
        // Failures before the pod became ready belong to its start.
        _ => match failure.filter(|e| {
            e.count >= FAILURES_MIN
                && Some(e.time) > pod.readiness_changed_at()
                && Timestamp::now().duration_since(e.time) < FAILURE_RECENT
        }) {
            Some(_) => Err(Finding::unknown(format!(
                "the pod {name} is ready, but a probe fails now and then{reason}"
            ))
            .with_remedy(REMEDY)),
            None => Ok(()),
        },
    }
}
