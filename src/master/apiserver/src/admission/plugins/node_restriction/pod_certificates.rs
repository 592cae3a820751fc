//! Limits the PodCertificateRequests of a node to the identities of its own pods.

use kontiki_api::object;
use kontiki_auth::authorizer::Attributes;
use kontiki_model::certificates_v1::PodCertificateRequest;
use kontiki_model::core_v1::Pod;

use crate::admission::plugins::certificates::signers;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionRequest};

/// Signers rely on the names and uids in the spec, so each is compared with its object.
///
/// # Errors
/// The reason of the refusal.
pub(super) fn check(
    node: &str,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<(), String> {
    if request.operation != AdmissionOperation::Create || !request.subresource.is_empty() {
        return Err("a node can only create PodCertificateRequests".into());
    }
    let spec = request.objects::<PodCertificateRequest>().0.spec();
    let named = spec.node_name().get();
    if named != node {
        return Err(format!(
            "PodCertificateRequest.Spec.NodeName={named:?}, which is not the requesting node \
             {node:?}"
        ));
    }
    let get = |plural: &str, namespace: &str, name: &str, uid: &str| {
        let found = cx.objects.get("", plural, namespace, name);
        let found = found.filter(|found| object::uid(found) == uid);
        found.ok_or_else(|| format!("{plural} {name:?} with UID {uid:?} not found"))
    };
    let (namespace, name) = (request.namespace, spec.pod_name().get());
    get("nodes", "", node, spec.node_uid().get())?;
    let pod = get("pods", namespace, name, spec.pod_uid().get())?;
    let pod = Pod::of(&pod);
    let refuse = |why: &str| Err(format!("pod \"{namespace}/{name}\" {why}"));
    if pod.spec().node_name().get() != node {
        return refuse(&format!(
            "is not running on node {node:?} named in the PodCertificateRequest"
        ));
    }
    if pod.metadata().is_of_mirror_pod() {
        return refuse("is a mirror pod");
    }
    let account = spec.service_account_name().get();
    if pod.spec().service_account_name().get() != account {
        return refuse(&format!("does not run as service account {account:?}"));
    }
    get(
        "serviceaccounts",
        namespace,
        account,
        spec.service_account_uid().get(),
    )?;
    let signer = spec.signer_name().get();
    let volumes = pod.spec().volumes().iter();
    let mut sources = volumes.flat_map(|volume| volume.projected().sources().iter());
    if sources.any(|source| source.pod_certificate().signer_name().opt() == Some(signer))
        || (cx.is_authorized)(&Attributes {
            verb: "request-serviceaccounts-podcertificate-signer",
            group: signers::GROUP,
            // RBAC would take a slash for the start of a subresource.
            resource: &signer.replace('/', ":"),
            namespace,
            name: account,
            ..Attributes::default()
        })
    {
        return Ok(());
    }
    refuse(&format!(
        "has no podCertificate volume source for signer {signer:?}"
    ))
}
