//! Limits that a pod has from a LimitRange, and not from its template.

use kontiki_api::Quantity;
use kontiki_model::core_v1::{LimitRange, LimitType};

use crate::inquiry::{self, Finding, Inquiry};
use crate::objects::{Object, Pod};
use crate::suspects::{Edit, Suspect};

/// Lists the defaults that a pod was given, as in `…: cpu, memory limit for container web; …`.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// The amount of a limit, if it is a default.
fn default_amount(pod: &Pod, container: &str, resource: &str) -> Option<Quantity> {
    let (_, notes) = pod.metadata.annotations.get(ANNOTATION)?.split_once(": ")?;
    let is_listed = notes.split("; ").any(|note| {
        note.split_once(" limit for ").is_some_and(|(names, of)| {
            of.rsplit(' ').next() == Some(container) && names.split(", ").any(|n| n == resource)
        })
    });
    let container = pod.containers().find(|c| c.name().get() == container)?;
    let amount = container.resources().limits().entry(resource).opt();
    amount.filter(|_| is_listed)
}

/// Adds the LimitRange to a finding about one of its defaults.
pub(crate) async fn add_origin(inquiry: &Inquiry, finding: &mut Finding) {
    let Some((pod, container, resource)) = finding.evidence.limit.take() else {
        return;
    };
    let Some(amount) = default_amount(&pod, &container, resource) else {
        return;
    };
    let ranges = inquiry::resource("", "limitranges");
    let ranges = inquiry.list::<Object>(ranges, &pod.metadata.namespace, "");
    let ranges = ranges.await.unwrap_or_default();
    let origin = ranges.iter().find_map(|range| {
        let items = range.read::<LimitRange>().spec().limits().iter();
        let items = items.filter(|item| item.type_().is(LimitType::Container));
        let mut defaults = items.map(|item| item.default().entry(resource));
        let default = defaults.find(|default| default.opt() == Some(amount))?;
        Some((&range.metadata, default.json()?.as_str()?))
    });
    let Some((range, text)) = origin else {
        finding.message += ". The pod has got that limit from a LimitRange when it was created";
        finding.remedy = "Give the container a limit of its own. If the LimitRange was raised or removed since, restart the pods instead.".into();
        return;
    };
    finding.message += &format!(
        ". That limit is the default of the LimitRange {}",
        range.name
    );
    finding.remedy = format!(
        "Give the container a higher limit of its own, or raise the default with `kubectl edit limitrange {}` and restart the pods.",
        inquiry::arguments(range)
    );
    let suspect = Suspect::object("LimitRange", range, &["spec.limits"]);
    finding
        .evidence
        .suspects
        .push(suspect.with(Edit::Set(text.to_owned())));
}
