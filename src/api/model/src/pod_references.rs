//! Lists the objects (Secrets, ConfigMaps, claims) that a pod refers to. The node authorizer lets a
//! kubelet read only the objects that its own pods refer to. No I/O.

use std::collections::HashSet;

use kontiki_json::Value;

use crate::field::Field;
use crate::generated::core_v1::{Pod, Volume};

/// The objects of its namespace that a pod refers to, as `plural/name`, without duplicates.
pub fn referenced_objects(pod: &Value) -> Vec<String> {
    let (mut all, mut seen) = (Vec::new(), HashSet::new());
    let mut add = |plural: &str, name: &str| {
        if !name.is_empty() && seen.insert(format!("{plural}/{name}")) {
            all.push(format!("{plural}/{name}"));
        }
    };
    let pod = Pod::of(pod);
    let (spec, status) = (pod.spec(), pod.status());
    add("serviceaccounts", spec.service_account_name().get());
    for secret in spec.image_pull_secrets().iter() {
        add("secrets", secret.name().get());
    }
    for container in spec.all_containers() {
        for from in container.env_from().iter() {
            add("secrets", from.secret_ref().name().get());
            add("configmaps", from.config_map_ref().name().get());
        }
        for from in container.env().iter().map(|variable| variable.value_from()) {
            add("secrets", from.secret_key_ref().name().get());
            add("configmaps", from.config_map_key_ref().name().get());
        }
    }
    for volume in spec.volumes().iter() {
        for secret in secrets_of(volume) {
            add("secrets", secret.get());
        }
        add("configmaps", volume.config_map().name().get());
        for source in volume.projected().sources().iter() {
            add("secrets", source.secret().name().get());
            add("configmaps", source.config_map().name().get());
        }
        add("persistentvolumeclaims", &claim_of(pod, volume));
    }
    let named = spec
        .resource_claims()
        .iter()
        .map(|c| c.resource_claim_name());
    let generated = status
        .resource_claim_statuses()
        .iter()
        .map(|c| c.resource_claim_name());
    let extended = status
        .extended_resource_claim_status()
        .resource_claim_name();
    for claim in named.chain(generated).chain([extended]) {
        add("resourceclaims", claim.get());
    }
    all
}

/// The name of the PersistentVolumeClaim behind a volume; empty if it has none.
pub fn claim_of(pod: Field<'_, Pod>, volume: Field<'_, Volume>) -> String {
    if volume.ephemeral().is_set() {
        return format!("{}-{}", pod.metadata().name().get(), volume.name().get());
    }
    volume
        .persistent_volume_claim()
        .claim_name()
        .get()
        .to_owned()
}

fn secrets_of(volume: Field<'_, Volume>) -> [Field<'_, str>; 10] {
    [
        volume.azure_file().secret_name(),
        volume.secret().secret_name(),
        volume.csi().node_publish_secret_ref().name(),
        volume.flex_volume().secret_ref().name(),
        volume.cephfs().secret_ref().name(),
        volume.cinder().secret_ref().name(),
        volume.iscsi().secret_ref().name(),
        volume.rbd().secret_ref().name(),
        volume.scale_io().secret_ref().name(),
        volume.storageos().secret_ref().name(),
    ]
}

/// The resource of something that a pod needs from the API, if there is any. Static pods and their
/// mirror pods may need nothing (upstream's `HasAPIObjectReference`).
pub fn needed_resource(pod: &Value) -> Option<String> {
    // Claims count also if they come from a template, but not if only the status names them.
    if !Pod::of(pod).spec().resource_claims().is_empty() {
        return Some("resourceclaims".into());
    }
    let is_no_claim = |named: &&String| !named.starts_with("resourceclaims/");
    if let Some(named) = referenced_objects(pod).iter().find(is_no_claim) {
        return named.split('/').next().map(str::to_owned);
    }
    let volumes = || Pod::of(pod).spec().volumes().iter();
    let of_volumes = volumes().flat_map(|volume| {
        [
            (volume.csi().is_set(), "csidrivers"),
            (volume.glusterfs().is_set(), "endpoints"),
        ]
    });
    let sources = volumes().flat_map(|volume| volume.projected().sources().iter());
    let of_sources = sources.flat_map(|source| {
        [
            (source.service_account_token().is_set(), "serviceaccounts"),
            (
                source.cluster_trust_bundle().is_set(),
                "clustertrustbundles",
            ),
            (source.pod_certificate().is_set(), "podcertificaterequests"),
            (!source.downward_api().is_set(), "unknown projected sources"),
        ]
    });
    let mut needs = of_volumes.chain(of_sources);
    needs.find_map(|(is_needed, resource)| is_needed.then(|| resource.to_owned()))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_pod_needs_the_claims_of_its_spec_and_not_those_of_its_status() {
        let claims = json!([{"name": "a", "resourceClaimTemplateName": "a"}]);
        assert!(needed_resource(&json!({"spec": {"resourceClaims": claims}})).is_some());
        let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "a"}});
        assert_eq!(needed_resource(&json!({"status": status})), None);
    }

    #[test]
    fn each_referenced_object_is_listed_once() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "serviceAccountName": "robot",
            "imagePullSecrets": [{"name": "registry"}],
            "containers": [{"env": [
                {"name": "A", "valueFrom": {"secretKeyRef": {"name": "s1", "key": "a"}}},
                {"name": "B", "valueFrom": {"configMapKeyRef": {"name": "c1", "key": "a"}}}]}],
            "initContainers": [{"envFrom": [{"secretRef": {"name": "s1"}}, {"configMapRef": {"name": "c2"}}]}],
            "volumes": [
                {"name": "a", "secret": {"secretName": "s2"}},
                {"name": "b", "projected": {"sources": [{"serviceAccountToken": {}}, {"configMap": {"name": "c3"}}]}},
                {"name": "c", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "s3"}}},
                {"name": "d", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "e", "ephemeral": {}}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}, {"name": "x", "resourceClaimTemplateName": "t"}]},
            "status": {"resourceClaimStatuses": [{"name": "x", "resourceClaimName": "p-x"}]}});
        let mut references = referenced_objects(&pod);
        references.sort();
        assert_eq!(
            references,
            [
                "configmaps/c1",
                "configmaps/c2",
                "configmaps/c3",
                "persistentvolumeclaims/data",
                "persistentvolumeclaims/p-e",
                "resourceclaims/gpu",
                "resourceclaims/p-x",
                "secrets/registry",
                "secrets/s1",
                "secrets/s2",
                "secrets/s3",
                "serviceaccounts/robot",
            ]
        );
        assert_eq!(referenced_objects(&json!({})), [""; 0]);
    }

    #[test]
    fn some_volumes_need_the_api_without_naming_an_object() {
        for (volume, expected) in [
            (json!({"csi": {"driver": "a"}}), Some("csidrivers")),
            (
                json!({"projected": {"sources": [{"serviceAccountToken": {}}]}}),
                Some("serviceaccounts"),
            ),
            (
                json!({"projected": {"sources": [{"downwardAPI": {}}]}}),
                None,
            ),
        ] {
            let pod = json!({"spec": {"volumes": [volume]}});
            assert_eq!(needed_resource(&pod).as_deref(), expected);
        }
    }
}
