//! The known differences in admission, and in the tables of single kinds.

use std::collections::BTreeSet;

use kontiki_api::object::text;
use kontiki_json::Value;

use super::kinds::{Side, remove_causes};
use super::{Answers, Remove, Request, adopt, skip_if};
use crate::request::ADMINISTRATOR;

pub(super) const CAUSES: &[(&str, Remove)] = &[
    ("ignored_fields_of_kubelets", ignored_fields_of_kubelets),
    ("addresses_of_kubelets", addresses_of_kubelets),
    ("invalid_mirror_pods", invalid_mirror_pods),
    ("defaults_beside_huge_pages", defaults_beside_huge_pages),
    ("saturated_sums", saturated_sums),
    ("more_telling_cells", more_telling_cells),
];

fn ignored_fields_of_kubelets(request: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let is_ignored = |operation: &Value| {
        let path = text(operation, &["path"]);
        request.path.ends_with("/status")
            && (path.starts_with("/spec")
                || path == "/metadata/uid" && operation["op"] == "remove"
                || path.ends_with("Timestamp")
                || path.ends_with("/generation"))
    };
    let is_repeated = |warning: &String| warning.contains("ownerReferences has duplicate");
    let is_about_spec = ["modify taints", "fields other than status"]
        .iter()
        .any(|m| message.contains(m));
    let is_known = message.contains("configSource")
        && answers.kontiki.body["spec"]["configSource"].is_null()
        || is_about_spec
            && request
                .body
                .as_array()
                .into_iter()
                .flatten()
                .any(is_ignored)
        || message.contains("ownerReferences") && answers.kontiki.warnings.iter().any(is_repeated);
    let is_refused = request.user != ADMINISTRATOR && answers.upstream.code == 403;
    skip_if(is_refused && is_known, answers)
}

fn addresses_of_kubelets(request: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.kontiki.body, &["message"]);
    let is_known = ["choose its pod ranges", "cannot claim"]
        .iter()
        .any(|m| message.contains(m));
    let is_refused = request.user != ADMINISTRATOR && answers.kontiki.code == 403;
    skip_if(is_refused && is_known, answers)
}

fn invalid_mirror_pods(_: &Request, answers: &mut Answers) -> bool {
    let (forbidden, invalid) = match (answers.upstream.code, answers.kontiki.code) {
        (403, 422) => (&answers.upstream, &answers.kontiki),
        _ => (&answers.kontiki, &answers.upstream),
    };
    let message = text(&forbidden.body, &["message"]);
    let known = [
        "pods that reference",
        "mirror pod for API references",
        "a mirror pod may not",
    ];
    skip_if(
        invalid.code == 422 && known.iter().any(|k| message.contains(k)),
        answers,
    )
}

fn saturated_sums(_: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.kontiki.body, &["message"]);
    let is_refused = (answers.upstream.code, answers.kontiki.code) == (403, 403);
    let largest = i64::MAX.to_string();
    let is_of_pod = |part: &str| part.contains(" per Pod ") && part.contains(&largest);
    let is_sum = message.contains(&format!("={largest}")) || message.split("usage").any(is_of_pod);
    is_refused && is_sum && adopt(answers, "/message")
}

fn defaults_beside_huge_pages(request: &Request, answers: &mut Answers) -> bool {
    request.path.contains("/namespaces/limits/")
        && remove_causes(answers, Side::Upstream, |field, message| {
            field == "spec.resources" && message.contains("HugePages require")
        })
}

fn parts(cell: &str) -> BTreeSet<&str> {
    cell.split(", ").collect()
}

fn more_telling_cells(request: &Request, answers: &mut Answers) -> bool {
    let mut is_found = false;
    for column in 1..5 {
        let pointer = format!("/rows/0/cells/{column}");
        let [expected, found] = [&answers.upstream, &answers.kontiki]
            .map(|answer| answer.body.pointer(&pointer).and_then(Value::as_str));
        let Some((expected, found)) = expected.zip(found) else {
            continue;
        };
        let is_in = |part: &str, index| column == index && request.path.contains(part);
        let object = &answers.kontiki.body["rows"][0]["object"];
        let is_annotated_class = object.is_null()
            || object["metadata"]["annotations"]["kubernetes.io/ingress.class"] == found;
        let is_known = expected.starts_with("&LabelSelector{")
            || expected.replace("<nil>", "<unknown>") == found
            || is_in("/autoscaling/v1/", 2)
                && expected.contains(", ")
                && (expected.ends_with("more...") || parts(expected) == parts(found))
            || is_in("/ingresses/", 1) && expected == "<none>" && is_annotated_class
            || is_in("/ingresses/", 2)
                && expected
                    .split_once(" + ")
                    .is_some_and(|(hosts, _)| found.starts_with(hosts))
            || is_in("/jobs/", 3) && answers.kontiki.body["rows"][0]["cells"][1] == "Failed";
        is_found |= is_known && adopt(answers, &pointer);
    }
    is_found
}
