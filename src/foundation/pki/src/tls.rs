//! Builds rustls client and server configurations from PEM certificates and keys.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientCertVerifierBuilder, ClientHello, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

pub use crate::pem::certificates;
use crate::{Error, Identity};
use alt_names::AltNameVerifier;
use self_signed::SelfSignedVerifier;

mod alt_names;
mod self_signed;

/// Parses the private key of a PEM text.
///
/// # Errors
/// The text has no private key.
pub fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| Error::Parse {
        what: "private key",
        why: e.to_string(),
    })
}

fn roots(ca_pem: &str) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for c in certificates(ca_pem)? {
        roots.add(c).map_err(Error::Tls)?;
    }
    Ok(roots)
}

/// The algorithms of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; it is the one provider"
)]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Converts a certificate and its key for rustls.
///
/// # Errors
/// The certificate and key are not usable, or do not belong together.
pub(crate) fn certified_key(identity: &Identity) -> Result<CertifiedKey, Error> {
    CertifiedKey::from_der(
        certificates(&identity.cert_pem)?,
        private_key(&identity.key_pem)?,
        &provider(),
    )
    .map_err(Error::Tls)
}

/// The certificate of a server or client, which can be replaced while it runs: new connections use
/// the new one. Without a certificate handshakes with a server fail, and a client is anonymous.
/// Clones share the certificate.
#[derive(Clone, Debug, Default)]
pub struct ReloadableCertificate(Arc<RwLock<Option<Arc<CertifiedKey>>>>);

impl ReloadableCertificate {
    /// A certificate that can be replaced later.
    ///
    /// # Errors
    /// Certificate and key are not usable, or do not belong together.
    pub fn new(identity: &Identity) -> Result<ReloadableCertificate, Error> {
        let certificate = ReloadableCertificate::default();
        certificate.replace(identity)?;
        Ok(certificate)
    }

    /// Replaces the certificate for new connections.
    ///
    /// # Errors
    /// Certificate and key are not usable, or do not belong together; the old certificate stays.
    pub fn replace(&self, identity: &Identity) -> Result<(), Error> {
        let new = Arc::new(certified_key(identity)?);
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(new);
        Ok(())
    }

    fn current(&self) -> Option<Arc<CertifiedKey>> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl ResolvesServerCert for ReloadableCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()
    }
}

impl ResolvesClientCert for ReloadableCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current()
    }

    fn has_certs(&self) -> bool {
        self.current().is_some()
    }
}

/// A server with optional client certificates of this CA. With a certificate of another CA the
/// handshake fails.
///
/// # Errors
/// The PEM is not usable.
pub fn server(
    identity: &Identity,
    client_ca_pem: &str,
    alpn: &[&str],
) -> Result<ServerConfig, Error> {
    server_with_reloadable_cert(&ReloadableCertificate::new(identity)?, client_ca_pem, alpn)
}

/// As [`server`], with a certificate that can be replaced.
///
/// # Errors
/// The PEM is not usable.
pub fn server_with_reloadable_cert(
    certificate: &ReloadableCertificate,
    client_ca_pem: &str,
    alpn: &[&str],
) -> Result<ServerConfig, Error> {
    server_with_verifier(
        certificate,
        client_verifier(client_ca_pem)?.allow_unauthenticated(),
        alpn,
    )
}

/// A gRPC server whose handshake fails unless the client has a certificate of this CA.
///
/// # Errors
/// The PEM is not usable.
pub fn mutual_grpc_server(identity: &Identity, client_ca_pem: &str) -> Result<ServerConfig, Error> {
    server_with_verifier(
        &ReloadableCertificate::new(identity)?,
        client_verifier(client_ca_pem)?,
        &["h2"],
    )
}

/// A verifier that requires a client certificate of this CA.
///
/// # Errors
/// The PEM is not usable.
pub fn required_client_verifier(ca_pem: &str) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    build_verifier(client_verifier(ca_pem)?)
}

fn build_verifier(
    verifier: ClientCertVerifierBuilder,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    verifier.build().map_err(|e| Error::Parse {
        what: "client CA",
        why: e.to_string(),
    })
}

fn client_verifier(ca_pem: &str) -> Result<ClientCertVerifierBuilder, Error> {
    Ok(WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots(ca_pem)?),
        provider(),
    ))
}

fn server_with_verifier(
    certificate: &ReloadableCertificate,
    verifier: ClientCertVerifierBuilder,
    alpn: &[&str],
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(Error::Tls)?
        .with_client_cert_verifier(build_verifier(verifier)?)
        .with_cert_resolver(Arc::new(certificate.clone()));
    config.alpn_protocols = alpn.iter().map(|p| p.as_bytes().to_vec()).collect();
    Ok(config)
}

/// Whether a certificate is a valid client certificate of this CA.
pub fn is_valid_client_certificate_for_ca(cert_pem: &str, ca_pem: &str) -> bool {
    let verify = || {
        let roots = Arc::new(roots(ca_pem).ok()?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .build()
            .ok()?;
        let chain = certificates(cert_pem).ok()?;
        let (leaf, rest) = chain.split_first()?;
        verifier
            .verify_client_cert(leaf, rest, UnixTime::now())
            .ok()
    };
    verify().is_some()
}

/// A client that accepts every certificate of the server. The connection is encrypted, but its
/// other end is not authenticated.
///
/// # Errors
/// TLS cannot be configured.
pub fn client_without_verification(alpn: &[&str]) -> Result<ClientConfig, Error> {
    anonymous_client(Arc::new(KeyVerifier { pin: None }), alpn)
}

/// Accepts the server that has the key of this [pin](crate::ca::public_key_pin), and no other.
pub fn pinned_key_verifier(pin: &str) -> Arc<dyn ServerCertVerifier> {
    Arc::new(KeyVerifier {
        pin: Some(pin.to_owned()),
    })
}

/// Accepts a server with a certificate of this CA that has one of these DNS names or URIs, whatever
/// name the client has asked for.
///
/// # Errors
/// The PEM is not usable.
pub fn alt_name_verifier(
    ca_pem: &str,
    names: &[String],
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    Ok(Arc::new(AltNameVerifier {
        roots: roots(ca_pem)?,
        names: names.to_vec(),
        algorithms: provider().signature_verification_algorithms,
    }))
}

/// Accepts a server by its key alone.
#[derive(Debug)]
struct KeyVerifier {
    /// `None` accepts every key.
    pin: Option<String>,
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pin.is_some() && self.pin != crate::ca::public_key_pin_of_der(certificate) {
            return Err(rustls::Error::General(
                "the server has another key than expected".into(),
            ));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let provider = provider();
        rustls::crypto::verify_tls12_signature(
            message,
            cert,
            dss,
            &provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let provider = provider();
        rustls::crypto::verify_tls13_signature(
            message,
            cert,
            dss,
            &provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// A client that trusts this CA, with an optional client certificate.
///
/// # Errors
/// The PEM is not usable.
pub fn client(
    ca_pem: &str,
    identity: Option<&Identity>,
    alpn: &[&str],
) -> Result<ClientConfig, Error> {
    let certificate = identity.map(ReloadableCertificate::new).transpose()?;
    client_with_reloadable_cert(&certificate.unwrap_or_default(), ca_pem, alpn)
}

/// A client without a certificate that trusts the CAs of the system.
///
/// # Errors
/// The system has no trusted CAs.
pub fn client_with_system_roots(alpn: &[&str]) -> Result<ClientConfig, Error> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    let unusable = |why: String| Error::Parse {
        what: "system's CA certificates",
        why,
    };
    if roots.is_empty() {
        let errors: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
        return Err(unusable(format!("there are none {}", errors.join(", "))));
    }
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    anonymous_client(verifier.map_err(|e| unusable(e.to_string()))?, alpn)
}

/// A client without a certificate that trusts this CA. It also accepts a server certificate that is
/// itself in the PEM, such as a self-signed certificate.
///
/// # Errors
/// The PEM is not usable.
pub fn client_allowing_self_signed(ca_pem: &str, alpn: &[&str]) -> Result<ClientConfig, Error> {
    anonymous_client(Arc::new(SelfSignedVerifier::new(ca_pem, provider())?), alpn)
}

fn anonymous_client(
    verifier: Arc<dyn ServerCertVerifier>,
    alpn: &[&str],
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(Error::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = alpn.iter().map(|p| p.as_bytes().to_vec()).collect();
    Ok(config)
}

/// Lets a client accept every certificate of the server.
pub fn without_verification(mut config: ClientConfig) -> ClientConfig {
    let verifier = Arc::new(KeyVerifier { pin: None });
    config.dangerous().set_certificate_verifier(verifier);
    config
}

/// As [`client`], with a certificate that can be replaced.
///
/// # Errors
/// The PEM is not usable.
pub fn client_with_reloadable_cert(
    certificate: &ReloadableCertificate,
    ca_pem: &str,
    alpn: &[&str],
) -> Result<ClientConfig, Error> {
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots(ca_pem)?), provider())
            .build()
            .map_err(|e| Error::Parse {
                what: "CA",
                why: e.to_string(),
            })?;
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(Error::Tls)?
        .with_webpki_verifier(verifier)
        .with_client_cert_resolver(Arc::new(certificate.clone()));
    config.alpn_protocols = alpn.iter().map(|p| p.as_bytes().to_vec()).collect();
    Ok(config)
}
