//! The server side of TLS: reads the SNI hostname from a client's ClientHello, and holds the
//! per-host configuration that terminates or passes through the connection.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{Acceptor, ResolvesServerCertUsingSni};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::backends::{Backends, SharedBackend, WeightedChoice};
use crate::config::{HostKey, TlsCertificate, TlsMode};

/// The maximum size of a ClientHello.
const CLIENT_HELLO_BYTES_MAX: usize = 32 << 10;
/// A fatal TLS alert record, without the final byte for the alert code.
const ALERT_RECORD_PREFIX: [u8; 6] = [0x15, 3, 3, 0, 2, 2];

/// Why a TLS connection is refused. The values are the codes of alerts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Alert {
    UnrecognizedName = 112,
    InternalError = 80,
}

impl Alert {
    pub(crate) fn to_record(self) -> Vec<u8> {
        let mut record = ALERT_RECORD_PREFIX.to_vec();
        record.push(self as u8);
        record
    }
}

/// How TLS connections to a host are handled.
#[derive(Clone, Debug)]
pub(crate) enum HostTls {
    Terminate(Arc<ServerConfig>),
    Passthrough(Arc<WeightedChoice<Arc<SharedBackend>>>),
    /// The certificate is invalid.
    InvalidCertificate,
}

/// The TLS configuration that all hosts share.
#[derive(Debug)]
pub(crate) struct ServerTls {
    provider: Arc<CryptoProvider>,
    base: ServerConfig,
}

impl ServerTls {
    /// Creates the shared configuration.
    ///
    /// # Panics
    /// The cryptography library is not usable.
    pub(crate) fn new() -> ServerTls {
        let provider = kontiki_pki::tls::provider();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions();
        let builder = builder.expect("ring supports the default versions of TLS");
        // The resolver is a placeholder without a certificate, which `host_tls` replaces.
        let mut base = builder
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        base.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Session state is kept by the client, in tickets. A ticket is only valid for the hostname
        // that it was issued for.
        base.ticketer =
            rustls::crypto::ring::Ticketer::new().expect("the kernel gives random bytes");
        base.send_tls13_tickets = 1;
        ServerTls { provider, base }
    }

    pub(crate) fn host_tls(&self, key: &HostKey, mode: &TlsMode, backends: &Backends) -> HostTls {
        match mode {
            TlsMode::Passthrough(targets) => {
                HostTls::Passthrough(Arc::new(WeightedChoice::new(targets, |b| {
                    backends.get_or_create(&b.name)
                })))
            }
            TlsMode::Terminate(certificate) => match self.certified_key(certificate) {
                Ok(certificate) => {
                    let mut config = self.base.clone();
                    config.cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
                    HostTls::Terminate(Arc::new(config))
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
            },
        }
    }

    fn certified_key(&self, certificate: &TlsCertificate) -> Result<CertifiedKey, String> {
        let chain = CertificateDer::pem_slice_iter(certificate.chain_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|e| format!("the chain: {e}"))?;
        if chain.is_empty() {
            return Err("the chain has no certificate".into());
        }
        let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes())
            .map_err(|e| format!("the key: {e}"))?;
        CertifiedKey::from_der(chain, key, &self.provider).map_err(|e| e.to_string())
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
