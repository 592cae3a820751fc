//! The known differences in the rules of single kinds.

use kontiki_api::object::text;
use serde_json::Value;

use super::{Answers, Remove, Request, skip_if};

pub(super) const CAUSES: &[(&str, Remove)] = &[
    ("endpoint_ports", endpoint_ports),
    ("appended_pod_cidr", appended_pod_cidr),
    ("malformed_pod_cidr", malformed_pod_cidr),
    ("max_unavailable", max_unavailable),
    ("second_volume_source", second_volume_source),
    ("resize_with_claims", resize_with_claims),
    ("resize_of_other_containers", resize_of_other_containers),
    ("patched_service_ca", patched_service_ca),
    ("node_port_errors", node_port_errors),
    ("first_update", first_update),
    ("warnings_of_the_old_template", warnings_of_the_old_template),
    ("dropped_device_fields", dropped_device_fields),
    ("empty_scaling_policies", empty_scaling_policies),
    ("order_in_annotations", order_in_annotations),
    ("inside_unsupported_keywords", inside_unsupported_keywords),
    ("generate_name_in_updates", generate_name_in_updates),
    ("echoed_status", echoed_status),
];

fn is_for(request: &Request, plural: &str) -> bool {
    request.path.split('/').any(|part| part == plural)
}

/// Removes the causes whose field and message match from one server's refusal. If they were its
/// only ones and the other server accepts, both count as refusing, so that the change is not kept.
fn remove_causes(answers: &mut Answers, of: Side, is_known: impl Fn(&str, &str) -> bool) -> bool {
    let (own, other) = match of {
        Side::Upstream => (&mut answers.upstream, &mut answers.kontiki),
        Side::Kontiki => (&mut answers.kontiki, &mut answers.upstream),
    };
    let Some(Value::Array(causes)) = own.body.pointer_mut("/details/causes") else {
        return false;
    };
    let shared = other.causes();
    let count = causes.len();
    causes.retain(|cause| {
        let [field, reason, message] = ["field", "reason", "message"].map(|k| text(cause, &[k]));
        shared.contains(&(field, reason)) || !is_known(field, message)
    });
    let is_removed = causes.len() < count;
    if is_removed && causes.is_empty() && other.is_success() {
        other.clone_from(own);
    }
    is_removed
}

#[derive(Clone, Copy)]
enum Side {
    Upstream,
    Kontiki,
}

/// Gives Kontiki's answer upstream's value, and returns whether it had another.
fn adopt(answers: &mut Answers, pointer: &str) -> bool {
    let expected = answers.upstream.body.pointer(pointer);
    match (expected, answers.kontiki.body.pointer_mut(pointer)) {
        (Some(expected), Some(found)) => std::mem::replace(found, expected.clone()) != *expected,
        _ => false,
    }
}

fn endpoint_ports(request: &Request, answers: &mut Answers) -> bool {
    is_for(request, "endpointslices")
        && remove_causes(answers, Side::Kontiki, |field, _| field.ends_with("].port"))
}

fn appended_pod_cidr(_: &Request, answers: &mut Answers) -> bool {
    remove_causes(answers, Side::Upstream, |field, message| {
        field == "spec.podCIDRs" && message.contains("may not change podCIDR")
    })
}

fn malformed_pod_cidr(_: &Request, answers: &mut Answers) -> bool {
    let causes = answers.upstream.causes();
    causes.contains(&("spec.podCIDRs", "InternalError"))
        && remove_causes(answers, Side::Upstream, |field, _| field == "spec.podCIDRs")
}

fn max_unavailable(request: &Request, answers: &mut Answers) -> bool {
    let has_field = |body: &Value| body.to_string().contains("maxUnavailable");
    let is_known = is_for(request, "statefulsets") && has_field(&answers.kontiki.body);
    skip_if(is_known, answers)
}

fn second_volume_source(request: &Request, answers: &mut Answers) -> bool {
    let is_refused = |&(field, reason): &(&str, &str)| {
        field.ends_with(".flexVolume") && reason == "FieldValueForbidden"
    };
    let is_volume = is_for(request, "persistentvolumes") || is_for(request, "volumeattachments");
    let is_known = is_volume
        && answers.kontiki.causes().iter().any(is_refused)
        && !answers.differences().is_empty();
    if is_known {
        answers.upstream.clone_from(&answers.kontiki);
    }
    is_known
}

fn resize_with_claims(request: &Request, answers: &mut Answers) -> bool {
    let has_claims = |body: &Value| body.to_string().contains("claims");
    let is_mutable = |_: &str, message: &str| message.contains("only cpu and memory resources");
    request.path.ends_with("/resize")
        && (has_claims(&request.body) || has_claims(&answers.kontiki.body))
        && remove_causes(answers, Side::Kontiki, is_mutable)
            | remove_causes(answers, Side::Upstream, is_mutable)
}

fn resize_of_other_containers(request: &Request, answers: &mut Answers) -> bool {
    let is_refused = |body: &Value| text(body, &["message"]).contains(" on resize");
    let is_known = request.path.ends_with("/resize")
        && is_refused(&answers.upstream.body)
        && is_refused(&answers.kontiki.body);
    skip_if(is_known, answers)
}

fn patched_service_ca(request: &Request, answers: &mut Answers) -> bool {
    let is_known = answers.kontiki.code == 422
        && answers.kontiki.causes().is_empty()
        && request.body.to_string().contains("/projected/sources/3");
    skip_if(is_known, answers)
}

fn node_port_errors(_: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let is_known = (answers.upstream.code, answers.kontiki.code) == (500, 422)
        && (message.contains("duplicate nodePort") || message.contains("HealthCheck NodePort"));
    skip_if(is_known, answers)
}

fn first_update(request: &Request, answers: &mut Answers) -> bool {
    const VERSION: &str = "/metadata/resourceVersion";
    let writes = |body: &Value| body.pointer(VERSION)?.as_str()?.get(1..)?.parse().ok();
    let is_one_ahead = writes(&answers.upstream.body)
        .zip(writes(&answers.kontiki.body))
        .is_some_and(|(upstream, kontiki): (usize, usize)| upstream == kontiki + 1);
    (is_for(request, "jobs") || is_for(request, "persistentvolumeclaims"))
        && is_one_ahead
        && adopt(answers, VERSION)
}

fn warnings_of_the_old_template(request: &Request, answers: &mut Answers) -> bool {
    let is_known = is_for(request, "replicationcontrollers")
        && request.method != "POST"
        && answers.upstream.warnings.len() != answers.kontiki.warnings.len();
    if is_known {
        let Answers { upstream, kontiki } = answers;
        kontiki.warnings.clone_from(&upstream.warnings);
    }
    is_known
}

fn dropped_device_fields(request: &Request, answers: &mut Answers) -> bool {
    let generation = |body: &Value| body["metadata"]["generation"].as_i64();
    (is_for(request, "resourceslices") || is_for(request, "endpointslices"))
        && generation(&answers.upstream.body) > generation(&answers.kontiki.body)
        && adopt(answers, "/metadata/generation") | adopt(answers, "/metadata/resourceVersion")
}

fn empty_scaling_policies(_: &Request, answers: &mut Answers) -> bool {
    remove_causes(answers, Side::Upstream, |field, message| {
        field.starts_with("spec.behavior") && message.contains("at least one Policy")
    })
}

fn order_in_annotations(_: &Request, answers: &mut Answers) -> bool {
    let mut is_found = false;
    for name in ["behavior", "conditions", "current-metrics", "metrics"] {
        let pointer = format!("/metadata/annotations/autoscaling.alpha.kubernetes.io~1{name}");
        let parsed = |body: &Value| {
            let text = body.pointer(&pointer)?.as_str()?;
            text.replace(r#","currentAverageValue":"0""#, "")
                .replace(r#""currentAverageValue":"0","#, "")
                .parse::<Value>()
                .ok()
        };
        let expected = parsed(&answers.upstream.body);
        if expected.is_some() && expected == parsed(&answers.kontiki.body) {
            is_found |= adopt(answers, &pointer);
        }
    }
    is_found
}

fn inside_unsupported_keywords(request: &Request, answers: &mut Answers) -> bool {
    let keywords = [
        ".definitions[",
        ".dependencies[",
        ".patternProperties[",
        ".additionalItems.",
    ];
    is_for(request, "customresourcedefinitions")
        && remove_causes(answers, Side::Upstream, |field, _| {
            keywords.iter().any(|k| field.contains(k))
        })
}

fn generate_name_in_updates(request: &Request, answers: &mut Answers) -> bool {
    request.method == "PATCH"
        && remove_causes(answers, Side::Upstream, |field, _| {
            field == "metadata.generateName"
        })
}

fn echoed_status(request: &Request, answers: &mut Answers) -> bool {
    is_for(request, "tokenreviews")
        && request.body["status"].is_object()
        && adopt(answers, "/status")
}
