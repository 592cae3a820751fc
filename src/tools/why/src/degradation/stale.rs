//! Containers that have started before a change of a key which they read only at their start.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use kontiki_json::{Map, Value};
use kontiki_model::Field;
use kontiki_model::apps_v1::StatefulSet;
use kontiki_model::core_v1::{ConfigMap, Container};
use kontiki_reconcile::history::{
    Change, ChangeVerb, FieldChange, HIDDEN, HistoryPage, HistoryQuery,
};

use crate::changes::{self, Culprit};
use crate::configuration::{self, ConfigAccess, ConfigKind, ConfigReference};
use crate::inquiry::{self, Finding, Inquiry};
use crate::objects::{Object, Pod, created_at};
use crate::{owners, text};

const OBJECTS_MAX: usize = 64;
const CHANGES_MAX: usize = 100;
/// The start of a container has whole seconds.
const START_PRECISION: SignedDuration = SignedDuration::from_secs(1);
const UNCHECKED: &str = "whether the pods have the present values of their Secrets and ConfigMaps";

type ConfigKey = (ConfigKind, String, String);

/// The Secrets and ConfigMaps of some pods that could be read; `None` for one that does not exist.
#[derive(Default)]
pub(crate) struct Configurations(BTreeMap<ConfigKey, Option<Object>>);

fn key_of(pod: &Pod, reference: &ConfigReference) -> ConfigKey {
    (
        reference.kind,
        pod.metadata.namespace.clone(),
        reference.name.clone(),
    )
}

/// The values of a ConfigMap, or of a Secret in base64.
pub(crate) fn values(object: Field<'_, ConfigMap>) -> BTreeMap<&str, &str> {
    let text = object.data().iter().map(|(key, value)| (key, value.json()));
    let binary = object
        .binary_data()
        .iter()
        .map(|(key, value)| (key, value.json()));
    let all = text.chain(binary);
    all.filter_map(|(key, value)| Some((key, value?.as_str()?)))
        .collect()
}

impl Configurations {
    /// Reads what these pods refer to, except for Secrets in volumes.
    pub(crate) async fn read(&mut self, inquiry: &mut Inquiry, pods: &[&Pod]) {
        let mut wanted = BTreeMap::new();
        for pod in pods {
            for reference in pod
                .containers()
                .flat_map(|c| configuration::references(pod, c))
            {
                let is_read_once = reference.access != ConfigAccess::Volume;
                if is_read_once || reference.kind == ConfigKind::ConfigMap {
                    *wanted.entry(key_of(pod, &reference)).or_default() |= is_read_once;
                }
            }
        }
        wanted.retain(|key, _| !self.0.contains_key(key));
        for (key, is_read_once) in wanted {
            let (kind, namespace, name) = &key;
            let object = match self.0.len() < OBJECTS_MAX {
                true => inquiry.get(kind.resource(), namespace, name).await,
                false => Err(Finding::unknown(format!(
                    "there are more than {OBJECTS_MAX}"
                ))),
            };
            match object {
                Ok(object) => drop(self.0.insert(key, object)),
                Err(error) if is_read_once => inquiry.note_unchecked(UNCHECKED, &error.message),
                Err(_) => {}
            }
        }
    }

    pub(crate) fn get(&self, pod: &Pod, reference: &ConfigReference) -> Option<&Object> {
        self.0.get(&key_of(pod, reference))?.as_ref()
    }
}

/// A reference of a running container.
struct Reader<'a> {
    /// The index of the pod.
    index: usize,
    container: &'a str,
    started_at: Timestamp,
    reference: ConfigReference,
    /// The variables that `env` or a later `envFrom` sets.
    overridden: BTreeSet<String>,
}

impl Reader<'_> {
    fn reads(&self, key: &str) -> bool {
        match (&self.reference.key, &self.reference.access) {
            (Some(own), _) => own == key,
            (None, ConfigAccess::AllVariables(prefix)) => {
                !self.overridden.contains(&format!("{prefix}{key}"))
            }
            (None, _) => true,
        }
    }

    fn how(&self) -> String {
        let container = self.container;
        match &self.reference.access {
            ConfigAccess::Variable(name) => {
                format!("the variable {name} of the container {container}")
            }
            ConfigAccess::SubPath(path) => {
                format!("the subPath mount {path} of the container {container}")
            }
            ConfigAccess::ReadAtStart(path) => {
                format!("the command of the container {container}, from {path}")
            }
            _ => format!("envFrom of the container {container}"),
        }
    }
}

fn readers_of<'a>(
    (index, pod): (usize, &'a Pod),
    container: Field<'a, Container>,
    objects: &Configurations,
) -> Vec<Reader<'a>> {
    let name = container.name().get();
    let status = pod
        .status()
        .lasting_containers()
        .find(|s| s.name().get() == name);
    let state = status.map(|status| status.state());
    let started_at = state.and_then(
        |state| match configuration::prepares_files(pod, container) {
            true => state.terminated().started_at().timestamp(),
            false => state.running().started_at().timestamp(),
        },
    );
    let Some(started_at) = started_at else {
        return Vec::new();
    };
    let mut overridden =
        BTreeSet::from_iter(container.env().iter().map(|v| v.name().get().to_owned()));
    let mut readers = Vec::new();
    for reference in configuration::references(pod, container).into_iter().rev() {
        let mut reader = Reader {
            index,
            container: name,
            started_at: started_at + START_PRECISION,
            overridden: BTreeSet::new(),
            reference,
        };
        if let ConfigAccess::AllVariables(prefix) = &reader.reference.access {
            reader.overridden = overridden.clone();
            let keys = objects
                .get(pod, &reader.reference)
                .map_or_default(|o| values(o.read()));
            overridden.extend(keys.into_keys().map(|key| format!("{prefix}{key}")));
        }
        if reader.reference.access != ConfigAccess::Volume {
            readers.push(reader);
        }
    }
    readers
}

fn changed_key(field: &FieldChange) -> Option<&str> {
    let (map, key) = field.path.split_once('.')?;
    matches!(map, "data" | "binaryData").then_some(key)
}

/// The first change after a container's start of a key that it reads, and whose value now differs
/// from the one at that start. `changes` has the newest first.
fn outdating_change(
    reader: &Reader<'_>,
    present: Option<&Object>,
    changes: &[Change],
) -> Option<Culprit> {
    let later = changes.iter().take_while(|c| c.time > reader.started_at);
    let later = &changes[..later.count()];
    let first = later.last()?;
    let now = present.map_or_default(|object| values(object.read()));
    let then = match first.verb {
        ChangeVerb::Create => Some(BTreeMap::new()),
        _ => first
            .before
            .as_ref()
            .map(|before| values(Field::root(before))),
    };
    let then = then.filter(|then| !then.values().any(|value| *value == HIDDEN));
    let differs = |key: &str| {
        then.as_ref()
            .is_none_or(|then| then.get(key) != now.get(key))
    };
    let keys = now.keys().chain(then.iter().flat_map(BTreeMap::keys));
    let has_outdated_key = keys
        .into_iter()
        .any(|key| reader.reads(key) && differs(key));
    later
        .iter()
        .enumerate()
        .rev()
        .find_map(|(later_changes, change)| {
            let is_outdated =
                |f: &&FieldChange| changed_key(f).is_some_and(|k| reader.reads(k) && differs(k));
            let fields = Vec::from_iter(change.fields.iter().filter(is_outdated).cloned());
            let is_relevant = match change.verb {
                ChangeVerb::Update => !fields.is_empty(),
                ChangeVerb::Delete if present.is_none() => true,
                // Without the earlier values, a replacement may have changed nothing.
                _ => has_outdated_key && then.is_some(),
            };
            is_relevant.then(|| Culprit {
                change: Change {
                    fields,
                    before: None,
                    after: None,
                    ..change.clone()
                },
                later_changes,
            })
        })
}

/// When a key that a container reads may last have been written, by the object's metadata.
fn last_write(reader: &Reader<'_>, object: &Object) -> Timestamp {
    let owns_key = |fields: &Value| {
        let maps = ["f:data", "f:binaryData"].into_iter();
        let mut keys = maps
            .flat_map(|map| fields[map].as_object())
            .flat_map(Map::keys);
        keys.any(|key| key.strip_prefix("f:").is_some_and(|key| reader.reads(key)))
    };
    let managers = object
        .read::<ConfigMap>()
        .metadata()
        .managed_fields()
        .iter();
    let managers = managers.filter(|m| m.fields_v1().json().is_some_and(owns_key));
    let times = managers.filter_map(|m| m.time().timestamp());
    times.fold(created_at(&object.metadata), Timestamp::max)
}

/// `what` is the thing that the pod lacks, as in `values`.
pub(super) async fn restart_remedy(inquiry: &Inquiry, pod: &Pod, what: &str) -> String {
    let owner = owners::of_pod(inquiry, &pod.metadata).await;
    match owner.filter(|o| matches!(o.kind, "Deployment" | "StatefulSet" | "DaemonSet")) {
        Some(owner)
            if owner
                .object
                .read::<StatefulSet>()
                .spec()
                .update_strategy()
                .type_()
                .get()
                != "OnDelete" =>
        {
            format!(
                "`kubectl rollout restart {} {}` starts the pods with the present {what}.",
                owner.kind.to_lowercase(),
                inquiry::arguments(&owner.object.metadata)
            )
        }
        _ if pod.metadata.controller().is_some() => format!(
            "`kubectl delete pod {}` replaces the pod by one with the present {what}.",
            inquiry::arguments(&pod.metadata)
        ),
        _ => format!("Create the pod anew, so that it gets the present {what}."),
    }
}

async fn explain_object(
    inquiry: &mut Inquiry,
    pods: &[&Pod],
    ((kind, namespace, name), present): (&ConfigKey, Option<&Object>),
    readers: &[Reader<'_>],
) -> Option<(usize, Finding)> {
    let kind = kind.resource().kind;
    let query = HistoryQuery {
        kind: kind.to_owned(),
        namespace: namespace.clone(),
        name: name.clone(),
        since: readers.iter().map(|r| r.started_at).min(),
        limit: Some(CHANGES_MAX),
        has_objects: true,
        has_secrets: true,
        ..HistoryQuery::default()
    };
    let HistoryPage {
        changes,
        next,
        complete_since,
    } = inquiry.history(query).await.unwrap_or_default();
    let outdated = readers
        .iter()
        .filter_map(|r| Some((r, outdating_change(r, present, &changes)?)));
    let outdated = Vec::from_iter(outdated);
    if let Some((reader, culprit)) = outdated.first() {
        let pod = pods[reader.index];
        let count = BTreeSet::from_iter(outdated.iter().map(|(r, _)| r.index)).len();
        let subject = match count {
            1 => format!(
                "the pod {} has started before that, and reads it only at its start",
                pod.metadata.name
            ),
            _ => format!("{count} pods have started before that, and read it only at their start"),
        };
        let mut finding = match present.is_some() || reader.reference.is_optional {
            true => Finding::cause(
                format!("{subject} ({})", reader.how()),
                format!(
                    "{} If the change was a mistake, undo it with {}.",
                    restart_remedy(inquiry, pod, "values").await,
                    culprit.undo()
                ),
            ),
            false => Finding::cause(
                format!("{subject} ({}); the next start will fail", reader.how()),
                format!("Undo it with {}.", culprit.undo()),
            ),
        };
        finding = finding.stale();
        changes::introduce(&mut finding, Some(culprit));
        return Some((reader.index, finding));
    }
    let oldest_listed = changes.last().filter(|_| next.is_some()).map(|c| c.time);
    let newest_erased = changes.iter().find(|c| c.is_erased).map(|c| c.time);
    let known_since = complete_since
        .unwrap_or(Timestamp::MAX)
        .max(oldest_listed.max(newest_erased).unwrap_or_default());
    let (reader, written) = readers.iter().find_map(|reader| {
        let written = last_write(reader, present?);
        (reader.started_at <= written && written <= known_since).then_some((reader, written))
    })?;
    let pod = pods[reader.index];
    let finding = Finding::unknown(format!(
        "the pod {} may be stale: it reads the {kind} {name} only at its start ({}), and that was written later, at {}. The history does not show which keys have changed",
        pod.metadata.name,
        reader.how(),
        text::time(written)
    ));
    Some((
        reader.index,
        finding.with_remedy(restart_remedy(inquiry, pod, "values").await),
    ))
}

/// A finding for each outdated Secret or ConfigMap, with the index of a pod that reads it.
pub(crate) async fn explain(
    inquiry: &mut Inquiry,
    pods: &[&Pod],
    objects: &Configurations,
) -> Vec<(usize, Finding)> {
    let mut by_object: BTreeMap<ConfigKey, Vec<Reader<'_>>> = BTreeMap::new();
    for (index, pod) in pods.iter().copied().enumerate() {
        for reader in pod
            .containers()
            .flat_map(|c| readers_of((index, pod), c, objects))
        {
            let key = key_of(pod, &reader.reference);
            by_object.entry(key).or_default().push(reader);
        }
    }
    let mut findings = Vec::new();
    for (key, readers) in &by_object {
        if let Some(present) = objects.0.get(key) {
            findings.extend(explain_object(inquiry, pods, (key, present.as_ref()), readers).await);
        }
    }
    findings
}
