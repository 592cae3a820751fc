//! The known differences. Each has its name and its reason in `docs/internals/api-differences.md`.
//!
//! A cause removes its difference from the two answers before they are compared, so that it cannot
//! hide another one.

mod custom;
mod environments;
mod kinds;

use kontiki_api::object::{list, text};
use kontiki_json::{Value, json};

use super::compare::{Answers, Difference};
use super::request::{AGAIN, APPLY, JSON_PATCH, Request};

/// Both servers drop the warnings beyond this size.
const WARNING_BYTES_MAX: usize = 4096;

/// Removes a difference from the answers to a request, and returns whether it was there.
type Remove = fn(&Request, &mut Answers) -> bool;

const CAUSES: &[(&str, Remove)] = &[
    ("service_ca_volume", service_ca_volume),
    ("openshift_roles", openshift_roles),
    ("unsupported_features", unsupported_features),
    ("own_annotations", own_annotations),
    ("created_as_deleted", created_as_deleted),
    ("internal_errors", internal_errors),
    ("order_of_checks", order_of_checks),
    ("more_representations", more_representations),
    ("repeated_warnings", repeated_warnings),
    ("needless_writes", needless_writes),
    ("echoed_version", echoed_version),
    ("paths_of_custom_resources", paths_of_custom_resources),
    ("many_warnings", many_warnings),
    ("repeated_owners", repeated_owners),
    ("repeated_managers", repeated_managers),
    ("time_of_a_scaler", time_of_a_scaler),
    ("time_of_empty_labels", time_of_empty_labels),
    ("columns_of_a_scale", columns_of_a_scale),
    ("state_before_deletion", state_before_deletion),
    ("grace_of_a_finished_pod", grace_of_a_finished_pod),
    ("status_in_another_version", status_in_another_version),
    ("scale_in_another_version", scale_in_another_version),
    ("atomic_in_another_version", atomic_in_another_version),
    ("unowned_finalizers", unowned_finalizers),
    ("exact_list_of_one_name", exact_list_of_one_name),
    ("dry_run_of_the_past", dry_run_of_the_past),
    ("empty_last_page", empty_last_page),
    ("limit_of_cached_events", limit_of_cached_events),
    ("uid_in_a_scale", uid_in_a_scale),
    ("kind_in_a_status", kind_in_a_status),
    ("replicas_of_a_bookmark", replicas_of_a_bookmark),
    ("old_etcd", old_etcd),
    ("panics", panics),
    ("nulls_in_custom_resources", nulls_in_custom_resources),
    ("removed_api_version", removed_api_version),
    ("zero_times", zero_times),
    ("items_without_keys", items_without_keys),
    ("form_of_refusals", form_of_refusals),
    ("text_after_yaml", text_after_yaml),
    ("echoed_empty_labels", echoed_empty_labels),
];

fn causes() -> impl Iterator<Item = &'static (&'static str, Remove)> {
    let lists = [CAUSES, custom::CAUSES, kinds::CAUSES, environments::CAUSES];
    lists.into_iter().flatten()
}

/// Removes the known differences from the answers, and returns their names.
pub(super) fn remove(request: &Request, answers: &mut Answers) -> Vec<&'static str> {
    let found = causes().filter(|(_, remove)| remove(request, answers));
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
            || warning.starts_with("there is no IngressClass")
    };
    answers.kontiki.warnings.extract_if(.., is_listed).count() > 0
}

fn own_annotations(request: &Request, answers: &mut Answers) -> bool {
    let metadata = answers.kontiki.body.get_mut("metadata");
    let Some(metadata) = metadata.and_then(Value::as_object_mut) else {
        return false;
    };
    let annotations = metadata
        .get_mut("annotations")
        .and_then(Value::as_object_mut);
    let granted = annotations.and_then(|a| {
        a.remove("kontiki.dev/granted-ports")
            .or(a.remove("kontiki.dev/hosts-added"))
    });
    metadata.retain(|key, value| {
        key != "annotations" || value.as_object().is_some_and(|a| !a.is_empty())
    });
    // The client that adds the first annotation of its own does not create the map.
    let is_map = |d: &Difference| d.detail.contains("/f:annotations/.: upstream {}");
    let has_map = granted.is_some() || request.path.contains("/services/");
    skip_if(has_map && answers.differences().iter().all(is_map), answers) || granted.is_some()
}

fn created_as_deleted(request: &Request, answers: &mut Answers) -> bool {
    let is_created = request.method != "POST" && answers.upstream.code == 201;
    let is_about_it = |d: &Difference| {
        d.detail.contains("deletionTimestamp") || signature_in_object(d).starts_with("metadata.managedFields")
        // `echoed_version` in the same answer.
        || !request.is_write() && signature_in_object(d) == "metadata.resourceVersion: value only upstream"
    };
    let is_sent = request.body.to_string().contains("deletionTimestamp");
    skip_if(
        is_created && is_sent && answers.differences().iter().all(is_about_it),
        answers,
    )
}

fn internal_errors(request: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let known = [
        "strconv.ParseUint",
        "content is not a list",
        "resource name may not be empty",
        "invalid resource name",
        "does not reference that secret",
        "invalid group/version: autoscaling/v1",
        "finalizers: duplicate entries for key",
    ];
    let is_known = request.method == "HEAD" || known.iter().any(|k| message.contains(k));
    skip_if(answers.upstream.code == 500 && is_known, answers)
}

fn order_of_checks(request: &Request, answers: &mut Answers) -> bool {
    let is_malformed = request.method == "PATCH"
        && (request.body.is_string()
            || request.content_type == APPLY && request.body.to_string().contains(AGAIN));
    let is_known = match (answers.upstream.code, answers.kontiki.code) {
        (400..=500, 400..500) if is_malformed => true,
        (422, 400) => request
            .query
            .iter()
            .any(|q| q.starts_with("fieldSelector=") || q == "resourceVersion=a"),
        (400, 404) => {
            request.path.ends_with("/bindings")
                || text(&answers.upstream.body, &["message"])
                    .contains("does not match the namespace")
        }
        (422, 422)
            if answers
                .upstream
                .causes()
                .iter()
                .any(|c| matches!(c.0, "metadata.resourceVersion" | "kind")) =>
        {
            answers.kontiki.causes().iter().any(|c| c.0 == "kind")
        }
        (422, 422) if text(&answers.upstream.body, &["message"]).contains("strict decoding") => {
            answers.kontiki.causes().iter().any(|c| c.0 == "apiVersion")
        }
        (409, 422) if request.path.ends_with("/scale") => {
            text(&answers.upstream.body, &["message"]).contains("UID in precondition")
        }
        (400 | 404 | 409, 422) => answers.kontiki.causes().iter().any(|c| c.0 == "kind"),
        (404, 400) => text(&answers.kontiki.body, &["message"]).contains("includeObject"),
        (403, 422) => {
            request.path.ends_with("/resize")
                || text(&answers.upstream.body, &["message"]).contains("does not reference that")
        }
        (405, 405) | (406 | 415, 400..=500) | (400..500, 406) => true,
        _ => false,
    };
    skip_if(is_known, answers)
}

fn more_representations(request: &Request, answers: &mut Answers) -> bool {
    let is_served = answers.upstream.code == 406 && answers.kontiki.is_success();
    skip_if(is_served && request.accept.contains(";as="), answers)
}

fn repeated_warnings(request: &Request, answers: &mut Answers) -> bool {
    let in_patch =
        |w: &mut String| request.content_type == JSON_PATCH && w.starts_with("duplicate field");
    answers.upstream.warnings.extract_if(.., in_patch).count() > 0
}

fn needless_writes(request: &Request, answers: &mut Answers) -> bool {
    // A version is `#` and its number in the case.
    let writes = |body: &Value| {
        text(object_of(body), &["metadata", "resourceVersion"])
            .get(1..)?
            .parse::<usize>()
            .ok()
    };
    let is_version =
        |d: &Difference| signature_in_object(d) == "metadata.resourceVersion: value differs";
    request.method != "POST"
        && writes(&answers.upstream.body) > writes(&answers.kontiki.body)
        && answers.differences().iter().all(is_version)
        && (adopt(answers, "/metadata/resourceVersion")
            || adopt(answers, "/rows/0/object/metadata/resourceVersion"))
}

fn echoed_version(request: &Request, answers: &mut Answers) -> bool {
    let is_version =
        |d: &Difference| signature_in_object(d).starts_with("metadata.resourceVersion: value");
    let is_echoed = answers.upstream.code == 201 && answers.differences().iter().all(is_version);
    skip_if(
        request.method != "POST" && !request.is_write() && is_echoed,
        answers,
    )
}

fn repeated_owners(_: &Request, answers: &mut Answers) -> bool {
    let is_about_them = |warning: &String| warning.contains("ownerReferences");
    let is_silent = !answers.kontiki.warnings.iter().any(is_about_them);
    let only_there = |w: &mut String| is_silent && w.contains("duplicate entries after mutating");
    answers.upstream.warnings.extract_if(.., only_there).count() > 0
}

fn repeated_managers(_: &Request, answers: &mut Answers) -> bool {
    let managers = list(&answers.upstream.body, &["metadata", "managedFields"]);
    let identity = |m| ["manager", "operation", "subresource", "apiVersion"].map(|k| text(m, &[k]));
    let is_repeated = managers
        .windows(2)
        .any(|pair| identity(&pair[0]) == identity(&pair[1]));
    skip_if(is_repeated && differ_only_in_managers(answers), answers)
}

fn time_of_a_scaler(_: &Request, answers: &mut Answers) -> bool {
    let is_known = |d: &Difference| {
        let pointer = d.detail.split_once("/time: upstream absent");
        let manager = pointer.and_then(|(pointer, _)| answers.upstream.body.pointer(pointer));
        manager.is_some_and(|m| {
            m["operation"] == "Update" && m["fieldsV1"] == json!({"f:spec": {"f:replicas": {}}})
        })
    };
    skip_if(answers.differences().iter().all(is_known), answers)
}

fn time_of_empty_labels(request: &Request, answers: &mut Answers) -> bool {
    let is_sent = request.content_type == APPLY
        && request.path.contains("/horizontalpodautoscalers/")
        && request.body["metadata"]["labels"] == json!({});
    let is_time = |d: &Difference| {
        signature_in_object(d) == "metadata.managedFields.time: value only in Kontiki"
    };
    skip_if(
        is_sent && answers.differences().iter().all(is_time),
        answers,
    )
}

fn columns_of_a_scale(request: &Request, answers: &mut Answers) -> bool {
    let is_scale = request.path.contains("/widgets/") && request.path.ends_with("/scale");
    let desired = "/rows/0/cells/1";
    let is_zero = answers.upstream.body.pointer(desired) == Some(&Value::Null)
        && answers.kontiki.body.pointer(desired) == Some(&json!(0));
    is_scale && adopt(answers, "/columnDefinitions") | (is_zero && adopt(answers, desired))
}

fn status_in_another_version(request: &Request, answers: &mut Answers) -> bool {
    let is_other = |m: &Value| {
        m["subresource"] == "status" && !request.path.contains(text(m, &["apiVersion"]))
    };
    let managers = list(&answers.kontiki.body, &["metadata", "managedFields"]);
    let is_known = request.path.contains("/widgets/") && managers.iter().any(is_other);
    skip_if(is_known && differ_only_in_managers(answers), answers)
}

fn scale_in_another_version(request: &Request, answers: &mut Answers) -> bool {
    // The answer may be the object, a list, a table or a watch.
    let count = |body: &Value, version: &str| {
        let start = r#"","fieldsType":"FieldsV1","fieldsV1":{"f:spec":{"f:replicas":{}}},"#;
        let (text, start) = (body.to_string(), format!("{version}{start}"));
        let entries = text.split(&start).skip(1);
        entries
            .filter_map(|rest| rest.split('}').next())
            .filter(|rest| rest.contains(r#""operation":"Update""#))
            .count()
    };
    let is_moved = |to| count(&answers.upstream.body, to) > count(&answers.kontiki.body, to);
    let is_manager = |d: &Difference| d.signature.contains("metadata.managedFields");
    let is_known = request.path.contains("/widgets") && ["v1", "v2"].into_iter().any(is_moved);
    skip_if(
        is_known && answers.differences().iter().all(is_manager),
        answers,
    )
}

fn atomic_in_another_version(request: &Request, answers: &mut Answers) -> bool {
    // The list `hosts` is a set in v1, and atomic in v2.
    let is_applied =
        request.content_type == APPLY && request.path.starts_with("/apis/example.com/v1/");
    let [upstream, kontiki] = [&answers.upstream, &answers.kontiki].map(|a| object_of(&a.body));
    let [kept, pruned] = [upstream, kontiki].map(|object| list(object, &["spec", "hosts"]));
    // The manager in v2 may have been the applier, beside one that owns the list without items.
    let keeps_the_list = |m: &Value| {
        m["apiVersion"] == "example.com/v2" || m["fieldsV1"]["f:spec"]["f:hosts"] == json!({})
    };
    let known = [
        "spec.hosts",
        "metadata.generation",
        "metadata.resourceVersion",
    ];
    let is_known = |d: &Difference| known.iter().any(|k| signature_in_object(d).starts_with(k));
    let is_pruned = pruned.len() < kept.len()
        && pruned.iter().all(|host| kept.contains(host))
        && list(upstream, &["metadata", "managedFields"])
            .iter()
            .any(keeps_the_list);
    skip_if(
        is_applied && is_pruned && answers.differences().iter().all(is_known),
        answers,
    )
}

fn unowned_finalizers(request: &Request, answers: &mut Answers) -> bool {
    let managers = list(
        object_of(&answers.kontiki.body),
        &["metadata", "managedFields"],
    );
    let owns_only_the_list = |m: &Value| m["fieldsV1"]["f:metadata"]["f:finalizers"] == json!({});
    let differences = answers.differences();
    let mut signatures = Vec::from_iter(differences.iter().map(signature_in_object));
    // The removal is a write, or for a deleted object the end.
    signatures.retain(|signature| !follows_from_managers(signature));
    let is_known = request.content_type == APPLY
        && managers.iter().any(owns_only_the_list)
        && signatures == ["metadata.finalizers: value only in Kontiki"];
    skip_if(is_known, answers)
}

fn exact_list_of_one_name(request: &Request, answers: &mut Answers) -> bool {
    let query = request.query.join("&");
    let is_paged = request.method == "DELETE" || query.contains("limit=");
    let is_known = is_paged
        && query.contains("fieldSelector=metadata.name%3D")
        && query.contains("resourceVersion=$FIRST_VERSION")
        && !query.contains("resourceVersionMatch");
    skip_if(
        is_known && answers.upstream.is_success() && answers.kontiki.is_success(),
        answers,
    )
}

fn dry_run_of_the_past(request: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let is_known = request.method == "DELETE"
        && !request.is_write()
        && request
            .query
            .join("&")
            .contains("resourceVersion=$FIRST_VERSION")
        && message.contains("the ResourceVersion in the precondition")
        && answers.kontiki.is_success();
    skip_if(is_known, answers)
}

fn empty_last_page(request: &Request, answers: &mut Answers) -> bool {
    let is_token = |d: &Difference| d.signature == "metadata.continue: value only upstream";
    let is_selected = request.query.iter().any(|q| q.contains("Selector="));
    skip_if(
        is_selected && answers.differences().iter().all(is_token),
        answers,
    )
}

fn limit_of_cached_events(request: &Request, answers: &mut Answers) -> bool {
    let is_known = request.path.ends_with("/events")
        && request.query.iter().any(|q| q == "resourceVersion=0")
        && answers.upstream.body["metadata"]["continue"].is_string();
    skip_if(is_known && answers.kontiki.is_success(), answers)
}

fn uid_in_a_scale(request: &Request, answers: &mut Answers) -> bool {
    let is_known = request.method == "PATCH"
        && request.path.starts_with("/apis/example.com/")
        && request.path.ends_with("/scale")
        && matches!(answers.upstream.code, 200 | 422)
        && text(&answers.kontiki.body, &["message"]).contains("UID in precondition");
    skip_if(is_known, answers)
}

fn grace_of_a_finished_pod(request: &Request, answers: &mut Answers) -> bool {
    let [expected, found] = [&answers.upstream, &answers.kontiki].map(|a| &a.body);
    let grace = |pod: &Value| pod["metadata"]["deletionGracePeriodSeconds"].as_i64();
    let is_known = request.method == "DELETE"
        && matches!(text(found, &["status", "phase"]), "Succeeded" | "Failed")
        && grace(expected) > Some(0)
        && grace(found) == Some(0)
        && answers
            .differences()
            .iter()
            .all(|d| d.signature.starts_with("metadata."));
    skip_if(is_known, answers)
}

fn state_before_deletion(request: &Request, answers: &mut Answers) -> bool {
    let known = [
        "metadata.finalizers: value only upstream",
        "metadata.resourceVersion",
    ];
    let is_known = |d: &Difference| known.iter().any(|k| signature_in_object(d).starts_with(k));
    let sent = request.to_string();
    let drops_finalizers = sent.contains("Background") || sent.contains("orphanDependents");
    let is_pod = request.method == "DELETE" && request.path.contains("/pods/");
    let is_dry_run = request.method == "DELETE"
        && !request.is_write()
        && answers.upstream.is_success()
        && answers.upstream.body["kind"] != "Status"
        && text(object_of(&answers.upstream.body), &["metadata", "name"]).is_empty()
        && answers.kontiki.is_success()
        && answers.upstream.body.get("items").is_none();
    skip_if(
        drops_finalizers && (is_dry_run || is_pod && answers.differences().iter().all(is_known)),
        answers,
    )
}

/// Another manager alone makes a write, and so another version.
fn differ_only_in_managers(answers: &Answers) -> bool {
    let differences = answers.differences();
    differences
        .iter()
        .map(signature_in_object)
        .all(follows_from_managers)
}

fn follows_from_managers(signature: &str) -> bool {
    let fields = ["metadata.managedFields", "metadata.resourceVersion"];
    fields.iter().any(|field| signature.starts_with(field))
}

/// The object of an answer, which may be a table with one row.
fn object_of(body: &Value) -> &Value {
    body.pointer("/rows/0/object").unwrap_or(body)
}

/// The signature of a difference in [`object_of`].
fn signature_in_object(difference: &Difference) -> &str {
    difference.signature.trim_start_matches("rows.object.")
}

fn kind_in_a_status(request: &Request, answers: &mut Answers) -> bool {
    let is_status = request.path.contains("/widgets/") && request.path.ends_with("/status");
    let causes = answers.kontiki.causes();
    let is_refused = ["kind", "apiVersion"]
        .iter()
        .any(|field| causes.contains(&(field, "FieldValueInvalid")));
    skip_if(
        is_status && is_refused && answers.upstream.is_success(),
        answers,
    )
}

fn paths_of_custom_resources(request: &Request, answers: &mut Answers) -> bool {
    let is_collection = request.path.ends_with("/widgets");
    let is_misplaced = match request.method {
        "POST" => !is_collection,
        "PUT" | "PATCH" => is_collection,
        "HEAD" => request.path.ends_with("/scale"),
        _ => false,
    };
    skip_if(
        request.path.contains("/widgets") && is_misplaced && answers.kontiki.code == 405,
        answers,
    )
}

fn many_warnings(_: &Request, answers: &mut Answers) -> bool {
    let is_cut = |warnings: &[String]| warnings.concat().len() >= WARNING_BYTES_MAX * 3 / 4;
    let Answers {
        upstream, kontiki, ..
    } = answers;
    let is_known = is_cut(&upstream.warnings)
        && is_cut(&kontiki.warnings)
        && upstream.warnings.len() != kontiki.warnings.len();
    if is_known {
        kontiki.warnings.clone_from(&upstream.warnings);
    }
    is_known
}

fn replicas_of_a_bookmark(_: &Request, answers: &mut Answers) -> bool {
    let events = answers.upstream.body.as_array_mut().into_iter().flatten();
    let mut bookmarks = events.filter(|event| event["type"] == "BOOKMARK");
    bookmarks.any(|event| {
        let spec = event
            .pointer_mut("/object/spec")
            .and_then(Value::as_object_mut);
        spec.is_some_and(|spec| spec.remove("replicas").is_some())
    })
}

fn old_etcd(request: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body[0], &["object", "message"]);
    let is_behind = message.contains("Too large resource version")
        && answers.kontiki.body[0]["type"] != "ERROR"
        && !request
            .query
            .iter()
            .any(|q| q.starts_with("resourceVersion=") && !q.contains("=$"));
    skip_if(
        message.contains("RequestWatchProgress") || is_behind,
        answers,
    )
}

fn panics(request: &Request, answers: &mut Answers) -> bool {
    let is_known = match (answers.upstream.code, answers.kontiki.code) {
        (0, 415 | 422) => true,
        (400, 415) => {
            request.path.contains("/widgets") && request.content_type.contains("protobuf")
        }
        _ => false,
    };
    skip_if(is_known, answers)
}

fn nulls_in_custom_resources(request: &Request, answers: &mut Answers) -> bool {
    let has_null = |name| {
        request
            .body
            .get(name)
            .is_some_and(|v| v.to_string().contains("null"))
    };
    let is_known = match answers.upstream.code {
        409 => ["metadata", "spec", "status"].into_iter().any(has_null),
        422 => {
            ["spec", "status"].into_iter().any(has_null)
                && text(&answers.upstream.body, &["message"]).contains("null")
        }
        _ => false,
    };
    let is_applied = request.content_type == APPLY && request.path.contains("/widgets");
    skip_if(is_applied && is_known, answers)
}

fn removed_api_version(request: &Request, answers: &mut Answers) -> bool {
    let sent = request.body.to_string();
    let is_removed =
        sent.contains(r#""apiVersion":null"#) || sent.contains(r#""/apiVersion","value":null"#);
    let is_patch = request.method == "PATCH" && request.content_type != APPLY;
    // The lost manager would show only in the next request.
    answers.diverges |= is_removed && request.path.ends_with("/scale");
    skip_if(
        is_patch && is_removed && matches!(answers.upstream.code, 400 | 422 | 500),
        answers,
    )
}

fn zero_times(request: &Request, answers: &mut Answers) -> bool {
    let is_sent = request.body.to_string().contains("0001-01-01T");
    answers.diverges |= is_sent;
    skip_if(is_sent, answers)
}

fn items_without_keys(request: &Request, answers: &mut Answers) -> bool {
    let object = object_of(&answers.upstream.body);
    let is_known = |d: &Difference| {
        signature_in_object(d).starts_with("metadata.managedFields: value")
            && object["metadata"]["managedFields"].is_null()
    };
    let sent = request.body.to_string();
    // The answer lacks the conditions if the write ignores the status.
    let has_empty_item = answers.upstream.body.to_string().contains("{}")
        || sent.contains("{}")
        || sent.contains("conditions");
    let has_repeated_item = [object, &request.body].iter().any(|body| {
        let finalizers = list(body, &["metadata", "finalizers"]);
        finalizers.windows(2).any(|pair| pair[0] == pair[1])
    });
    let is_reset = sent.contains(r#""managedFields":[]"#);
    let is_known = (has_empty_item && !is_reset || has_repeated_item)
        && answers.differences().iter().all(is_known);
    // The next write in another version would lose the managers.
    let is_converted = ["/horizontalpodautoscalers", "/events", "/widgets"];
    answers.diverges |= has_repeated_item && is_converted.iter().any(|p| request.path.contains(p));
    skip_if(is_known, answers)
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

fn text_after_yaml(_: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.kontiki.body, &["message"]);
    let is_refused = message.ends_with("did not find expected <document start>");
    skip_if(is_refused && answers.upstream.code == 422, answers)
}

fn echoed_empty_labels(_: &Request, answers: &mut Answers) -> bool {
    let metadata = &answers.upstream.body["metadata"];
    let is_last_write =
        metadata["deletionTimestamp"].is_string() && list(metadata, &["finalizers"]).is_empty();
    let is_known = |d: &Difference| d.detail == "/metadata/labels: upstream {}, Kontiki absent";
    skip_if(
        is_last_write && answers.differences().iter().all(is_known),
        answers,
    )
}

/// Makes two answers equal that differ as a whole, and returns whether they did.
fn skip_if(condition: bool, answers: &mut Answers) -> bool {
    let is_skipped = condition && !answers.differences().is_empty();
    if is_skipped {
        answers.kontiki.clone_from(&answers.upstream);
        answers.diverges = true;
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

/// Gives Kontiki's answer upstream's value, and returns whether it had another.
fn adopt(answers: &mut Answers, pointer: &str) -> bool {
    let expected = answers.upstream.body.pointer(pointer);
    match (expected, answers.kontiki.body.pointer_mut(pointer)) {
        (Some(expected), Some(found)) => std::mem::replace(found, expected.clone()) != *expected,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_documented() {
        let document = include_str!("../../../docs/internals/api-differences.md");
        for (name, _) in causes() {
            assert!(document.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
