//! [`Part`]: the fields of an object that a write to a subresource may change. Other fields in the request are reset to their stored
//! values. No I/O.

use std::collections::HashMap;

use kontiki_api::object;
use serde_json::{Map, Value};

use crate::kind::Kind;

/// The part of an object that a write may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// All but the status.
    Object,
    /// The status.
    Status,
    /// A namespace's spec.finalizers.
    Finalize,
    /// A pod's ephemeral containers.
    EphemeralContainers,
    /// The resources of a pod's containers.
    Resize,
    /// The conditions of a certificate signing request.
    Approval,
}

/// The path segment that matches every item of a list; items are paired by name.
const ITEMS: &str = "*";

impl Part {
    /// The part that a subresource writes; `None` for subresources with a kind of their own.
    pub(crate) fn from_subresource(subresource: &str) -> Option<Part> {
        Some(match subresource {
            "" => Part::Object,
            "status" => Part::Status,
            "finalize" => Part::Finalize,
            "ephemeralcontainers" => Part::EphemeralContainers,
            "resize" => Part::Resize,
            "approval" => Part::Approval,
            _ => return None,
        })
    }

    /// The name of the subresource; empty for the object itself.
    pub(crate) fn subresource(self) -> &'static str {
        match self {
            Part::Object => "",
            Part::Status => "status",
            Part::Finalize => "finalize",
            Part::EphemeralContainers => "ephemeralcontainers",
            Part::Resize => "resize",
            Part::Approval => "approval",
        }
    }

    /// The paths of the fields that the subresource may change. For the object itself the strategy decides.
    fn own_fields(self) -> Option<&'static [&'static [&'static str]]> {
        Some(match self {
            Part::Object => return None,
            Part::Status => &[&["status"]],
            Part::Finalize => &[&["spec", "finalizers"]],
            Part::EphemeralContainers => &[&["spec", "ephemeralContainers"]],
            Part::Resize => &[
                &["spec", "containers", ITEMS, "resources"],
                &["spec", "containers", ITEMS, "resizePolicy"],
                &["spec", "initContainers", ITEMS, "resources"],
                &["spec", "initContainers", ITEMS, "resizePolicy"],
                &["spec", "resources"],
            ],
            Part::Approval => &[&["status", "conditions"]],
        })
    }

    /// Restores all fields that a write to this part may not change.
    pub(super) fn restrict(self, kind: &Kind, new: &mut Value, old: &Value) {
        let Some(own) = self.own_fields() else {
            return;
        };
        if self == Part::Status {
            // The most frequent write: the large `status` and `managedFields` stay in place, and the rest rarely differs.
            reset_fields(new, old, &|name| matches!(name, "metadata" | "status"));
            let kept = kind.strategy.metadata_writable_via_status();
            let is_kept = |name: &str| name == "managedFields" || kept.contains(&name);
            return reset_fields(&mut new["metadata"], &old["metadata"], &is_kept);
        }
        let sent = std::mem::replace(new, old.clone());
        own.iter().for_each(|path| copy_path(new, &sent, path));
        if self == Part::Approval {
            for key in kind.strategy.metadata_writable_via_status() {
                copy_path(new, &sent, &["metadata", key]);
            }
        }
        copy_path(new, &sent, &["metadata", "managedFields"]);
    }
}

/// Makes the fields of the map `new` equal to the fields of the map `old`, except for the kept fields.
fn reset_fields(new: &mut Value, old: &Value, is_kept: &dyn Fn(&str) -> bool) {
    let fields = object::map_mut(new, &[]);
    fields.retain(|name, _| is_kept(name) || old.get(name).is_some());
    for (name, value) in old.as_object().into_iter().flatten() {
        if !is_kept(name) && fields.get(name) != Some(value) {
            fields.insert(name.clone(), value.clone());
        }
    }
}

/// Copies the value at a path, or removes it if `from` has none.
fn copy_path(into: &mut Value, from: &Value, path: &[&str]) {
    match path {
        [] => into.clone_from(from),
        [ITEMS, rest @ ..] => {
            let sent = from.as_array().into_iter().flatten();
            let sent: HashMap<&str, &Value> = sent
                .map(|item| (object::text(item, &["name"]), item))
                .collect();
            for item in into.as_array_mut().into_iter().flatten() {
                if let Some(from) = sent.get(object::text(item, &["name"])) {
                    copy_path(item, from, rest);
                }
            }
        }
        [name, rest @ ..] => {
            let Some(fields) = into.as_object_mut() else {
                return;
            };
            match from.get(name) {
                None if rest.is_empty() => drop(fields.remove(*name)),
                None => {
                    let missing = Value::Object(Map::new());
                    if let Some(field) = fields.get_mut(*name) {
                        copy_path(field, &missing, rest);
                    }
                }
                Some(from) => {
                    let missing = || Value::Object(Map::new());
                    let field = fields.entry(*name).or_insert_with(missing);
                    copy_path(field, from, rest);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use serde_json::json;

    use super::*;
    use crate::served_kinds::ServedKinds;
    use kontiki_auth::authorizer::rbac::RbacAuthorizer;

    #[test]
    fn a_subresource_changes_its_own_fields_only() {
        let kinds = ServedKinds::new(
            &std::sync::Arc::new(RbacAuthorizer::default()),
            &std::sync::Arc::default(),
            &std::sync::Arc::default(),
        );
        let pods = kinds.for_resource(known::pods()).expect("pods are served");
        let pod = |text: &str| {
            json!({
                "metadata": {"name": "p", "finalizers": [text], "annotations": {"a": text}, "ownerReferences": [text]},
                "spec": {
                    "nodeName": text, "finalizers": [text], "ephemeralContainers": [text],
                    "containers": [{"name": "c", "image": text, "resources": text}],
                },
                "status": {"phase": text, "conditions": [text]},
            })
        };
        let (old, new) = (pod("old"), pod("new"));
        for (part, own) in [
            (
                Part::Status,
                &["/status", "/metadata/annotations", "/metadata/finalizers"][..],
            ),
            (Part::Finalize, &["/spec/finalizers"]),
            (Part::EphemeralContainers, &["/spec/ephemeralContainers"]),
            (Part::Resize, &["/spec/containers/0/resources"]),
            (
                Part::Approval,
                &[
                    "/status/conditions",
                    "/metadata/annotations",
                    "/metadata/finalizers",
                ],
            ),
        ] {
            let mut expected = old.clone();
            for path in own {
                let field = expected.pointer_mut(path).expect("it is there");
                *field = new.pointer(path).expect("it is there").clone();
            }
            let mut written = new.clone();
            part.restrict(&pods, &mut written, &old);
            assert_eq!(written, expected, "{part:?}");
        }
    }

    #[test]
    fn missing_values_are_removed_and_new_ones_added() {
        let mut v = json!({"status": {"a": 1, "conditions": [1]}});
        copy_path(&mut v, &json!({}), &["status", "conditions"]);
        assert_eq!(v, json!({"status": {"a": 1}}));
        let spec = json!({"spec": {"finalizers": ["x"], "other": 1}});
        copy_path(&mut v, &spec, &["spec", "finalizers"]);
        assert_eq!(v["spec"], json!({"finalizers": ["x"]}));
    }
}
