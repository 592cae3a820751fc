//! The known differences. Each has its name and its reason in `docs/reference/api-differences.md`.
//!
//! A cause removes its difference from the two answers before they are compared, so that it cannot
//! hide another one.

use serde_json::Value;

use super::compare::Answers;
use super::request::Request;

/// Removes a difference from the answers to a request, and returns whether it was there.
type Remove = fn(&Request, &mut Answers) -> bool;

const CAUSES: &[(&str, Remove)] = &[("service_ca_volume", service_ca_volume)];

/// Removes the known differences from the answers, and returns their names.
pub(super) fn remove(request: &Request, answers: &mut Answers) -> Vec<&'static str> {
    let found = CAUSES.iter().filter(|(_, remove)| remove(request, answers));
    found.map(|(name, _)| *name).collect()
}

fn service_ca_volume(_: &Request, answers: &mut Answers) -> bool {
    remove_items(&mut answers.upstream.body, &|source| {
        source["configMap"]["name"] == "openshift-service-ca.crt"
    })
}

/// Removes the matching items from all lists of a document, and returns whether there were any.
fn remove_items(value: &mut Value, is_removed: &dyn Fn(&Value) -> bool) -> bool {
    let descend = |found: bool, child: &mut Value| remove_items(child, is_removed) || found;
    match value {
        Value::Array(items) => {
            let count = items.len();
            items.retain(|item| !is_removed(item));
            let found = items.len() < count;
            items.iter_mut().fold(found, descend)
        }
        Value::Object(fields) => fields.values_mut().fold(false, descend),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_documented() {
        let document = include_str!("../../../docs/reference/api-differences.md");
        for (name, _) in CAUSES {
            assert!(document.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
