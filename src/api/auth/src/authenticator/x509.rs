//! Authenticates TLS client certificates against the client CA.
//!
//! As in upstream, the TLS handshake accepts any client certificate whose key the client has. It is
//! verified afterwards, so that a request with an invalid one gets a 401 and not a broken
//! connection.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::user::{AUTHENTICATED, CREDENTIAL_ID, UserInfo};
use kontiki_pki::CertificateSubject;
use kontiki_pki::rotation::Validity;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};

/// The result of verifying the client certificate of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// The client sent none.
    None,
    /// The certificate of this user.
    Valid(UserInfo),
    /// A certificate of this user that has expired, or is not valid yet.
    OutsideValidity(UserInfo),
    /// A certificate of another CA, or one that names no user.
    Invalid,
}

/// Verifies client certificates against the client CA.
#[derive(Clone, Debug)]
pub struct ClientCertificateVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCertificateVerifier {
    /// A verifier that accepts certificates of these CAs.
    ///
    /// # Errors
    /// The PEM has no usable certificate.
    pub fn new(client_ca_pem: &str) -> Result<ClientCertificateVerifier, kontiki_pki::Error> {
        let mut roots = RootCertStore::empty();
        for c in kontiki_pki::tls::certificates(client_ca_pem)? {
            roots.add(c).map_err(kontiki_pki::Error::Tls)?;
        }
        let provider = kontiki_pki::tls::provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .allow_unauthenticated()
            .build()
            .map_err(|e| kontiki_pki::Error::Parse {
                what: "client CA",
                why: e.to_string(),
            })?;
        Ok(ClientCertificateVerifier(verifier))
    }

    /// The verifier for handshakes, which accepts every certificate.
    pub fn accept_all_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::new(HandshakeVerifier(self.0.clone()))
    }

    /// Verifies the certificate chain of a connection.
    pub fn verify(&self, chain: Option<&[CertificateDer<'_>]>) -> ClientCertificate {
        let Some((leaf, intermediates)) = chain.and_then(<[_]>::split_first) else {
            return ClientCertificate::None;
        };
        let Ok(validity) = Validity::from_der(leaf) else {
            return ClientCertificate::Invalid;
        };
        let now = Timestamp::now();
        let nearest = now.max(validity.not_before).min(validity.not_after);
        let time = UnixTime::since_unix_epoch(nearest.as_duration().unsigned_abs());
        if let Err(e) = self.0.verify_client_cert(leaf, intermediates, time) {
            tracing::debug!(error = %e, "invalid client certificate");
            return ClientCertificate::Invalid;
        }
        match CertificateSubject::from_certificate(leaf) {
            Ok(subject) if nearest == now => ClientCertificate::Valid(user(subject, leaf)),
            Ok(subject) => ClientCertificate::OutsideValidity(user(subject, leaf)),
            Err(e) => {
                tracing::debug!(error = %e, "client certificate without a user");
                ClientCertificate::Invalid
            }
        }
    }
}

fn user(subject: CertificateSubject, certificate: &[u8]) -> UserInfo {
    let mut groups = subject.groups;
    groups.push(AUTHENTICATED.into());
    let digest = Sha256::digest(certificate);
    let hex = hex::encode(digest);
    UserInfo {
        name: subject.user,
        groups,
        extra: vec![(CREDENTIAL_ID.into(), vec![format!("X509SHA256={hex}")])],
        ..UserInfo::default()
    }
}

/// Accepts every certificate; [`ClientCertificateVerifier::verify`] follows after the handshake.
#[derive(Debug)]
struct HandshakeVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for HandshakeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
