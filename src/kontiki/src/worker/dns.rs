//! Starts the cluster's DNS.

use std::net::SocketAddr;

use anyhow::Result;
use kontiki_base::{Metrics, Tasks};
use kontiki_config::DnsServer;
use kontiki_dns::{Dns, DnsConfig};
use kontiki_installation::KontikiConfig;
use kontiki_installation::dns_sockets::{self, LISTEN_PORT};
use kontiki_proxy::{LocalVip, Protocol};
use kontiki_reconcile::SharedInformerFactory;

const SERVICE_PORT: u16 = 53;

/// The ports of the DNS Service, which every node serves itself.
pub(super) fn local_vips(config: &KontikiConfig) -> Vec<LocalVip> {
    let vip = |protocol| LocalVip {
        ip: config.network.dns_address,
        protocol,
        port: SERVICE_PORT,
        target_port: LISTEN_PORT,
    };
    match config.network.dns {
        DnsServer::Kontiki => vec![vip(Protocol::Udp), vip(Protocol::Tcp)],
        DnsServer::None => Vec::new(),
    }
}

/// Starts the server, after the service proxy has assigned its address.
pub(super) async fn start(
    config: &KontikiConfig,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
    metrics: &Metrics,
) -> Result<()> {
    if config.network.dns == DnsServer::None {
        dns_sockets::release(config);
        return Ok(());
    }
    let dns = DnsConfig {
        domain: config.network.domain.clone(),
        resolv_conf: config.kubelet.resolv_conf.clone(),
        cluster_cidrs: config
            .network
            .service_cidr
            .into_iter()
            .chain(config.network.pod_cidr)
            .collect(),
        state_file: Some(config.data_dir.join("dns/cluster.json")),
        ..DnsConfig::new(vec![SocketAddr::new(
            config.network.dns_address,
            SERVICE_PORT,
        )])
    };
    Dns::start_on(
        vec![dns_sockets::open(config).await?],
        dns,
        informers,
        tasks,
        metrics,
    )?;
    Ok(())
}
