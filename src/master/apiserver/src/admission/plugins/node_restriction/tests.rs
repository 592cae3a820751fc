//! Unit tests of the `NodeRestriction` plugin: the writes that a kubelet may and may not make. No
//! I/O.

use futures::FutureExt;
use kontiki_api::UserInfo;
use kontiki_json::json;

use super::*;
use crate::admission::{AdmissionOperation, testing};
use crate::engine::options::WriteOptions;
use kontiki_model::FakeObjectReader;

fn objects() -> FakeObjectReader {
    let pod = |name: &str, node: &str| {
        let token = json!({"name": "t", "projected": {"sources": [{"serviceAccountToken": {"audience": "vault"}}, {"serviceAccountToken": {}}]}});
        let csi = json!({"name": "v", "csi": {"driver": "d"}});
        let o = json!({"metadata": {"namespace": "a", "name": name, "uid": name}, "spec": {"nodeName": node, "volumes": [token, csi]}});
        ("", "pods", o)
    };
    let driver =
        json!({"metadata": {"name": "d"}, "spec": {"tokenRequests": [{"audience": "store"}]}});
    FakeObjectReader(vec![
        pod("p1", "n1"),
        pod("p2", "n2"),
        (
            "",
            "nodes",
            json!({"metadata": {"name": "n1", "uid": "u1"}}),
        ),
        ("storage.k8s.io", "csidrivers", driver),
    ])
}

/// A write by the kubelet of node n1 to `resource[.group][/subresource] [namespace/]name`.
fn admit_as_kubelet(target: &str, new: Option<&Value>, old: Option<&Value>) -> Result<(), String> {
    let (resource, namespaced_name) = target.split_once(' ').expect("a resource and a name");
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    let (namespace, name) = namespaced_name
        .split_once('/')
        .unwrap_or(("", namespaced_name));
    let user = UserInfo {
        name: "system:node:n1".into(),
        groups: vec!["system:nodes".into()],
        ..UserInfo::default()
    };
    let options = WriteOptions::default();
    let operation = match (new, old) {
        (Some(_), None) => AdmissionOperation::Create,
        (Some(_), Some(_)) => AdmissionOperation::Update,
        (None, _) => AdmissionOperation::Delete,
    };
    let mut request = AdmissionRequest {
        operation,
        resource: catalogue::by_name(group, "v1", plural).expect("in the catalogue"),
        subresource,
        namespace,
        name,
        object: new.cloned(),
        old_object: old,
        options: &options,
        delete_options: None,
        user: &user,
    };
    let objects = objects();
    let mut cx = testing::context(&objects);
    let admitted = NodeRestriction.admit(&mut request, &mut cx).now_or_never();
    admitted
        .expect("it does not wait")
        .map_err(|e| e.to_string())
}

#[track_caller]
fn assert_refused(target: &str, new: Option<&Value>, old: Option<&Value>, why: &str) {
    let e = admit_as_kubelet(target, new, old).expect_err(target);
    assert!(e.contains(why), "{target}: {e}");
}

#[test]
fn a_kubelet_changes_its_node_but_neither_taints_nor_restricted_labels() {
    let old = json!({"metadata": {"labels": {"node-role.kubernetes.io/x": ""}}, "spec": {"taints": [{"key": "a"}]}});
    let mut new = old.clone();
    new["metadata"]["labels"]["kubernetes.io/hostname"] = "n1".into();
    new["metadata"]["annotations"] = json!({"a": "b"});
    new["spec"]["unschedulable"] = true.into();
    assert_eq!(admit_as_kubelet("nodes n1", Some(&new), Some(&old)), Ok(()));
    assert_eq!(admit_as_kubelet("nodes n1", None, Some(&old)), Ok(()));
    assert_refused(
        "nodes n2",
        Some(&new),
        Some(&old),
        "node \"n1\" is not allowed to modify node \"n2\"",
    );
    assert_refused(
        "nodes n2",
        None,
        Some(&old),
        "is not allowed to modify node",
    );
    let mut untainted = new.clone();
    untainted["spec"]["taints"] = Value::Null;
    assert_refused(
        "nodes n1",
        Some(&untainted),
        Some(&old),
        "is not allowed to modify taints",
    );
    assert_refused(
        "nodes/status n1",
        Some(&untainted),
        Some(&old),
        "is not allowed to modify taints",
    );
    new["metadata"]["labels"]["node-restriction.kubernetes.io/safe"] = "1".into();
    assert_refused(
        "nodes n1",
        Some(&new),
        Some(&old),
        "modify labels: node-restriction.kubernetes.io/safe",
    );
    assert_refused(
        "nodes n1",
        Some(&new),
        None,
        "to set the following labels: node-restriction.kubernetes.io/safe, node-role.kubernetes.io/x",
    );
}

#[test]
fn a_kubelet_updates_the_status_of_its_pods() {
    let pod_on = |node: &str| json!({"spec": {"nodeName": node}, "status": {}});
    let (own, other) = (pod_on("n1"), pod_on("n2"));
    let mut running = own.clone();
    running["status"]["phase"] = "Running".into();
    assert_eq!(
        admit_as_kubelet("pods/status a/p1", Some(&running), Some(&own)),
        Ok(())
    );
    assert_refused(
        "pods/status a/p2",
        Some(&running),
        Some(&other),
        "for pods with spec.nodeName set to itself",
    );
    running["metadata"]["labels"] = json!({"app": "bank"});
    assert_refused(
        "pods/status a/p1",
        Some(&running),
        Some(&own),
        "cannot update labels through pod status",
    );
    assert_eq!(admit_as_kubelet("pods a/p1", None, Some(&own)), Ok(()));
    assert_refused("pods a/p2", None, Some(&other), "can only delete pods");
    assert_eq!(
        admit_as_kubelet("pods/eviction a/p1", Some(&json!({})), Some(&own)),
        Ok(())
    );
    assert_refused(
        "pods/eviction a/p2",
        Some(&json!({})),
        Some(&other),
        "can only evict pods",
    );
    assert_refused(
        "pods a/p1",
        Some(&running),
        Some(&own),
        "unexpected operation",
    );
    assert_refused(
        "pods/binding a/p1",
        Some(&json!({})),
        None,
        "unexpected pod subresource \"binding\"",
    );
}

#[test]
fn mirror_pods_refer_to_no_objects() {
    let owner =
        json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u1", "controller": true});
    let pod = json!({"metadata": {"annotations": {MIRROR_POD_ANNOTATION: "x"}, "ownerReferences": [owner]}, "spec": {"nodeName": "n1"}});
    assert_eq!(admit_as_kubelet("pods a/m", Some(&pod), None), Ok(()));
    let assert_refused_with = |path: &str, value: Value, why: &str| {
        let mut pod = pod.clone();
        *pod.pointer_mut(path).expect("it is there") = value;
        assert_refused("pods a/m", Some(&pod), None, why);
    };
    assert_refused_with(
        "/metadata/annotations",
        json!({}),
        "can only create mirror pods",
    );
    assert_refused_with("/spec/nodeName", "n2".into(), "spec.nodeName set to itself");
    assert_refused_with(
        "/metadata/ownerReferences",
        json!([]),
        "owner reference set to itself",
    );
    assert_refused_with(
        "/metadata/ownerReferences/0/name",
        "n2".into(),
        "owner reference set to itself",
    );
    assert_refused_with(
        "/metadata/ownerReferences/0/controller",
        false.into(),
        "controller owner reference",
    );
    assert_refused_with(
        "/metadata/ownerReferences/0/uid",
        "u2".into(),
        "UID mismatch",
    );
    let secret = json!({"nodeName": "n1", "volumes": [{"secret": {"secretName": "s"}}]});
    assert_refused_with(
        "/spec",
        secret,
        "can not create pods that reference secrets",
    );
    let token = json!({"nodeName": "n1", "volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]});
    assert_refused_with(
        "/spec",
        token,
        "can not create pods that reference serviceaccounts",
    );
}

#[test]
fn tokens_are_bound_to_pods_of_the_node() {
    let request_token = |pod: &str, uid: &str, audiences: &[&str]| {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid});
        let request = json!({"spec": {"audiences": audiences, "boundObjectRef": bound}});
        admit_as_kubelet("serviceaccounts/token a/robot", Some(&request), None)
    };
    for audiences in [&[][..], &["vault"], &["store"]] {
        assert_eq!(
            request_token("p1", "p1", audiences),
            Ok(()),
            "{audiences:?}"
        );
    }
    for (result, why) in [
        (
            request_token("p2", "p2", &[]),
            "scheduled on a different node",
        ),
        (
            request_token("p1", "other", &[]),
            "does not match the UID in record",
        ),
        (request_token("p1", "", &[]), "without a uid"),
        (request_token("p3", "p3", &[]), "pods \"p3\" not found"),
        (
            request_token("p1", "p1", &["bank"]),
            "not authorized to request tokens for audience \"bank\"",
        ),
        (
            request_token("p1", "p1", &["vault", "store"]),
            "0 or 1 audiences",
        ),
    ] {
        let e = result.expect_err(why);
        assert!(e.contains(why), "{e}");
    }
    assert_refused(
        "serviceaccounts/token a/robot",
        Some(&json!({"spec": {}})),
        None,
        "not bound to a pod",
    );
}

#[test]
fn a_kubelet_writes_objects_of_its_own_name() {
    let any = json!({});
    for (target, allowed) in [
        ("leases.coordination.k8s.io kube-node-lease/n1", true),
        ("leases.coordination.k8s.io kube-node-lease/n2", false),
        ("leases.coordination.k8s.io kube-system/n1", false),
        ("csinodes.storage.k8s.io n1", true),
        ("csinodes.storage.k8s.io n2", false),
        ("events a/x", true),
    ] {
        assert_eq!(
            admit_as_kubelet(target, Some(&any), None).is_ok(),
            allowed,
            "{target}"
        );
    }
    let slice = |node: &str| json!({"spec": {"nodeName": node}});
    let target = "resourceslices.resource.k8s.io x";
    assert_eq!(admit_as_kubelet(target, Some(&slice("n1")), None), Ok(()));
    assert_refused(
        target,
        Some(&slice("n2")),
        None,
        "can only create ResourceSlice",
    );
    assert_refused(
        target,
        None,
        Some(&slice("n2")),
        "can only delete ResourceSlice",
    );
    let claim = |phase: &str, size: &str| json!({"status": {"phase": phase, "capacity": {"storage": size}}});
    let target = "persistentvolumeclaims/status a/c";
    assert_eq!(
        admit_as_kubelet(
            target,
            Some(&claim("Bound", "2Gi")),
            Some(&claim("Bound", "1Gi"))
        ),
        Ok(())
    );
    assert_refused(
        target,
        Some(&claim("Lost", "1Gi")),
        Some(&claim("Bound", "1Gi")),
        "other than status.quantity",
    );
    assert_refused(
        "persistentvolumeclaims a/c",
        Some(&any),
        Some(&any),
        "may only update PVC status",
    );
}

#[test]
fn a_kubelet_requests_certificates_for_itself() {
    use base64::Engine;
    let request_certificate = |name: &str, signer: &str| {
        let profile = kontiki_pki::CertificateProfile::client(name, "system:nodes");
        let pem = kontiki_pki::rotation::generate_request(&profile)
            .expect("a certificate request")
            .request_pem;
        let request = base64::engine::general_purpose::STANDARD.encode(pem);
        let new = json!({"spec": {"signerName": signer, "request": request}});
        admit_as_kubelet(
            "certificatesigningrequests.certificates.k8s.io c",
            Some(&new),
            None,
        )
    };
    assert_eq!(
        request_certificate("system:node:n1", NODE_SIGNERS[0]),
        Ok(())
    );
    assert!(request_certificate("system:node:n2", NODE_SIGNERS[0]).is_err());
    assert!(request_certificate("system:node:n2", NODE_SIGNERS[1]).is_err());
    assert_eq!(request_certificate("any-user", "a.b/c"), Ok(()));
}
