//! [`WritablePart`]: the fields of an object that a write to a subresource may change. Other fields
//! in the request are reset to their stored values. No I/O.

use kontiki_api::object;
use kontiki_json::Value;
use kontiki_registry::WritableMetadata;

use crate::kinds::kind::Kind;
use Writable::{All, Fields, Items};

/// The part of an object that a write may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritablePart {
    /// All but the status.
    Object,
    /// The status.
    Status,
    /// A namespace's `spec.finalizers`.
    Finalize,
    /// A pod's ephemeral containers.
    EphemeralContainers,
    /// The resources of a pod's containers.
    Resize,
    /// The conditions of a certificate signing request.
    Approval,
}

/// The portion of a value that a write may change.
#[derive(Clone, Copy)]
enum Writable {
    /// The whole value.
    All,
    /// Some fields of an object.
    Fields(&'static [(&'static str, Writable)]),
    /// A portion of each item of a list. A list whose names differ is left as it was sent, for
    /// the validation to refuse.
    Items(&'static Writable),
}

const CONTAINER_RESOURCES: Writable = Items(&Fields(&[("resources", All), ("resizePolicy", All)]));
const POD_RESOURCES: Writable = Fields(&[
    ("containers", CONTAINER_RESOURCES),
    ("initContainers", CONTAINER_RESOURCES),
    ("resources", All),
]);

impl WritablePart {
    /// The part that a subresource writes; `None` for subresources with a kind of their own.
    pub(crate) fn from_subresource(subresource: &str) -> Option<WritablePart> {
        Some(match subresource {
            "" => WritablePart::Object,
            "status" => WritablePart::Status,
            "finalize" => WritablePart::Finalize,
            "ephemeralcontainers" => WritablePart::EphemeralContainers,
            "resize" => WritablePart::Resize,
            "approval" => WritablePart::Approval,
            _ => return None,
        })
    }

    /// The name of the subresource; empty for the object itself.
    pub(crate) fn subresource(self) -> &'static str {
        match self {
            WritablePart::Object => "",
            WritablePart::Status => "status",
            WritablePart::Finalize => "finalize",
            WritablePart::EphemeralContainers => "ephemeralcontainers",
            WritablePart::Resize => "resize",
            WritablePart::Approval => "approval",
        }
    }

    /// Restores all fields that a write to this part may not change. For the object itself the
    /// strategy decides.
    pub(super) fn reset_other_fields(self, kind: &Kind, new: &mut Value, old: &Value) {
        let (section, writable) = match self {
            WritablePart::Object => return,
            WritablePart::Status => ("status", All),
            WritablePart::Approval => ("status", Fields(&[("conditions", All)])),
            WritablePart::Finalize => ("spec", Fields(&[("finalizers", All)])),
            WritablePart::EphemeralContainers => ("spec", Fields(&[("ephemeralContainers", All)])),
            WritablePart::Resize => ("spec", POD_RESOURCES),
        };
        reset_fields(new, old, &|name| match name {
            "metadata" => Some(All),
            _ => (name == section).then_some(writable),
        });
        let metadata = match self {
            WritablePart::EphemeralContainers | WritablePart::Resize => WritableMetadata::UNRESET,
            _ => kind.options.status_metadata,
        };
        reset_fields(&mut new["metadata"], &old["metadata"], &|name| {
            (name == "managedFields" || metadata.contains(name)).then_some(All)
        });
    }
}

/// Restores the status in a write to the object itself, if the kind has a subresource for it.
pub(super) fn keep_status(kind: &Kind, new: &mut Value, old: &Value) {
    if kind.resource.subresource("status").is_some() {
        let fields = object::map_mut(new, &[]);
        fields.remove("status");
        fields.extend(
            old.get("status")
                .map(|status| ("status".into(), status.clone())),
        );
    }
}

/// Makes `new` equal to `old`, except for the writable portion.
fn reset(new: &mut Value, old: &Value, writable: Writable) {
    match writable {
        All => {}
        Fields(fields) => reset_fields(new, old, &|name| {
            let found = fields.iter().find(|(field, _)| *field == name);
            found.map(|(_, writable)| *writable)
        }),
        Items(writable) => {
            let (sent, stored) = (object::list(new, &[]), object::list(old, &[]));
            if sent.iter().map(item_name).eq(stored.iter().map(item_name)) {
                for (item, old) in new.as_array_mut().into_iter().flatten().zip(stored) {
                    reset(item, old, *writable);
                }
            }
        }
    }
}

fn item_name(item: &Value) -> &str {
    object::text(item, &["name"])
}

/// Resets the fields of an object in place. It then shares them with `old`, so that they are
/// neither compared nor encoded again.
fn reset_fields(new: &mut Value, old: &Value, writable: &dyn Fn(&str) -> Option<Writable>) {
    let fields = object::map_mut(new, &[]);
    fields.retain(|name, value| match writable(name) {
        Some(All) => true,
        _ if old.get(name).is_some() => true,
        Some(inner @ Fields(_)) => {
            reset(value, &Value::Null, inner);
            true
        }
        Some(Items(_)) => !object::list(value, &[]).is_empty(),
        None => false,
    });
    for (name, value) in old.as_object().into_iter().flatten() {
        match writable(name) {
            Some(All) => {}
            Some(inner) => reset(fields.entry(name).or_insert(Value::Null), value, inner),
            None if value.is_string() && fields.get(name) == Some(value) => {}
            None => drop(fields.insert(name.clone(), value.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::kinds::served_kinds::ServedKinds;
    use kontiki_auth::authorizer::rbac::RbacAuthorizer;

    #[test]
    fn a_subresource_changes_its_own_fields_only() {
        // The built-in kinds, without RBAC rules, webhooks or admission policies.
        let kinds = ServedKinds::new(
            kontiki_api::ServedVersion::default(),
            &std::sync::Arc::new(RbacAuthorizer::default()),
            &std::sync::Arc::default(),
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
        for (part, writable_paths) in [
            (
                WritablePart::Status,
                &["/status", "/metadata/annotations", "/metadata/finalizers"][..],
            ),
            (
                WritablePart::Finalize,
                &[
                    "/spec/finalizers",
                    "/metadata/annotations",
                    "/metadata/finalizers",
                ],
            ),
            (
                WritablePart::EphemeralContainers,
                &["/spec/ephemeralContainers"],
            ),
            (WritablePart::Resize, &["/spec/containers/0/resources"]),
            (
                WritablePart::Approval,
                &[
                    "/status/conditions",
                    "/metadata/annotations",
                    "/metadata/finalizers",
                ],
            ),
        ] {
            let mut expected = old.clone();
            for path in writable_paths {
                let field = expected.pointer_mut(path).expect("it is there");
                *field = new.pointer(path).expect("it is there").clone();
            }
            let mut written = new.clone();
            part.reset_other_fields(&pods, &mut written, &old);
            assert_eq!(written, expected, "{part:?}");
        }
    }

    #[test]
    fn missing_values_are_removed_and_new_ones_added() {
        const CONDITIONS: Writable = Fields(&[("status", Fields(&[("conditions", All)]))]);
        let mut new = json!({});
        reset(
            &mut new,
            &json!({"status": {"a": 1, "conditions": [1]}}),
            CONDITIONS,
        );
        assert_eq!(new, json!({"status": {"a": 1}}));
        let mut new = json!({"status": {"conditions": [1], "other": 1}, "spec": {}});
        reset(&mut new, &json!({}), CONDITIONS);
        assert_eq!(new, json!({"status": {"conditions": [1]}}));
    }

    #[test]
    fn other_containers_of_a_resize_reach_the_validation() {
        let container = |name: &str, resources: i64| json!({"name": name, "resources": resources});
        let old = json!({"containers": [container("a", 1), container("b", 1)]});
        let mut new = json!({"containers": [container("b", 2), container("c", 2)], "initContainers": [container("d", 2)]});
        let sent = new.clone();
        reset(&mut new, &old, POD_RESOURCES);
        assert_eq!(new, sent);
    }
}
