//! A later version of a Deployment, a ConfigMap or a Secret that stands beside the one in use.
//!
//! Versions are told by the conventions of names and labels, as in `web-v2` and `color=green`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use jiff::SignedDuration;
use kontiki_api::catalogue::known;
use kontiki_model::apps_v1::Deployment;
use kontiki_model::core_v1::ConfigMap;
use kontiki_reconcile::history::ChangeVerb;
use kontiki_reconcile::views::ServiceView;

use super::exposure::{Exposure, selects};
use super::stale::{self, Configurations};
use crate::inquiry::{self, Finding, Inquiry};
use crate::objects::{Object, Pod, created_at, labels_text};
use crate::suspects::Suspect;
use crate::{changes, configuration};

/// The ends of the keys of labels whose values are versions.
const VERSION_LABELS: [&str; 4] = ["version", "color", "colour", "slot"];
const EARLIER_WORDS: [&str; 3] = ["old", "legacy", "previous"];
const LATER_WORDS: [&str; 2] = ["new", "next"];
/// These take turns.
const COLOURS: [&str; 2] = ["blue", "green"];
/// The objects of one manifest are created within this time.
const APPLY_TIME: SignedDuration = SignedDuration::from_secs(2);
/// Pairs are searched among so many Deployments.
const DEPLOYMENTS_MAX: usize = 200;

fn numbers(version: &str) -> Option<Vec<u64>> {
    let parts = version.trim_start_matches('v').split(['.', '-']);
    parts.map(|part| part.parse().ok()).collect()
}

/// A name without its version, and that version, which may be empty.
fn split(name: &str) -> (&str, &str) {
    let is_version = |end: &str| {
        end.starts_with('v') && numbers(end).is_some()
            || [&EARLIER_WORDS[..], &LATER_WORDS, &COLOURS]
                .concat()
                .contains(&end)
    };
    let mut splits = name
        .match_indices('-')
        .map(|(at, _)| (&name[..at], &name[at + 1..]));
    splits
        .find(|(_, end)| is_version(end))
        .unwrap_or((name, ""))
}

/// `None` if the versions do not say which is the later.
fn compare(a: &str, b: &str) -> Option<Ordering> {
    let rank = |v| i8::from(LATER_WORDS.contains(&v)) - i8::from(EARLIER_WORDS.contains(&v));
    let number = |v: &str| numbers(if v.is_empty() { "1" } else { v });
    let by_number = number(a).zip(number(b)).map(|(a, b)| a.cmp(&b));
    let order = by_number.unwrap_or_else(|| rank(a).cmp(&rank(b)));
    Some(order).filter(|order| order.is_ne())
}

/// A Deployment with ready pods.
struct Release {
    object: Object,
    labels: BTreeMap<String, String>,
}

impl Release {
    fn name(&self) -> &str {
        &self.object.metadata.name
    }

    /// The versions of both, if they are the same application.
    fn versions<'a>(&'a self, other: &'a Release) -> Option<(&'a str, &'a str)> {
        let (own, others) = (split(self.name()), split(other.name()));
        let is_canary = |r: &Release| r.labels.values().any(|value| value == "canary");
        if is_canary(self) || is_canary(other) || self.name().contains("canary") {
            return None;
        }
        let differs = |(key, value): &(&String, &String)| other.labels.get(*key) != Some(value);
        let by_label = match Vec::from_iter(self.labels.iter().filter(differs))[..] {
            [(key, value)] if VERSION_LABELS.iter().any(|end| key.ends_with(end)) => {
                other.labels.get(key).map(|others| (&**value, &**others))
            }
            _ => None,
        };
        let by_label =
            by_label.filter(|_| self.labels.len() > 1 && !other.name().contains("canary"));
        by_label.or((own.0 == others.0 && own.1 != others.1).then_some((own.1, others.1)))
    }

    /// `Some` if `later` may be a later version, with whether that is certain.
    fn precedes(&self, later: &Release) -> Option<bool> {
        let versions = self.versions(later)?;
        let lead =
            created_at(&later.object.metadata).duration_since(created_at(&self.object.metadata));
        match compare(versions.0, versions.1) {
            Some(order) => order.is_lt().then_some(true),
            None if lead.abs() > APPLY_TIME => lead.is_positive().then_some(true),
            None => (versions == (COLOURS[0], COLOURS[1])).then_some(false),
        }
    }
}

/// For a Service that selects the earlier version.
async fn judge(
    inquiry: &Inquiry,
    exposure: &Exposure,
    service: &ServiceView,
    (earlier, later): (&Release, &Release),
) -> Option<Finding> {
    let is_certain = earlier.precedes(later)?;
    let (name, selector) = (&service.metadata.name, labels_text(&service.spec.selector));
    let (old, new) = (earlier.name(), later.name());
    let selector_change =
        [Suspect::object("Service", &service.metadata, &["spec.selector"]).if_recent()];
    let others = Vec::from_iter(
        exposure
            .services
            .iter()
            .filter(|s| selects(s, &later.labels)),
    );
    let has_route = others.iter().any(|s| exposure.route_to(s).is_some());
    let switch = format!(
        "If {new} is meant to serve, give the Service its labels ({}) with `kubectl edit service {}`.",
        labels_text(&later.labels),
        inquiry::arguments(&service.metadata)
    );
    let (finding, is_certain) = if selects(service, &later.labels) {
        let message = format!(
            "the selector {selector} of the Service {name} sends requests both to the Deployment {new} and to the earlier {old}"
        );
        let remedy =
            format!("Unless both are meant to serve, scale {old} to 0 or narrow the selector.");
        let was_changed = changes::find(inquiry, &selector_change).await.is_ok();
        (
            Finding::cause(message, remedy).suspecting(selector_change),
            was_changed,
        )
    } else if let Some((route, other)) = exposure.route_to(service).zip(others.first())
        && !has_route
    {
        let (kind, other) = (route.kind, &other.metadata.name);
        let message = format!(
            "the {kind} {} leads to the Service {name} with the Deployment {old}, and no route to the Service {other} with the later {new}",
            route.metadata.name
        );
        let remedy = format!("If {new} is meant to serve, make {other} the backend of the {kind}.");
        let backends = Suspect::object(
            kind,
            &route.metadata,
            &["spec.rules", "spec.defaultBackend"],
        );
        (
            Finding::cause(message, remedy).suspecting([backends.if_recent()]),
            is_certain,
        )
    } else if others.is_empty() || split(name).1.is_empty() {
        let message = format!(
            "the Service {name} selects {selector}, and so the Deployment {old}; the later {new} is ready, and gets none of its requests"
        );
        // A version with a Service of its own may be meant to run beside the other.
        (
            Finding::cause(message, switch).suspecting(selector_change),
            is_certain && others.is_empty(),
        )
    } else {
        return None;
    };
    Some(finding.stale().doubted_unless(is_certain))
}

/// The Services and routes that lead to an earlier version of a Deployment of the inquiry.
pub(super) async fn of_deployments(
    inquiry: &Inquiry,
    namespace: &str,
    exposure: &Exposure,
) -> Vec<Finding> {
    let deployments = inquiry::resource("apps", "deployments");
    let all = inquiry.list::<Object>(deployments, namespace, "").await;
    let release = |object: Object| {
        let deployment = object.read::<Deployment>();
        let labels = deployment.spec().template().metadata().labels().iter();
        let labels = labels.map(|(key, value)| (key.to_owned(), value.get().to_owned()));
        let labels = labels.collect();
        let is_ready = deployment.status().ready_replicas().get() > 0;
        is_ready.then_some(Release { object, labels })
    };
    let all = all.unwrap_or_default().into_iter().filter_map(release);
    let all = Vec::from_iter(all.take(DEPLOYMENTS_MAX));
    let is_related = |release: &Release| inquiry.is_related("Deployment", release.name());
    let mut found = Vec::new();
    for (earlier, later) in all
        .iter()
        .flat_map(|a| all.iter().map(move |b| (a, b)))
        .collect::<Vec<_>>()
    {
        if !(is_related(earlier) || is_related(later)) || earlier.precedes(later).is_none() {
            continue;
        }
        for service in &exposure.services {
            // Other Services of the same pods are not what was asked about.
            let is_asked = !matches!(inquiry.subject_kind(), "Service" | "Ingress" | "HTTPRoute")
                || inquiry.is_related("Service", &service.metadata.name);
            if is_asked && selects(service, &earlier.labels) {
                found.extend(judge(inquiry, exposure, service, (earlier, later)).await);
            }
        }
    }
    found
}

/// A recent ConfigMap or Secret that is a later version of one which this pod reads, with the same
/// keys, and which no pod reads.
pub(super) async fn of_configuration(
    inquiry: &Inquiry,
    pod: &Pod,
    objects: &Configurations,
) -> Option<Finding> {
    let references = |pod: &Pod| {
        Vec::from_iter(
            pod.containers()
                .flat_map(|c| configuration::references(pod, c)),
        )
    };
    let namespace = &pod.metadata.namespace;
    for reference in references(pod) {
        let (resource, (stem, version)) = (reference.kind.resource(), split(&reference.name));
        let creation = inquiry.recent_changes.iter().find(|c| {
            let (other_stem, other) = split(&c.name);
            (c.verb, &*c.kind, other_stem) == (ChangeVerb::Create, resource.kind, stem)
                && compare(version, other) == Some(Ordering::Less)
        });
        let Some((creation, used)) = creation.zip(objects.get(pod, &reference)) else {
            continue;
        };
        let Ok(Some(later)) = inquiry
            .get::<Object>(resource, namespace, &creation.name)
            .await
        else {
            continue;
        };
        let (old, new) = (stale::values(used.read()), stale::values(later.read()));
        if old == new || !old.keys().all(|key| new.contains_key(key)) {
            continue;
        }
        let pods: Vec<Pod> = inquiry.list(known::pods(), namespace, "").await.ok()?;
        let mut all = pods.iter().flat_map(references);
        if all.any(|r| r.kind == reference.kind && r.name == creation.name) {
            continue;
        }
        // Only a copy can replace an immutable object.
        let is_immutable = used.read::<ConfigMap>().immutable().get();
        let message = format!(
            "the pod {} still reads the {}{} {}, and no pod reads {}, which {} has created with other values",
            pod.metadata.name,
            if is_immutable { "immutable " } else { "" },
            resource.kind,
            reference.name,
            creation.name,
            creation.user
        );
        let remedy = format!(
            "If {} is meant to be used, name it in the pod's template.",
            creation.name
        );
        return Some(
            Finding::cause(message, remedy)
                .stale()
                .doubted_unless(is_immutable),
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_ordered_only_by_versions() {
        for (a, b, want) in [
            ("web-v9", "web-v10", true),
            ("web-v1-2", "web-v1-10", true),
            ("web", "web-v2", true),
            ("web-old", "web", true),
            ("web", "web-new", true),
            ("web", "web-v1", false),
            ("web-blue", "web-green", false),
            ("shard-1", "shard-2", false),
            ("web-v1", "api-v2", false),
            ("web", "web-viewer", false),
        ] {
            let (a, b) = (split(a), split(b));
            let is_earlier = a.0 == b.0 && compare(a.1, b.1) == Some(Ordering::Less);
            assert_eq!(is_earlier, want, "{a:?} {b:?}");
        }
    }
}
