//! The identity of a StatefulSet's pods: derives their ordinals, names, labels and
//! PersistentVolumeClaims. No I/O.

use std::collections::BTreeMap;

use kontiki_api::{ObjectMeta, Resource, model, object};
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_model::metadata_mut;

use crate::controller_utils::{Owner, pod_from_template};
use crate::monitored_resources::builtin_resource;
use crate::views::{ControllerRevision, Pod, StatefulSet};

/// The label with the name of the pod, for Services that select a single pod.
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// The label with the ordinal.
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";
/// The label with the name of the pod's ControllerRevision.
const REVISION_LABEL: &str = "controller-revision-hash";

/// `statefulsets.apps`
pub(super) fn statefulsets() -> &'static Resource {
    builtin_resource("apps", "v1", "statefulsets")
}

/// The ordinal in a pod's name, if the name has the form `<set>-<ordinal>`. An ordinal is below
/// `ordinals.start + replicas`, which can exceed `i32` but not `u32`.
pub(super) fn ordinal(set: &ObjectMeta, pod: &ObjectMeta) -> Option<i64> {
    let (parent, ordinal) = pod.name.rsplit_once('-')?;
    let is_number = !ordinal.is_empty() && ordinal.bytes().all(|b| b.is_ascii_digit());
    ordinal
        .parse::<u32>()
        .ok()
        .map(i64::from)
        .filter(|_| parent == set.name && is_number)
}

/// The name of the pod with this ordinal.
pub(super) fn pod_name(set: &ObjectMeta, ordinal: i64) -> String {
    format!("{}-{ordinal}", set.name)
}

/// The revision of a pod.
pub(super) fn revision_of(pod: &Pod) -> &str {
    let revision = pod.metadata.labels.get(REVISION_LABEL);
    revision.map_or("", String::as_str)
}

/// The labels of a pod's identity.
pub(super) fn identity_labels(name: &str, ordinal: i64) -> BTreeMap<&'static str, String> {
    [
        (POD_NAME_LABEL, name.to_owned()),
        (POD_INDEX_LABEL, ordinal.to_string()),
    ]
    .into()
}

/// Whether a pod has the labels of its identity. Orphans that were adopted may lack them.
pub(super) fn has_identity_labels(pod: &Pod) -> bool {
    pod.metadata.labels.get(POD_NAME_LABEL) == Some(&pod.metadata.name)
}

/// The name of the claim for a volume of the pod with this ordinal.
fn claim_name(set: &ObjectMeta, template: &Value, ordinal: i64) -> String {
    format!("{}-{}-{ordinal}", object::name(template), set.name)
}

/// Whether a claim with this name belongs to a pod of the StatefulSet.
pub(super) fn owns_claim(set: &StatefulSet, claim: &str) -> bool {
    let suffix = |t: &Value| {
        let rest = claim.strip_prefix(object::name(t))?;
        rest.strip_prefix('-')?
            .strip_prefix(&*set.metadata.name)?
            .strip_prefix('-')
    };
    let mut templates = set.spec.volume_claim_templates.iter();
    templates.any(|t| suffix(t).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok()))
}

/// The names of the claims of a pod.
pub(super) fn claim_names(set: &StatefulSet, ordinal: i64) -> Vec<String> {
    let templates = set.spec.volume_claim_templates.iter();
    templates
        .map(|t| claim_name(&set.metadata, t, ordinal))
        .collect()
}

/// The claims of a pod.
pub(super) fn new_claims(set: &StatefulSet, ordinal: i64) -> Vec<Value> {
    let selector = set.spec.selector.as_ref();
    let claim = |template: &Value| {
        let name = claim_name(&set.metadata, template, ordinal);
        let mut claim = template.clone();
        let mut new = core_v1::PersistentVolumeClaim::of_mut(&mut claim);
        new.status().remove();
        new.metadata().name().set(&name);
        new.metadata().namespace().set(&set.metadata.namespace);
        for (key, value) in selector.into_iter().flat_map(|s| &s.match_labels) {
            new.metadata().labels().insert(key, value.as_str());
        }
        claim
    };
    set.spec.volume_claim_templates.iter().map(claim).collect()
}

/// The pod with this ordinal at a revision.
pub(super) fn new_pod(set: &StatefulSet, revision: &ControllerRevision, ordinal: i64) -> Value {
    let owner = Owner::new(statefulsets(), &set.metadata);
    let mut pod = pod_from_template(owner, &revision.template());
    let name = pod_name(&set.metadata, ordinal);
    let mut metadata = metadata_mut(&mut pod);
    metadata.generate_name().remove();
    metadata.name().set(&name);
    metadata
        .labels()
        .insert(REVISION_LABEL, revision.metadata.name.as_str());
    for (key, value) in identity_labels(&name, ordinal) {
        metadata.labels().insert(key, value);
    }
    let mut volumes: Vec<Value> = Vec::new();
    for template in &set.spec.volume_claim_templates {
        let claim = claim_name(&set.metadata, template, ordinal);
        volumes.push(model!(core_v1::Volume, {
            "name": object::name(template),
            "persistentVolumeClaim": {"claimName": claim},
        }));
    }
    let is_replaced = |name| {
        set.spec
            .volume_claim_templates
            .iter()
            .any(|t| object::name(t) == name)
    };
    let others = core_v1::Pod::of(&pod).spec().volumes().iter();
    volumes.extend(
        others
            .filter(|v| !is_replaced(v.name().get()))
            .map(|v| v.to_json()),
    );
    let mut new = core_v1::Pod::of_mut(&mut pod);
    new.spec().hostname().set(&name);
    new.spec().subdomain().set(&set.spec.service_name);
    if !volumes.is_empty() {
        new.spec().volumes().set_json(volumes);
    }
    pod
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn set() -> StatefulSet {
        kontiki_json::from_value(json!({
            "metadata": {"namespace": "ns", "name": "web", "uid": "u"},
            "spec": {"serviceName": "svc", "selector": {"matchLabels": {"app": "x"}},
                     "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}, "status": {}}]},
        }))
        .expect("a set")
    }

    #[test]
    fn ordinals_are_read_from_names() {
        let ordinal_of = |name: &str| {
            let pod = ObjectMeta {
                name: name.into(),
                ..ObjectMeta::default()
            };
            ordinal(&set().metadata, &pod)
        };
        assert_eq!(ordinal_of("web-12"), Some(12));
        for name in ["web", "web-", "web-x", "web-+1", "other-1", "web-a-1"] {
            assert_eq!(ordinal_of(name), None, "{name}");
        }
    }

    #[test]
    fn a_pod_has_its_name_labels_and_claims() {
        let volumes = json!([{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]);
        let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"volumes": volumes}});
        let revision = ControllerRevision {
            data: json!({"spec": {"template": template}}),
            metadata: ObjectMeta {
                name: "web-abc".into(),
                ..ObjectMeta::default()
            },
            revision: 1,
        };
        let pod = new_pod(&set(), &revision, 3);
        assert_eq!(pod["metadata"]["name"], "web-3");
        assert_eq!(
            pod["metadata"]["labels"],
            json!({
                "app": "x", REVISION_LABEL: "web-abc", POD_NAME_LABEL: "web-3", POD_INDEX_LABEL: "3",
            })
        );
        assert_eq!(
            (&pod["spec"]["hostname"], &pod["spec"]["subdomain"]),
            (&json!("web-3"), &json!("svc"))
        );
        let names: Vec<_> = object::list(&pod, &["spec", "volumes"])
            .iter()
            .map(|v| v["name"].clone())
            .collect();
        assert_eq!(names, ["data", "tmp"]);
        assert_eq!(
            pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"],
            "data-web-3"
        );
        let claim = &new_claims(&set(), 3)[0];
        assert_eq!(
            claim["metadata"],
            json!({"name": "data-web-3", "namespace": "ns", "labels": {"app": "x"}})
        );
        assert_eq!(claim.get("status"), None);
    }
}
