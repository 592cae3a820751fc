//! The server side of TLS: reads the SNI hostname from a client's ClientHello, and holds the
//! per-host configuration that terminates or passes through the connection.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kontiki_base::error_chain;
use kontiki_pki::ca::subject_alt_names;
use kontiki_pki::tls::required_client_verifier;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert, ResolvesServerCertUsingSni,
};
use rustls::sign::CertifiedKey;
use rustls::{
    ConfigBuilder, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
    WantsVerifier,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::backends::{Backends, SharedBackend, WeightedChoice};
use crate::certificates::{certified_key, names_cover};
use crate::config::{HostKey, TlsCertificate, TlsMode, TlsTermination, VirtualHost};

/// The maximum size of a ClientHello.
const CLIENT_HELLO_BYTES_MAX: usize = 32 << 10;
/// The fatal TLS alert `internal_error`.
pub(crate) const INTERNAL_ERROR_RECORD: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 80];

/// Asks clients for a certificate as another verifier does, and admits all.
#[derive(Debug)]
struct InsecureFallback(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for InsecureFallback {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
}

type StreamBackends = Arc<WeightedChoice<Arc<SharedBackend>>>;

/// The certificates of a host, each with its DNS names.
#[derive(Debug)]
struct HostCertificates(Vec<(Arc<CertifiedKey>, Vec<String>)>);

impl ResolvesServerCert for HostCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let hostname = hello.server_name().unwrap_or_default();
        let fitting = self.0.iter().find(|(certificate, names)| {
            names_cover(names, hostname)
                && certificate
                    .key
                    .choose_scheme(hello.signature_schemes())
                    .is_some()
        });
        Some(fitting.or(self.0.first())?.0.clone())
    }
}

/// How TLS connections to a host are handled.
#[derive(Clone, Debug)]
pub(crate) enum HostTls {
    /// The decrypted stream goes to the backends if there are any, and is HTTP otherwise.
    Terminate(Arc<ServerConfig>, Option<StreamBackends>),
    Passthrough(StreamBackends),
    /// The certificate is invalid.
    InvalidCertificate,
}

/// Identifies a listener of a port, with the CAs against which it verifies clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListenerId([u8; SHA256_OUTPUT_LEN]);

impl ListenerId {
    pub(crate) fn of(host: &VirtualHost) -> Option<ListenerId> {
        let Some(TlsMode::Terminate(termination)) = &host.tls else {
            return None;
        };
        let hostname = host.listener_hostname.as_ref()?;
        let ca_pem = termination.client_ca_pem.as_deref().unwrap_or_default();
        let text = format!("{hostname}\n{}\n{ca_pem}", termination.admits_all_clients);
        let hash = digest(&SHA256, text.as_bytes());
        hash.as_ref().try_into().ok().map(ListenerId)
    }
}

/// The TLS configuration that all hosts share.
#[derive(Debug)]
pub(crate) struct ServerTls {
    provider: Arc<CryptoProvider>,
    base: ServerConfig,
}

fn builder(provider: &Arc<CryptoProvider>) -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions();
    builder.expect("ring supports the default versions of TLS")
}

impl ServerTls {
    /// Creates the shared configuration.
    ///
    /// # Panics
    /// The cryptography library is not usable.
    pub(crate) fn new() -> ServerTls {
        let provider = kontiki_pki::tls::provider();
        // The resolver is a placeholder without a certificate, which `host_tls` replaces.
        let mut base = builder(&provider)
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        // Session state is kept by the client, in tickets. A ticket is only valid for the hostname
        // that it was issued for.
        base.ticketer =
            rustls::crypto::ring::Ticketer::new().expect("the kernel gives random bytes");
        base.send_tls13_tickets = 1;
        ServerTls { provider, base }
    }

    pub(crate) fn host_tls(&self, key: &HostKey, mode: &TlsMode, backends: &Backends) -> HostTls {
        let choice = |targets| {
            Arc::new(WeightedChoice::new(targets, |b| {
                backends.get_or_create(&b.name)
            }))
        };
        let (termination, stream_backends) = match mode {
            TlsMode::Passthrough(targets) => return HostTls::Passthrough(choice(targets)),
            TlsMode::Terminate(termination) => (termination, None),
            TlsMode::TerminateStream(termination, targets) => (termination, Some(choice(targets))),
        };
        match self.server_config(termination) {
            Ok(mut config) => {
                if stream_backends.is_none() {
                    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
                }
                HostTls::Terminate(Arc::new(config), stream_backends)
            }
            Err(error) => {
                tracing::warn!(
                    hostname = key.hostname,
                    port = key.port,
                    error,
                    "a host has an invalid certificate, and refuses TLS connections"
                );
                HostTls::InvalidCertificate
            }
        }
    }

    fn server_config(&self, termination: &TlsTermination) -> Result<ServerConfig, String> {
        let mut certificates = Vec::new();
        for certificate in &termination.certificates {
            // A single certificate is served for every name.
            let has_choice = termination.certificates.len() > 1;
            let names = has_choice.then(|| subject_alt_names(&certificate.chain_pem).ok());
            let names = names.flatten().unwrap_or_default().dns_names;
            certificates.push((Arc::new(Self::parse_certificate(certificate)?), names));
        }
        let certificates = Arc::new(HostCertificates(certificates));
        let Some(ca_pem) = &termination.client_ca_pem else {
            let mut config = self.base.clone();
            config.cert_resolver = certificates;
            return Ok(config);
        };
        let mut verifier = required_client_verifier(ca_pem).map_err(|e| error_chain(&e))?;
        if termination.admits_all_clients {
            verifier = Arc::new(InsecureFallback(verifier));
        }
        let mut config = builder(&self.provider)
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(certificates);
        // No session is resumed: it could be one for the same name on another port, or one from
        // before the CA was changed.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }

    fn parse_certificate(certificate: &TlsCertificate) -> Result<CertifiedKey, String> {
        let chain = CertificateDer::pem_slice_iter(certificate.chain_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|e| format!("the chain: {e}"))?;
        if chain.is_empty() {
            return Err("the chain has no certificate".into());
        }
        let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes())
            .map_err(|e| format!("the key: {e}"))?;
        certified_key(chain, key).map_err(|e| e.to_string())
    }
}

/// Reads a client's ClientHello. Returns the SNI hostname in lower case, empty if there is none,
/// and the bytes that were read.
pub(crate) async fn read_client_hello(stream: &mut TcpStream) -> std::io::Result<(String, Bytes)> {
    let mut read = BytesMut::with_capacity(2048);
    let mut acceptor = Acceptor::default();
    while read.len() < CLIENT_HELLO_BYTES_MAX {
        let old_len = read.len();
        if stream.read_buf(&mut read).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let mut new = &read[old_len..];
        while !new.is_empty() {
            acceptor.read_tls(&mut new)?;
            let accepted = acceptor
                .accept()
                .map_err(|(error, _)| std::io::Error::other(error))?;
            if let Some(accepted) = accepted {
                let hostname = accepted
                    .client_hello()
                    .server_name()
                    .unwrap_or_default()
                    .to_ascii_lowercase();
                return Ok((hostname, read.freeze()));
            }
        }
    }
    Err(std::io::Error::other("the first message is too long"))
}
