//! Finds the change behind a finding in the history, and puts it first.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_json::Value;
use kontiki_model::apps_v1::Deployment;
use kontiki_reconcile::history::{Change, ChangeVerb, FieldChange, HistoryQuery, UNDO_CLIENT};

use crate::inquiry::{ChainLink, Finding, Inquiry, Outcome, Trouble};
use crate::objects::{Object, created_at};
use crate::suspects::{self, LEAD_TIME, RECENT_TIME, Subject, Suspect};
use crate::{owners, text};

/// So many changes of an object, and recent ones of a namespace, are searched.
const CHANGES_MAX: usize = 200;
/// For so long a change that may have slowed requests down keeps the answer from being "No fault".
const DOUBT_TIME: SignedDuration = SignedDuration::from_mins(15);
const LISTED_MAX: usize = 4;
const FIELDS_NAMED_MAX: usize = 3;
const VALUE_CHARS_MAX: usize = 80;
/// The times in objects have whole seconds.
const SECOND: SignedDuration = SignedDuration::from_secs(1);
/// The ends of paths, with the names of their fields. Only their values are shown.
const FIELD_NAMES: [(&str, &str); 10] = [
    (".limits.cpu", "the CPU limit"),
    (".limits.memory", "the memory limit"),
    (
        ".limits.ephemeral-storage",
        "the limit of ephemeral storage",
    ),
    (".requests.cpu", "the CPU request"),
    (".requests.memory", "the memory request"),
    ("].image", "the image"),
    ("].targetPort", "the targetPort"),
    ("spec.replicas", "the replicas"),
    ("spec.maxReplicas", "maxReplicas"),
    ("spec.schedule", "the schedule"),
];
/// Flags, with what setting them does.
const FLAG_VERBS: [(&str, &str); 3] = [
    ("spec.paused", "paused"),
    ("spec.suspend", "suspended"),
    ("spec.unschedulable", "cordoned"),
];

/// A change that fits a suspect.
#[derive(Clone, Debug)]
pub(crate) struct Culprit {
    /// With only the fields that bear on the finding.
    pub(crate) change: Change,
    /// The number of later changes of its object.
    pub(crate) later_changes: usize,
}

fn removed_from_selector(field: &FieldChange) -> Option<&str> {
    field
        .path
        .strip_prefix("spec.selector.")
        .filter(|_| field.after.is_none())
}

fn field_name(field: &FieldChange) -> String {
    let path = &*field.path;
    let named = FIELD_NAMES.iter().find(|(end, _)| path.ends_with(end));
    match (named, path.split_once('.')) {
        (_, Some(("data" | "binaryData", key))) => format!("the key {key}"),
        (Some((_, name)), _) => (*name).to_owned(),
        _ if let Some(label) = removed_from_selector(field) => format!("{label} from the selector"),
        _ if path.starts_with("spec.selector") => "the selector".to_owned(),
        _ => path
            .rsplit("template.spec.")
            .next()
            .unwrap_or(path)
            .to_owned(),
    }
}

/// What a change has done, as in `lowered the CPU limit of the Deployment web from 1 to 20m`.
fn action(change: &Change) -> String {
    let object = format!("the {} {}", change.kind, change.name);
    let field = match (change.verb, &change.fields[..]) {
        (ChangeVerb::Create, _) => return format!("created {object}"),
        (ChangeVerb::Delete, _) => return format!("deleted {object}"),
        (ChangeVerb::Update, []) => return format!("changed {object}"),
        (ChangeVerb::Update, [field]) => field,
        (ChangeVerb::Update, fields) => {
            let mut names = Vec::from_iter(fields.iter().map(field_name));
            names.dedup();
            if names.len() > FIELDS_NAMED_MAX {
                names.truncate(FIELDS_NAMED_MAX);
                names.push("more".into());
            }
            return format!("changed {} of {object}", names.join(" and "));
        }
    };
    if field.path.ends_with("kubectl.kubernetes.io/restartedAt") {
        return format!("restarted {object}");
    }
    let flag = FLAG_VERBS.iter().find(|(path, _)| *path == field.path);
    if let (Some((_, verb)), Some(Value::Bool(true))) = (flag, &field.after) {
        return format!("{verb} {object}");
    }
    let name = field_name(field);
    // Other values, such as those of variables, may be confidential.
    let is_shown = !name.starts_with("the key ")
        && (FIELD_NAMES.iter().any(|(_, known)| *known == name) || name == "the selector");
    let [before, after] = [&field.before, &field.after].map(|value| {
        let value = value.as_ref()?;
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        Some(text).filter(|text| is_shown && text.len() <= VALUE_CHARS_MAX)
    });
    let amounts = [&field.before, &field.after].map(|v| suspects::quantity(v.as_ref()));
    let verb = match (&field.before, &field.after, amounts) {
        (None, ..) => "set",
        (_, None, _) => "removed",
        (_, _, [Some(before), Some(after)]) if is_shown && after < before => "lowered",
        (_, _, [Some(before), Some(after)]) if is_shown && after > before => "raised",
        _ => "changed",
    };
    let values = match (before, after) {
        (Some(before), Some(after)) => format!(" from {before} to {after}"),
        (_, Some(after)) => format!(" to {after}"),
        _ => String::new(),
    };
    format!("{verb} {name} of {object}{values}")
}

impl Culprit {
    /// The user and the action.
    pub(crate) fn describe(&self) -> String {
        format!("{} {}", self.change.user, action(&self.change))
    }

    /// The command that undoes it, with a warning if that undoes more.
    pub(crate) fn undo(&self) -> String {
        let change = &self.change;
        let mut command = format!(
            "kontiki undo {}/{}",
            change.kind.to_lowercase(),
            change.name
        );
        if !change.namespace.is_empty() {
            command += &format!(" -n {}", change.namespace);
        }
        match self.later_changes {
            0 => format!("`{command}`"),
            later => format!(
                "`{command} --to {}`, which also undoes {}",
                change.time - SignedDuration::from_millis(1),
                text::count(later, "later change")
            ),
        }
    }
}

/// The changes of objects, each read once.
#[derive(Default)]
struct Histories(BTreeMap<[String; 3], Vec<Change>>);

impl Histories {
    /// The newest first; empty if they cannot be read.
    async fn of(&mut self, inquiry: &Inquiry, key: [&str; 3]) -> &[Change] {
        let key = key.map(str::to_owned);
        if !self.0.contains_key(&key) {
            let [kind, namespace, name] = key.clone();
            let query = HistoryQuery {
                kind,
                namespace,
                name,
                limit: Some(CHANGES_MAX),
                ..HistoryQuery::default()
            };
            let page = inquiry.history(query).await.unwrap_or_default();
            self.0.insert(key.clone(), page.changes);
        }
        &self.0[&key]
    }
}

/// The changes up to `until` that fit a suspect. Only the newest change of a field can, as its
/// value is the one in force.
fn fitting(suspect: &Suspect, changes: &[Change], prefix: &str, until: Timestamp) -> Vec<Culprit> {
    let mut found = Vec::new();
    let mut overwritten: Vec<(&str, &str)> = Vec::new();
    let mut replaced: Vec<&str> = Vec::new();
    for (index, change) in changes.iter().enumerate() {
        if change.time > until || replaced.contains(&&*change.name) {
            continue;
        }
        let mut fields = suspect.touched(change, prefix);
        fields.retain(|field| !overwritten.contains(&(&change.name, &field.path)));
        overwritten.extend(fields.iter().map(|field| (&*change.name, &*field.path)));
        if change.verb != ChangeVerb::Update {
            replaced.push(&change.name);
        } else if fields.is_empty() {
            continue;
        }
        let is_in_time = suspect
            .window
            .as_ref()
            .is_none_or(|w| w.contains(&change.time));
        if is_in_time && suspect.is_met_by(change, &fields) {
            let later = changes[..index].iter().filter(|c| c.name == change.name);
            found.push(Culprit {
                later_changes: later.count(),
                change: Change {
                    fields: fields.into_iter().cloned().collect(),
                    ..change.clone()
                },
            });
        }
    }
    found
}

/// When the newest other ReplicaSet was made whose pods are ready. What was changed before works.
async fn proven_until(
    inquiry: &Inquiry,
    pod: &ObjectMeta,
    deployment: &Object,
) -> Option<Timestamp> {
    let selector = deployment.read::<Deployment>().spec().selector().parse();
    let selector = selector.ok()??.to_string();
    let all = inquiry.list::<Object>(known::replicasets(), &pod.namespace, &selector);
    let own = &pod.controller()?.uid;
    let working = all.await.ok()?.into_iter().filter(|set| {
        set.metadata.uid != *own && set.read::<Deployment>().status().ready_replicas().get() > 0
    });
    working.map(|set| created_at(&set.metadata) + SECOND).max()
}

/// The one change that explains a finding; `Err` has the several that may.
pub(crate) async fn find(inquiry: &Inquiry, suspects: &[Suspect]) -> Result<Culprit, Vec<Culprit>> {
    let mut histories = Histories::default();
    let mut certain = Vec::new();
    let mut possible = Vec::new();
    let mut proven = None;
    for suspect in suspects {
        let mut found;
        match &suspect.subject {
            Subject::Object {
                kind,
                namespace,
                name,
            } => {
                let changes = histories.of(inquiry, [kind, namespace, name].map(|s| &**s));
                found = fitting(suspect, changes.await, "", Timestamp::MAX);
            }
            Subject::PodSpec(pod) => {
                // Limits and images can be changed in place.
                let changes = histories.of(inquiry, ["Pod", &pod.namespace, &pod.name]);
                found = fitting(suspect, changes.await, "spec.", Timestamp::MAX);
                if let Some(owner) = owners::of_pod(inquiry, pod).await {
                    let prefix = match owner.kind {
                        "CronJob" => "spec.jobTemplate.spec.template.spec.",
                        _ => "spec.template.spec.",
                    };
                    let key = [owner.kind, &pod.namespace, &owner.object.metadata.name];
                    let changes = histories.of(inquiry, key).await;
                    found.extend(fitting(suspect, changes, prefix, created_at(pod) + SECOND));
                    if owner.kind == "Deployment" && proven.is_none() && !found.is_empty() {
                        proven = proven_until(inquiry, pod, &owner.object).await;
                    }
                }
            }
        }
        match suspect.window {
            None => certain.extend(found),
            Some(_) => possible.extend(found),
        }
    }
    possible.retain(|c: &Culprit| proven.is_none_or(|until| c.change.time >= until));
    possible.sort_by_key(|c| std::cmp::Reverse(c.change.revision));
    possible.dedup_by_key(|c| c.change.revision);
    // Something that has held for long is less likely to be at fault than a change just now.
    let has_held = |c: &Culprit| {
        possible
            .iter()
            .any(|p| p.change.time > c.change.time + RECENT_TIME)
    };
    let certain = certain.into_iter().max_by_key(|c| c.change.revision);
    match certain.filter(|c| !has_held(c)) {
        Some(culprit) => Ok(culprit),
        None if possible.len() == 1 => Ok(possible.remove(0)),
        None => Err(possible),
    }
}

/// Starts the message with the time, and with the change if there is one.
pub(crate) fn introduce(finding: &mut Finding, culprit: Option<&Culprit>) {
    let trouble = finding.evidence.trouble;
    let start = match (culprit, finding.evidence.since.take()) {
        (None, None) => return,
        (None, Some(since)) => format!("{trouble} since {}", text::time(since)),
        (Some(culprit), Some(since)) if since > culprit.change.time + LEAD_TIME => format!(
            "{trouble} since {} or earlier, after {} at {}",
            text::time(since),
            culprit.describe(),
            text::time(culprit.change.time)
        ),
        (Some(culprit), _) => format!(
            "{trouble} since {}, when {}",
            text::time(culprit.change.time),
            culprit.describe()
        ),
    };
    finding.message = format!("{start}: {}", finding.message);
    finding.evidence.revision = culprit.map(|c| c.change.revision);
}

fn offer_undo(finding: &mut Finding, culprit: &Culprit) {
    let is_command = finding.remedy.starts_with('`');
    // The spec of a pod or a Job cannot be written back, and what is stale has to go forward.
    if matches!(&*culprit.change.kind, "Pod" | "Job")
        || finding.evidence.trouble == Trouble::Stale
        || is_command && culprit.later_changes > 0
    {
        return;
    }
    let undo = format!("Undo it with {}.", culprit.undo());
    finding.remedy = match &*finding.remedy {
        "" => undo,
        remedy => format!("{undo} Otherwise: {remedy}"),
    };
}

/// Whether a change is likely to slow requests down although no container waits for anything:
/// they queue at half of the replicas, or reach further pods.
fn shifts_requests(change: &Change) -> bool {
    change.fields.iter().any(|field| {
        let [before, after] = [&field.before, &field.after].map(|v| v.as_ref()?.as_i64());
        let is_halved = before
            .zip(after)
            .is_some_and(|(before, after)| (1..=before / 2).contains(&after));
        field.path == "spec.replicas" && is_halved
            || change.kind == "Service" && removed_from_selector(field).is_some()
    })
}

/// Only the gateway measures latency, so elsewhere such a change leaves a doubt.
async fn doubt_latency(inquiry: &Inquiry) -> Outcome {
    let is_unmeasured =
        |link: &&ChainLink| matches!(&*link.kind, "Service" | "Deployment" | "StatefulSet");
    let Some(subject) = inquiry.chain.first().filter(is_unmeasured) else {
        return Ok(());
    };
    let query = HistoryQuery {
        namespace: subject.namespace.clone(),
        since: Some(Timestamp::now() - DOUBT_TIME),
        limit: Some(CHANGES_MAX),
        ..HistoryQuery::default()
    };
    let changes = inquiry.history(query).await.unwrap_or_default().changes;
    let culprit = changes.iter().enumerate().find_map(|(at, change)| {
        let is_same = |c: &&Change| c.kind == change.kind && c.name == change.name;
        let later = || changes[..at].iter().filter(is_same);
        let is_own = |f: &FieldChange| change.fields.iter().any(|own| own.path == f.path);
        let is_overwritten = later().flat_map(|c| &c.fields).any(is_own);
        let counts = change.client != UNDO_CLIENT && inquiry.is_related(&change.kind, &change.name);
        (counts && shifts_requests(change) && !is_overwritten).then(|| Culprit {
            change: change.clone(),
            later_changes: later().count(),
        })
    });
    let Some(culprit) = culprit else {
        return Ok(());
    };
    let mut finding = Finding::unknown(format!(
        "no container waits for anything, but at {}, {}. That may slow requests down, and only those through the gateway are measured",
        text::time(culprit.change.time),
        culprit.describe()
    ));
    finding.evidence.revision = Some(culprit.change.revision);
    Err(finding.with_remedy(format!(
        "If they have been slow since, undo it with {}.",
        culprit.undo()
    )))
}

/// Names the change behind the finding, and lists other recent ones.
pub(crate) async fn attribute(inquiry: &mut Inquiry, mut outcome: Outcome) -> Outcome {
    inquiry.extend_deadline();
    let mut named = Vec::new();
    if let Err(finding) = &mut outcome {
        match find(inquiry, &finding.evidence.suspects).await {
            Ok(culprit) => {
                introduce(finding, Some(&culprit));
                offer_undo(finding, &culprit);
            }
            Err(possible) => {
                introduce(finding, None);
                for culprit in possible.iter().take(LISTED_MAX) {
                    named.push(culprit.change.revision);
                    inquiry.notes.push(format!(
                        "may be the cause: at {}, {}; undo it with {}",
                        text::time(culprit.change.time),
                        culprit.describe(),
                        culprit.undo()
                    ));
                }
            }
        }
    } else {
        outcome = doubt_latency(inquiry).await;
    }
    named.extend(outcome.as_ref().err().and_then(|f| f.evidence.revision));
    let is_unexplained = outcome.as_ref().is_err_and(|finding| {
        finding.evidence.trouble == Trouble::Broken && finding.evidence.revision.is_none()
    });
    list_recent(inquiry, &named, is_unexplained).await;
    outcome
}

async fn list_recent(inquiry: &mut Inquiry, named: &[u64], is_unexplained: bool) {
    let Some(subject) = inquiry.chain.first() else {
        return;
    };
    let is_namespace = subject.kind == "Namespace";
    let mut query = HistoryQuery {
        namespace: subject.namespace.clone(),
        since: Some(Timestamp::now() - RECENT_TIME),
        limit: Some(CHANGES_MAX),
        ..HistoryQuery::default()
    };
    if is_namespace {
        query.namespace.clone_from(&subject.name);
    } else if subject.namespace.is_empty() {
        query.kind.clone_from(&subject.kind);
        query.name.clone_from(&subject.name);
    }
    let changes = inquiry.history(query).await.unwrap_or_default().changes;
    let is_listed = |change: &&Change| {
        let is_related = is_namespace || inquiry.is_related(&change.kind, &change.name);
        let is_wanted = match change.verb {
            ChangeVerb::Create => false,
            ChangeVerb::Update => is_related,
            // What is gone is in no chain.
            ChangeVerb::Delete => {
                let is_same = |c: &&Change| c.kind == change.kind && c.name == change.name;
                let newest = changes.iter().find(is_same).map(|c| c.revision);
                let is_direct = change.kind != "Pod" && change.cause.is_none();
                is_unexplained && is_direct && newest == Some(change.revision)
            }
        };
        is_wanted && !named.contains(&change.revision)
    };
    let notes = changes.iter().filter(is_listed).take(LISTED_MAX).map(|c| {
        format!(
            "recent change: at {}, {} {}",
            text::time(c.time),
            c.user,
            action(c)
        )
    });
    let notes = Vec::from_iter(notes);
    inquiry.notes.extend(notes);
}
