//! The `NodeRestriction` admission plugin: limits a kubelet's writes to its own Node (except taints
//! and restricted labels), the status of its pods, its mirror pods and Leases, and token and
//! certificate requests for its pods.

use async_trait::async_trait;
use kontiki_api::object::{self, text};
use kontiki_api::own_kinds;
use kontiki_api::well_known::{MIRROR_POD_ANNOTATION, NODE_LEASE_NAMESPACE, NODE_USER_PREFIX};
use kontiki_api::{ApiError, catalogue};
use kontiki_json::Value;
use kontiki_model::authentication_v1::TokenRequest;
use kontiki_model::certificates_v1::CertificateSigningRequest;
use kontiki_model::core_v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kontiki_model::metadata;
use kontiki_model::resource_v1::ResourceSlice;
use kontiki_model::storage_v1::CSIDriver;

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::authorizer::node::node_identity;
use kontiki_model::pod_references::{claim_of, needed_resource};
use kontiki_registry::read_certificate_request;

pub(in crate::admission) mod addresses;
mod labels;
mod pod_certificates;

pub(in crate::admission) struct NodeRestriction;

/// The signers of the certificates of kubelets.
const NODE_SIGNERS: [&str; 2] = [
    "kubernetes.io/kube-apiserver-client-kubelet",
    "kubernetes.io/kubelet-serving",
];

#[async_trait]
impl AdmissionPlugin for NodeRestriction {
    fn name(&self) -> &'static str {
        "NodeRestriction"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation != AdmissionOperation::Connect && node_identity(request.user).is_some()
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(node) = node_identity(request.user) else {
            return Ok(());
        };
        check(node, request, cx).map_err(|refusal| match refusal {
            Refusal::Forbidden(reason) => request.forbidden(reason),
            Refusal::Other(e) => e,
        })
    }
}

/// The reason for rejecting a write.
enum Refusal {
    Forbidden(String),
    Other(ApiError),
}

impl From<String> for Refusal {
    fn from(reason: String) -> Refusal {
        Refusal::Forbidden(reason)
    }
}

impl From<ApiError> for Refusal {
    fn from(e: ApiError) -> Refusal {
        Refusal::Other(e)
    }
}

fn forbid(reason: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::Forbidden(reason.into()))
}

fn check(
    node: &str,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<(), Refusal> {
    if node.is_empty() {
        let user = &request.user.name;
        return forbid(format!("could not determine node from user {user:?}"));
    }
    let has_node_name = request.name == node;
    let refuse_name = |noun: &str| {
        forbid(format!(
            "can only access {noun} with the same name as the requesting node"
        ))
    };
    match (request.resource.group, request.resource.plural) {
        ("", "pods") => check_pod(node, request, cx),
        ("", "nodes") => check_node(node, request),
        ("", "persistentvolumeclaims") => check_claim(node, request),
        ("", "serviceaccounts") if request.subresource == "token" => {
            check_token_request(node, request, cx)
        }
        ("coordination.k8s.io", "leases") if request.namespace != NODE_LEASE_NAMESPACE => forbid(
            format!("can only access leases in the {NODE_LEASE_NAMESPACE:?} system namespace"),
        ),
        ("coordination.k8s.io", "leases") if !has_node_name => refuse_name("node lease"),
        ("storage.k8s.io", "csinodes") if !has_node_name => refuse_name("CSINode"),
        (own_kinds::GROUP, "machines") if !has_node_name => refuse_name("Machine"),
        (own_kinds::GROUP, "machines") => check_machine(request),
        ("resource.k8s.io", "resourceslices") => check_resource_slice(node, request),
        ("certificates.k8s.io", "podcertificaterequests") => {
            Ok(pod_certificates::check(node, request, cx)?)
        }
        ("certificates.k8s.io", "certificatesigningrequests") => {
            check_certificate_request(node, request)
        }
        _ => Ok(()),
    }
}

/// A node reports what it runs. What it should run, and whether it is a master, it does not decide.
fn check_machine(request: &AdmissionRequest<'_>) -> Result<(), Refusal> {
    let restricted = |machine: Option<&Value>| {
        let part = |key| {
            machine
                .and_then(|m| m.get(key)?.as_object().cloned())
                .unwrap_or_default()
        };
        let (mut status, mut metadata) = (part("status"), part("metadata"));
        status.remove("observed");
        metadata.retain(|key, _| {
            ["labels", "annotations", "finalizers", "ownerReferences"].contains(&&**key)
        });
        (metadata, part("spec"), status)
    };
    let role = request
        .object
        .as_ref()
        .map_or("", |new| text(new, &["status", "observed", "role"]));
    if restricted(request.object.as_ref()) != restricted(request.old_object)
        || !["", "worker"].contains(&role)
    {
        return forbid("can only write status.observed of its Machine, as a worker");
    }
    Ok(())
}

fn check_pod(
    node: &str,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<(), Refusal> {
    let runs_here = |pod: &Value| Pod::of(pod).spec().node_name().get() == node;
    let can_only = |action: &str| {
        forbid(format!(
            "node {node:?} can only {action} with spec.nodeName set to itself"
        ))
    };
    match (request.subresource, &request.object, request.old_object) {
        ("", Some(new), None) => check_mirror_pod(node, new, cx),
        ("", None, Some(old)) if runs_here(old) => Ok(()),
        ("", None, _) => can_only("delete pods"),
        ("status", Some(new), Some(old)) if runs_here(old) => check_pod_status(node, new, old),
        ("status", ..) => can_only("update pod status for pods"),
        ("eviction", _, Some(old)) if runs_here(old) => Ok(()),
        ("eviction", ..) => can_only("evict pods"),
        ("", ..) => forbid(format!(
            "unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"
        )),
        (other, ..) => forbid(format!(
            "unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"
        )),
    }
}

/// Rejects status updates that change labels (Services and policies select by them) or resource
/// claims (they grant devices).
fn check_pod_status(node: &str, new: &Value, old: &Value) -> Result<(), Refusal> {
    let parts = |pod| {
        let (labels, status) = (metadata(pod).labels(), Pod::of(pod).status());
        [
            ("labels through pod status", labels.json()),
            (
                "resource claim statues",
                status.resource_claim_statuses().json(),
            ),
            (
                "extended resource claim status",
                status.extended_resource_claim_status().json(),
            ),
        ]
    };
    match parts(new).into_iter().zip(parts(old)).find(|(a, b)| a != b) {
        Some(((subject, _), _)) => forbid(format!("node {node:?} cannot update {subject}")),
        None => Ok(()),
    }
}

/// Checks that a pod created by a kubelet is a mirror pod and refers to no API objects.
fn check_mirror_pod(node: &str, pod: &Value, cx: &AdmissionContext<'_>) -> Result<(), Refusal> {
    let requires = |requirement: &str| {
        forbid(format!(
            "node {node:?} can only create pods with {requirement}"
        ))
    };
    if !Pod::of(pod).metadata().is_of_mirror_pod() {
        return forbid(format!(
            "pod does not have {MIRROR_POD_ANNOTATION:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    if Pod::of(pod).spec().node_name().get() != node {
        return requires("spec.nodeName set to itself");
    }
    let Some(owner) = metadata(pod).owner_references().single() else {
        return requires("a single owner reference set to itself");
    };
    if [owner.api_version(), owner.kind(), owner.name()].map(|f| f.get()) != ["v1", "Node", node] {
        return requires("an owner reference set to itself");
    }
    if !owner.controller().get() {
        return requires("a controller owner reference set to itself");
    }
    if owner.block_owner_deletion().get() {
        return forbid(format!(
            "node {node:?} must not set blockOwnerDeletion on an owner reference"
        ));
    }
    let object = cx.objects.get("", "nodes", "", node);
    let object = object.ok_or_else(|| ApiError::not_found(catalogue::known::nodes(), node))?;
    let (uid, owner_uid) = (object::uid(&object), owner.uid().get());
    if uid != owner_uid {
        return forbid(format!(
            "node {node} UID mismatch: expected {owner_uid} got {uid}"
        ));
    }
    match needed_resource(pod) {
        Some(resource) => forbid(format!(
            "node {node:?} can not create pods that reference {resource}"
        )),
        None => Ok(()),
    }
}

fn check_node(node: &str, request: &AdmissionRequest<'_>) -> Result<(), Refusal> {
    if request.name != node {
        let other = request.name;
        return forbid(format!(
            "node {node:?} is not allowed to modify node {other:?}"
        ));
    }
    let Some(new) = &request.object else {
        return Ok(());
    };
    let Some(old) = request.old_object else {
        let labels = labels::forbidden_changes(new, &Value::Null).join(", ");
        return if labels.is_empty() {
            Ok(())
        } else {
            forbid(format!(
                "node {node:?} is not allowed to set the following labels: {labels}"
            ))
        };
    };
    let (sent, stored) = request.objects::<Node>();
    let owners = sent.metadata().owner_references();
    if !sent.spec().taints().equals(stored.spec().taints()) {
        return forbid(format!("node {node:?} is not allowed to modify taints"));
    }
    if !owners.equals(stored.metadata().owner_references()) {
        return forbid(format!(
            "node {node:?} is not allowed to modify ownerReferences"
        ));
    }
    match labels::forbidden_changes(new, old).join(", ") {
        labels if labels.is_empty() => Ok(()),
        labels => forbid(format!("is not allowed to modify labels: {labels}")),
    }
}

/// Checks that a kubelet changes only the resize status of a PersistentVolumeClaim.
fn check_claim(node: &str, request: &AdmissionRequest<'_>) -> Result<(), Refusal> {
    let (Some(new), Some(old), "status") =
        (&request.object, request.old_object, request.subresource)
    else {
        return forbid("may only update PVC status");
    };
    let other_fields = |claim: &Value| {
        let mut rest = claim.clone();
        let mut claim = PersistentVolumeClaim::of_mut(&mut rest);
        let mut status = claim.status().ensure();
        status.capacity().remove();
        status.conditions().remove();
        status.allocated_resources().remove();
        status.allocated_resource_statuses().remove();
        claim.metadata().resource_version().remove();
        claim.metadata().managed_fields().remove();
        rest
    };
    if other_fields(new) == other_fields(old) {
        return Ok(());
    }
    forbid(format!(
        "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
    ))
}

/// Checks that a requested token is bound to a pod on this node, and has only audiences that the
/// pod uses.
fn check_token_request(
    node: &str,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<(), Refusal> {
    let spec = request.objects::<TokenRequest>().0.spec();
    let bound = spec.bound_object_ref();
    let (name, uid) = (bound.name().get(), bound.uid().get());
    if (bound.api_version().get(), bound.kind().get()) != ("v1", "Pod") || name.is_empty() {
        return forbid("node requested token not bound to a pod");
    }

    if uid.is_empty() {
        return forbid("node requested token with a pod binding without a uid");
    }
    let pod = cx.objects.get("", "pods", request.namespace, name);
    let pod = pod.ok_or_else(|| ApiError::not_found(catalogue::known::pods(), name))?;
    if object::uid(&pod) != uid {
        return forbid(format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        ));
    }
    if Pod::of(&pod).spec().node_name().get() != node {
        return forbid("node requested token bound to a pod scheduled on a different node");
    }
    if spec.audiences().len() > 1 {
        return forbid("node may only request 0 or 1 audiences");
    }
    let audience = spec.audiences().item(0).get();
    let is_authorized = || {
        (cx.is_authorized)(&Attributes {
            verb: "request-serviceaccounts-token-audience",
            resource: audience,
            namespace: request.namespace,
            name: request.name,
            ..Attributes::default()
        })
    };
    if needs_audience(&pod, audience, cx) || is_authorized() {
        return Ok(());
    }
    let user = &request.user.name;
    forbid(format!(
        "{user} is not authorized to request tokens for audience {audience:?}"
    ))
}

/// Whether a volume of the pod, or the CSI driver of one, needs a token for this audience.
fn needs_audience(pod: &Value, audience: &str, cx: &AdmissionContext<'_>) -> bool {
    let namespace = object::namespace(pod);
    let get_core =
        |plural, namespace: &str, name: &str| cx.objects.get("", plural, namespace, name);
    let driver_of_claim = |claim: &str| {
        let claim = get_core("persistentvolumeclaims", namespace, claim)?;
        let name = PersistentVolumeClaim::of(&claim).spec().volume_name().get();
        let volume = get_core("persistentvolumes", "", name)?;
        let driver = PersistentVolume::of(&volume).spec().csi().driver();
        Some(driver.get().to_owned())
    };
    let driver_needs = |driver: &str| {
        let driver = cx.objects.get("storage.k8s.io", "csidrivers", "", driver);
        driver.is_some_and(|d| {
            let mut requests = CSIDriver::of(&d).spec().token_requests().iter();
            requests.any(|t| t.audience().get() == audience)
        })
    };
    Pod::of(pod).spec().volumes().iter().any(|v| {
        let mut tokens = v
            .projected()
            .sources()
            .iter()
            .filter_map(|s| s.service_account_token().present());
        if tokens.any(|t| t.audience().get() == audience) {
            return true;
        }
        let driver = match v.csi().present() {
            Some(csi) => Some(csi.driver().get().to_owned()),
            None => driver_of_claim(&claim_of(Pod::of(pod), v)),
        };
        driver.is_some_and(|d| driver_needs(&d))
    })
}

fn check_resource_slice(node: &str, request: &AdmissionRequest<'_>) -> Result<(), Refusal> {
    let (slice, verb) = match (&request.object, request.old_object) {
        (Some(new), None) => (new, "create"),
        (None, Some(old)) => (old, "delete"),
        _ => return Ok(()),
    };
    if ResourceSlice::of(slice).spec().node_name().get() == node {
        return Ok(());
    }
    forbid(format!(
        "can only {verb} ResourceSlice with the same NodeName as the requesting node"
    ))
}

/// Checks that a kubelet requests a node certificate only for its own node.
fn check_certificate_request(node: &str, request: &AdmissionRequest<'_>) -> Result<(), Refusal> {
    let (Some(csr), None, "") = (&request.object, request.old_object, request.subresource) else {
        return Ok(());
    };
    if !NODE_SIGNERS.contains(
        &CertificateSigningRequest::of(csr)
            .spec()
            .signer_name()
            .get(),
    ) {
        return Ok(());
    }
    let subject = read_certificate_request(csr).map_err(|e| format!("unable to parse csr: {e}"))?;
    if subject.common_name.strip_prefix(NODE_USER_PREFIX) == Some(node) {
        return Ok(());
    }
    forbid(format!(
        "can only create a node CSR with CN={NODE_USER_PREFIX}{node}"
    ))
}

#[cfg(test)]
mod tests;
