//! The node authorizer: lets a kubelet read the objects that its pods use, and write its own
//! objects. Reads pods and related objects from the watch cache. Every node may also read the
//! Secrets and ConfigMaps that its built-in gateway needs for TLS (`gateway_references`).
//!
//! Follows upstream's "Using Node Authorization". The admission plugin `NodeRestriction` checks the
//! content of writes.

use kontiki_api::ObjectReader;
use kontiki_api::field::selector;
use kontiki_api::own_kinds;
use kontiki_api::user::UserInfo;
use kontiki_api::well_known::{NODE_LEASE_NAMESPACE, NODE_USER_PREFIX, NODES_GROUP};
use kontiki_cost::Lazy;
use kontiki_json::Value;
use kontiki_model::certificates_v1::PodCertificateRequest;
use kontiki_model::core_v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_model::resource_v1::ResourceSlice;
use kontiki_model::storage_v1::VolumeAttachment;

use super::rbac::{PolicyRule, bootstrap_policy};
use super::{Attributes, gateway_references};

/// The rules that apply to all nodes.
static NODE_RULES: Lazy<Vec<PolicyRule>> = Lazy::new(bootstrap_policy::node_rules);

/// Returns the node name if the user is a node; the name may be empty.
pub fn node_identity(user: &UserInfo) -> Option<&str> {
    let name = user.name.strip_prefix(NODE_USER_PREFIX)?;
    user.is_in_group(NODES_GROUP).then_some(name)
}

/// Authorizes a request of a node.
///
/// # Errors
/// The reason of the denial; it may be empty.
pub(super) fn authorize(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    if node.is_empty() {
        return Err(format!("unknown node for user {NODE_USER_PREFIX:?}"));
    }
    match (attributes.group, attributes.resource) {
        ("", "secrets" | "configmaps") => {
            authorize_read_namespaced_object(node, attributes, objects)
        }
        ("", "persistentvolumeclaims") if attributes.subresource == "status" => {
            match attributes.verb {
                "update" | "patch" => authorize_related_object(node, attributes, objects),
                _ => Err("can only get/update/patch this type".into()),
            }
        }
        ("", "persistentvolumeclaims" | "persistentvolumes")
        | ("resource.k8s.io", "resourceclaims")
        | ("storage.k8s.io", "volumeattachments") => authorize_get(node, attributes, objects),
        ("", "serviceaccounts") => match (attributes.verb, attributes.subresource) {
            ("create", "token") | ("get", "") => {
                authorize_related_object(node, attributes, objects)
            }
            _ => Err("can only create tokens for individual service accounts".into()),
        },
        ("coordination.k8s.io", "leases") => authorize_lease(node, attributes),
        ("storage.k8s.io", "csinodes") => {
            authorize_object_named_after_node(node, attributes, "CSINode")
        }
        ("resource.k8s.io", "resourceslices") => {
            authorize_resource_slice(node, attributes, objects)
        }
        ("certificates.k8s.io", "podcertificaterequests") => {
            authorize_pod_certificate_request(node, attributes, objects)
        }
        ("", "nodes") => authorize_node(node, attributes),
        (own_kinds::GROUP, "machines") => match (attributes.subresource, attributes.verb) {
            ("", "create") => Ok(()),
            ("", "get" | "list" | "watch") | ("status", "patch") if attributes.name == node => {
                Ok(())
            }
            _ => Err("can only create and read its own Machine, and patch its status".into()),
        },
        ("", "pods") => authorize_pod(node, attributes, objects),
        _ if NODE_RULES.iter().any(|r| r.allows(attributes)) => Ok(()),
        _ => Err(String::new()),
    }
}

fn authorize_read_namespaced_object(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    if !matches!(attributes.verb, "get" | "list" | "watch") {
        return Err("can only read resources of this type".into());
    }
    if !attributes.subresource.is_empty() {
        return Err("cannot read subresource".into());
    }
    if attributes.namespace.is_empty() {
        return Err("can only read namespaced object of this type".into());
    }
    authorize_related_object(node, attributes, objects)
}

fn authorize_get(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    if attributes.verb != "get" {
        return Err("can only get individual resources of this type".into());
    }
    if !attributes.subresource.is_empty() {
        return Err("cannot get subresource".into());
    }
    authorize_related_object(node, attributes, objects)
}

/// Allows requests for objects that the node or one of its pods uses.
fn authorize_related_object(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    if attributes.name.is_empty() {
        return Err("No Object name found".into());
    }
    let is_used = |plural: &str, namespace: &str, name: &str| {
        objects.any_pod_on_node(node, &mut |p| {
            p.namespace == namespace && p.referenced_names(plural).any(|n| n == name)
        })
    };
    let (resource, namespace, name) = (attributes.resource, attributes.namespace, attributes.name);
    let object = || objects.get(attributes.group, resource, namespace, name);

    let is_related = match resource {
        "persistentvolumes" if is_own_or_absent_local_volume(node, name, objects) => true,
        "persistentvolumes" => object().is_some_and(|v| {
            let claim = PersistentVolume::of(&v).spec().claim_ref();
            is_used(
                "persistentvolumeclaims",
                claim.namespace().get(),
                claim.name().get(),
            )
        }),
        "volumeattachments" => {
            object().is_some_and(|a| VolumeAttachment::of(&a).spec().node_name().get() == node)
        }
        "resourceslices" => {
            object().is_some_and(|s| ResourceSlice::of(&s).spec().node_name().get() == node)
        }
        "podcertificaterequests" => {
            object().is_some_and(|r| PodCertificateRequest::of(&r).spec().node_name().get() == node)
        }
        "pods" => {
            objects.any_pod_on_node(node, &mut |p| (p.namespace, p.name) == (namespace, name))
        }
        "secrets" => {
            is_used(resource, namespace, name)
                || is_volume_secret(node, namespace, name, objects)
                || gateway_references::references_secret(node, namespace, name, objects)
        }
        "configmaps" => {
            is_used(resource, namespace, name)
                || gateway_references::references_config_map(node, namespace, name, objects)
        }
        _ => is_used(resource, namespace, name),
    };
    is_related
        .then_some(())
        .ok_or_else(|| format!("no relationship found between node '{node}' and this object"))
}

/// A kubelet compares its directories with their volumes, also if no pod uses them.
fn is_own_or_absent_local_volume(node: &str, name: &str, objects: &dyn ObjectReader) -> bool {
    name.starts_with(kontiki_api::local_volumes::VOLUME_NAME_PREFIX)
        && objects
            .get("", "persistentvolumes", "", name)
            .is_none_or(|volume| {
                kontiki_model::metadata(&volume)
                    .annotations()
                    .entry(kontiki_api::local_volumes::NODE_ANNOTATION)
                    .opt()
                    == Some(node)
            })
}

/// Whether a PersistentVolume that a pod of the node claims references the Secret.
fn is_volume_secret(node: &str, namespace: &str, name: &str, objects: &dyn ObjectReader) -> bool {
    let core = |plural, namespace: &str, name: &str| objects.get("", plural, namespace, name);
    objects.any_pod_on_node(node, &mut |p| {
        p.referenced_names("persistentvolumeclaims").any(|claim| {
            // A user can write the name of any volume into a claim. Only the volume's `claimRef`
            // shows that the two are bound.
            let is_bound = |volume: &Value| {
                let bound = PersistentVolume::of(volume).spec().claim_ref();
                bound.namespace().get() == p.namespace && bound.name().get() == claim
            };
            let claim = core("persistentvolumeclaims", p.namespace, claim);
            let volume = claim.and_then(|c| {
                core(
                    "persistentvolumes",
                    "",
                    PersistentVolumeClaim::of(&c).spec().volume_name().get(),
                )
            });
            volume.is_some_and(|v| {
                is_bound(&v) && references_secret(&v, p.namespace, namespace, name)
            })
        })
    })
}

/// Whether a PersistentVolume references the Secret for mounting; its namespace defaults to that of
/// the claim.
fn references_secret(volume: &Value, claim_namespace: &str, namespace: &str, name: &str) -> bool {
    let spec = PersistentVolume::of(volume).spec();
    let (csi, azure) = (spec.csi(), spec.azure_file());
    let references = [
        csi.node_publish_secret_ref(),
        csi.node_stage_secret_ref(),
        csi.node_expand_secret_ref(),
        spec.cephfs().secret_ref(),
        spec.cinder().secret_ref(),
        spec.flex_volume().secret_ref(),
        spec.iscsi().secret_ref(),
        spec.rbd().secret_ref(),
        spec.scale_io().secret_ref(),
        spec.storageos().secret_ref().cast(),
    ];
    let references = references.into_iter().map(|r| (r.namespace(), r.name()));
    references
        .chain([(azure.secret_namespace(), azure.secret_name())])
        .any(|(of_secret, secret)| {
            let of_secret = of_secret.opt().filter(|n| !n.is_empty());
            secret.get() == name && of_secret.unwrap_or(claim_namespace) == namespace
        })
}

fn authorize_lease(node: &str, attributes: &Attributes<'_>) -> Result<(), String> {
    if attributes.namespace != NODE_LEASE_NAMESPACE {
        return Err(format!(
            "can only access leases in the {NODE_LEASE_NAMESPACE:?} system namespace"
        ));
    }
    authorize_object_named_after_node(node, attributes, "node lease")
}

/// Allows requests for the object with the node's name. The name of a new object is not known yet.
fn authorize_object_named_after_node(
    node: &str,
    attributes: &Attributes<'_>,
    kind: &str,
) -> Result<(), String> {
    if !matches!(
        attributes.verb,
        "get" | "create" | "update" | "patch" | "delete"
    ) {
        return Err(format!(
            "can only get, create, update, patch, or delete a {kind}"
        ));
    }
    if !attributes.subresource.is_empty() {
        return Err(format!("cannot authorize {kind} subresources"));
    }
    if attributes.verb != "create" && attributes.name != node {
        return Err(format!(
            "can only access {kind} with the same name as the requesting node"
        ));
    }
    Ok(())
}

fn authorize_resource_slice(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    match attributes.verb {
        _ if !attributes.subresource.is_empty() => {
            Err("cannot authorize ResourceSlice subresources".into())
        }
        "create" => Ok(()),
        "get" | "update" | "patch" | "delete" => {
            authorize_related_object(node, attributes, objects)
        }
        "list" | "watch" | "deletecollection"
            if field_selector_requires(attributes, "spec.nodeName", node) =>
        {
            Ok(())
        }
        _ => Err(
            "can only list/watch/deletecollection resourceslices with nodeName field selector"
                .into(),
        ),
    }
}

fn authorize_pod_certificate_request(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    match attributes.verb {
        _ if !attributes.subresource.is_empty() => {
            Err("nodes may not access the status subresource of PodCertificateRequests".into())
        }
        "create" => Ok(()),
        "get" => authorize_related_object(node, attributes, objects),
        "list" | "watch" if field_selector_requires(attributes, "spec.nodeName", node) => Ok(()),
        "list" | "watch" => {
            Err("can only list/watch podcertificaterequests with nodeName field selector".into())
        }
        verb => Err(format!("nodes may not {verb} podcertificaterequests")),
    }
}

fn authorize_node(node: &str, attributes: &Attributes<'_>) -> Result<(), String> {
    match (attributes.subresource, attributes.verb) {
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
        ("", "get" | "list" | "watch") if attributes.name == node => Ok(()),
        ("", "get" | "list" | "watch") if attributes.name.is_empty() => Err(format!(
            "node '{node}' cannot read all nodes, only its own Node object"
        )),
        ("", "get" | "list" | "watch") => Err(format!(
            "node '{node}' cannot read '{}', only its own Node object",
            attributes.name
        )),
        _ => Err(String::new()),
    }
}

fn authorize_pod(
    node: &str,
    attributes: &Attributes<'_>,
    objects: &dyn ObjectReader,
) -> Result<(), String> {
    match (attributes.subresource, attributes.verb) {
        ("", "get") => authorize_get(node, attributes, objects),
        ("", "list" | "watch") if field_selector_requires(attributes, "spec.nodeName", node) => {
            Ok(())
        }
        ("", "list" | "watch") if !attributes.name.is_empty() => {
            authorize_related_object(node, attributes, objects)
        }
        ("", "list" | "watch") => {
            Err("can only list/watch pods with spec.nodeName field selector".into())
        }
        ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
            Ok(())
        }
        _ => Err(String::new()),
    }
}

/// Whether the field selector of the request selects this value.
fn field_selector_requires(attributes: &Attributes<'_>, field: &str, value: &str) -> bool {
    let selector = selector::Selector::parse(attributes.field_selector).unwrap_or_default();
    selector.required_value(field) == Some(value)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use kontiki_model::FakeObjectReader;

    fn cluster() -> FakeObjectReader {
        let pod = |namespace: &str, name: &str, node: &str, secret: &str, claim: &str| {
            let o = json!({
                "metadata": {"namespace": namespace, "name": name},
                "spec": {"nodeName": node, "serviceAccountName": format!("{name}-account"),
                    "volumes": [{"secret": {"secretName": secret}}, {"persistentVolumeClaim": {"claimName": claim}}]},
            });
            ("", "pods", o)
        };
        let volume = |name: &str, namespace: &str, claim: &str| {
            let csi = json!({"nodePublishSecretRef": {"namespace": "drivers", "name": format!("{name}-key")}});
            let spec = json!({"claimRef": {"namespace": namespace, "name": claim}, "csi": csi});
            (
                "",
                "persistentvolumes",
                json!({"metadata": {"name": name}, "spec": spec}),
            )
        };
        let claim = |namespace: &str, name: &str, volume: &str| {
            let o = json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"volumeName": volume}});
            ("", "persistentvolumeclaims", o)
        };
        let attached = |name: &str, node: &str| {
            let o = json!({"metadata": {"name": name}, "spec": {"nodeName": node}});
            ("storage.k8s.io", "volumeattachments", o)
        };
        FakeObjectReader(vec![
            pod("a", "p1", "n1", "s1", "c1"),
            pod("a", "p2", "n2", "s2", "c2"),
            volume("v1", "a", "c1"),
            volume("v2", "a", "c2"),
            claim("a", "c1", "v1"),
            claim("a", "c2", "v2"),
            attached("at1", "n1"),
            attached("at2", "n2"),
        ])
    }

    /// `verb resource[.group][/subresource] [namespace/]name [selector]`, and whether node n1 may
    /// do it.
    const DECISIONS: [(&str, bool); 63] = [
        ("get secrets a/s1", true),
        ("watch secrets a/s1", true),
        ("get secrets a/s2", false),
        ("get secrets b/s1", false),
        ("list secrets a/", false),
        ("list secrets /", false),
        ("update secrets a/s1", false),
        ("get secrets drivers/v1-key", true),
        ("get secrets drivers/v2-key", false),
        ("get configmaps a/s1", false),
        ("get persistentvolumeclaims a/c1", true),
        ("get persistentvolumeclaims a/c2", false),
        ("list persistentvolumeclaims a/", false),
        ("patch persistentvolumeclaims/status a/c1", true),
        ("patch persistentvolumeclaims/status a/c2", false),
        ("get persistentvolumes /v1", true),
        ("get persistentvolumes /v2", false),
        ("get persistentvolumes /pvc-gone", true),
        ("get volumeattachments.storage.k8s.io /at1", true),
        ("get volumeattachments.storage.k8s.io /at2", false),
        ("create serviceaccounts/token a/p1-account", true),
        ("create serviceaccounts/token a/p2-account", false),
        ("create serviceaccounts a/", false),
        ("get serviceaccounts a/p1-account", true),
        ("get nodes /n1", true),
        ("watch nodes /n1", true),
        ("get nodes /n2", false),
        ("list nodes /", false),
        ("create nodes /", true),
        ("patch nodes /n1", true),
        ("patch nodes/status /n1", true),
        ("delete nodes /n1", false),
        ("get nodes/proxy /n1", false),
        ("get pods a/p1", true),
        ("get pods a/p2", false),
        ("list pods / spec.nodeName=n1", true),
        ("watch pods / spec.nodeName=n1", true),
        ("list pods / spec.nodeName=n2", false),
        ("list pods / spec.nodeName!=n1", false),
        ("list pods a/", false),
        ("patch pods a/p1", false),
        ("patch pods/status a/p1", true),
        ("create pods/eviction a/p1", true),
        ("create pods/exec a/p1", false),
        ("get pods/log a/p1", false),
        ("create leases.coordination.k8s.io kube-node-lease/", true),
        ("patch leases.coordination.k8s.io kube-node-lease/n1", true),
        ("patch leases.coordination.k8s.io kube-node-lease/n2", false),
        ("get leases.coordination.k8s.io kube-system/n1", false),
        ("list leases.coordination.k8s.io kube-node-lease/", false),
        ("create csinodes.storage.k8s.io /", true),
        ("update csinodes.storage.k8s.io /n1", true),
        ("update csinodes.storage.k8s.io /n2", false),
        ("list services /", true),
        ("update services a/s", false),
        ("create events a/", true),
        (
            "create certificatesigningrequests.certificates.k8s.io /",
            true,
        ),
        (
            "update certificatesigningrequests.certificates.k8s.io/approval /c",
            false,
        ),
        ("create subjectaccessreviews.authorization.k8s.io /", true),
        ("list runtimeclasses.node.k8s.io /", true),
        ("list deployments.apps a/", false),
        ("list endpointslices.discovery.k8s.io /", false),
        ("list clusterroles.rbac.authorization.k8s.io /", false),
    ];

    #[test]
    fn nodes_access_what_their_pods_use_and_their_own_objects() {
        let objects = cluster();
        for (line, allowed) in DECISIONS {
            let words: Vec<&str> = line.split(' ').collect();
            let (resource, subresource) = words[1].split_once('/').unwrap_or((words[1], ""));
            let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
            let (namespace, name) = words[2].split_once('/').expect("namespace/name");
            let a = Attributes {
                verb: words[0],
                group,
                resource,
                subresource,
                namespace,
                name,
                field_selector: words.get(3).copied().unwrap_or_default(),
                ..Attributes::default()
            };
            let decision = authorize("n1", &a, &objects);
            assert_eq!(decision.is_ok(), allowed, "{line}: {decision:?}");
        }
    }

    #[test]
    fn nodes_are_identified_by_name_and_group() {
        let user = |name: &str, group: &str| UserInfo {
            name: name.into(),
            groups: vec![group.into()],
            ..UserInfo::default()
        };
        assert_eq!(
            node_identity(&user("system:node:n1", NODES_GROUP)),
            Some("n1")
        );
        assert_eq!(node_identity(&user("system:node:n1", "others")), None);
        assert_eq!(node_identity(&user("n1", NODES_GROUP)), None);
        let objects = cluster();
        assert!(authorize("", &Attributes::default(), &objects).is_err());
    }

    #[test]
    fn a_claim_that_names_a_foreign_volume_grants_none_of_its_secrets() {
        let mut objects = cluster();
        for (_, plural, claim) in &mut objects.0 {
            if *plural == "persistentvolumeclaims" {
                claim["spec"]["volumeName"] = "v2".into();
            }
        }
        assert!(is_volume_secret("n2", "drivers", "v2-key", &objects));
        assert!(!is_volume_secret("n1", "drivers", "v2-key", &objects));
    }
}
