//! The requests that match no webhook and no admission policy, because the cluster needs them to
//! report its state and to be repaired. The built-in plugins still see them.
//!
//! Each exemption names its users. An administrator can download the cluster's keys, so no rule
//! could restrain that user anyway.

use kontiki_api::own_kinds::GROUP;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::authorizer::node::node_identity;
use kontiki_json::Value;
use kontiki_model::certificates_v1::CertificateSigningRequest;
use kontiki_model::core_v1::Node;
use kontiki_pki::bootstrap::{self, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE};

use crate::admission::{AdmissionContext, AdmissionRequest};
use crate::engine::request::NODE_DIAGNOSTICS_PATHS;

pub(super) fn is_exempt(request: &AdmissionRequest<'_>, cx: &AdmissionContext<'_>) -> bool {
    let is_server = request.user.is_api_server();
    // NodeRestriction confines a node to its own objects.
    let is_node = node_identity(request.user).is_some();
    let administers = || is_server || (cx.is_authorized)(&Attributes::administer());
    let (namespace, name) = (request.namespace, request.name);
    match (request.resource.group, request.resource.plural) {
        (GROUP, plural) => is_node && plural == "machines" || administers(),
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            is_server && name.split_once('.').is_some_and(|(_, g)| g == GROUP)
        }
        ("coordination.k8s.io", "leases") => {
            is_server && namespace == "kube-system" || is_node && namespace == NODE_LEASE_NAMESPACE
        }
        ("", "nodes") if request.subresource == "proxy" => {
            let path = request.object.as_ref().and_then(|o| o.get("path"));
            let path = path.and_then(Value::as_str).unwrap_or_default();
            // The leader's health checks have the addresses that they ping in their path.
            is_server && path.starts_with("/diagnostics/")
                || NODE_DIAGNOSTICS_PATHS.contains(&path) && administers()
        }
        ("", "nodes") => is_server || is_node && only_reports_health(request),
        ("", "endpoints") | ("discovery.k8s.io", "endpointslices") => {
            is_server && (namespace, name) == ("default", "kubernetes")
        }
        ("", "configmaps") => {
            let is_info = (namespace, name) == (CLUSTER_INFO_NAMESPACE, CLUSTER_INFO_NAME);
            is_server && (is_info || name == "kube-root-ca.crt")
        }
        ("", "secrets") => {
            namespace == bootstrap::NAMESPACE
                && name.starts_with(bootstrap::SECRET_PREFIX)
                && administers()
        }
        ("certificates.k8s.io", "certificatesigningrequests") => {
            let (new, _) = request.objects::<CertificateSigningRequest>();
            match new.spec().signer_name().get() {
                "kubernetes.io/kube-apiserver-client-kubelet" | "kubernetes.io/kubelet-serving" => {
                    is_node || administers()
                }
                "kubernetes.io/kube-apiserver-client" => administers(),
                _ => false,
            }
        }
        // The approval of a node's certificate begins with one.
        ("authorization.k8s.io", "subjectaccessreviews") => is_server,
        _ => false,
    }
}

/// Whether a write to a Node leaves alone what attracts pods and traffic, which add-ons check or
/// rewrite.
fn only_reports_health(request: &AdmissionRequest<'_>) -> bool {
    let (new, old) = request.objects::<Node>();
    let (meta, old_meta) = (new.metadata(), old.metadata());
    let (status, old_status) = (new.status(), old.status());
    request.subresource == "status"
        && meta.labels().equals(old_meta.labels())
        && meta.annotations().equals(old_meta.annotations())
        && status.addresses().equals(old_status.addresses())
        && status.capacity().equals(old_status.capacity())
        && status.allocatable().equals(old_status.allocatable())
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_api::{Resource, UserInfo, interned};
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;

    /// The users who are exempt when they write to `NAMESPACE/NAME/SUBRESOURCE`.
    fn exempt(resource: &'static Resource, target: &str, object: &Value) -> String {
        let named = |name: &str| UserInfo {
            name: name.into(),
            groups: vec!["system:nodes".into()],
            ..UserInfo::default()
        };
        let parts = Vec::from_iter(target.split('/'));
        let options = WriteOptions::default();
        let objects = testing::fake_reader(Vec::new());
        let mut found = Vec::new();
        for (label, user) in [
            ("server", UserInfo::api_server()),
            ("admin", named("admin")),
            ("node", named("system:node:a")),
            ("other", named("other")),
        ] {
            let request = AdmissionRequest {
                namespace: parts[0],
                name: parts[1],
                subresource: parts[2],
                ..testing::create_request(resource, object.clone(), &options, &user)
            };
            let is_authorized = |a: &Attributes<'_>| label == "admin" || a.verb != "administer";
            let mut cx = testing::context(&objects);
            cx.is_authorized = &is_authorized;
            if is_exempt(&request, &cx) {
                found.push(label);
            }
        }
        found.join(" ")
    }

    #[test]
    fn only_the_cluster_and_its_administrators_are_exempt() {
        let own = |plural, kind| interned::custom_resource("kontiki.dev/v1", plural, kind, false);
        for (resource, target, want) in [
            (own("revocations", "Revocation"), "/a/", "server admin"),
            (own("machines", "Machine"), "/a/status", "server admin node"),
            (known::leases(), "kube-system/kube-scheduler/", "server"),
            (known::leases(), "kube-node-lease/a/", "node"),
            (known::nodes(), "/a/", "server"),
            (known::nodes(), "/a/status", "server node"),
            (known::endpoints(), "default/kubernetes/", "server"),
            (known::endpoints(), "shop/kubernetes/", ""),
            (
                known::secrets(),
                "kube-system/bootstrap-token-a/",
                "server admin",
            ),
            (known::secrets(), "kube-system/a/", ""),
            (known::configmaps(), "kube-public/cluster-info/", "server"),
            (known::configmaps(), "kube-system/a/", ""),
            (known::pods(), "kube-system/a/", ""),
        ] {
            assert_eq!(exempt(resource, target, &json!({})), want, "{target}");
        }
    }

    #[test]
    fn an_exemption_covers_no_other_use_of_its_resource() {
        for (target, object, want) in [
            (
                "/a/status",
                json!({"metadata": {"labels": {"a": "b"}}}),
                "server",
            ),
            (
                "/a/status",
                json!({"status": {"allocatable": {"cpu": "9"}}}),
                "server",
            ),
            (
                "/a/proxy",
                json!({"path": "/diagnostics/checks"}),
                "server admin",
            ),
            ("/a/proxy", json!({"path": "/diagnostics/health"}), "server"),
            ("/a/proxy", json!({"path": "/exec/shop/web/a"}), ""),
        ] {
            assert_eq!(exempt(known::nodes(), target, &object), want, "{object}");
        }
        for (signer, want) in [
            ("kubernetes.io/kubelet-serving", "server admin node"),
            ("kubernetes.io/kube-apiserver-client", "server admin"),
            ("example.com/a", ""),
        ] {
            let object = json!({"spec": {"signerName": signer}});
            let found = exempt(known::certificatesigningrequests(), "/a/", &object);
            assert_eq!(found, want, "{signer}");
        }
    }
}
