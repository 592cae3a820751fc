//! Normalizes and validates `spec.dataSource` and `spec.dataSourceRef` of a PersistentVolumeClaim, which must name the same object
//! (upstream's `pkg/api/persistentvolumeclaim`). Part of the API server; no I/O.

use kontiki_api::field::{Error, Path};
use kontiki_api::local_volumes::SNAPSHOT_GROUP;
use kontiki_api::names;
use kontiki_api::object::text;
use serde_json::Value;

use crate::fields::{get_field, object_mut, remove};
use crate::validation::{Errors, add_invalid};

const SOURCE: &str = "dataSource";
const REFERENCE: &str = "dataSourceRef";
const CLAIM: &str = "PersistentVolumeClaim";

/// The API group, kind and name.
fn identity(source: &Value) -> [&str; 3] {
    ["apiGroup", "kind", "name"].map(|field| text(source, &[field]))
}

/// Drops data sources that have no effect, and sets both fields to the remaining source.
pub(crate) fn normalize(claim: &mut Value, old: Option<&Value>) {
    let old_has = |field: &str| old.is_some_and(|old| get_field(&old["spec"], field).is_some());
    let Some(spec) = object_mut(claim, "spec") else {
        return;
    };
    if !old_has(REFERENCE) && !text(spec, &[REFERENCE, "namespace"]).is_empty() {
        remove(spec, REFERENCE);
    }
    let is_known = matches!(
        identity(&spec[SOURCE]),
        ["", CLAIM, _] | [SNAPSHOT_GROUP, "VolumeSnapshot", _]
    );
    if !is_known && get_field(spec, REFERENCE).is_none() && !old_has(SOURCE) && !old_has(REFERENCE)
    {
        remove(spec, SOURCE);
    }
    complete(spec);
}

/// Copies `dataSource` to `dataSourceRef`, or the reverse, if one of them is missing.
pub(crate) fn complete(spec: &mut Value) {
    match (
        get_field(spec, SOURCE).cloned(),
        get_field(spec, REFERENCE).cloned(),
    ) {
        (Some(source), None) => spec[REFERENCE] = source,
        (None, Some(mut reference)) if text(&reference, &["namespace"]).is_empty() => {
            remove(&mut reference, "namespace");
            spec[SOURCE] = reference;
        }
        _ => {}
    }
}

/// Validates both fields of the spec at a path.
pub(super) fn validate(errors: &mut Errors, at: &Path, spec: &Value) {
    for field in [SOURCE, REFERENCE] {
        let Some([group, kind, name]) = get_field(spec, field).map(identity) else {
            continue;
        };
        let at = at.child(field);
        for (part, value) in [("name", name), ("kind", kind)] {
            if value.is_empty() {
                errors.push(Error::required(&at.child(part), ""));
            }
        }
        if !group.is_empty() {
            add_invalid(
                errors,
                &at.child("apiGroup"),
                group,
                names::dns1123_subdomain(group),
            );
        } else if kind != CLAIM {
            let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.push(Error::invalid(&at, kind, why));
        }
    }
    if let (Some(source), Some(reference)) = (get_field(spec, SOURCE), get_field(spec, REFERENCE))
        && identity(source) != identity(reference)
    {
        let source = at.child(SOURCE);
        errors.push(Error::invalid(
            at,
            source.as_str(),
            "must match dataSourceRef",
        ));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_fields_name_the_same_source() {
        let clone = json!({"kind": CLAIM, "name": "a"});
        let custom = json!({"apiGroup": "example.com", "kind": "Backup", "name": "b"});
        let foreign = json!({"kind": CLAIM, "name": "a", "namespace": "other"});
        let both = |source: &Value| json!({SOURCE: source, REFERENCE: source});
        for (spec, want) in [
            (json!({SOURCE: clone}), both(&clone)),
            (json!({REFERENCE: custom}), both(&custom)),
            (json!({SOURCE: custom}), json!({})),
            (json!({REFERENCE: foreign}), json!({})),
        ] {
            let mut claim = json!({ "spec": spec });
            normalize(&mut claim, None);
            assert_eq!(claim["spec"], want);
        }
        let refused = |spec: Value| {
            let mut errors = Errors::new();
            validate(&mut errors, &Path::new("spec"), &spec);
            errors.len()
        };
        assert_eq!(refused(both(&custom)), 0);
        assert_eq!(refused(json!({SOURCE: clone, REFERENCE: custom})), 1);
        assert_eq!(refused(json!({REFERENCE: {"kind": "Secret"}})), 2);
    }
}
