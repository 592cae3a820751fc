//! Selects the best PersistentVolume and the default StorageClass for a PersistentVolumeClaim. No I/O.

use std::sync::Arc;

use kontiki_api::{ObjectMeta, local_volumes};
use kontiki_reconcile::volumes::volumes_for;

use crate::views::{PersistentVolume, PersistentVolumeClaim, StorageClass};

/// The best volume for a claim that can be used on the node.
pub(super) fn find_volume(
    claim: &PersistentVolumeClaim,
    node: Option<&ObjectMeta>,
    volumes: &[Arc<PersistentVolume>],
) -> Option<Arc<PersistentVolume>> {
    let mut candidates = volumes_for(claim, volumes).into_iter();
    candidates.find(|v| node.is_none_or(|n| v.is_usable_on(n)))
}

/// The class for a claim that was created before there was a default, chosen as for a new claim.
pub(super) fn default_class(
    claim: &PersistentVolumeClaim,
    classes: &[Arc<StorageClass>],
) -> Option<String> {
    const IS_DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
    if claim.spec.storage_class_name.is_some() {
        return None;
    }
    let all = classes.iter().rev().map(|c| &c.metadata);
    let defaults = all.filter(|m| {
        m.annotations
            .get(IS_DEFAULT_CLASS)
            .is_some_and(|v| v == "true")
    });
    let newest = defaults.max_by_key(|m| (m.name != local_volumes::CLASS, &m.creation_timestamp));
    newest.map(|m| m.name.clone())
}

/// Why a claim cannot have the volume that it names (upstream's `checkVolumeSatisfyClaim`).
pub(super) fn mismatch(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<&'static str> {
    if volume.capacity() < claim.request() {
        Some("requested PV is too small")
    } else if volume.class() != claim.class() {
        Some("storageClassName does not match")
    } else if !volume.satisfies_claim(claim) {
        Some("incompatible volumeMode or accessMode")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn volume(name: &str, size: &str, spec: Value) -> Arc<PersistentVolume> {
        let mut v = json!({"metadata": {"name": name, "labels": {"name": name}}, "status": {"phase": "Available"},
            "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"}});
        if let (Value::Object(fields), Some(all)) = (spec, v["spec"].as_object_mut()) {
            all.extend(fields);
        }
        Arc::new(serde_json::from_value(v).expect("a volume"))
    }

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let mut c = json!({"metadata": {"namespace": "ns", "name": "claim", "uid": "u"},
            "spec": {"resources": {"requests": {"storage": "2Gi"}}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"}});
        if let (Value::Object(fields), Some(all)) = (spec, c["spec"].as_object_mut()) {
            all.extend(fields);
        }
        serde_json::from_value(c).expect("a claim")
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
            found.map(|v| v.metadata.name.clone()).unwrap_or_default()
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
        assert_eq!(mismatch(&volumes[0], &claim(json!({}))), None);
        let other = mismatch(&volumes[1], &claim(json!({})));
        assert_eq!(other, Some("storageClassName does not match"));
        let found = find_volume(&claim(json!({})), None, &volumes).expect("there are two");
        assert_eq!(found.metadata.name, "reserved");
    }
}
