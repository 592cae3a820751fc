//! Builds the rustls configurations for the API server's listeners and for its outgoing
//! connections.

use std::sync::Arc;

use kontiki_auth::authenticator::ClientCertificateVerifier;
use kontiki_pki::tls::ReloadableCertificate;
use rustls::{ClientConfig, ServerConfig};

/// A configuration with this serving certificate and optional client certificates. The handshake
/// accepts any client certificate; authentication verifies it later.
///
/// # Errors
/// rustls refuses the configuration.
pub(crate) fn server(
    serving: &ReloadableCertificate,
    verifier: &ClientCertificateVerifier,
) -> Result<ServerConfig, kontiki_pki::Error> {
    let provider = kontiki_pki::tls::provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(kontiki_pki::Error::Tls)?
        .with_client_cert_verifier(verifier.accept_all_verifier())
        .with_cert_resolver(Arc::new(serving.clone()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// The configuration of a client that trusts the CAs in this PEM text, or those of the system if it
/// is empty. A self-signed server certificate is accepted if it is itself in the text.
///
/// # Errors
/// The text has no valid certificates.
pub(crate) fn client_with_ca_or_system_roots(
    ca_pem: &str,
    alpn: &[&str],
) -> Result<ClientConfig, kontiki_pki::Error> {
    if ca_pem.is_empty() {
        kontiki_pki::tls::client_with_system_roots(alpn)
    } else {
        kontiki_pki::tls::client_allowing_self_signed(ca_pem, alpn)
    }
}
