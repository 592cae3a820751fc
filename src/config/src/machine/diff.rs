//! Compares two machine configs and determines what each change requires: a restart, a reboot, a
//! reset or a new cluster.

use std::collections::BTreeSet;
use std::fmt;

use kontiki_json::Value;
use serde::Deserialize;

use super::{MachineConfig, full_schema};
use crate::field_error::field_path;
use crate::json_schema;
use crate::sections::catalogue;
use crate::setting::{Effect, Scope};

/// Longer values are truncated.
const SHOWN_CHARS_MAX: usize = 60;

/// What a machine has to do for a change to take effect, in order of disruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequiredAction {
    /// Nothing: the field is only used until the machine has joined its cluster.
    None,
    /// Restart the `kontiki` process; pods keep running.
    Restart,
    /// Reboot the machine.
    Reboot,
    /// Reset the machine, which erases its state. It then joins as a new node.
    Reset,
    /// Create a new cluster: the field has the same value on all machines of a cluster and never
    /// changes.
    NewCluster,
}

impl fmt::Display for RequiredAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RequiredAction::None => "no action: only used until the machine has joined",
            RequiredAction::Restart => "Kontiki restarts on the node, pods keep running",
            RequiredAction::Reboot => "the machine has to reboot",
            RequiredAction::Reset => "the machine has to be reset",
            RequiredAction::NewCluster => "fixed for the lifetime of the cluster",
        })
    }
}

/// A changed field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigFieldChange {
    /// The path of the field.
    pub path: String,
    /// The old value without secrets; `None` if the field was not set.
    pub old: Option<String>,
    /// The new value without secrets; `None` if the field is removed.
    pub new: Option<String>,
    /// What the machine has to do for the change to take effect.
    pub required_action: RequiredAction,
}

impl fmt::Display for ConfigFieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |v: &Option<String>| v.clone().unwrap_or_else(|| "unset".to_owned());
        let ConfigFieldChange {
            path,
            old,
            new,
            required_action: action,
        } = self;
        write!(f, "{path}: {} → {} ({action})", text(old), text(new))
    }
}

/// The changes from one config to another, in the order of their paths.
pub fn changes(old: &MachineConfig, new: &MachineConfig) -> Vec<ConfigFieldChange> {
    between_documents(&old.to_document(), &new.to_document())
}

/// Lists changes, and how all of them take effect.
pub fn describe(changes: &[ConfigFieldChange]) -> String {
    let lines: String = changes.iter().map(|change| format!("{change}\n")).collect();
    match changes.iter().map(|change| change.required_action).max() {
        Some(action) => format!("{lines}In all: {action}.\n"),
        None => "The configs are equivalent.\n".to_owned(),
    }
}

/// The changes from one document to another, which need not be valid.
pub fn between_documents(old: &Value, new: &Value) -> Vec<ConfigFieldChange> {
    let (schema, mut found) = (full_schema(), Vec::new());
    let top = Field {
        path: String::new(),
        schema: &schema,
        action: RequiredAction::Restart,
        is_hidden: false,
    };
    top.compare(Some(old), Some(new), &mut found);
    found
}

/// A place in the document, with what its schema and those above it say.
struct Field<'a> {
    path: String,
    schema: &'a Value,
    action: RequiredAction,
    is_hidden: bool,
}

impl Field<'_> {
    fn child(&self, path: String, name: Option<&str>) -> Field<'_> {
        let schema = json_schema::child(self.schema, name);
        let effect = schema
            .get("x-effect")
            .and_then(|e| Effect::deserialize(e).ok());
        let is_shared = || {
            catalogue()
                .find(&path)
                .is_some_and(|s| s.scope == Scope::Cluster)
        };
        let action = match effect {
            None => self.action,
            Some(Effect::FirstStart) => RequiredAction::None,
            // The process reads its file only when it starts.
            Some(Effect::Live | Effect::Restart) => RequiredAction::Restart,
            Some(Effect::Reboot) => RequiredAction::Reboot,
            Some(Effect::Never) if is_shared() => RequiredAction::NewCluster,
            Some(Effect::Never) => RequiredAction::Reset,
        };
        let is_hidden = self.is_hidden || json_schema::hides(schema, &Value::Null);
        Field {
            path,
            schema,
            action,
            is_hidden,
        }
    }

    fn compare(&self, old: Option<&Value>, new: Option<&Value>, all: &mut Vec<ConfigFieldChange>) {
        let objects = [old, new].map(|value| value.and_then(Value::as_object));
        let names = BTreeSet::from_iter(objects.iter().flatten().flat_map(|o| o.keys()));
        let are_objects = old.iter().chain(&new).all(|value| value.is_object());
        match (old, new) {
            _ if old == new => {}
            // An absent object is compared field by field, as each field has its own action.
            _ if are_objects && !names.is_empty() => {
                for name in names {
                    let [old, new] = objects.map(|fields| fields?.get(name));
                    let field = self.child(field_path(&self.path, name), Some(name));
                    field.compare(old, new, all);
                }
            }
            (Some(Value::Array(a)), Some(Value::Array(b))) if a.len() == b.len() => {
                for (i, (a, b)) in a.iter().zip(b).enumerate() {
                    let item = self.child(format!("{}[{i}]", self.path), None);
                    item.compare(Some(a), Some(b), all);
                }
            }
            _ => {
                let setting = catalogue().find(&self.path);
                let is_allowed = setting.is_some_and(|s| s.adds_ip_family(old, new));
                all.push(ConfigFieldChange {
                    path: self.path.clone(),
                    old: old.map(|value| self.shown(value)),
                    new: new.map(|value| self.shown(value)),
                    required_action: match is_allowed {
                        true => RequiredAction::Restart,
                        false => self.action,
                    },
                });
            }
        }
    }

    /// A value as text without secrets, truncated to one line.
    fn shown(&self, value: &Value) -> String {
        let text = value.to_string();
        match text.char_indices().nth(SHOWN_CHARS_MAX) {
            _ if self.is_hidden || json_schema::hides(self.schema, value) => "a secret".to_owned(),
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text,
        }
    }
}
