//! Recent changes that slow requests down although no container waits for anything: requests queue
//! at fewer replicas, or reach further pods.

use jiff::{SignedDuration, Timestamp};
use kontiki_reconcile::history::FieldChange;

use super::traffic::{self, Effect};
use crate::changes::{self, Culprit};
use crate::inquiry::{Finding, Inquiry, Outcome, Symptom, Verdict};
use crate::text;

/// For so long such a change keeps the answer from being "No fault", unless its effect is measured.
const DOUBT_TIME: SignedDuration = SignedDuration::from_mins(15);

fn shifts_requests(kind: &str, field: &FieldChange) -> bool {
    let [before, after] = [&field.before, &field.after].map(|v| v.as_ref()?.as_i64());
    let is_halved = before
        .zip(after)
        .is_some_and(|(before, after)| (1..=before / 2).contains(&after));
    matches!(&*field.path, "spec.replicas" | "spec.maxReplicas") && is_halved
        || kind == "Service" && changes::removed_from_selector(field).is_some()
}

/// Whether the outcome leaves room for this change.
async fn is_open(inquiry: &Inquiry, outcome: &Outcome, shift: &Culprit) -> bool {
    let Err(finding) = outcome else {
        return true;
    };
    if finding.verdict != Verdict::Unknown || finding.evidence.symptom != Some(Symptom::Slowness) {
        return false;
    }
    let found = changes::find(inquiry, &finding.evidence.suspects).await;
    let found = found.map_or_else(|several| several, |one| vec![one]);
    (found.iter()).all(|other| other.change.revision == shift.change.revision)
}

pub(crate) async fn explain(inquiry: &mut Inquiry, outcome: Outcome) -> Outcome {
    let shifts = changes::in_force(inquiry, shifts_requests).into_iter();
    let mut shifts = shifts.filter(|c| inquiry.is_related(&c.change.kind, &c.change.name));
    let Some(shift) = shifts.next() else {
        return outcome;
    };
    if !is_open(inquiry, &outcome, &shift).await {
        return outcome;
    }
    let effects = inquiry.own_traffic.iter();
    let effects = Vec::from_iter(effects.map(|slots| traffic::effect(slots, shift.change.time)));
    for effect in &effects {
        if let Effect::Slower(message) = effect {
            let remedy = format!("Undo it with {}.", shift.undo());
            let mut finding = Finding::cause(message, remedy).slow();
            changes::introduce(&mut finding, Some(&shift));
            return Err(finding);
        }
    }
    outcome?;
    let is_measured = !effects.is_empty() && effects.iter().all(|e| *e == Effect::None);
    let has_requests = matches!(
        inquiry.subject_kind(),
        "Service" | "Deployment" | "StatefulSet" | "Ingress" | "HTTPRoute"
    );
    if is_measured || !has_requests || shift.change.time < Timestamp::now() - DOUBT_TIME {
        return Ok(());
    }
    let mut finding = Finding::unknown(format!(
        "no container waits for anything, but at {}, {}. That may slow requests down, and the gateway has not measured enough of them to tell",
        text::time(shift.change.time),
        shift.describe()
    ));
    finding.evidence.revision = Some(shift.change.revision);
    Err(finding.with_remedy(format!(
        "If they have been slow since, undo it with {}.",
        shift.undo()
    )))
}
