//! Typed views of [`CertificateSigningRequest`] objects: the fields that the controllers read. No
//! I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::certificates_v1::{KeyUsage, RequestConditionType};
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::object::time_text;
use kontiki_api::{ObjectMeta, OpenEnum, conditions, model, view};
use kontiki_json::Value;
use kontiki_pki::csr::Pkcs10Request;
use kontiki_pki::sign::CertificateUsage;

use super::Condition;

/// A CertificateSigningRequest.
#[view(of = certificates_v1::CertificateSigningRequest)]
pub struct CertificateSigningRequest {
    pub metadata: ObjectMeta,
    pub spec: CertificateSigningRequestSpec,
    pub status: CertificateSigningRequestStatus,
}

/// The spec. The API server sets the fields about the requester.
#[view(of = certificates_v1::CertificateSigningRequestSpec)]
pub struct CertificateSigningRequestSpec {
    pub request: String,
    pub signer_name: String,
    pub expiration_seconds: Option<i64>,
    pub usages: Vec<OpenEnum<KeyUsage>>,
    pub username: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: Value,
}

/// The status.
#[view(of = certificates_v1::CertificateSigningRequestStatus)]
pub struct CertificateSigningRequestStatus {
    pub conditions: Vec<Condition>,
    pub certificate: String,
}

/// The state of a request, from its conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CsrState {
    /// The request is neither approved nor denied.
    Pending,
    /// The request may be signed.
    Approved,
    /// The request must not be signed.
    Denied,
    /// The signer has refused the request.
    Failed,
}

impl CertificateSigningRequest {
    /// The state of the request.
    pub fn state(&self) -> CsrState {
        let has_condition = |kind| {
            self.condition(kind)
                .is_some_and(|c| c.status != ConditionStatus::False)
        };
        match () {
            () if has_condition(RequestConditionType::Failed) => CsrState::Failed,
            () if has_condition(RequestConditionType::Denied) => CsrState::Denied,
            () if has_condition(RequestConditionType::Approved) => CsrState::Approved,
            () => CsrState::Pending,
        }
    }

    /// The condition of this type.
    pub fn condition(&self, kind: RequestConditionType) -> Option<&Condition> {
        conditions::find(&self.status.conditions, kind)
    }

    /// The merge patch of the status that appends a true condition.
    pub(crate) fn status_with_condition(
        &self,
        kind: RequestConditionType,
        reason: &str,
        message: &str,
        now: Timestamp,
    ) -> Value {
        let mut conditions = self.status.conditions.clone();
        conditions.push(Condition {
            last_update_time: Some(time_text(now)),
            ..Condition::new(kind, ConditionStatus::True, reason, message, now)
        });
        model!(certificates_v1::CertificateSigningRequestStatus, {"conditions": conditions})
    }

    /// The certificate request (PKCS #10) as PEM.
    pub fn request_pem(&self) -> Vec<u8> {
        STANDARD.decode(&self.spec.request).unwrap_or_default()
    }

    /// The parsed certificate request. `None` if it is invalid or its signature does not match its
    /// key.
    pub fn parse_request(&self) -> Option<Pkcs10Request> {
        Pkcs10Request::from_pem(&self.request_pem()).ok()
    }

    /// The issued certificate as PEM, or empty.
    pub fn certificate_pem(&self) -> String {
        let bytes = STANDARD.decode(&self.status.certificate);
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
    }

    /// Whether the request has exactly these usages, in any order. `key encipherment`, which RSA
    /// keys need, may be added.
    pub fn has_usages(&self, usages: [CertificateUsage; 2]) -> bool {
        let encipherment = CertificateUsage::KeyEncipherment.as_str();
        let others = || {
            let all = self.spec.usages.iter().map(OpenEnum::as_str);
            all.filter(|u| *u != encipherment)
        };
        usages.iter().all(|u| others().any(|a| a == u.as_str()))
            && others().all(|a| usages.iter().any(|u| a == u.as_str()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use kontiki_json::json;
    use kontiki_pki::CertificateProfile;
    use kontiki_pki::rotation::generate_request;

    use super::*;

    /// A request of `user` to a signer of `kubernetes.io/`.
    pub(crate) fn csr(
        signer: &str,
        user: &str,
        profile: &CertificateProfile,
        usages: &[&str],
    ) -> CertificateSigningRequest {
        let text = generate_request(profile)
            .expect("a certificate request")
            .request_pem;
        let object = json!({
            "metadata": {"name": "csr-1", "uid": "u", "creationTimestamp": "2030-01-01T00:00:00Z"},
            "spec": {
                "request": STANDARD.encode(text), "signerName": format!("kubernetes.io/{signer}"),
                "usages": usages, "username": user, "groups": ["system:authenticated"],
            },
        });
        kontiki_json::from_value(object).expect("a request")
    }

    #[test]
    fn usages_are_a_set_and_key_encipherment_is_optional() {
        let client = [
            CertificateUsage::DigitalSignature,
            CertificateUsage::ClientAuth,
        ];
        let has_client_usages = |usages: &[&str]| {
            let mut r = CertificateSigningRequest::default();
            r.spec.usages = usages.iter().map(|u| (*u).into()).collect();
            r.has_usages(client)
        };
        assert!(has_client_usages(&["client auth", "digital signature"]));
        assert!(has_client_usages(&[
            "digital signature",
            "key encipherment",
            "client auth"
        ]));
        assert!(!has_client_usages(&["client auth"]) && !has_client_usages(&[]));
        assert!(!has_client_usages(&[
            "digital signature",
            "client auth",
            "server auth"
        ]));
        assert!(!has_client_usages(&[
            "digital signature",
            "client auth",
            "any"
        ]));
    }

    #[test]
    fn failed_and_denied_take_precedence_over_approved() {
        let state_with = |kinds: &[&str]| {
            let mut r = CertificateSigningRequest::default();
            r.status.conditions = kinds
                .iter()
                .map(|k| Condition {
                    kind: (*k).to_owned(),
                    status: "True".into(),
                    ..Condition::default()
                })
                .collect();
            r.state()
        };
        assert_eq!(state_with(&[]), CsrState::Pending);
        assert_eq!(state_with(&["Approved"]), CsrState::Approved);
        assert_eq!(state_with(&["Approved", "Failed"]), CsrState::Failed);
        assert_eq!(state_with(&["Denied"]), CsrState::Denied);
    }
}
