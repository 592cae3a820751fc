//! A rustls verifier that also accepts a server certificate which is itself a trust anchor, such as
//! a self-signed certificate.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::{certificates, roots};
use crate::Error;

/// Accepts certificates that trusted CAs have issued and, as Go does, the CA certificates
/// themselves. `openssl req -x509` creates such certificates.
#[derive(Debug)]
pub(crate) struct SelfSignedVerifier {
    chain_verifier: Arc<WebPkiServerVerifier>,
    trust_anchors: Vec<CertificateDer<'static>>,
}

impl SelfSignedVerifier {
    pub(crate) fn new(
        ca_pem: &str,
        provider: Arc<CryptoProvider>,
    ) -> Result<SelfSignedVerifier, Error> {
        let roots = Arc::new(roots(ca_pem)?);
        let issued = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
        Ok(SelfSignedVerifier {
            chain_verifier: issued.map_err(|e| Error::Parse {
                what: "CA",
                why: e.to_string(),
            })?,
            trust_anchors: certificates(ca_pem)?,
        })
    }
}

fn verify_trusted(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, rustls::Error> {
    verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name)?;
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).ok();
    let now = now.and_then(|now| ASN1Time::from_timestamp(now).ok());
    if now.is_some_and(|now| parsed.validity().is_valid_at(now)) {
        Ok(ServerCertVerified::assertion())
    } else {
        Err(CertificateError::Expired.into())
    }
}

impl ServerCertVerifier for SelfSignedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trust_anchors.iter().any(|c| c == end_entity) {
            return verify_trusted(end_entity, server_name, now);
        }
        self.chain_verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain_verifier
            .verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain_verifier
            .verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain_verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ca;

    #[test]
    fn a_trusted_certificate_still_has_to_name_the_server() {
        let mut params = rcgen::CertificateParams::new(vec!["a.b.svc".into()]).expect("names");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        let provider = crate::tls::provider();
        let other = Ca::create("other").expect("a CA");
        let accepts = |ca_pem: &str, name: &'static str, now| {
            let verifier = SelfSignedVerifier::new(ca_pem, provider.clone()).expect("usable");
            let name = ServerName::try_from(name).expect("a name");
            let verified = verifier.verify_server_cert(certificate.der(), &[], &name, &[], now);
            verified.is_ok()
        };
        let (self_signed_pem, now) = (certificate.pem(), UnixTime::now());
        assert!(accepts(&self_signed_pem, "a.b.svc", now));
        assert!(!accepts(&self_signed_pem, "c.b.svc", now));
        let long_ago = UnixTime::since_unix_epoch(std::time::Duration::ZERO);
        assert!(!accepts(&self_signed_pem, "a.b.svc", long_ago));
        assert!(!accepts(other.cert_pem(), "a.b.svc", now));
    }
}
