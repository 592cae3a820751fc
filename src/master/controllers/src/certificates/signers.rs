//! The built-in `kubernetes.io/` certificate signers, and the validation of
//! CertificateSigningRequests for each of them. No I/O.
//!
//! Follows upstream's page "Certificates and Certificate Signing Requests", with upstream's error
//! texts.

use kontiki_api::OpenEnum;
use kontiki_api::certificates_v1::KeyUsage;
use kontiki_api::well_known::{NODE_USER_PREFIX, NODES_GROUP};
use kontiki_pki::ca::FRONT_PROXY_COMMON_NAME;
use kontiki_pki::csr::Pkcs10Request;
use kontiki_pki::sign::CertificateUsage;

use crate::views::CertificateSigningRequest;

/// A signer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer {
    /// Client certificates of users.
    ApiServerClient,
    /// Client certificates of kubelets.
    ApiServerClientKubelet,
    /// Serving certificates of kubelets.
    KubeletServing,
}

impl Signer {
    /// The signer with this name. `None` if it is not a built-in signer.
    pub fn from_name(name: &str) -> Option<Signer> {
        match name {
            "kubernetes.io/kube-apiserver-client" => Some(Signer::ApiServerClient),
            "kubernetes.io/kube-apiserver-client-kubelet" => Some(Signer::ApiServerClientKubelet),
            "kubernetes.io/kubelet-serving" => Some(Signer::KubeletServing),
            _ => None,
        }
    }

    /// Checks a request against the rules of the signer.
    ///
    /// # Errors
    /// The rule that the request breaks.
    pub(crate) fn validate_request(
        self,
        csr: &CertificateSigningRequest,
        request: &Pkcs10Request,
    ) -> Result<(), String> {
        match self {
            Signer::ApiServerClient => {
                if request.common_name == FRONT_PROXY_COMMON_NAME {
                    return Err(format!(
                        "the name {FRONT_PROXY_COMMON_NAME} is reserved for the API server"
                    ));
                }
                check_client_usages(&csr.spec.usages)
            }
            Signer::ApiServerClientKubelet => {
                check_node_subject(request)?;
                if !request.dns_names.is_empty() {
                    return Err("DNS subjectAltNames are not allowed".into());
                }
                if !request.addresses.is_empty() {
                    return Err("IP subjectAltNames are not allowed".into());
                }
                check_usages(csr, CertificateUsage::ClientAuth)
            }
            Signer::KubeletServing => {
                check_node_subject(request)?;
                if request.dns_names.is_empty() && request.addresses.is_empty() {
                    return Err("DNS or IP subjectAltName is required".into());
                }
                check_usages(csr, CertificateUsage::ServerAuth)
            }
        }
    }
}

fn check_node_subject(request: &Pkcs10Request) -> Result<(), String> {
    if request.organizations != [NODES_GROUP] {
        return Err("subject organization is not system:nodes".into());
    }
    if !request.common_name.starts_with(NODE_USER_PREFIX) {
        return Err("subject common name does not begin with system:node:".into());
    }
    if !request.emails.is_empty() {
        return Err("Email subjectAltNames are not allowed".into());
    }
    if !request.uris.is_empty() {
        return Err("URI subjectAltNames are not allowed".into());
    }
    Ok(())
}

fn check_usages(csr: &CertificateSigningRequest, purpose: CertificateUsage) -> Result<(), String> {
    let required = [CertificateUsage::DigitalSignature, purpose];
    // The request has exactly these usages, and optionally `key encipherment`.
    if csr.has_usages(required) {
        return Ok(());
    }
    let [a, b] = required.map(CertificateUsage::as_str);
    Err(format!("usages did not match [{a} key encipherment {b}]"))
}

fn check_client_usages(usages: &[OpenEnum<KeyUsage>]) -> Result<(), String> {
    let optional = [
        CertificateUsage::DigitalSignature,
        CertificateUsage::KeyEncipherment,
    ]
    .map(CertificateUsage::as_str);
    let client = CertificateUsage::ClientAuth.as_str();
    let is_invalid = |u: &&str| *u != client && !optional.contains(u);
    if let Some(u) = usages.iter().map(OpenEnum::as_str).find(is_invalid) {
        return Err(format!("invalid usage for client certificate: {u}"));
    }
    if !usages.iter().any(|u| *u == KeyUsage::ClientAuth) {
        return Err(format!(
            "missing required usage for client certificate: {client}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_pki::CertificateProfile;

    use super::*;
    use crate::views::csr::tests::csr;

    const CLIENT: &[&str] = &["digital signature", "client auth"];
    const SERVER: &[&str] = &["digital signature", "server auth"];

    fn check(signer: &str, profile: &CertificateProfile, usages: &[&str]) -> Result<(), String> {
        let csr = csr(signer, "u", profile, usages);
        let signer = Signer::from_name(&csr.spec.signer_name).expect("a signer");
        signer.validate_request(&csr, &csr.parse_request().expect("a request"))
    }

    fn serving(names: &[&str]) -> CertificateProfile {
        let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
        CertificateProfile {
            organization: Some(NODES_GROUP.into()),
            ..CertificateProfile::server("system:node:n1", &names, &[])
        }
    }

    #[test]
    fn kubelets_get_client_and_serving_certificates() {
        let node = CertificateProfile::client("system:node:n1", NODES_GROUP);
        let kubelet = "kube-apiserver-client-kubelet";
        assert_eq!(check(kubelet, &node, CLIENT), Ok(()));
        assert_eq!(check("kubelet-serving", &serving(&["n1"]), SERVER), Ok(()));
        for (signer, profile, usages, want) in [
            (
                kubelet,
                &CertificateProfile::client("system:node:n1", "system:masters"),
                CLIENT,
                "organization",
            ),
            (
                kubelet,
                &CertificateProfile::client("admin", NODES_GROUP),
                CLIENT,
                "common name",
            ),
            (kubelet, &serving(&["n1"]), CLIENT, "DNS subjectAltNames"),
            (kubelet, &node, SERVER, "usages did not match"),
            ("kubelet-serving", &node, SERVER, "is required"),
            (
                "kubelet-serving",
                &serving(&["n1"]),
                CLIENT,
                "usages did not match",
            ),
        ] {
            let error = check(signer, profile, usages).expect_err(want);
            assert!(error.contains(want), "{error}");
        }
    }

    #[test]
    fn users_get_client_certificates_only() {
        let user = CertificateProfile::client("jane", "developers");
        let signer = "kube-apiserver-client";
        assert_eq!(check(signer, &user, &["client auth"]), Ok(()));
        assert_eq!(check(signer, &user, CLIENT), Ok(()));
        let e = check(signer, &user, SERVER).expect_err("a server usage");
        assert_eq!(e, "invalid usage for client certificate: server auth");
        let e = check(signer, &user, &["digital signature"]).expect_err("no client usage");
        assert!(e.starts_with("missing required usage"), "{e}");
        let proxy = CertificateProfile::client(FRONT_PROXY_COMMON_NAME, "developers");
        assert!(
            check(signer, &proxy, CLIENT).is_err(),
            "the front proxy can impersonate any user"
        );
    }
}
