//! Fixtures for tests: a configuration, a container runtime in memory, and pod workers that use it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::config::KubeletConfig;

pub(crate) mod csi_driver;
pub(crate) mod device_plugin;
// Makes the calls to a fake fail, hang, arrive late or lose their responses.
pub(crate) mod faults;
pub(crate) mod kubelet;
// Helpers of the fake CSI and DRA drivers: serving gRPC on a Unix socket, and polling for a
// condition.
pub(crate) mod plugin;

/// A store without certificates, for tests that do not use the kubelet's server.
#[derive(Debug)]
struct NoCertificate;

impl rustls::server::ResolvesServerCert for NoCertificate {
    fn resolve(
        &self,
        _: rustls::server::ClientHello<'_>,
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }
}

/// A configuration with the defaults, for a node `node1`.
pub(crate) fn config() -> KubeletConfig {
    let provider = kontiki_pki::tls::provider();
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has TLS 1.3")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(NoCertificate));
    let mut config = KubeletConfig::new("node1", IpAddr::from([127, 0, 0, 1]), Arc::new(tls));
    config.listen = SocketAddr::from(([127, 0, 0, 1], 0));
    config
}
