//! Tables of the rules for pod specs, checked through the strategies of Pods and PodTemplates.

use kontiki_json::{Value, json};

use crate::core::pod::Pod;
use crate::core::podtemplate::PodTemplate;
use crate::strategy::Strategy;
use crate::testing::cases::{
    assert_create_errors, assert_errors, assert_status_errors, assert_update_errors, merge,
};
use crate::testing::{defaulted, empty_cluster_context, error_paths};

fn pod() -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "a",
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v"}, {"name": "w", "persistentVolumeClaim": {"claimName": "w"}}]}})
}

fn created(patch: Value) -> Value {
    let mut pod = pod();
    merge(&mut pod, &patch);
    let mut pod = defaulted(&Pod, pod);
    Pod.prepare_for_create(&empty_cluster_context(), &mut pod);
    pod
}

#[test]
fn volume_sources() {
    let cases = r#"
        {"emptyDir": {"sizeLimit": "-1"}} => ~.emptyDir.sizeLimit Forbidden;
        {"gitRepo": {"directory": ".."}}
            => ~.gitRepo.repository Required, ~.gitRepo.directory Invalid;
        {"gcePersistentDisk": {"partition": 256}}
            => ~.persistentDisk.pdName Required, ~.persistentDisk.partition Invalid;
        {"awsElasticBlockStore": {"partition": -1}}
            => ~.awsElasticBlockStore.volumeID Required, ~.awsElasticBlockStore.partition Invalid;
        {"nfs": {"server": "s"}} => ~.nfs.path Required, ~.nfs.path Invalid;
        {"iscsi": {"targetPortal": "t", "iqn": "iqn.2001-04.com.example:a"}} => ;
        {"iscsi": {"targetPortal": "t", "iqn": "iqn.x", "chapAuthSession": true,
            "initiatorName": "eui.1"}} => ~.iscsi.iqn Invalid, ~.iscsi.secretRef Required,
            ~.iscsi.initiatorname Invalid;
        {"iscsi": {"iqn": "eui.0123456789abcdef", "initiatorName": "eui.0123456789abcdef",
            "targetPortal": "0123456789012345678901234567890123456789012345678901234567890123"}}
            => ~.name Invalid;
        {"glusterfs": {}} => ~.glusterfs.endpoints Required, ~.glusterfs.path Required;
        {"flocker": {}} => ~.flocker Required;
        {"flocker": {"datasetName": "a/b", "datasetUUID": "u"}}
            => ~.flocker Invalid, ~.flocker.datasetName Invalid;
        {"rbd": {}} => ~.rbd.monitors Required, ~.rbd.image Required;
        {"cinder": {"secretRef": {}}}
            => ~.cinder.volumeID Required, ~.cinder.secretRef.name Required;
        {"cephfs": {}} => ~.cephfs.monitors Required;
        {"emptyDir": {}, "cephfs": {}, "downwardAPI": {}}
            => ~.cephFS Forbidden, ~.downwarAPI Forbidden;
        {"quobyte": {"registry": "a:1,b"}} => ~.quobyte.registry Invalid, ~.quobyte.volume Required;
        {"fc": {}} => ~.fc.targetWWNs Required;
        {"fc": {"targetWWNs": ["a"], "wwids": ["b"]}} => ~.fc.targetWWNs Invalid, ~.fc.lun Required;
        {"fc": {"targetWWNs": ["a"], "lun": 256}} => ~.fc.lun Invalid;
        {"flexVolume": {"options": {"K8s.io/a": ""}}}
            => ~.flexVolume.driver Required, ~.flexVolume.options[K8s.io/a] Invalid;
        {"azureFile": {}} => ~.azureFile.secretName Required, ~.azureFile.shareName Required;
        {"vsphereVolume": {}} => ~.vsphereVolume.volumePath Required;
        {"photonPersistentDisk": {}} => ~.photonPersistentDisk.pdID Required;
        {"portworxVolume": {}} => ~.portworxVolume.volumeID Required;
        {"azureDisk": {"diskURI": "https://a", "kind": "Managed", "cachingMode": "x"}}
            => ~.azureDisk.diskName Required, ~.azureDisk.diskURI NotSupported,
            ~.azureDisk.cachingMode NotSupported;
        {"storageos": {"volumeName": "A", "volumeNamespace": "B", "secretRef": {}}}
            => ~.storageos.volumeName Invalid, ~.storageos.volumeNamespace Invalid,
            ~.storageos.secretRef.name Required;
        {"scaleIO": {}}
            => ~.scaleIO.gateway Required, ~.scaleIO.system Required, ~.scaleIO.volumeName Required;
        {"csi": {"driver": "a_b", "nodePublishSecretRef": {"name": "A"}}}
            => ~.csi.driver Invalid, ~.csi.name Invalid;
        {"image": {"pullPolicy": "x"}}
            => ~.image.reference Required, ~.image.pullPolicy NotSupported;
        {"downwardAPI": {"items": [{"path": ".."}]}}
            => ~.downwardAPI Required, ~.downwardAPI.path Invalid;
        {"projected": {"sources": [{"secret": {}, "downwardAPI": {}}]}}
            => ~.projected.sources[0] Forbidden, ~.projected.sources[0].secret.name Required;
    "#;
    assert_create_errors(&Pod, &pod(), "/spec/volumes/0", cases);
}

#[test]
fn containers() {
    let cases = r#"
        {"volumeDevices": [{"name": "w", "devicePath": "/d"}]} => ;
        {"volumeDevices": [{"name": "v", "devicePath": "/d/.."}]}
            => ~.volumeDevices[0].name Invalid, ~.volumeDevices[0].devicePath Invalid;
        {"volumeDevices": [{}]} => ~.volumeDevices[0].name Required,
            ~.volumeDevices[0].name NotFound, ~.volumeDevices[0].devicePath Required;
        {"volumeDevices": [{"name": "w", "devicePath": "/d"}, {"name": "w", "devicePath": "/d"}]}
            => ~.volumeDevices[1].name Invalid, ~.volumeDevices[1].devicePath Invalid;
        {"volumeDevices": [{"name": "w", "devicePath": "/d"}],
            "volumeMounts": [{"name": "w", "mountPath": "/d"}]}
            => ~.volumeDevices[0].name Invalid, ~.volumeDevices[0].devicePath Invalid,
            ~.volumeMounts[0].name Invalid, ~.volumeMounts[0].mountPath Invalid;
        {"volumeMounts": [{"name": "v", "mountPath": "/a", "recursiveReadOnly": "Enabled"}]}
            => ~.volumeMounts.recursiveReadOnly Forbidden;
        {"env": [{"name": "A", "valueFrom": {"fileKeyRef":
            {"volumeName": "v", "path": "../x", "key": "A"}}}]}
            => ~.env[0].valueFrom.fileKeyRef.path Invalid;
        {"env": [{"name": "A", "valueFrom": {"fileKeyRef":
            {"volumeName": "X", "path": "x", "key": "A"}}}]}
            => ~.env[0].valueFrom.fileKeyRef.volumeName NotFound,
            ~.env[0].valueFrom.fileKeyRef.volumeName Invalid;
        {"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "A", "key": "k"}}}]}
            => ~.env[0].valueFrom.secretKeyRef.name Invalid;
        {"env": [{"name": "A", "valueFrom": {"fieldRef":
            {"apiVersion": "v2", "fieldPath": "metadata.name"}}}]}
            => ~.env[0].valueFrom.fieldRef.fieldPath Invalid;
        {"env": [{"name": "A", "valueFrom": {"resourceFieldRef":
            {"resource": "limits.hugepages-2Mi", "divisor": "2"}}}]}
            => ~.env[0].valueFrom.resourceFieldRef.divisor Invalid;
        {"envFrom": [{"secretRef": {"name": "A"}}, {}]}
            => ~.envFrom[0].secretRef.name Invalid, ~.envFrom Invalid;
        {"lifecycle": {"preStop": {"sleep": {"seconds": 31}}}} => ~.lifecycle.preStop.sleep Invalid;
        {"resources": {"limits": {"hugepages-2Mi": "3Mi"}}} => ~.resources Forbidden,
            ~.resources.limits[hugepages-2Mi] Invalid, ~.resources.requests[hugepages-2Mi] Invalid;
        {"resources": {"limits": {"requests.a.io/b": "1"}}}
            => ~.resources.limits[requests.a.io/b] Invalid,
            ~.resources.requests[requests.a.io/b] Invalid;
        {"securityContext": {"procMount": ""}} => ~.securityContext.procMount NotSupported;
        {"securityContext": {"appArmorProfile": {"type": "Localhost", "localhostProfile": " a"}}}
            => ~.securityContext.appArmorProfile.localhostProfile Invalid;
        {"securityContext": {"windowsOptions": {"runAsUserName": "a.b\\c"}}} => ;
        {"securityContext": {"windowsOptions": {"runAsUserName": "a\\b:", "gmsaCredentialSpec": "",
            "gmsaCredentialSpecName": "A"}}}
            => ~.securityContext.windowsOptions.runAsUserName Invalid,
            ~.securityContext.windowsOptions.gmsaCredentialSpec Invalid,
            ~.securityContext.windowsOptions.gmsaCredentialSpecName Invalid;
        {"securityContext": {"windowsOptions": {"hostProcess": true}}} => spec.hostNetwork Invalid;
        {"image": " "} => ~.image Invalid;
    "#;
    assert_create_errors(&Pod, &pod(), "/spec/containers/0", cases);
}

#[test]
fn pod_level_fields() {
    let cases = r#"
        {"hostNetwork": true, "securityContext": {"sysctls": [{"name": "net/a"}]}}
            => ~.securityContext.sysctls[0].name Invalid;
        {"hostIPC": true, "securityContext": {"sysctls": [{"name": "kernel.sem"},
            {"name": "net.a"}]}} => ~.securityContext.sysctls[0].name Invalid;
        {"securityContext": {"seLinuxChangePolicy": "Never"}}
            => ~.securityContext.seLinuxChangePolicy NotSupported;
        {"hostUsers": false, "hostPID": true, "containers": [{"name": "c", "image": "i",
            "volumeDevices": [{"name": "w", "devicePath": "/d"}]}]}
            => ~.HostPID Forbidden, ~.containers[0].volumeDevices Forbidden;
        {"hostNetwork": true, "containers": [{"name": "c", "image": "i",
            "ports": [{"containerPort": 1, "hostPort": 2}]}]}
            => ~.containers[0].ports[0].hostPort Invalid;
        {"initContainers": [{"name": "i", "image": "i",
            "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]}]}
            => ~.initContainers[0].resizePolicy[0].restartPolicy Invalid;
        {"os": {"name": "x"}} => ~.os NotSupported;
        {"os": {"name": "linux"}, "securityContext": {"windowsOptions": {}}}
            => ~.securityContext.windowsOptions Forbidden;
        {"os": {"name": "windows"}, "hostPID": true, "resources": {},
            "securityContext": {"runAsUser": 1, "fsGroup": 1}} => ~.hostPID Forbidden,
            ~.resources Forbidden, ~.securityContext.runAsUser Forbidden,
            ~.securityContext.fsGroup Forbidden;
        {"hostNetwork": true, "securityContext": {"windowsOptions": {"hostProcess": true}},
            "initContainers": [{"name": "i", "image": "i",
            "securityContext": {"windowsOptions": {"hostProcess": false}}}]} => ~ Invalid,
            ~.initContainers[0].securityContext.windowsOptions.hostProcess Invalid;
        {"overhead": {"cpu": "-1"}} => ~.overhead.limits[cpu] Invalid;
        {"runtimeClassName": "", "preemptionPolicy": ""}
            => ~.runtimeClassName Invalid, ~.preemptionPolicy Required;
        {"serviceAccountName": null, "volumes": [{"name": "v",
            "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]}
            => ~.volumes[0].projected.sources[0].serviceAccountToken Forbidden;
        {"resources": {"limits": {"cpu": "1", "hugepages-2Mi": "2Mi"}}, "initContainers": [{
            "name": "i", "image": "i", "resources": {"limits": {"cpu": "1", "hugepages-2Mi": "4Mi"}}
            }]} => ~.resources.limits[hugepages-2Mi] Invalid,
            ~.resources.requests[hugepages-2Mi] Invalid;
        {"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "a b",
            "whenUnsatisfiable": "DoNotSchedule", "matchLabelKeys": ["a"]}]}
            => ~.topologySpreadConstraints[0].matchLabelKeys Forbidden;
    "#;
    assert_create_errors(&Pod, &pod(), "/spec", cases);
    let blank_image = r#"{"containers": [{"name": "c", "image": " "}]} => ;
    "#;
    assert_create_errors(
        &PodTemplate,
        &json!({"template": pod()}),
        "/template/spec",
        blank_image,
    );
}

#[test]
fn affinity_terms() {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    let mut pod = pod();
    pod["metadata"]["labels"] = json!({"a": "1"});
    pod["spec"]["affinity"] = json!({
        "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{}]}},
        "podAffinity": {REQUIRED: [{"topologyKey": "t", "labelSelector": {}}]},
    });
    let cases = r#"
        {"matchExpressions": [{"key": "a", "operator": "In", "values": ["-"]}]}
            => ~.matchExpressions[0].values[0] Invalid;
        {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["A"]}]}
            => ~.matchFields[0].values[0] Invalid;
    "#;
    let pointer = format!("/spec/affinity/nodeAffinity/{REQUIRED}/nodeSelectorTerms/0");
    assert_create_errors(&Pod, &pod, &pointer, cases);
    let cases = r#"
        {"matchLabelKeys": ["a"]} => ;
        {"mismatchLabelKeys": ["-"]} => ~.mismatchLabelKeys[0] Invalid;
        {"matchLabelKeys": ["b"], "mismatchLabelKeys": ["b"]} => ~.matchLabelKeys[0] Invalid;
        {"matchLabelKeys": ["a"], "labelSelector": {"matchLabels": {"a": "1"}}} => ~[0] Invalid;
    "#;
    assert_create_errors(
        &Pod,
        &pod,
        &format!("/spec/affinity/podAffinity/{REQUIRED}/0"),
        cases,
    );
}

#[test]
fn annotations() {
    let cases = r#"
        {"metadata": {"annotations": {"scheduler.alpha.kubernetes.io/tolerations": "1"}}}
            => metadata.annotations Invalid;
        {"metadata": {"annotations": {"seccomp.security.alpha.kubernetes.io/pod": "unconfined"}},
            "spec": {"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}}}
            => spec.securityContext.seccompProfile.type Forbidden;
        {"metadata": {"annotations":
            {"container.apparmor.security.beta.kubernetes.io/c": "localhost/a"}},
            "spec": {"containers": [{"name": "c", "image": "i", "securityContext":
            {"appArmorProfile": {"type": "Localhost", "localhostProfile": "b"}}}]}}
            => spec.containers[0].securityContext.appArmorProfile.localhostProfile Forbidden;
    "#;
    assert_create_errors(&Pod, &pod(), "", cases);
}

#[test]
fn a_new_pod_is_prepared() {
    let pod = created(json!({
        "metadata": {"annotations": {"pod.beta.kubernetes.io/init-containers": "",
            "container.apparmor.security.beta.kubernetes.io/c": "unconfined"}},
        "spec": {"overhead": {"cpu": "1500u"}, "containers": [{"name": "c"}]}}));
    let spec = &pod["spec"];
    assert_eq!(
        pod["metadata"]["annotations"]
            .as_object()
            .map(kontiki_json::Map::len),
        Some(1)
    );
    assert_eq!(
        spec["containers"][0]["securityContext"]["appArmorProfile"]["type"],
        "Unconfined"
    );
    assert_eq!(spec["overhead"]["cpu"], "2m");
}

#[test]
fn a_key_type_that_no_kubelet_generates_has_a_warning() {
    let warnings = |key_type: &str| {
        let source = json!({"podCertificate": {"keyType": key_type}});
        let spec = json!({"volumes": [{"projected": {"sources": [source]}}]});
        let pod = json!({"metadata": {"name": "p"}, "spec": spec});
        Pod.warnings(&pod, None)
    };
    assert_eq!(warnings("ED25519"), [""; 0]);
    assert!(warnings("RSA4096")[0].contains("keyType: such keys cannot be generated"));
}

#[test]
fn overlapping_files_and_malformed_preferences_have_warnings() {
    let items = ["a", "a/b", "ab"].map(|path| json!({"key": "k", "path": path}));
    let term = json!({"preference": {"matchExpressions": [{"values": ["-"]}]}});
    let pod = created(json!({"spec": {
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}},
        "volumes": [{"name": "v", "secret": {"secretName": "s", "items": items}},
            {"name": "two-kinds", "projected": {"sources": [
                {"secret": {"items": [items[0]]}, "serviceAccountToken": {"path": "a"}}]}}]}}));
    let warnings = Pod.warnings(&pod, None);
    assert!(warnings[0].contains("values[0]: - is invalid"));
    assert_eq!(
        warnings[1..],
        [r#"volume "v" (Secret "s"): overlapping paths: "a/b" with "a""#]
    );
}

#[test]
fn an_unknown_container_stays_terminated() {
    let mut old = created(json!({}));
    let ended = |name| json!({"name": name, "state": {"terminated": {}}});
    old["status"]["containerStatuses"] = json!([ended("c"), ended("unknown")]);
    let case = r#"{"containerStatuses": [{"name": "c"}, {"name": "unknown"}]}
        => ~.containerStatuses[1].state Forbidden"#;
    assert_status_errors(&Pod, &old, case);
}

#[test]
fn containers_of_templates() {
    let cases = r#"
        {"containers": [{"name": "c", "image": " "}]} => ;
        {"ephemeralContainers": [{"name": "e", "image": " i"}]}
            => ~.ephemeralContainers Forbidden, ~.ephemeralContainers[0].image Invalid;
        {"initContainers": [{"name": "i", "image": "i", "restartPolicyRules": [{}]}]}
            => ~.initContainers[0].restartPolicy Required;
    "#;
    let base = json!({"template": pod()});
    assert_create_errors(&PodTemplate, &base, "/template/spec", cases);
}

#[test]
fn ephemeral_containers() {
    let old = created(json!({}));
    let new = created(json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "i"}]}}));
    let cases = r#"
        {"targetContainerName": "c"} => ;
        {"name": "c"} => ~.name Duplicate;
        {"targetContainerName": "debug"} => ~.targetContainerName NotFound;
        {"ports": [{"containerPort": 1, "protocol": "TCP"}], "lifecycle": {"preStop": {}}}
            => ~.ports Forbidden, ~.lifecycle Forbidden;
        {"restartPolicyRules": [{}]} => ~.restartPolicyRules Forbidden;
        {"volumeMounts": [{"name": "v", "mountPath": "/a", "subPath": "x"}]}
            => ~.volumeMounts[0].subPath Forbidden;
    "#;
    let mut cx = empty_cluster_context();
    cx.subresource = "ephemeralcontainers";
    assert_errors(&new, "/spec/ephemeralContainers/0", cases, |new| {
        Pod.validate_update(&cx, &new, &old)
    });
}

#[test]
fn mirror_pods_have_no_claims_and_no_ephemeral_containers() {
    let mirror = created(
        json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}},
        "spec": {"nodeName": "n", "resourceClaims": [{"name": "a", "resourceClaimName": "a"}]}}),
    );
    let mut cx = empty_cluster_context();
    assert!(
        Pod.validate(&cx, &mirror)[0]
            .detail
            .ends_with("resource claims")
    );
    cx.subresource = "ephemeralcontainers";
    assert!(
        Pod.validate_update(&cx, &mirror, &mirror)[0]
            .detail
            .ends_with("ephemeral containers")
    );
}

#[test]
fn updates_validate_annotations() {
    let cases = r#"{"annotations": {"controller.kubernetes.io/pod-deletion-cost": "01"}}
        => ~.annotations[controller.kubernetes.io/pod-deletion-cost] Invalid;
    "#;
    assert_update_errors(&Pod, &created(json!({})), "/metadata", cases);
}

#[test]
fn statuses() {
    let cases = r#"
        {"observedGeneration": -1, "conditions": [{"type": "-", "observedGeneration": -1}]}
            => ~.observedGeneration Invalid, ~.conditions[0].observedGeneration Invalid,
            ~.conditions[0].Type Invalid;
        {"hostIP": "10.0.0.1", "hostIPs": [{"ip": "10.0.0.2"}]} => ~.hostIPs[0].ip Invalid;
        {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]} => ;
        {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]} => ~.podIPs Invalid;
        {"containerStatuses": [{"user": {"linux": {"uid": -1}}}]}
            => ~.containerStatuses[0].user.linux.uid Invalid;
        {"containerStatuses": [{"name": "c", "allocatedResourcesStatus": [{"name": "claim:a",
            "resources": [{"health": "Healthy"}, {"health": "x", "message": ""}]}]}]}
            => ~.containerStatuses[0].allocatedResourcesStatus[0].name Invalid,
            ~.containerStatuses[0].allocatedResourcesStatus[0].resources[1].health NotSupported,
            ~.containerStatuses[0].allocatedResourcesStatus[0].resources[1].message Required,
            ~.containerStatuses[0].allocatedResourcesStatus[0].resources[1].resourceID Duplicate;
        {"ephemeralContainerStatuses": [{"allocatedResourcesStatus": [{}]}]}
            => ~.ephemeralContainerStatuses[0].allocatedResourcesStatus Forbidden;
        {"extendedResourceClaimStatus": {"requestMappings": [{"containerName": "c"}]}}
            => ~.extendedResourceClaimStatus.requestMappings[0].resourceName Invalid,
            ~.extendedResourceClaimStatus.requestName Invalid,
            ~.extendedResourceClaimStatus.resourceClaimName Required;
    "#;
    assert_status_errors(&Pod, &created(json!({})), cases);
}

#[test]
fn status_updates_keep_observed_generations() {
    let old = json!({"status": {"observedGeneration": 2,
        "conditions": [{"type": "Ready", "observedGeneration": 1}]}});
    let mut new = json!({"status": {"conditions": [{"type": "Ready"}]}});
    Pod.prepare_for_status_update(&empty_cluster_context(), &mut new, &old);
    assert_eq!(new, old);
}

fn ephemeral_errors(pod_name: &str, template: &Value, claim: &str) -> Vec<String> {
    let pod = json!({"metadata": {"name": pod_name}, "spec": {
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": template}},
            {"name": "w", "persistentVolumeClaim": {"claimName": claim}}]}});
    error_paths(&Pod.validate(&empty_cluster_context(), &defaulted(&Pod, pod)))
}

fn claim_template() -> Value {
    json!({"metadata": {"creationTimestamp": null, "name": "", "generation": 0, "labels": {"a": "b"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

#[test]
fn the_template_must_describe_a_valid_claim() {
    assert_eq!(ephemeral_errors("p", &claim_template(), "other"), [""; 0]);
    let invalid = json!({"metadata": {"name": "n", "labels": {"a": "-"}}});
    let expected = [
        "metadata.labels",
        "metadata.name",
        "spec.accessModes",
        "spec.resources[storage]",
    ];
    assert_eq!(
        ephemeral_errors("p", &invalid, "other"),
        expected.map(|field| format!("spec.volumes[0].ephemeral.volumeClaimTemplate.{field}"))
    );
}

#[test]
fn the_name_of_the_claim_is_valid_and_not_used_by_another_volume() {
    assert_eq!(
        ephemeral_errors(&"p".repeat(252), &claim_template(), "other"),
        ["spec.volumes[0].name"]
    );
    assert_eq!(
        ephemeral_errors("p", &claim_template(), "p-v"),
        ["spec.volumes[1].persistentVolumeClaim.claimName"]
    );
}
