//! The authorization check on `signers` that the plugins for `certificates.k8s.io` share.

use kontiki_api::ApiError;
use kontiki_model::certificates_v1::CertificateSigningRequest;

use crate::admission::{AdmissionContext, AdmissionRequest};
use kontiki_auth::authorizer::Attributes;

pub(in crate::admission) const GROUP: &str = "certificates.k8s.io";

/// Refuses users without this verb on the signer of a certificate signing request.
pub(in crate::admission) fn authorize(
    request: &AdmissionRequest<'_>,
    verb: &str,
    cx: &AdmissionContext<'_>,
) -> Result<(), ApiError> {
    let old = request.objects::<CertificateSigningRequest>().1;
    let signer = old.spec().signer_name().get();
    if is_authorized(verb, signer, cx) {
        return Ok(());
    }
    Err(request.forbidden(format!(
        "user not permitted to {verb} requests with signerName {signer:?}"
    )))
}

/// Whether the user has this verb on a signer.
pub(in crate::admission) fn is_authorized(
    verb: &str,
    signer: &str,
    cx: &AdmissionContext<'_>,
) -> bool {
    // The permission may name one signer, or all signers of a domain.
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    [signer, &format!("{domain}/*")].into_iter().any(|name| {
        (cx.is_authorized)(&Attributes {
            verb,
            group: GROUP,
            resource: "signers",
            name,
            ..Attributes::default()
        })
    })
}

#[cfg(test)]
pub(in crate::admission) mod testing {
    use kontiki_api::{UserInfo, catalogue};
    use kontiki_json::Value;

    use super::*;
    use crate::admission::{AdmissionOperation, AdmissionPlugin, testing};
    use crate::engine::options::WriteOptions;

    /// Validates a write to a certificate signing request by a user with one verb on one signer.
    pub(in crate::admission) fn validate(
        plugin: &dyn AdmissionPlugin,
        subresource: &str,
        new: &Value,
        old: Option<&Value>,
        permission: (&str, &str),
    ) -> Result<(), String> {
        let resource = catalogue::by_name(GROUP, "v1", "certificatesigningrequests");
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let mut request = AdmissionRequest {
            subresource,
            name: "c",
            old_object: old,
            ..testing::create_request(
                resource.expect("in the catalogue"),
                new.clone(),
                &options,
                &user,
            )
        };
        if old.is_some() {
            request.operation = AdmissionOperation::Update;
        }
        let is_authorized =
            |a: &Attributes<'_>| (a.verb, a.name) == permission && a.resource == "signers";
        let objects = testing::fake_reader(Vec::new());
        let mut cx = AdmissionContext {
            is_authorized: &is_authorized,
            ..testing::context(&objects)
        };
        testing::validate(plugin, &request, &mut cx)
    }
}
