//! Selects the best PersistentVolume and the default StorageClass for a PersistentVolumeClaim. No
//! I/O.

use std::sync::Arc;

use kontiki_api::well_known::DEFAULT_STORAGE_CLASS_ANNOTATIONS;
use kontiki_api::{ObjectMeta, local_volumes};
use kontiki_reconcile::volumes::find_matching_volumes;

use crate::views::{PersistentVolume, PersistentVolumeClaim, StorageClass};

/// The best volume for a claim that can be used on the node.
pub(super) fn find_volume(
    claim: &PersistentVolumeClaim,
    node: Option<&ObjectMeta>,
    volumes: &[Arc<PersistentVolume>],
) -> Option<Arc<PersistentVolume>> {
    let mut candidates = find_matching_volumes(claim, volumes).into_iter();
    candidates.find(|v| node.is_none_or(|n| v.is_usable_on(n)))
}

/// The class for a claim that was created before there was a default, chosen as for a new claim.
pub(super) fn default_class(
    claim: &PersistentVolumeClaim,
    classes: &[Arc<StorageClass>],
) -> Option<String> {
    if claim.has_class() {
        return None;
    }
    let all = classes.iter().rev().map(|c| &c.metadata);
    let defaults = all.filter(|m| {
        let is_true = |key: &&str| m.annotations.get(*key).is_some_and(|v| v == "true");
        DEFAULT_STORAGE_CLASS_ANNOTATIONS.iter().any(is_true)
    });
    let newest = defaults.max_by_key(|m| {
        (
            m.name != local_volumes::BUILT_IN_CLASS_NAME,
            &m.creation_timestamp,
        )
    });
    newest.map(|m| m.name.clone())
}

/// The reason and message of the event for a claim that cannot have the volume that it names.
pub(super) fn named_volume_refusal(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<(&'static str, String)> {
    // A volume and a claim that name each other are bound even if their classes or sizes differ.
    if volume.is_reserved_for(claim) {
        return None;
    }
    let name = &volume.metadata.name;
    if volume.spec.claim_ref.is_some() {
        let text = format!("volume {name:?} already bound to a different claim.");
        return Some(("FailedBinding", text));
    }
    let why = mismatch_reason(volume, claim)?;
    let text = format!("Cannot bind to requested volume {name:?}: {why}");
    Some(("VolumeMismatch", text))
}

/// Why a claim cannot have the free volume that it names (upstream's `checkVolumeSatisfyClaim`).
fn mismatch_reason(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let m = &volume.metadata;
    if m.is_deleting() {
        return Some(format!("the volume is marked for deletion {:?}", m.name));
    }
    let why = if volume.capacity() < claim.requested_size() {
        "requested PV is too small"
    } else if volume.class() != claim.class() {
        "storageClassName does not match"
    } else if volume.spec.volume_attributes_class_name != claim.spec.volume_attributes_class_name {
        "volumeAttributesClassName does not match"
    } else if !volume.satisfies_claim(claim) {
        "incompatible volumeMode or accessMode"
    } else {
        return None;
    };
    Some(why.to_owned())
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn volume(name: &str, size: &str, spec: Value) -> Arc<PersistentVolume> {
        let mut v = json!({"metadata": {"name": name, "labels": {"name": name}}, "status": {"phase": "Available"},
            "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"}});
        if let (Value::Object(fields), Some(all)) = (spec, v["spec"].as_object_mut()) {
            all.extend(fields);
        }
        Arc::new(kontiki_json::from_value(v).expect("a volume"))
    }

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let mut c = json!({"metadata": {"namespace": "ns", "name": "claim", "uid": "u"},
            "spec": {"resources": {"requests": {"storage": "2Gi"}}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"}});
        if let (Value::Object(fields), Some(all)) = (spec, c["spec"].as_object_mut()) {
            all.extend(fields);
        }
        kontiki_json::from_value(c).expect("a claim")
    }

    #[test]
    fn the_smallest_volume_that_fulfils_the_claim_is_chosen() {
        let on_b = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "host", "operator": "In", "values": ["b"]}]}]}});
        let other_claim = json!({"namespace": "ns", "name": "other"});
        let volumes = [
            volume("small", "1Gi", json!({})),
            volume("large", "9Gi", json!({})),
            volume("on-b", "3Gi", json!({"nodeAffinity": on_b})),
            volume("other-class", "2Gi", json!({"storageClassName": ""})),
            volume("taken", "2Gi", json!({"claimRef": other_claim})),
            volume("block", "2Gi", json!({"volumeMode": "Block"})),
            volume("shared", "4Gi", json!({"accessModes": ["ReadWriteMany"]})),
        ];
        let node = |host: &str| ObjectMeta {
            labels: [("host".to_owned(), host.to_owned())].into(),
            ..ObjectMeta::default()
        };
        let find = |spec: Value, host: &str| {
            let found = find_volume(&claim(spec), Some(&node(host)), &volumes);
            found.map_or_default(|v| v.metadata.name.clone())
        };
        assert_eq!(find(json!({}), "a"), "large");
        assert_eq!(find(json!({}), "b"), "on-b");
        assert_eq!(find(json!({"storageClassName": ""}), "a"), "other-class");
        assert_eq!(find(json!({"volumeMode": "Block"}), "a"), "block");
        assert_eq!(
            find(json!({"accessModes": ["ReadWriteMany"]}), "a"),
            "shared"
        );
        let selector = json!({"matchLabels": {"name": "large"}});
        assert_eq!(find(json!({"selector": selector}), "b"), "large");
        assert_eq!(
            find(json!({"resources": {"requests": {"storage": "10Gi"}}}), "b"),
            ""
        );
    }

    #[test]
    fn a_reserved_volume_comes_first() {
        let reserved =
            json!({"claimRef": {"namespace": "ns", "name": "claim"}, "storageClassName": ""});
        let volumes = [
            volume("free", "2Gi", json!({})),
            volume("reserved", "5Gi", reserved),
        ];
        assert_eq!(mismatch_reason(&volumes[0], &claim(json!({}))), None);
        let other = mismatch_reason(&volumes[1], &claim(json!({})));
        assert_eq!(other.as_deref(), Some("storageClassName does not match"));
        let found = find_volume(&claim(json!({})), None, &volumes).expect("there are two");
        assert_eq!(found.metadata.name, "reserved");
    }

    #[test]
    fn a_volume_that_is_being_deleted_is_refused() {
        let mut deleted = PersistentVolume::clone(&volume("v", "2Gi", json!({})));
        deleted.metadata.deletion_timestamp = Some("2026-12-21T00:00:00Z".into());
        let why = mismatch_reason(&deleted, &claim(json!({})));
        assert_eq!(
            why.as_deref(),
            Some("the volume is marked for deletion \"v\"")
        );
    }

    #[test]
    fn an_empty_class_in_the_annotation_excludes_the_default_class() {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        let class = json!({"metadata": {"name": "standard", "annotations": annotations}});
        let class: StorageClass = kontiki_json::from_value(class).expect("a class");
        let classes = [Arc::new(class)];
        let mut claim = claim(json!({"storageClassName": null}));
        assert_eq!(default_class(&claim, &classes).as_deref(), Some("standard"));
        let key = "volume.beta.kubernetes.io/storage-class";
        claim.metadata.annotations.insert(key.into(), String::new());
        assert_eq!(default_class(&claim, &classes), None);
    }
}
