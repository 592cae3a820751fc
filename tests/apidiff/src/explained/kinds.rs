//! The known differences in the rules of single kinds.

use kontiki_api::object::{list, text};
use kontiki_json::Value;

use super::{Answers, Remove, Request, adopt, skip_if};
use crate::answer::Answer;
use crate::request::APPLY;

pub(super) const CAUSES: &[(&str, Remove)] = &[
    ("endpoint_ports", endpoint_ports),
    ("appended_pod_cidr", appended_pod_cidr),
    ("max_unavailable", max_unavailable),
    ("second_volume_source", second_volume_source),
    ("resize_with_claims", resize_with_claims),
    ("resize_of_other_containers", resize_of_other_containers),
    ("patched_service_ca", patched_service_ca),
    ("node_port_errors", node_port_errors),
    ("family_of_a_headless_service", family_of_a_headless_service),
    ("further_causes", further_causes),
    ("slash_in_a_claim", slash_in_a_claim),
    ("rules_without_a_name", rules_without_a_name),
    ("causes_in_long_lists", causes_in_long_lists),
    ("inside_unsupported_keywords", inside_unsupported_keywords),
    ("attribute_names", attribute_names),
    ("order_of_claim_templates", order_of_claim_templates),
    ("hidden_fields_of_alias", hidden_fields_of_alias),
    (
        "scale_of_replication_controllers",
        scale_of_replication_controllers,
    ),
    ("sent_qos_class", sent_qos_class),
    ("template_generation", template_generation),
    ("highest_generation", highest_generation),
    ("rule_beside_a_default", rule_beside_a_default),
    ("paths_of_warnings", paths_of_warnings),
    ("established_later", established_later),
    ("warnings_of_the_old_template", warnings_of_the_old_template),
    ("dropped_device_fields", dropped_device_fields),
    ("time_of_a_device_taint", time_of_a_device_taint),
    ("empty_values", empty_values),
    ("empty_conversion_webhook", empty_conversion_webhook),
    ("order_in_annotations", order_in_annotations),
    ("unused_generate_name", unused_generate_name),
    ("stored_errors", stored_errors),
    ("echoed_status", echoed_status),
    ("versions_of_one_name", versions_of_one_name),
    // Last, because the others remove causes that only upstream has.
    ("more_causes_in_kontiki", more_causes_in_kontiki),
];

fn is_for(request: &Request, plural: &str) -> bool {
    request.path.split('/').any(|part| part == plural)
}

/// Removes the causes whose field and message match from one server's refusal. If they were its
/// only ones and the other server accepts, both count as refusing, so that the change is not kept.
pub(super) fn remove_causes(
    answers: &mut Answers,
    of: Side,
    is_known: impl Fn(&str, &str) -> bool,
) -> bool {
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
        answers.diverges = true;
    }
    is_removed
}

#[derive(Clone, Copy)]
pub(super) enum Side {
    Upstream,
    Kontiki,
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
        answers.diverges = true;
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
    let is_refused = |body: &Value| {
        let message = text(body, &["message"]);
        message.contains(" on resize") || message.contains("windows pods cannot be resized")
    };
    let is_known = request.path.ends_with("/resize")
        && is_refused(&answers.upstream.body)
        && is_refused(&answers.kontiki.body);
    skip_if(is_known, answers)
}

fn patched_service_ca(request: &Request, answers: &mut Answers) -> bool {
    let is_known = answers.kontiki.code == 422
        && answers.kontiki.causes().is_empty()
        && request.body.to_string().contains("/projected/sources/");
    skip_if(is_known, answers)
}

fn node_port_errors(request: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let is_known = (answers.upstream.code, answers.kontiki.code) == (500, 422)
        && (message.contains("duplicate nodePort") || message.contains("HealthCheck NodePort"));
    let is_out_of_range =
        text(&answers.kontiki.body, &["message"]).contains("not in the valid range");
    let has_no_port = answers
        .kontiki
        .causes()
        .iter()
        .any(|c| c.0.ends_with("].port"));
    let is_allocated_first =
        (has_no_port || !request.is_write()) && message.contains("already allocated");
    skip_if(
        is_known || is_allocated_first || is_out_of_range && !request.is_write(),
        answers,
    )
}

fn family_of_a_headless_service(request: &Request, answers: &mut Answers) -> bool {
    let spec = &answers.kontiki.body["spec"];
    let sent = request.body.to_string();
    let is_policy_restored = spec["ipFamilyPolicy"] == "PreferDualStack"
        && sent.contains("ipFamilyPolicy")
        && !sent.contains("PreferDualStack");
    spec["clusterIP"] == "None"
        && spec["selector"].is_object()
        && remove_causes(answers, Side::Upstream, |field, message| {
            message.contains("to release the secondary IP family")
                || is_policy_restored
                    && field.starts_with("spec.ipFamilies[")
                    && message.contains("not configured")
        })
}

fn warnings_of_the_old_template(request: &Request, answers: &mut Answers) -> bool {
    let is_known = is_for(request, "replicationcontrollers")
        && request.method != "POST"
        && answers.upstream.warnings.len() != answers.kontiki.warnings.len();
    if is_known {
        let Answers {
            upstream, kontiki, ..
        } = answers;
        kontiki.warnings.clone_from(&upstream.warnings);
    }
    is_known
}

fn dropped_device_fields(request: &Request, answers: &mut Answers) -> bool {
    (is_for(request, "resourceslices") || is_for(request, "endpointslices"))
        && counts_generation(answers)
}

fn time_of_a_device_taint(request: &Request, answers: &mut Answers) -> bool {
    let is_known = is_for(request, "resourceslices")
        && request.method != "POST"
        && answers.differences().iter().all(|d| {
            d.signature.ends_with("timeAdded: value differs")
                && d.detail.contains(r#"upstream "VARIES""#)
        });
    skip_if(is_known, answers)
}

fn empty_values(request: &Request, answers: &mut Answers) -> bool {
    let sent = request.body.to_string();
    let has_empty_bundle = ["caBundle", "certificate"].iter().any(|name| {
        sent.contains(&format!(r#"{name}":"""#)) || sent.contains(&format!(r#"{name}","value":"""#))
    });
    let has_empty_list = sent.contains(":[]");
    let may_empty_a_slice = has_empty_list
        || ["devices", "sharedCounters"].iter().any(|name| {
            let is_removed = sent.contains(&format!(r#""remove","path":"/spec/{name}/0""#));
            is_removed && list(&answers.kontiki.body, &["spec", name]).is_empty()
        });
    let is_sent_empty = |field: &str| {
        let name = field.rsplit('.').next().unwrap_or(field);
        sent.contains(&format!(r#""{name}":[]"#))
            || sent.contains(&format!(r#"/{name}","value":[]"#))
    };
    answers.diverges |= has_empty_bundle || has_empty_list && is_for(request, "networkpolicies");
    remove_causes(answers, Side::Upstream, |field, message| {
        field.starts_with("spec.behavior") && message.contains("at least one Policy")
            || message.starts_with("Forbidden") && is_sent_empty(field)
            || sent.contains(r#""claims":[]"#) && message.contains("for an Ephemeral Container")
            || may_empty_a_slice && message.contains("only one of `sharedCounters` or `devices`")
            || sent.contains(r#"/spec/affinity","value":{}"#)
                && message.contains("pod updates may not change")
    }) || (has_empty_bundle || has_empty_list) && counts_generation(answers)
}

fn empty_conversion_webhook(request: &Request, answers: &mut Answers) -> bool {
    let is_known = is_for(request, "customresourcedefinitions")
        && answers.upstream.body["spec"]["conversion"]["webhook"].is_null()
        && answers.differences().iter().all(|d| {
            d.signature
                .ends_with(".f:conversion.f:webhook: value only upstream")
        });
    skip_if(is_known, answers)
}

/// Gives Kontiki's answer upstream's generation, if that is ahead.
fn counts_generation(answers: &mut Answers) -> bool {
    let generation = |body: &Value| body["metadata"]["generation"].as_i64();
    let is_ahead = generation(&answers.upstream.body) > generation(&answers.kontiki.body);
    answers.diverges |= is_ahead;
    is_ahead && adopt(answers, "/metadata/generation") | adopt(answers, "/metadata/resourceVersion")
}

/// The causes that only one server adds when both refuse a request: its side, a part of the field,
/// and a part of the message.
const FURTHER_CAUSES: &[(Side, &str, &str)] = &[
    (Side::Upstream, "", "dual stack with error"),
    (Side::Upstream, "spec", "QOS Class may not change"),
    (Side::Upstream, "spec.podCIDRs", "no more than one CIDR"),
    (
        Side::Upstream,
        "status.storedVersions",
        "must have the storage version",
    ),
    (Side::Upstream, "optionalOldSelf", "oldSelf is not used"),
    (
        Side::Upstream,
        "spec.selectableFields",
        "schema is included",
    ),
    (Side::Kontiki, "].selectableFields", ""),
    (
        Side::Upstream,
        "selectableFields[",
        "expected [ or . but got",
    ),
    (Side::Upstream, "adminAccess", "admin access"),
    (Side::Kontiki, "adminAccess", "admin access"),
    (Side::Kontiki, "].addresses", "must be an IPv"),
    (Side::Kontiki, "].addresses[", "RFC 1123"),
    (Side::Kontiki, "status.storedVersions[", "missing from"),
    (Side::Upstream, "spec.managedBy", "\"\": field is immutable"),
    (Side::Upstream, "spec.clusterIPs[", "as indicated by"),
    (
        Side::Kontiki,
        "spec.clusterIPs[",
        "\"None\": must be a valid",
    ),
    (
        Side::Upstream,
        "inlineVolumeSpec.nodeAffinity",
        "Local volume",
    ),
    (Side::Kontiki, "spec.resources.claims", ""),
    (Side::Kontiki, "spec.schedulingGates", "only deletion"),
    (
        Side::Upstream,
        "webhookClientConfig.service.name",
        "Required",
    ),
    (
        Side::Kontiki,
        "webhookClientConfig.service.name",
        "Required",
    ),
    (
        Side::Upstream,
        "ephemeralContainers[",
        "Duplicate value: \"\"",
    ),
    (Side::Kontiki, "metadata.labels", "\".\""),
];

fn further_causes(_: &Request, answers: &mut Answers) -> bool {
    let remove = |is_found, &(side, field, message): &(Side, &str, &str)| {
        let is_refused = (answers.upstream.code, answers.kontiki.code) == (422, 422);
        is_refused
            && remove_causes(answers, side, |f, m| {
                f.contains(field) && m.contains(message)
            })
            || is_found
    };
    FURTHER_CAUSES.iter().fold(false, remove)
}

fn slash_in_a_claim(_: &Request, answers: &mut Answers) -> bool {
    let is_claim = |field: &str| field.contains("resources.claims[");
    let has_slash = |c| is_claim(text(c, &["field"])) && text(c, &["message"]).contains('/');
    list(&answers.kontiki.body, &["details", "causes"])
        .iter()
        .any(has_slash)
        && remove_causes(answers, Side::Upstream, |field, message| {
            is_claim(field) && message.starts_with("Duplicate")
        })
}

fn rules_without_a_name(_: &Request, answers: &mut Answers) -> bool {
    answers
        .kontiki
        .causes()
        .contains(&("metadata.name", "FieldValueRequired"))
        && remove_causes(answers, Side::Upstream, |_, message| {
            message.contains("rules were not checked")
        })
}

fn causes_in_long_lists(_: &Request, answers: &mut Answers) -> bool {
    let [upstream, kontiki] = [&answers.upstream, &answers.kontiki].map(Answer::causes);
    // Upstream does not count the devices in the status of a claim, but they must be allocated.
    let is_about_devices = upstream.iter().any(|c| c.0.starts_with("status.devices["));
    let too_long = kontiki.iter().filter(|c| {
        c.1 == "FieldValueTooMany"
            && (upstream.contains(c) || is_about_devices && c.0 == "status.devices")
    });
    let lists = Vec::from_iter(too_long.map(|(list, _)| format!("{list}[")));
    let is_in_list = |field: &str, _: &str| lists.iter().any(|list| field.starts_with(list));
    let is_found = remove_causes(answers, Side::Upstream, is_in_list);
    if is_found {
        remove_causes(answers, Side::Kontiki, |field, _| field == "status.devices");
    }
    is_found
}

/// A rule that only Kontiki has still shows when it is the only reason for a refusal.
fn more_causes_in_kontiki(_: &Request, answers: &mut Answers) -> bool {
    let expected = answers.upstream.causes();
    !expected.is_empty()
        && expected.is_subset(&answers.kontiki.causes())
        && remove_causes(answers, Side::Kontiki, |_, _| true)
}

fn order_of_claim_templates(request: &Request, answers: &mut Answers) -> bool {
    let is_volume = |field: &str, _: &str| field.starts_with("spec.template.spec.volumes[");
    let is_refused = (answers.upstream.code, answers.kontiki.code) == (422, 422);
    is_refused
        && request.body.to_string().contains("volumeClaimTemplates")
        && remove_causes(answers, Side::Upstream, is_volume)
            | remove_causes(answers, Side::Kontiki, is_volume)
}

fn attribute_names(request: &Request, answers: &mut Answers) -> bool {
    let sent = request.body.to_string();
    remove_causes(answers, Side::Kontiki, |field, message| {
        // The message has the name, its domain, or the part after the domain.
        let value = message.split('"').nth(1).unwrap_or_default();
        let is_about = |name: &str| {
            let (domain, rest) = name.split_once('/').unwrap_or_default();
            rest.contains('/') && [name, domain, rest].contains(&value)
        };
        let known = ["Attribute", ".attributes", ".capacity", "Capacity"];
        known.iter().any(|k| field.contains(k)) && sent.split('"').any(is_about)
    })
}

fn hidden_fields_of_alias(request: &Request, answers: &mut Answers) -> bool {
    let sent = request.body.to_string();
    let is_alias = answers.upstream.body["spec"]["type"] == "ExternalName";
    let has_policy = sent.contains("internalTrafficPolicy")
        || request.method == "PATCH" && sent.contains("ExternalName");
    // The difference would show only in later requests.
    let is_stored = is_alias && has_policy && request.is_write();
    answers.diverges |= is_stored;
    remove_causes(answers, Side::Kontiki, |field, _| {
        is_alias
            && field == "spec.clusterIPs"
            && sent.contains(r#""remove","path":"/spec/clusterIPs""#)
    }) || is_stored
}

fn scale_of_replication_controllers(request: &Request, answers: &mut Answers) -> bool {
    // The answer is a Scale, so the difference would show only in the next request.
    let is_known = is_for(request, "replicationcontrollers")
        && request.path.ends_with("/scale")
        && request.content_type == APPLY
        && request.is_write()
        && answers.upstream.is_success();
    answers.diverges |= is_known;
    is_known
}

fn sent_qos_class(request: &Request, answers: &mut Answers) -> bool {
    let sent = &request.body["status"]["qosClass"];
    let is_kept = answers.upstream.code == 201
        && sent.is_string()
        && answers.upstream.body["status"]["qosClass"] == *sent
        && adopt(answers, "/status/qosClass");
    answers.diverges |= is_kept;
    is_kept
}

fn template_generation(request: &Request, answers: &mut Answers) -> bool {
    let is_known = request.path.contains("/daemonsets")
        && request
            .to_string()
            .contains("daemonset.template.generation")
        && matches!(answers.upstream.code, 400 | 422)
        && answers.upstream.body["message"]
            .as_str()
            .is_some_and(|message| message.contains("strconv.ParseInt"));
    skip_if(is_known, answers)
}

fn highest_generation(_: &Request, answers: &mut Answers) -> bool {
    remove_causes(answers, Side::Upstream, |field, message| {
        field == "metadata.generation" && message.contains(&i64::MIN.to_string())
    })
}

fn rule_beside_a_default(_: &Request, answers: &mut Answers) -> bool {
    let known = [
        "compilation failed",
        "declType",
        "need a schema with a type",
    ];
    let is_failed = |message: &str| known.iter().any(|k| message.contains(k));
    let is_refused = is_failed(text(&answers.kontiki.body, &["message"]));
    is_refused
        && remove_causes(answers, Side::Upstream, |f, m| {
            f.contains(".default") && is_failed(m)
        })
        && remove_causes(answers, Side::Kontiki, |f, m| {
            f.contains(".x-kubernetes-validations") && is_failed(m)
        })
}

fn paths_of_warnings(_: &Request, answers: &mut Answers) -> bool {
    let is_path = |field: &str, message: &str| {
        field.ends_with("].fieldRef")
            && field.starts_with("status.typeChecking")
            && message.starts_with("Invalid")
    };
    remove_causes(answers, Side::Upstream, is_path) | remove_causes(answers, Side::Kontiki, is_path)
}

fn established_later(request: &Request, answers: &mut Answers) -> bool {
    is_for(request, "customresourcedefinitions")
        && remove_causes(answers, Side::Kontiki, |field, message| {
            matches!(field, "spec.scope" | "spec.names.kind") && message.contains("immutable")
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

fn unused_generate_name(request: &Request, answers: &mut Answers) -> bool {
    let has_name =
        request.method == "PATCH" || !kontiki_api::object::name(&request.body).is_empty();
    let is_prefix = |field: &str, _: &str| field == "metadata.generateName";
    let has_own_rule = [
        "customresourcedefinitions",
        "deviceclasses",
        "events",
        "replicationcontrollers",
    ]
    .iter()
    .any(|plural| is_for(request, plural));
    (has_name || is_for(request, "customresourcedefinitions"))
        && (request.method == "PATCH" || has_own_rule)
        && remove_causes(answers, Side::Upstream, is_prefix)
            | (has_own_rule && remove_causes(answers, Side::Kontiki, is_prefix))
}

fn stored_errors(_: &Request, answers: &mut Answers) -> bool {
    let unchanged = std::mem::take(&mut answers.unchanged);
    let stored = unchanged.causes();
    remove_causes(answers, Side::Upstream, |field, _| {
        stored.iter().any(|cause| cause.0 == field)
    })
}

fn versions_of_one_name(_: &Request, answers: &mut Answers) -> bool {
    let is_about_status =
        |_: &str, message: &str| message.contains("status subresource is enabled");
    text(&answers.kontiki.body, &["message"]).contains("must contain unique version names")
        && remove_causes(answers, Side::Upstream, is_about_status)
            | remove_causes(answers, Side::Kontiki, is_about_status)
}

fn echoed_status(request: &Request, answers: &mut Answers) -> bool {
    is_for(request, "tokenreviews")
        && (request.body["status"].is_object()
            || text(&request.body, &["spec", "token"]).starts_with(' '))
        && adopt(answers, "/status")
}
