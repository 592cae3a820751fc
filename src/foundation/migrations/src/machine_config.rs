//! Up to 0.1, a machine config had its settings in `options` under [flat names](crate::settings),
//! the machine API in `api`, and `node.address`. Its `apiVersion` was the same as now.

use kontiki_json::{Map, Value};
use serde::Deserialize;

use crate::settings::{self, ReadDocument};
use crate::{FieldError, Problem, UnreadableDocument};

/// The options that have kept their names, and moved to the top.
const TOP_OPTIONS: [&str; 2] = ["controllers", "profile"];

/// An item of `files`.
#[derive(Deserialize)]
struct File {
    path: String,
    content: String,
}

/// Migrates a machine config. `parse` gets the content of each of its `files` that an option names.
/// Returns the fields that have no place in it; unknown ones stay where they are.
#[must_use]
pub fn migrate(document: &mut Map, parse: ReadDocument<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut check = |field: String, result: Result<(), Problem>| {
        errors.extend(result.err().map(|problem| FieldError { field, problem }));
    };
    let has_certificate = |api: &Value| api.get("certificate").is_some();
    if document.get("api").is_some_and(has_certificate)
        && let Some(api) = document.remove("api")
    {
        check("api".into(), settings::insert(document, "machineAPI", api));
    }
    let node = document.get_mut("node").and_then(Value::as_object_mut);
    if let Some(address) = node.and_then(|node| node.remove("address")) {
        let moved = settings::insert(document, "node.ip", address);
        check("node.address".into(), moved);
    }
    let mut options = match document.get("options") {
        Some(Value::Object(options)) => options.clone(),
        Some(Value::Null) => Map::new(),
        _ => return errors,
    };
    let files = document.get("files").cloned().unwrap_or_default();
    let read = |path: &str| {
        // Of several files with one path, the last is written last.
        let all = files.as_array().into_iter().flatten();
        let mut all = all.filter_map(|file| File::deserialize(file).ok());
        let file = all.rfind(|file| file.path == path);
        let missing = || UnreadableDocument(format!("add {path} to `files`"));
        parse(&file.ok_or_else(missing)?.content)
    };
    for flat in settings::take(&mut options) {
        let field = format!("options.{}", flat.name);
        check(field, flat.add_to(document, &read));
    }
    for name in TOP_OPTIONS {
        if let Some(value) = options.remove(name) {
            let moved = settings::insert(document, name, value);
            check(format!("options.{name}"), moved);
        }
    }
    document.remove("options");
    if !options.is_empty() {
        document.insert("options".into(), options.into());
    }
    errors
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn migrated(mut document: Value) -> (Value, Vec<String>) {
        let fields = document.as_object_mut().expect("an object");
        let errors = migrate(fields, &|text| Ok(json!({"parsed": text})));
        let errors = errors.iter().map(|e| format!("{}: {e}", e.field));
        (document, errors.collect())
    }

    #[test]
    fn options_the_address_and_the_machine_api_move() {
        let files = json!([{"path": "/var/s", "content": "profiles"}]);
        let old = json!({
            "api": {"certificate": "c"}, "node": {"name": "n", "address": "192.0.2.1"},
            "network": {"nameservers": []}, "files": files,
            "options": {"tlsSan": ["a"], "cni": "none", "profile": "cis", "schedulerConfig": "/var/s"},
        });
        let new = json!({
            "machineAPI": {"certificate": "c"}, "node": {"name": "n", "ip": "192.0.2.1"},
            "network": {"nameservers": [], "cni": "none"}, "files": files,
            "api": {"names": ["a"]}, "profile": "cis",
            "scheduler": {"configuration": {"parsed": "profiles"}},
        });
        assert_eq!(migrated(old), (new.clone(), Vec::new()));
        assert_eq!(migrated(new.clone()), (new, Vec::new()));
    }

    #[test]
    fn what_has_no_place_is_reported_or_stays() {
        let (document, errors) = migrated(json!({
            "node": {"address": "192.0.2.1", "ip": "192.0.2.2"},
            "options": {"auditPolicyFile": "/var/p", "maxPod": 1},
        }));
        assert_eq!(document["options"], json!({"maxPod": 1}));
        assert_eq!(
            errors,
            [
                "node.address: is the earlier name of `node.ip`, which has another value; remove one of them",
                "options.auditPolicyFile: add /var/p to `files`; or put the document itself into `audit.policy`",
            ]
        );
    }
}
