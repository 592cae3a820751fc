//! The known differences. Each has its name and its reason in `docs/reference/api-differences.md`.
//!
//! A cause removes its difference from the two answers before they are compared, so that it cannot
//! hide another one.

mod kinds;

use kontiki_api::object::text;
use serde_json::Value;

use super::compare::{Answers, Difference};
use super::request::{AGAIN, APPLY, JSON_PATCH, Request};

/// Removes a difference from the answers to a request, and returns whether it was there.
type Remove = fn(&Request, &mut Answers) -> bool;

const CAUSES: &[(&str, Remove)] = &[
    ("service_ca_volume", service_ca_volume),
    ("openshift_roles", openshift_roles),
    ("unsupported_features", unsupported_features),
    ("granted_ports", granted_ports),
    ("created_as_deleted", created_as_deleted),
    ("internal_errors", internal_errors),
    ("order_of_checks", order_of_checks),
    ("more_representations", more_representations),
    ("repeated_warnings", repeated_warnings),
    ("unchanged_scale", unchanged_scale),
    ("old_etcd", old_etcd),
    ("panics", panics),
    ("zero_times", zero_times),
    ("items_without_keys", items_without_keys),
    ("form_of_refusals", form_of_refusals),
];

/// Removes the known differences from the answers, and returns their names.
pub(super) fn remove(request: &Request, answers: &mut Answers) -> Vec<&'static str> {
    let causes = CAUSES.iter().chain(kinds::CAUSES);
    let found = causes.filter(|(_, remove)| remove(request, answers));
    found.map(|(name, _)| *name).collect()
}

fn service_ca_volume(_: &Request, answers: &mut Answers) -> bool {
    remove_items(&mut answers.upstream.body, &|source| {
        source["configMap"]["name"] == "openshift-service-ca.crt"
    })
}

fn openshift_roles(_: &Request, answers: &mut Answers) -> bool {
    remove_items(&mut answers.upstream.body, &|rule| {
        rule["nonResourceURLs"][0] == "/.well-known"
    })
}

fn unsupported_features(_: &Request, answers: &mut Answers) -> bool {
    // The document has a table with the reasons of these warnings.
    let document = include_str!("../../../docs/reference/kubernetes.md");
    let is_listed = |warning: &mut String| {
        let reason = warning.split_once(": ").map(|(_, reason)| reason);
        reason.is_some_and(|reason| document.contains(&format!("| {reason} |")))
    };
    answers.kontiki.warnings.extract_if(.., is_listed).count() > 0
}

fn granted_ports(_: &Request, answers: &mut Answers) -> bool {
    let metadata = answers.kontiki.body.get_mut("metadata");
    let Some(metadata) = metadata.and_then(Value::as_object_mut) else {
        return false;
    };
    let annotations = metadata
        .get_mut("annotations")
        .and_then(Value::as_object_mut);
    let granted = annotations.and_then(|a| a.remove("kontiki.dev/granted-ports"));
    metadata.retain(|key, value| {
        key != "annotations" || value.as_object().is_some_and(|a| !a.is_empty())
    });
    granted.is_some()
}

fn created_as_deleted(request: &Request, answers: &mut Answers) -> bool {
    let metadata = answers
        .upstream
        .body
        .get_mut("metadata")
        .and_then(Value::as_object_mut);
    let is_created = request.method != "POST" && answers.upstream.code == 201;
    is_created
        && metadata
            .and_then(|m| m.remove("deletionTimestamp"))
            .is_some()
}

fn internal_errors(_: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let known = [
        "strconv.ParseUint",
        "content is not a list",
        "invalid group/version: autoscaling/v1",
    ];
    let is_known = answers.upstream.code == 500 && known.iter().any(|k| message.contains(k));
    skip_if(is_known, answers)
}

fn order_of_checks(request: &Request, answers: &mut Answers) -> bool {
    let is_malformed = request.method == "PATCH"
        && (request.body.is_string()
            || request.content_type == APPLY && request.body.to_string().contains(AGAIN));
    let is_known = match (answers.upstream.code, answers.kontiki.code) {
        (400..500, 400..500) if is_malformed => true,
        (405, 405) | (406 | 415, 400..500) | (400..500, 406) => true,
        _ => false,
    };
    skip_if(is_known, answers)
}

fn more_representations(request: &Request, answers: &mut Answers) -> bool {
    let is_served = answers.upstream.code == 406 && answers.kontiki.is_success();
    skip_if(is_served && request.accept.contains(";as="), answers)
}

fn repeated_warnings(request: &Request, answers: &mut Answers) -> bool {
    let is_repeated =
        |w: &mut String| request.content_type == JSON_PATCH && w.starts_with("duplicate field");
    answers
        .upstream
        .warnings
        .extract_if(.., is_repeated)
        .count()
        > 0
}

fn unchanged_scale(request: &Request, answers: &mut Answers) -> bool {
    let is_version = |d: &Difference| d.signature.starts_with("metadata.resourceVersion: value");
    let is_scaled = request.is_write() && request.path.ends_with("/scale");
    skip_if(
        is_scaled && answers.differences().iter().all(is_version),
        answers,
    )
}

fn old_etcd(_: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body[0], &["object", "message"]);
    skip_if(message.contains("RequestWatchProgress"), answers)
}

fn panics(_: &Request, answers: &mut Answers) -> bool {
    skip_if(
        answers.upstream.code == 0 && answers.kontiki.code == 422,
        answers,
    )
}

fn zero_times(request: &Request, answers: &mut Answers) -> bool {
    let is_about_times = |d: &Difference| {
        d.detail.ends_with("upstream null, Kontiki absent")
            || d.signature.starts_with("metadata.managedFields")
            || d.signature.starts_with("metadata.resourceVersion")
    };
    let is_known = request.body.to_string().contains("0001-01-01T")
        && answers.differences().iter().all(is_about_times);
    skip_if(is_known, answers)
}

fn items_without_keys(_: &Request, answers: &mut Answers) -> bool {
    let is_known = |d: &Difference| d.signature == "metadata.managedFields: value only in Kontiki";
    let has_empty_item = answers.upstream.body.to_string().contains("{}");
    skip_if(
        has_empty_item && answers.differences().iter().all(is_known),
        answers,
    )
}

fn form_of_refusals(_: &Request, answers: &mut Answers) -> bool {
    let is_form = |d: &Difference| {
        ["media type", "details.kind"]
            .iter()
            .any(|s| d.signature.starts_with(s))
            || d.signature.contains("(warning only")
    };
    let is_refused = answers.upstream.code >= 400 && answers.upstream.code == answers.kontiki.code;
    skip_if(
        is_refused && answers.differences().iter().all(is_form),
        answers,
    )
}

/// Makes two answers equal that differ as a whole, and returns whether they did.
fn skip_if(condition: bool, answers: &mut Answers) -> bool {
    let is_skipped = condition && !answers.differences().is_empty();
    if is_skipped {
        answers.kontiki.clone_from(&answers.upstream);
    }
    is_skipped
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
        for (name, _) in CAUSES.iter().chain(kinds::CAUSES) {
            assert!(document.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
