//! Compares two machine configs and determines what each change requires: a restart, a reboot, a
//! reset or a new cluster. No I/O.

use std::fmt;

use ipnet::IpNet;
use kontiki_base::DualStack;
use kontiki_json::Value;

use crate::config::MachineConfig;
use crate::decode::{FILE_CONTENT_FIELD, SECRET_FIELDS, TAINTS_PATH};
use crate::field_error::field_path;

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
            RequiredAction::Restart => "the node's program restarts, pods keep running",
            RequiredAction::Reboot => "the machine has to reboot",
            RequiredAction::Reset => "the machine has to be reset",
            RequiredAction::NewCluster => "fixed for the lifetime of the cluster",
        })
    }
}

/// The required action by path. The first entry that is the field or one of its parents applies.
const REQUIRED_ACTIONS: [(&str, RequiredAction); 22] = [
    ("role", RequiredAction::Reset),
    ("cluster.endpoints", RequiredAction::Restart),
    ("cluster.token", RequiredAction::None),
    ("cluster.caPin", RequiredAction::Reset),
    ("cluster.init", RequiredAction::None),
    ("node.name", RequiredAction::Reset),
    ("node.taints", RequiredAction::None),
    ("node", RequiredAction::Restart),
    ("network", RequiredAction::Reboot),
    ("disks.mounts", RequiredAction::Reboot),
    ("disks.iscsi", RequiredAction::Reboot),
    ("disks", RequiredAction::Reset),
    ("registries", RequiredAction::Restart),
    ("time", RequiredAction::Reboot),
    ("kernel", RequiredAction::Reboot),
    ("files", RequiredAction::Reboot),
    ("api", RequiredAction::Reboot),
    ("options.serviceClusterIpRange", RequiredAction::NewCluster),
    ("options.clusterCidr", RequiredAction::NewCluster),
    ("options.serviceNodePortRange", RequiredAction::NewCluster),
    ("options.clusterDns", RequiredAction::NewCluster),
    ("options.clusterDomain", RequiredAction::NewCluster),
];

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

/// The changes from one config to another, in the order of the fields.
pub fn changes(old: &MachineConfig, new: &MachineConfig) -> Vec<ConfigFieldChange> {
    let value = |c| kontiki_json::to_value(c).expect("a config can be serialised");
    let mut out = Vec::new();
    compare(
        "",
        Some(&value(old)),
        Some(&value(new)),
        &mut |path, old, new| {
            out.push(ConfigFieldChange {
                path: path.to_owned(),
                old: old.map(|v| redacted(path, v)),
                new: new.map(|v| redacted(path, v)),
                required_action: if adds_ip_family(path, old, new) {
                    RequiredAction::Restart
                } else {
                    required_action(path)
                },
            });
        },
    );
    out
}

/// The paths of the fields in which two documents differ.
pub(crate) fn changed_paths(old: &Value, new: &Value) -> Vec<String> {
    let mut out = Vec::new();
    compare("", Some(old), Some(new), &mut |path, _, _| {
        out.push(path.to_owned());
    });
    out
}

/// Called for each difference with its path, the old and the new value.
type OnDifference<'a> = dyn FnMut(&str, Option<&Value>, Option<&Value>) + 'a;

fn compare(path: &str, old: Option<&Value>, new: Option<&Value>, report: &mut OnDifference<'_>) {
    match (old, new) {
        (old, new) if old == new => {}
        // An absent object is compared field by field, so that each field has its own required
        // action.
        (Some(Value::Object(fields)), None) if !fields.is_empty() => {
            for (name, value) in fields {
                compare(&field_path(path, name), Some(value), None, report);
            }
        }
        (None, Some(Value::Object(fields))) if !fields.is_empty() => {
            for (name, value) in fields {
                compare(&field_path(path, name), None, Some(value), report);
            }
        }
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            let added = b.keys().filter(|k| !a.contains_key(k));
            for name in a.keys().chain(added) {
                compare(&field_path(path, name), a.get(name), b.get(name), report);
            }
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) if a.len() == b.len() => {
            for (i, (a, b)) in a.iter().zip(b).enumerate() {
                compare(&format!("{path}[{i}]"), Some(a), Some(b), report);
            }
        }
        (old, new) => report(path, old, new),
    }
}

/// Whether a cluster-wide address range gains a second IP family, which is the only change that it
/// allows.
fn adds_ip_family(path: &str, old: Option<&Value>, new: Option<&Value>) -> bool {
    // The first default range is the IPv4 one.
    let default = match path {
        "options.serviceClusterIpRange" => crate::options::DEFAULT_SERVICE_RANGES[0],
        "options.clusterCidr" => crate::options::DEFAULT_POD_RANGES[0],
        _ => return false,
    };
    let ranges = |v: Option<&Value>| {
        v.and_then(Value::as_str)
            .unwrap_or(default)
            .parse::<DualStack<IpNet>>()
            .ok()
    };
    ranges(new)
        .zip(ranges(old))
        .is_some_and(|(new, old)| new.adds_second_family_to(old))
}

fn required_action(path: &str) -> RequiredAction {
    let is_below = |parent: &str| {
        path.strip_prefix(parent)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let known = REQUIRED_ACTIONS.iter().find(|(parent, _)| is_below(parent));
    // All other fields are options of the `kontiki` process.
    known.map_or(RequiredAction::Restart, |(_, action)| *action)
}

/// The value as text without secrets, truncated to one line. Taints are exempt: their field `key`
/// is no secret.
fn redacted(path: &str, value: &Value) -> String {
    let text = value.to_string();
    let is_secret = |name: &str| path.ends_with(name) || text.contains(&format!("\"{name}\":"));
    let has_file_content = path.starts_with("files") && is_secret(FILE_CONTENT_FIELD);
    if has_file_content
        || (!path.starts_with(TAINTS_PATH) && SECRET_FIELDS.iter().any(|s| is_secret(s)))
    {
        "a secret".to_owned()
    } else if text.chars().count() > SHOWN_CHARS_MAX {
        let start: String = text.chars().take(SHOWN_CHARS_MAX).collect();
        format!("{start}…")
    } else {
        text
    }
}
