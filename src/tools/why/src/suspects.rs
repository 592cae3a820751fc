//! [`Suspect`]: the fields whose change would explain a finding.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::labels::Selector;
use kontiki_api::{ObjectMeta, Quantity};
use kontiki_json::{Map, Value};
use kontiki_reconcile::history::{Change, ChangeVerb, FieldChange};

use crate::configuration::{self, ConfigReference};
use crate::objects::Pod;

/// A rollout may take this long to bring a change to a pod.
pub(crate) const LEAD_TIME: SignedDuration = SignedDuration::from_mins(10);
/// The changes of this time are recent.
pub(crate) const RECENT_TIME: SignedDuration = SignedDuration::from_hours(1);
/// The fields of a container that decide what it does.
pub(crate) const BEHAVIOUR: [&str; 8] = [
    "image",
    "command",
    "args",
    "env",
    "envFrom",
    "volumeMounts",
    "workingDir",
    "securityContext",
];

#[derive(Clone, Debug)]
pub(crate) enum Subject {
    /// An empty name stands for all objects of the kind.
    Object {
        kind: String,
        namespace: String,
        name: String,
    },
    /// The spec of this pod, and the template from which it was made.
    PodSpec(Box<ObjectMeta>),
}

/// What a change must have done to the field.
#[derive(Clone, Debug)]
pub(crate) enum Edit {
    Any,
    /// Or set a limit where there was none.
    Lowered,
    /// Lowered or removed a value that was there.
    Reduced,
    Raised,
    /// Deleted the object, or removed the field.
    Removed,
    /// Any update, and also the creation or the deletion of the object.
    AnyWrite,
    /// The new value has this text as a value, and the old one has not.
    Introduced(String),
    /// The same, or the creation of the object.
    Set(String),
    /// Any update, or the deletion of an object that was then created again.
    Rewritten,
    Created,
    /// Before it, this selector of a Service matched one of these sets of labels.
    Unmatched(BTreeMap<String, String>, Vec<BTreeMap<String, String>>),
}

#[derive(Clone, Debug)]
pub(crate) struct Suspect {
    pub(crate) subject: Subject,
    /// The fields, each with all below it.
    pub(crate) paths: Vec<String>,
    pub(crate) edit: Edit,
    /// Set if the finding can have other causes, so that only a change shortly before its start
    /// counts, and only if there is no second one.
    pub(crate) window: Option<RangeInclusive<Timestamp>>,
}

pub(crate) fn quantity(value: Option<&Value>) -> Option<Quantity> {
    let value = value?;
    match value.as_i64() {
        Some(number) => Some(Quantity::from_units(number)),
        None => value.as_str()?.parse().ok(),
    }
}

fn contains_text(value: &Value, text: &str) -> bool {
    let fields = value.as_object().into_iter().flat_map(Map::values);
    let mut children = fields.chain(value.as_array().into_iter().flatten());
    value.as_str() == Some(text) || children.any(|child| contains_text(child, text))
}

fn is_below(path: &str, parent: &str) -> bool {
    let rest = path.strip_prefix(parent);
    // The keys of Secrets and ConfigMaps can have dots, and have nothing below them.
    let is_key = parent.starts_with("data.") || parent.starts_with("binaryData.");
    rest.is_some_and(|rest| rest.is_empty() || !is_key && rest.starts_with(['.', '[']))
}

impl Suspect {
    pub(crate) fn named(kind: &str, namespace: &str, name: &str, paths: &[&str]) -> Suspect {
        Suspect {
            subject: Subject::Object {
                kind: kind.to_owned(),
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            },
            paths: paths.iter().map(|path| (*path).to_owned()).collect(),
            edit: Edit::Any,
            window: None,
        }
    }

    pub(crate) fn object(kind: &str, object: &ObjectMeta, paths: &[&str]) -> Suspect {
        Suspect::named(kind, &object.namespace, &object.name, paths)
    }

    pub(crate) fn deleted(kind: &str, namespace: &str, name: &str) -> Suspect {
        Suspect::named(kind, namespace, name, &[]).with(Edit::Removed)
    }

    /// The paths start below the pod's `spec`.
    pub(crate) fn pod_spec(pod: &Pod, paths: &[&str]) -> Suspect {
        Suspect {
            subject: Subject::PodSpec(Box::new(pod.metadata.clone())),
            ..Suspect::named("", "", "", paths)
        }
    }

    /// The paths start below the container.
    pub(crate) fn container(pod: &Pod, name: &str, paths: &[&str]) -> Suspect {
        let in_list = |list| {
            paths
                .iter()
                .map(move |path| format!("{list}[{name}].{path}"))
        };
        Suspect {
            paths: in_list("containers")
                .chain(in_list("initContainers"))
                .collect(),
            ..Suspect::pod_spec(pod, &[])
        }
    }

    pub(crate) fn limit(pod: &Pod, container: &str, resource: &str) -> Suspect {
        let path = format!("resources.limits.{resource}");
        let mut suspect = Suspect::container(pod, container, &[&path]).with(Edit::Lowered);
        suspect.paths.push(path);
        suspect
    }

    pub(crate) fn keys(pod: &Pod, reference: &ConfigReference) -> Suspect {
        let key = reference
            .key
            .as_ref()
            .map_or_default(|key| format!(".{key}"));
        let paths = [&*format!("data{key}"), &*format!("binaryData{key}")];
        let kind = reference.kind.resource().kind;
        Suspect::named(kind, &pod.metadata.namespace, &reference.name, &paths)
    }

    #[must_use]
    pub(crate) fn with(self, edit: Edit) -> Suspect {
        Suspect { edit, ..self }
    }

    #[must_use]
    pub(crate) fn within(self, window: RangeInclusive<Timestamp>) -> Suspect {
        Suspect {
            window: Some(window),
            ..self
        }
    }

    #[must_use]
    pub(crate) fn if_recent(self) -> Suspect {
        self.within(Timestamp::now() - RECENT_TIME..=Timestamp::MAX)
    }

    /// Counts only for a pod that the change has brought about.
    #[must_use]
    pub(crate) fn if_before(self, pod: &Pod) -> Suspect {
        self.within(pod.created_at() - LEAD_TIME..=Timestamp::MAX)
    }

    /// The fields of a change that are among the paths, which start after `prefix`.
    pub(crate) fn touched<'a>(&self, change: &'a Change, prefix: &str) -> Vec<&'a FieldChange> {
        let is_suspect = |field: &&FieldChange| {
            let path = field.path.strip_prefix(prefix);
            path.is_some_and(|path| self.paths.iter().any(|parent| is_below(path, parent)))
        };
        change.fields.iter().filter(is_suspect).collect()
    }

    /// Whether a change with these touched fields is of the suspected sort.
    pub(crate) fn is_met_by(&self, change: &Change, fields: &[&FieldChange]) -> bool {
        let amounts = |f: &FieldChange| [&f.before, &f.after].map(|v| quantity(v.as_ref()));
        let mut all = fields.iter();
        match (&self.edit, change.verb) {
            (Edit::AnyWrite, _)
            | (Edit::Removed, ChangeVerb::Delete)
            | (Edit::Created | Edit::Set(_), ChangeVerb::Create) => true,
            (_, ChangeVerb::Create | ChangeVerb::Delete) | (Edit::Created, _) => false,
            (Edit::Any | Edit::Rewritten, _) => true,
            (Edit::Removed, _) => all.any(|field| field.after.is_none()),
            (Edit::Lowered, _) => all.any(|field| match amounts(field) {
                [before, Some(after)] => before.is_none_or(|before| after < before),
                _ => false,
            }),
            (Edit::Reduced, _) => all.any(|field| matches!(amounts(field), [b, a] if a < b)),
            (Edit::Raised, _) => all.any(|field| matches!(amounts(field), [b, a] if a > b)),
            (Edit::Introduced(text) | Edit::Set(text), _) => all.any(|field| {
                let has = |value: &Option<Value>| value.iter().any(|v| contains_text(v, text));
                has(&field.after) && !has(&field.before)
            }),
            (Edit::Unmatched(selector, labels), _) => {
                let mut earlier = selector.clone();
                for field in fields {
                    let key = field.path.trim_start_matches("spec.selector.").to_owned();
                    match field.before.as_ref().and_then(Value::as_str) {
                        Some(value) => earlier.insert(key, value.to_owned()),
                        None => earlier.remove(&key),
                    };
                }
                let selector = Selector::from_map(&earlier);
                !earlier.is_empty() && labels.iter().any(|labels| selector.matches(labels))
            }
        }
    }
}

/// What decides how a container behaves, for a misbehaviour that has begun within `start`.
pub(crate) fn of_behaviour(
    pod: &Pod,
    container: &str,
    further_fields: &[&str],
    start: &RangeInclusive<Timestamp>,
) -> Vec<Suspect> {
    let window = *start.start() - LEAD_TIME..=*start.end();
    let mut all = Vec::new();
    // A template is no suspect for a pod that has worked with it.
    if pod.created_at() >= *start.start() {
        let fields = [&BEHAVIOUR, further_fields].concat();
        all.push(Suspect::container(pod, container, &fields).if_before(pod));
        all.push(Suspect::pod_spec(pod, &["volumes", "securityContext"]).if_before(pod));
    }
    if let Some(container) = pod.containers().find(|c| c.name().get() == container) {
        let references = configuration::references(pod, container);
        let keys = references.iter().map(|r| Suspect::keys(pod, r));
        all.extend(keys.map(|suspect| suspect.within(window.clone())));
    }
    all
}

/// The Secrets, ConfigMaps and keys that a kubelet's message names as missing.
pub(crate) fn of_missing_configuration(pod: &Pod, message: &str) -> Vec<Suspect> {
    // Decides by text: only the message says which of the references fails.
    let words = message.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
    let words = Vec::from_iter(words);
    let references = pod
        .containers()
        .flat_map(|c| configuration::references(pod, c));
    let mut all = Vec::new();
    for reference in references.filter(|r| !r.is_optional && words.contains(&&*r.name)) {
        let key = reference.key.clone().filter(|key| words.contains(&&**key));
        let mut removed = Suspect::keys(pod, &reference).with(Edit::Removed);
        if key.is_none() {
            removed.paths.clear();
        }
        all.push(removed);
        let template = Suspect::pod_spec(pod, &["containers", "initContainers", "volumes"]);
        let text = key.unwrap_or(reference.name);
        all.push(template.with(Edit::Introduced(text)).if_before(pod));
    }
    all
}
