//! Revisions of a Deployment: finds the ReplicaSet with the current template, and computes its hash
//! and revision annotations. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_json::Value;
use kontiki_model::metadata_mut;

use super::annotations::{
    DESIRED_REPLICAS, MAX_REPLICAS, REVISION, REVISION_HISTORY, int_annotation,
};
use crate::apps::reload;
use crate::controller_utils::name_suffix_hash;
use crate::views::{Deployment, ReplicaSet};

/// The longest revision history that is kept, in bytes.
const REVISION_HISTORY_BYTES_MAX: usize = 2000;
/// The longest name of a ReplicaSet.
const NAME_BYTES_MAX: usize = 253;
/// The label that distinguishes the pods of a Deployment's ReplicaSets.
pub(super) const POD_TEMPLATE_HASH: &str = "pod-template-hash";
/// Annotations of a Deployment that are not copied to its ReplicaSets.
const ANNOTATIONS_NOT_COPIED: [&str; 7] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    "deprecated.deployment.rollback.to",
    // `kubectl rollout undo` would bring back an outdated record.
    reload::RECORD_ANNOTATION,
];

/// The revision of a ReplicaSet; 0 if it has none.
pub(super) fn revision(set: &ReplicaSet) -> i64 {
    int_annotation(&set.metadata, REVISION).unwrap_or(0)
}

/// The oldest ReplicaSet with the Deployment's template (upstream's `FindNewReplicaSet`).
pub(super) fn find_new_replica_set<'a>(
    deployment: &Deployment,
    sets: &'a [Arc<ReplicaSet>],
) -> Option<&'a Arc<ReplicaSet>> {
    let template = normalize_template(deployment.template());
    let hash = template_hash(&template, deployment.status.collision_count);
    let has_template = |set: &&Arc<ReplicaSet>| {
        let own = normalize_template(set.template());
        // A Deployment that an earlier release has stored may lack defaults, which the API server
        // adds to its ReplicaSet. Without this, each new ReplicaSet would count as a collision.
        own == template
            || set.metadata.labels.get(POD_TEMPLATE_HASH) == Some(&hash)
                && is_part_of(&template, &own)
    };
    let mut matching = Vec::from_iter(sets.iter().filter(has_template));
    matching.sort_by_key(|s| creation_order(s));
    matching.into_iter().next()
}

/// Whether `whole` differs from `part` only by further fields.
fn is_part_of(part: &Value, whole: &Value) -> bool {
    match (part, whole) {
        (Value::Object(fields), Value::Object(_)) => fields
            .iter()
            .all(|(name, field)| is_part_of(field, &whole[name])),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_part_of(a, b))
        }
        _ => part == whole,
    }
}

/// The sort key of ReplicaSets, the oldest first.
pub(super) fn creation_order(set: &ReplicaSet) -> (String, String) {
    (
        set.metadata.creation_timestamp.clone().unwrap_or_default(),
        set.metadata.name.clone(),
    )
}

/// A template in the form in which two are compared: without the hash label and without empty
/// values.
fn normalize_template(mut template: Value) -> Value {
    metadata_mut(&mut template)
        .labels()
        .remove_key(POD_TEMPLATE_HASH);
    remove_empty_values(&mut template);
    if let Some(m) = template["metadata"].as_object_mut() {
        m.retain(|_, v| v.as_object().is_none_or(|o| !o.is_empty()));
    }
    template
}

/// Removes nulls and empty lists, which are equivalent to missing fields.
fn remove_empty_values(v: &mut Value) {
    match v {
        Value::Object(m) => {
            m.values_mut().for_each(remove_empty_values);
            m.retain(|_, v| !v.is_null() && v.as_array().is_none_or(|a| !a.is_empty()));
        }
        Value::Array(a) => a.iter_mut().for_each(remove_empty_values),
        _ => {}
    }
}

/// The hash in the name of a template's ReplicaSet.
pub(super) fn template_hash(template: &Value, collision_count: Option<i32>) -> String {
    name_suffix_hash(
        &normalize_template(template.clone()).to_string(),
        collision_count,
    )
}

/// The name of the ReplicaSet with this hash. A long name of the Deployment is shortened
/// (upstream's `generateReplicaSetName`).
pub(super) fn replica_set_name(deployment: &str, hash: &str) -> String {
    let end = deployment.floor_char_boundary(NAME_BYTES_MAX - hash.len() - 1);
    format!("{}-{hash}", deployment[..end].trim_end_matches('.'))
}

/// The annotations that the new ReplicaSet lacks at this revision of the Deployment.
pub(super) fn missing_replica_set_annotations(
    deployment: &Deployment,
    set: Option<&ReplicaSet>,
    revision_now: i64,
) -> BTreeMap<String, String> {
    let empty = BTreeMap::new();
    let current = set.map_or(&empty, |s| &s.metadata.annotations);
    let copied = deployment.metadata.annotations.iter().filter(|(k, v)| {
        !ANNOTATIONS_NOT_COPIED.contains(&k.as_str()) && current.get(*k) != Some(*v)
    });
    let mut missing: BTreeMap<String, String> =
        copied.map(|(k, v)| (k.clone(), v.clone())).collect();
    let previous = set.map_or(0, revision);
    if previous < revision_now {
        missing.insert(REVISION.into(), revision_now.to_string());
        if set.is_some_and(|s| s.metadata.annotations.contains_key(REVISION)) {
            missing.insert(
                REVISION_HISTORY.into(),
                append_to_history(current.get(REVISION_HISTORY), previous),
            );
        }
    }
    missing
}

fn append_to_history(history: Option<&String>, revision: i64) -> String {
    let entries = history.into_iter().flat_map(|h| h.split(','));
    let mut list = Vec::from_iter(entries.filter(|s| !s.is_empty()).map(str::to_owned));
    list.push(revision.to_string());
    while list.len() > 1
        && list.iter().map(|s| s.len() + 1).sum::<usize>() > REVISION_HISTORY_BYTES_MAX
    {
        list.remove(0);
    }
    list.join(",")
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn templates_are_compared_without_the_hash_and_empty_values() {
        let a = json!({"metadata": {"labels": {"app": "x", POD_TEMPLATE_HASH: "h"}, "creationTimestamp": null},
                       "spec": {"volumes": [{"emptyDir": {}}], "tolerations": []}});
        let b = json!({"metadata": {"labels": {"app": "x"}, "annotations": {}}, "spec": {"volumes": [{"emptyDir": {}}]}});
        assert_eq!(normalize_template(a.clone()), normalize_template(b.clone()));
        assert_eq!(template_hash(&a, None), template_hash(&b, None));
        assert_ne!(template_hash(&a, None), template_hash(&a, Some(1)));
        assert_ne!(template_hash(&a, None), template_hash(&json!({}), None));
        assert_ne!(
            normalize_template(json!({"spec": {"volumes": [{}]}})),
            normalize_template(b)
        );
    }

    #[test]
    fn a_replica_set_that_is_rolled_back_to_keeps_its_history() {
        let d: Deployment = kontiki_json::from_value(json!({"metadata": {"annotations": {
            "kubernetes.io/change-cause": "c", REVISION: "3", "kubectl.kubernetes.io/last-applied-configuration": "x"}}}))
        .expect("a deployment");
        let s: ReplicaSet = kontiki_json::from_value(
            json!({"metadata": {"annotations": {REVISION: "2", REVISION_HISTORY: "1"}}}),
        )
        .expect("a set");
        let got = missing_replica_set_annotations(&d, Some(&s), 4);
        let want = [
            ("kubernetes.io/change-cause", "c"),
            (REVISION, "4"),
            (REVISION_HISTORY, "1,2"),
        ];
        assert_eq!(got, want.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
        assert!(!missing_replica_set_annotations(&d, None, 1).contains_key(REVISION_HISTORY));
    }

    #[test]
    fn a_replica_set_with_further_defaults_is_that_of_its_hash() {
        let template = json!({"spec": {"containers": [{"name": "a"}]}});
        let deployment = json!({"spec": {"template": template}}).to_string();
        let deployment: Deployment = serde_json::from_str(&deployment).expect("a Deployment");
        let is_new = |hash: &str, container: Value| {
            let set = json!({"metadata": {"labels": {POD_TEMPLATE_HASH: hash}}, "spec": {"template": {"spec": {"containers": [container]}}}});
            let set = serde_json::from_str(&set.to_string()).expect("a ReplicaSet");
            find_new_replica_set(&deployment, &[Arc::new(set)]).is_some()
        };
        let hash = template_hash(&template, None);
        assert!(is_new(&hash, json!({"name": "a", "added": 1})));
        assert!(!is_new("other", json!({"name": "a", "added": 1})));
        assert!(!is_new(&hash, json!({"name": "b"})));
    }
}
