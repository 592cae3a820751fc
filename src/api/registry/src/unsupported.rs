//! Fields that the API accepts but that have no effect yet. Clients get a warning when they write
//! them, and `docs/reference/kubernetes.md` lists them.
//!
//! A change that implements a feature removes its entry from the options of the kind, and its line
//! from the document.

use kontiki_api::object::get;
use kontiki_json::Value;

/// A field that has no effect yet.
#[derive(Clone, Copy, Debug)]
pub struct Unsupported {
    /// The path of the field; `*` stands for every item of a list.
    pub path: &'static [&'static str],
    /// The consequence for the user.
    pub warning: &'static str,
}

pub(crate) const VOLUME_NOT_MOUNTED_WARNING: &str =
    "such volumes cannot be mounted yet, and the pod does not start";

/// The paths of the pod template in workloads.
const POD_TEMPLATES: [&[&str]; 2] = [
    &["spec", "template"],
    &["spec", "jobTemplate", "spec", "template"],
];

/// The warnings for a write of this object. `entries` are the unsupported features of its kind.
/// `pod_entries` are the unsupported features of pods, which also apply to pod templates.
pub(crate) fn warnings(
    entries: &[Unsupported],
    pod_entries: &[Unsupported],
    object: &Value,
) -> Vec<String> {
    let mut out = Vec::new();
    let mut add = |at: &[&str], fields: &[Unsupported]| {
        let parent = get(object, at).unwrap_or(&Value::Null);
        for Unsupported { path, warning } in fields {
            if is_set(parent, path) {
                out.push(format!("{}: {warning}", field_path(&[at, path])));
            }
        }
    };
    add(&[], entries);
    for at in POD_TEMPLATES {
        add(at, pod_entries);
    }
    out
}

/// Whether the field is set to something that is not empty.
fn is_set(v: &Value, path: &[&str]) -> bool {
    match (path, v) {
        ([], Value::Null) => false,
        ([], Value::Array(a)) => !a.is_empty(),
        ([], Value::Object(o)) => !o.is_empty(),
        ([], _) => true,
        (["*", rest @ ..], Value::Array(items)) => items.iter().any(|i| is_set(i, rest)),
        ([key, rest @ ..], _) => v.get(key).is_some_and(|v| is_set(v, rest)),
    }
}

/// The path as clients write it.
fn field_path(paths: &[&[&str]]) -> String {
    let mut out = String::new();
    for key in paths.iter().copied().flatten() {
        if *key == "*" {
            out.push_str(&format!("[{key}]"));
        } else {
            out.push_str(if out.is_empty() { "" } else { "." });
            out.push_str(key);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use kontiki_api::catalogue;
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use crate::kinds::{strategy, unsupported_feature_warnings as warnings};

    /// The table that `docs/reference/kubernetes.md` must contain.
    fn table() -> String {
        let mut out = "| resource | part | what does not happen |\n|---|---|---|\n".to_owned();
        for r in catalogue::all().iter().filter(|r| r.version == "v1") {
            for entry in strategy(r.group, r.plural).options().unsupported {
                let (part, why) = (format!("`{}`", field_path(&[entry.path])), entry.warning);
                writeln!(out, "| {} | {part} | {why} |", r.group_resource())
                    .expect("writing to a String cannot fail");
            }
        }
        out
    }

    #[test]
    fn the_document_lists_unsupported_features() {
        let document = include_str!("../../../../docs/reference/kubernetes.md");
        let table = table();
        assert!(
            document.contains(&format!("\n\n{table}\n")),
            "docs/reference/kubernetes.md has to have this table:\n\n{table}"
        );
    }

    #[test]
    fn warnings_name_the_unsupported_fields() {
        let pod = json!({"spec": {"hostUsers": false, "resources": {}, "volumes": [{"emptyDir": {}}, {"fc": {"lun": 1}}]}});
        let pod_warnings = warnings(known::pods(), "", &pod);
        assert_eq!(pod_warnings.len(), 1);
        assert!(pod_warnings[0].starts_with("spec.volumes[*].fc: "));
        let deployment = json!({"spec": {"template": pod}});
        let template_warnings = warnings(known::deployments(), "", &deployment);
        let same: Vec<String> = pod_warnings
            .iter()
            .map(|w| format!("spec.template.{w}"))
            .collect();
        assert_eq!(template_warnings, same);
        assert_eq!(warnings(known::pods(), "resize", &pod), [""; 0]);
        assert_eq!(warnings(known::pods(), "status", &pod), [""; 0]);

        assert_eq!(
            warnings(known::configmaps(), "", &json!({"data": {}})),
            [""; 0]
        );
    }
}
