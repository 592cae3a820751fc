//! Computes the status of a CRD: its accepted names and its conditions (upstream's naming,
//! establishing, approval and finalizer controllers). No I/O.

use std::collections::BTreeSet;

use kontiki_api::catalogue;
use kontiki_api::conditions;
use kontiki_json::{Map, Value};
use kontiki_model::apiextensions_v1::{
    CustomResourceDefinition, CustomResourceDefinitionCondition, CustomResourceDefinitionStatus,
};
use kontiki_model::metadata;

use super::approval::{self, Approval};
use super::ca_bundle;
use super::defaults::storage_version;

/// The finalizer that keeps a deleted CRD until its objects are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The progress of deleting a CRD's objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// The CRD is marked for deletion, and the cleanup has not started.
    Pending,
    /// The objects are being deleted.
    InProgress,
    /// All objects are deleted.
    Completed,
    /// The CRD was never established, so it has no objects.
    NeverEstablished,
}

/// A condition without its time.
struct Condition {
    kind: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

/// The new status of a CRD; `None` if nothing changes. `others` are all other CRDs; those in the
/// same group keep their accepted names. `now` is RFC 3339 text.
pub fn updated_status(definition: &Value, others: &[&Value], now: &str) -> Option<Value> {
    let old = CustomResourceDefinition::of(definition).status();
    let mut json = old.to_json();
    let mut status = CustomResourceDefinitionStatus::of_mut(&mut json);
    let (names, mut accepted) = accept_names(definition, others);
    status.accepted_names().set_json(names);
    if accepted.status == "True" {
        accepted.reason = "NoConflicts";
        accepted.message = "no conflicts found".to_owned();
    }
    let established = established_condition(definition, accepted.status == "True");
    let mut conditions = conditions::of(definition).to_vec();
    set_condition(&mut conditions, accepted, now);
    if let Some(established) = established {
        set_condition(&mut conditions, established, now);
    }
    if let Some(approved) = approval_condition(definition) {
        set_condition(&mut conditions, approved, now);
    }
    let is_terminating = metadata(definition).is_deleting();
    if is_terminating && conditions::find(&conditions, "Terminating").is_none() {
        set_condition(
            &mut conditions,
            terminating_condition(Cleanup::Pending),
            now,
        );
    }
    status.conditions().set_json(conditions);
    if old.stored_versions().is_empty()
        && let Some(storage) = storage_version(definition)
    {
        status.stored_versions().push_json(storage);
    }
    (old.json() != Some(&json)).then_some(json)
}

/// The status of a definition that is being deleted, with the progress of the deletion; `None` if
/// nothing changes.
pub fn cleanup_status(definition: &Value, cleanup: Cleanup, now: &str) -> Option<Value> {
    let old = CustomResourceDefinition::of(definition).status();
    let mut conditions = conditions::of(definition).to_vec();
    set_condition(&mut conditions, terminating_condition(cleanup), now);
    let mut status = old.to_json();
    CustomResourceDefinitionStatus::of_mut(&mut status)
        .conditions()
        .set_json(conditions);
    (old.json() != Some(&status)).then_some(status)
}

/// Whether a condition of the definition is true.
pub fn is_condition_true(definition: &Value, kind: &str) -> bool {
    conditions::is_true(conditions::of(definition), kind)
}

/// The accepted names, and the condition `NamesAccepted`.
fn accept_names(definition: &Value, others: &[&Value]) -> (Map, Condition) {
    let own = CustomResourceDefinition::of(definition);
    let requested = own.spec().names().json().unwrap_or(&Value::Null);
    let current = own.status().accepted_names().json().unwrap_or(&Value::Null);
    let group = own.spec().group().get();
    let others = others.iter().map(|o| CustomResourceDefinition::of(o));
    let others = others.filter(|o| o.spec().group().get() == group);
    let (mut resources, mut kinds) = (BTreeSet::new(), BTreeSet::new());
    for used in others.map(|o| o.status().accepted_names()) {
        resources.extend([used.plural().get(), used.singular().get()]);
        resources.extend(used.short_names().texts());
        kinds.extend([used.kind().get(), used.list_kind().get()]);
    }
    resources.remove("");
    kinds.remove("");
    // Objects of a built-in resource could otherwise be written without its validation.
    let built_in = catalogue::all().iter().filter(|r| r.group == group);
    resources.extend(built_in.flat_map(|r| [r.plural, r.singular]));

    let mut accepted = Condition {
        kind: "NamesAccepted",
        status: "True",
        reason: "",
        message: String::new(),
    };
    let mut names = Map::new();
    let mut accept = |key: &str, value: Option<&Value>| {
        if let Some(value) = value.filter(|v| !v.is_null()) {
            names.insert(key.to_owned(), value.clone());
        }
    };
    let mut refuse = |reason: &'static str, conflicts: &[&str]| {
        accepted.status = "False";
        accepted.reason = reason;
        let conflicts = conflicts.iter().map(|n| format!("{n:?} is already in use"));
        let conflicts: Vec<String> = conflicts.collect();
        accepted.message = match &conflicts[..] {
            [one] => one.clone(),
            several => format!("[{}]", several.join(", ")),
        };
    };
    for (key, used, reason) in [
        ("plural", &resources, "PluralConflict"),
        ("singular", &resources, "SingularConflict"),
        ("shortNames", &resources, "ShortNamesConflict"),
        ("kind", &kinds, "KindConflict"),
        ("listKind", &kinds, "ListKindConflict"),
    ] {
        let mut checked: BTreeSet<&str> = names_in_field(current.get(key)).collect();
        let conflicts =
            names_in_field(requested.get(key)).filter(|n| checked.insert(n) && used.contains(n));
        let conflicts: Vec<&str> = conflicts.collect();
        if conflicts.is_empty() {
            accept(key, requested.get(key));
        } else {
            refuse(reason, &conflicts);
            accept(key, current.get(key));
        }
    }
    accept("categories", own.spec().names().categories().json());
    for required in ["plural", "kind"] {
        names.entry(required).or_insert_with(|| "".into());
    }
    (names, accepted)
}

/// The names in a field that holds one name or a list of names.
fn names_in_field(field: Option<&Value>) -> impl Iterator<Item = &str> {
    let list = field.and_then(Value::as_array).into_iter().flatten();
    field.into_iter().chain(list).filter_map(Value::as_str)
}

/// The `Established` condition, if it changes. It stays true even if the names are later changed to
/// conflicting ones.
fn established_condition(definition: &Value, names_accepted: bool) -> Option<Condition> {
    let conditions = conditions::of(definition);
    if is_condition_true(definition, "Established") {
        return None;
    }
    let bundle = ca_bundle::of(definition);
    let (status, reason, message) = if !names_accepted {
        if conditions::find(conditions, "Established").is_some() {
            return None;
        }
        ("False", "NotAccepted", "not all names are accepted")
    } else if !bundle.is_empty() && ca_bundle::check(bundle).is_err() {
        let why = "The conversion webhook CABundle is invalid";
        ("False", "InvalidCABundle", why)
    } else {
        let why = "the initial names have been accepted";
        ("True", "InitialNamesAccepted", why)
    };
    Some(Condition {
        kind: "Established",
        status,
        reason,
        message: message.to_owned(),
    })
}

/// The API approval condition of CRDs in the protected Kubernetes groups.
fn approval_condition(definition: &Value) -> Option<Condition> {
    let group = CustomResourceDefinition::of(definition).spec().group();
    if !approval::is_protected(group.get()) {
        return None;
    }
    let (state, message) = approval::classify(approval::annotation(definition));
    let (status, reason) = match state {
        Approval::Approved => ("True", "ApprovedAnnotation"),
        Approval::Bypassed => ("False", "UnapprovedAnnotation"),
        Approval::Missing => ("False", "MissingAnnotation"),
        Approval::Invalid => ("False", "InvalidAnnotation"),
    };
    Some(Condition {
        kind: "KubernetesAPIApprovalPolicyConformant",
        status,
        reason,
        message,
    })
}

fn terminating_condition(cleanup: Cleanup) -> Condition {
    let (status, reason, message) = match cleanup {
        Cleanup::Pending => (
            "True",
            "InstanceDeletionPending",
            "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
        ),
        Cleanup::InProgress => (
            "True",
            "InstanceDeletionInProgress",
            "CustomResource deletion is in progress",
        ),
        Cleanup::Completed => (
            "False",
            "InstanceDeletionCompleted",
            "removed all instances",
        ),
        Cleanup::NeverEstablished => (
            "False",
            "NeverEstablished",
            "resource was never established",
        ),
    };
    Condition {
        kind: "Terminating",
        status,
        reason,
        message: message.to_owned(),
    }
}

/// Sets a condition, and keeps the fields that it does not name.
fn set_condition(all: &mut Vec<Value>, new: Condition, now: &str) {
    let old = conditions::find(all, new.kind).cloned();
    let mut condition = old.unwrap_or_default();
    let mut fields = CustomResourceDefinitionCondition::of_mut(&mut condition);
    fields.type_().set_json(new.kind);
    fields.status().set_json(new.status);
    fields.reason().set(new.reason);
    fields.message().set_json(new.message);
    fields.last_transition_time().set(now);
    conditions::set(all, condition);
}

#[cfg(test)]
mod tests {
    use kontiki_api::object::{list, text};
    use kontiki_json::json;

    use super::*;

    const NOW: &str = "2026-01-01T00:00:00Z";

    fn definition(plural: &str, kind: &str) -> Value {
        let names = json!({"plural": plural, "singular": kind.to_lowercase(), "kind": kind,
            "listKind": format!("{kind}List")});
        json!({"spec": {"group": "example.com", "names": names, "versions": [{"name": "v1", "storage": true}]}})
    }

    fn with_status(mut definition: Value, others: &[&Value]) -> Value {
        definition["status"] = updated_status(&definition, others, NOW).expect("it changes");
        definition
    }

    fn condition_summaries(definition: &Value) -> Vec<String> {
        let conditions = list(definition, &["status", "conditions"]).iter();
        let shown = conditions.map(|c| {
            let part = |key| text(c, &[key]);
            format!("{}={} {}", part("type"), part("status"), part("reason"))
        });
        shown.collect()
    }

    #[test]
    fn free_names_are_accepted_at_once() {
        let first = with_status(definition("as", "A"), &[]);
        assert_eq!(first["status"]["acceptedNames"], first["spec"]["names"]);
        assert_eq!(first["status"]["storedVersions"], json!(["v1"]));
        let expected = [
            "NamesAccepted=True NoConflicts",
            "Established=True InitialNamesAccepted",
        ];
        assert_eq!(condition_summaries(&first), expected);
        assert_eq!(updated_status(&first, &[], "later"), None);
    }

    #[test]
    fn names_of_built_in_resources_are_in_use() {
        let mut leases = definition("leases", "Other");
        leases["spec"]["group"] = "coordination.k8s.io".into();
        let leases = with_status(leases, &[]);
        assert_eq!(
            condition_summaries(&leases)[0],
            "NamesAccepted=False PluralConflict"
        );
    }

    #[test]
    fn the_first_definition_keeps_a_conflicting_name() {
        let first = with_status(definition("as", "A"), &[]);
        let second = with_status(definition("bs", "A"), &[&first]);
        let expected = [
            "NamesAccepted=False ListKindConflict",
            "Established=False NotAccepted",
        ];
        assert_eq!(condition_summaries(&second), expected);
        assert_eq!(
            second["status"]["acceptedNames"],
            json!({"plural": "bs", "kind": ""})
        );
        assert_eq!(updated_status(&second, &[&first], "later"), None);

        let freed = with_status(second.clone(), &[]);
        assert_eq!(
            condition_summaries(&freed)[1],
            "Established=True InitialNamesAccepted"
        );
        let mut elsewhere = first.clone();
        elsewhere["spec"]["group"] = "example.org".into();
        assert_eq!(with_status(second, &[&elsewhere]), freed);
    }

    #[test]
    fn a_definition_stays_established_when_new_names_are_in_use() {
        let first = with_status(definition("as", "A"), &[]);
        let mut second = with_status(definition("bs", "B"), &[&first]);
        second["spec"]["names"]["shortNames"] = json!(["as", "a", "c"]);
        let second = with_status(second, &[&first]);
        let expected = [
            "NamesAccepted=False ShortNamesConflict",
            "Established=True InitialNamesAccepted",
        ];
        assert_eq!(condition_summaries(&second), expected);
        let message = "[\"as\" is already in use, \"a\" is already in use]";
        assert_eq!(second["status"]["conditions"][0]["message"], message);
        assert_eq!(second["status"]["acceptedNames"].get("shortNames"), None);
    }

    #[test]
    fn the_groups_of_kubernetes_need_an_approval() {
        let mut v = definition("as", "A");
        v["spec"]["group"] = "x.k8s.io".into();
        let kind = "KubernetesAPIApprovalPolicyConformant";
        assert_eq!(
            condition_summaries(&with_status(v.clone(), &[]))[2],
            format!("{kind}=False MissingAnnotation")
        );
        v["metadata"] = json!({"annotations": {approval::ANNOTATION: "https://example.com/1"}});
        assert_eq!(
            condition_summaries(&with_status(v, &[]))[2],
            format!("{kind}=True ApprovedAnnotation")
        );
    }

    #[test]
    fn the_status_reports_the_cleanup() {
        let mut v = with_status(definition("as", "A"), &[]);
        v["metadata"] = json!({"deletionTimestamp": NOW});
        let mut v = with_status(v, &[]);
        assert_eq!(
            condition_summaries(&v)[2],
            "Terminating=True InstanceDeletionPending"
        );
        for (cleanup, expected) in [
            (
                Cleanup::InProgress,
                "Terminating=True InstanceDeletionInProgress",
            ),
            (
                Cleanup::Completed,
                "Terminating=False InstanceDeletionCompleted",
            ),
        ] {
            v["status"] = cleanup_status(&v, cleanup, NOW).expect("it changes");
            assert_eq!(condition_summaries(&v)[2], expected);
            assert_eq!(cleanup_status(&v, cleanup, NOW), None);
            assert_eq!(updated_status(&v, &[], NOW), None);
        }
    }

    #[test]
    fn webhooks_without_certificates_are_not_established() {
        let mut v = definition("as", "A");
        v["spec"]["conversion"] = json!({"webhook": {"clientConfig": {"caBundle": "eA=="}}});
        assert_eq!(
            condition_summaries(&with_status(v, &[]))[1],
            "Established=False InvalidCABundle"
        );
    }
}
