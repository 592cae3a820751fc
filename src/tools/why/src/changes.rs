//! Finds the change behind a finding in the history, and puts it first.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_json::Value;
use kontiki_model::apps_v1::Deployment;
use kontiki_reconcile::history::{Change, ChangeVerb, FieldChange, HistoryQuery, UNDO_CLIENT};

use crate::inquiry::{Finding, Inquiry, Outcome, Trouble};
use crate::objects::{Object, created_at};
use crate::suspects::{self, Edit, LEAD_TIME, RECENT_TIME, Subject, Suspect};
use crate::{commands, limit_ranges, owners, text};

/// So many changes of an object, and recent ones of a namespace, are searched.
const CHANGES_MAX: usize = 200;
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

pub(crate) fn removed_from_selector(field: &FieldChange) -> Option<&str> {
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

/// Other values, such as those of variables, may be confidential.
fn is_shown(field: &FieldChange) -> bool {
    let name = field_name(field);
    FIELD_NAMES.iter().any(|(_, known)| *known == name) || name == "the selector"
}

/// As in ` from 1 to 20m`; empty if they are not shown.
fn values(field: &FieldChange) -> String {
    let [before, after] = [&field.before, &field.after].map(|value| {
        let value = value.as_ref()?;
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        Some(text).filter(|text| is_shown(field) && text.len() <= VALUE_CHARS_MAX)
    });
    match (before, after) {
        (Some(before), Some(after)) => format!(" from {before} to {after}"),
        (_, Some(after)) => format!(" to {after}"),
        _ => String::new(),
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
            let with_values = |field: &FieldChange| match values(field).trim_start() {
                "" => field_name(field),
                values => format!("{} ({values})", field_name(field)),
            };
            let mut names = Vec::from_iter(fields.iter().map(with_values));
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
    let is_shown = is_shown(field);
    let amounts = [&field.before, &field.after].map(|v| suspects::quantity(v.as_ref()));
    let verb = match (&field.before, &field.after, amounts) {
        (None, ..) => "set",
        (_, None, _) => "removed",
        (_, _, [Some(before), Some(after)]) if is_shown && after < before => "lowered",
        (_, _, [Some(before), Some(after)]) if is_shown && after > before => "raised",
        _ => "changed",
    };
    format!("{verb} {name} of {object}{}", values(field))
}

/// Whether a change has given its fields the values that an earlier one has replaced.
fn takes_back(change: &Change, earlier: &Change) -> bool {
    let is_inverse = |field: &FieldChange| {
        earlier
            .fields
            .iter()
            .any(|f| f.path == field.path && f.before == field.after && f.before != f.after)
    };
    is_same_object(change, earlier)
        && !change.fields.is_empty()
        && change.fields.iter().all(is_inverse)
}

fn is_same_object(a: &Change, b: &Change) -> bool {
    a.kind == b.kind && a.name == b.name
}

impl Culprit {
    /// The user and the action.
    pub(crate) fn describe(&self) -> String {
        let Change {
            user,
            kind,
            name,
            verb,
            ..
        } = &self.change;
        match (verb, &**kind) {
            (ChangeVerb::Delete, "ConfigMap" | "Secret") if self.later_changes > 0 => {
                format!("{user} deleted the {kind} {name}, which was then created again")
            }
            _ => format!("{user} {}", action(&self.change)),
        }
    }

    /// The command that undoes it, with a warning if that undoes more.
    pub(crate) fn undo(&self) -> String {
        let to = (self.later_changes > 0).then(|| commands::time_before(&self.change));
        let command = commands::undo_command(&commands::object_arguments(&self.change), to);
        match self.later_changes {
            0 => format!("`{command}`"),
            later => format!(
                "`{command}`, which also undoes {}",
                text::count(later, "later change")
            ),
        }
    }
}

/// The changes of the object with a kind, a namespace and a name, the newest first; empty if they
/// cannot be read.
pub(crate) async fn read(inquiry: &Inquiry, key: [&str; 3]) -> Vec<Change> {
    let [kind, namespace, name] = key.map(str::to_owned);
    let query = HistoryQuery {
        kind,
        namespace,
        name,
        limit: Some(CHANGES_MAX),
        ..HistoryQuery::default()
    };
    inquiry.history(query).await.unwrap_or_default().changes
}

/// Fills [`Inquiry::recent_changes`].
pub(crate) async fn read_recent(inquiry: &mut Inquiry) {
    inquiry.extend_deadline();
    let Some(subject) = inquiry.chain.first() else {
        return;
    };
    let mut query = HistoryQuery {
        namespace: inquiry.subject_namespace().to_owned(),
        since: Some(Timestamp::now() - RECENT_TIME),
        limit: Some(CHANGES_MAX),
        ..HistoryQuery::default()
    };
    if query.namespace.is_empty() {
        query.kind.clone_from(&subject.kind);
        query.name.clone_from(&subject.name);
    }
    inquiry.recent_changes = inquiry.history(query).await.unwrap_or_default().changes;
}

/// The recent changes of wanted fields that have not been set again, the newest first. An undo
/// restores what has worked, and is left out.
pub(crate) fn in_force(
    inquiry: &Inquiry,
    is_wanted: fn(&str, &FieldChange) -> bool,
) -> Vec<Culprit> {
    let changes = &inquiry.recent_changes;
    let culprit = |(at, change): (usize, &Change)| {
        let later = || changes[..at].iter().filter(|c| is_same_object(c, change));
        let is_in_force = |own: &&FieldChange| {
            let mut fields = later().flat_map(|c| &c.fields);
            is_wanted(&change.kind, own) && !fields.any(|f| f.path == own.path)
        };
        let fields = Vec::from_iter(change.fields.iter().filter(is_in_force).cloned());
        (!fields.is_empty() && change.client != UNDO_CLIENT).then(|| Culprit {
            change: Change {
                fields,
                ..change.clone()
            },
            later_changes: later().count(),
        })
    };
    changes.iter().enumerate().filter_map(culprit).collect()
}

/// The changes of objects, each read once.
#[derive(Default)]
struct Histories(BTreeMap<[String; 3], Vec<Change>>);

impl Histories {
    async fn of(&mut self, inquiry: &Inquiry, key: [&str; 3]) -> &[Change] {
        let owned = key.map(str::to_owned);
        if !self.0.contains_key(&owned) {
            self.0.insert(owned.clone(), read(inquiry, key).await);
        }
        &self.0[&owned]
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
        let later = changes[..index].iter().filter(|c| c.name == change.name);
        if let (Edit::Rewritten, ChangeVerb::Create) = (&suspect.edit, change.verb) {
            let deletion = changes
                .get(index + 1)
                .filter(|c| c.verb == ChangeVerb::Delete);
            found.extend(deletion.filter(|_| is_in_time).map(|deletion| Culprit {
                later_changes: later.count() + 1,
                change: deletion.clone(),
            }));
        } else if is_in_time && suspect.is_met_by(change, &fields) {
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

/// Whether any change fits.
pub(crate) async fn may_explain(inquiry: &Inquiry, suspects: &[Suspect]) -> bool {
    !find(inquiry, suspects)
        .await
        .is_err_and(|all| all.is_empty())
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
    let restart = match &*culprit.change.kind {
        "LimitRange" => ", and restart the pods",
        "ConfigMap" | "Secret" if finding.evidence.symptom.is_some() => {
            ", and restart the pods that read it at their start"
        }
        _ => "",
    };
    let undo = format!("Undo it with {}{restart}.", culprit.undo());
    finding.remedy = match &*finding.remedy {
        "" => undo,
        remedy => format!("{undo} Otherwise: {remedy}"),
    };
}

/// Names the change behind the finding, and lists other recent ones.
pub(crate) async fn attribute(inquiry: &mut Inquiry, mut outcome: Outcome) -> Outcome {
    inquiry.extend_deadline();
    let mut named = Vec::new();
    if let Err(finding) = &mut outcome {
        limit_ranges::add_origin(inquiry, finding).await;
        let found = find(inquiry, &finding.evidence.suspects).await;
        let is_tentative = finding.evidence.is_tentative;
        match found.and_then(|one| {
            if is_tentative {
                Err(vec![one])
            } else {
                Ok(one)
            }
        }) {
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
                        text::exact_time(culprit.change.time),
                        culprit.describe(),
                        culprit.undo()
                    ));
                }
            }
        }
    }
    named.extend(outcome.as_ref().err().and_then(|f| f.evidence.revision));
    let is_unexplained = outcome.as_ref().is_err_and(|finding| {
        finding.evidence.trouble == Trouble::Broken && finding.evidence.revision.is_none()
    });
    list_recent(inquiry, &named, is_unexplained);
    outcome
}

fn list_recent(inquiry: &mut Inquiry, named: &[u64], is_unexplained: bool) {
    let is_namespace = inquiry.subject_kind() == "Namespace";
    let changes = &inquiry.recent_changes;
    let is_listed = |change: &&Change| {
        let is_related = is_namespace || inquiry.is_related(&change.kind, &change.name);
        let is_wanted = match change.verb {
            ChangeVerb::Create => false,
            ChangeVerb::Update => is_related,
            // What is gone is in no chain.
            ChangeVerb::Delete => {
                let newest = changes.iter().find(|c| is_same_object(c, change));
                let newest = newest.map(|c| c.revision);
                let is_direct = change.kind != "Pod" && change.cause.is_none();
                is_unexplained && is_direct && newest == Some(change.revision)
            }
        };
        is_wanted && !named.contains(&change.revision)
    };
    let notes = changes.iter().filter(is_listed).take(LISTED_MAX).map(|c| {
        let earlier = changes
            .iter()
            .find(|e| e.revision < c.revision && takes_back(c, e));
        let remark = earlier.map_or_default(|earlier| {
            format!(
                ", which takes back the change at {}",
                text::exact_time(earlier.time)
            )
        });
        let time = text::exact_time(c.time);
        format!("recent change: at {time}, {} {}{remark}", c.user, action(c))
    });
    let notes = Vec::from_iter(notes);
    inquiry.notes.extend(notes);
}
