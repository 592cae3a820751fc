//! Opens TLS connections from the proxy to backends, and verifies their certificates.

use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::error_chain;
use kontiki_pki::{Identity, tls};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::transport::{Payload, PeekedTcpStream};
use crate::config::BackendTls;

/// The TLS configuration of a backend.
#[derive(Debug)]
pub(crate) struct ClientTls {
    config: Arc<ClientConfig>,
    /// The server name; `None` uses the address of the endpoint.
    hostname: Option<ServerName<'static>>,
}

fn verifying_client(settings: &BackendTls) -> Result<ClientConfig, kontiki_pki::Error> {
    let identity = settings.client_certificate.as_ref().map(|c| Identity {
        cert_pem: c.chain_pem.clone(),
        key_pem: c.key_pem.clone(),
    });
    let mut config = tls::client(&settings.ca_pem, identity.as_ref(), &[])?;
    if !settings.alt_names.is_empty() {
        let verifier = tls::alt_name_verifier(&settings.ca_pem, &settings.alt_names)?;
        config.dangerous().set_certificate_verifier(verifier);
    }
    Ok(config)
}

impl ClientTls {
    /// Without settings every certificate is accepted.
    pub(crate) fn new(settings: Option<&BackendTls>) -> Result<ClientTls, String> {
        let config =
            settings.map_or_else(|| tls::client_without_verification(&[]), verifying_client);
        let hostname = settings.map(|BackendTls { hostname, .. }| {
            ServerName::try_from(hostname.clone()).map_err(|e| format!("{hostname:?}: {e}"))
        });
        Ok(ClientTls {
            config: Arc::new(config.map_err(|e| error_chain(&e))?),
            hostname: hostname.transpose()?,
        })
    }

    pub(crate) async fn connect(
        &self,
        address: IpAddr,
        stream: PeekedTcpStream,
        payload: Payload,
    ) -> std::io::Result<TlsStream<PeekedTcpStream>> {
        let protocols = match payload {
            Payload::Http1 => vec![b"http/1.1".to_vec()],
            Payload::Http2 => vec![b"h2".to_vec()],
            Payload::Decrypted | Payload::Unchanged => Vec::new(),
        };
        let name = self
            .hostname
            .clone()
            .unwrap_or_else(|| ServerName::IpAddress(address.into()));
        TlsConnector::from(self.config.clone())
            .with_alpn(protocols)
            .connect(name, stream)
            .await
    }
}
