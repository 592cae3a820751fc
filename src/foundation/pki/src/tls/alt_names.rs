//! A rustls verifier that compares the subject alternative names of a server's certificate with a
//! list, in place of the name in the handshake.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

#[derive(Debug)]
pub(super) struct AltNameVerifier {
    pub(super) roots: RootCertStore,
    /// DNS names, wildcards and URIs.
    pub(super) names: Vec<String>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl AltNameVerifier {
    /// Whether a name of the certificate is in the list, or is below one of its wildcards.
    fn lists_a_name_of(&self, certificate: &CertificateDer<'_>) -> Option<bool> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let is_listed = |name: &GeneralName<'_>| {
            self.names.iter().any(|listed| match name {
                GeneralName::URI(uri) => listed == uri,
                GeneralName::DNSName(name) => {
                    let domain = listed.strip_prefix('*');
                    domain.is_some_and(|domain| name.to_lowercase().ends_with(domain))
                }
                _ => false,
            })
        };
        Some(names.value.general_names.iter().any(is_listed))
    }
}

impl ServerCertVerifier for AltNameVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (roots, algorithms) = (&self.roots, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
        let names = self.names.iter();
        let mut hostnames = names.filter_map(|name| ServerName::try_from(name.as_str()).ok());
        if hostnames.any(|hostname| verify_server_name(&parsed, &hostname).is_ok())
            || self.lists_a_name_of(end_entity) == Some(true)
        {
            return Ok(ServerCertVerified::assertion());
        }
        Err(CertificateError::NotValidForName.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};

    use super::*;
    use crate::tls::alt_name_verifier;

    #[test]
    fn a_certificate_needs_the_ca_and_one_listed_name() {
        let new_ca = || {
            let (mut params, key) = (CertificateParams::default(), KeyPair::generate());
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let key = key.expect("a key");
            let pem = params.self_signed(&key).expect("signed").pem();
            (pem, Issuer::new(params, key))
        };
        let ((ca, issuer), (other_ca, _)) = (new_ca(), new_ca());
        let mut params = CertificateParams::new(["db.shop.test".to_owned()]).expect("valid");
        let uri = "spiffe://shop.test/db".try_into().expect("ASCII");
        params.subject_alt_names.push(SanType::URI(uri));
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &issuer).expect("signed");
        let asked = ServerName::try_from("db.shop.test").expect("a name");
        for (ca, name, expected) in [
            (&ca, "db.shop.test", true),
            (&ca, "*.shop.test", true),
            (&ca, "spiffe://shop.test/db", true),
            (&ca, "spiffe://shop.test/web", false),
            (&ca, "*.hop.test", false),
            (&other_ca, "db.shop.test", false),
        ] {
            let names = ["other.test".to_owned(), name.to_owned()];
            let verifier = alt_name_verifier(ca, &names).expect("usable");
            let verified =
                verifier.verify_server_cert(certificate.der(), &[], &asked, &[], UnixTime::now());
            assert_eq!(verified.is_ok(), expected, "{name}");
        }
    }
}
