//! Compares all objects of a cluster before and after its takeover.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use kontiki_api::object;
use kontiki_json::Value;

use super::MASTER;
use super::machines::Machines;

const LIST_ALL: &str = "kubectl get -A -o json --show-managed-fields \
    $(kubectl api-resources --verbs list -o name | grep -v -e ^events -e ^componentstatuses -e metrics.k8s.io | paste -sd,)";

/// The objects by kind, namespace and name.
pub(super) struct Objects(BTreeMap<String, Value>);

/// The starts of the differences that belong to a takeover.
const EXPECTED: &str = include_str!("expected.txt");

/// Adds the paths at which `after` lacks a value of `before`. It can have further fields: those of
/// a later version, and the marks of Kontiki's components.
fn differences(path: &str, before: &Value, after: &Value, found: &mut Vec<String>) {
    match (before, after) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, value) in fields {
                differences(
                    &format!("{path}.{name}"),
                    value,
                    &after[name.as_str()],
                    found,
                );
            }
        }
        (Value::Array(items), Value::Array(later)) if items.len() <= later.len() => {
            for (at, (item, later)) in items.iter().zip(later).enumerate() {
                differences(&format!("{path}[{at}]"), item, later, found);
            }
        }
        _ if before == after => {}
        // A bundle of CAs gets a further one.
        (Value::String(pem), Value::String(later)) if is_in_bundle(pem, later) => {}
        _ => found.push(format!("{path}: {before} is now {after}")),
    }
}

/// Whether a line starts with a pattern, in which one `*` stands for any text.
fn matches(pattern: &str, line: &str) -> bool {
    let (start, part) = pattern.split_once('*').unwrap_or((pattern, ""));
    line.strip_prefix(start)
        .is_some_and(|rest| rest.contains(part))
}

fn is_in_bundle(pem: &str, bundle: &str) -> bool {
    pem.starts_with("-----BEGIN CERTIFICATE") && bundle.contains(pem.trim_end())
}

/// An object without what its controllers and its kubelet write when pods restart.
fn lasting(object: &Value) -> Value {
    let mut copy = object.clone();
    object::map_mut(&mut copy, &[]).remove("status");
    let metadata = object::map_mut(&mut copy, &["metadata"]);
    metadata.remove("resourceVersion");
    // A write sorts the managers by its time.
    let managers = object::list(object, &["metadata", "managedFields"]).iter();
    let managers = managers.filter(|entry| entry["subresource"] != "status");
    let by_name =
        managers.map(|entry| (object::text(entry, &["manager"]), entry["fieldsV1"].clone()));
    metadata.insert("managedFields".into(), Value::from_iter(by_name));
    copy
}

impl Objects {
    pub(super) fn read(machines: &Machines) -> Result<Objects> {
        let list: Value = serde_json::from_str(&machines.wait_for(MASTER, LIST_ALL)?)?;
        let with_key = |item: &Value| {
            let kind = object::text(item, &["kind"]);
            let key = format!("{kind} {}/{}", object::namespace(item), object::name(item));
            (key, lasting(item))
        };
        Ok(Objects(
            object::list(&list, &["items"])
                .iter()
                .map(with_key)
                .collect(),
        ))
    }

    pub(super) fn compare(&self, after: &Objects) -> Result<()> {
        let mut found = Vec::new();
        for (key, before) in &self.0 {
            match after.0.get(key) {
                Some(later) => differences(key, before, later, &mut found),
                None => found.push(format!("{key} is gone")),
            }
        }
        let is_rolled = |key: &&String| {
            let kinds = ["Pod shop/", "ReplicaSet ", "ControllerRevision shop/"];
            kinds.iter().any(|kind| key.starts_with(kind)) && !self.0.contains_key(*key)
        };
        found.extend(
            after
                .0
                .keys()
                .filter(is_rolled)
                .map(|key| format!("{key} is new")),
        );
        let expected = EXPECTED
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        found.retain(|line| !expected.clone().any(|pattern| matches(pattern, line)));
        found
            .iter_mut()
            .for_each(|line| line.truncate(line.floor_char_boundary(240)));
        kontiki_vm::print_line(&format!("compared {} objects", self.0.len()));
        ensure!(
            self.0.len() > 200 && found.is_empty(),
            "{}",
            found.join("\n")
        );
        Ok(())
    }
}
