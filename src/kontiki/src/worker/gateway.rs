//! Starts the node's built-in gateway, which serves Ingresses and the Gateway API through a
//! separate proxy process.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Result;
use kontiki_base::Tasks;
use kontiki_gateway::{Gateway, GatewayOptions, GatewayProxy, GatewayProxyOptions};
use kontiki_reconcile::SharedInformerFactory;

use crate::config::KontikiConfig;

/// Where the proxy's process serves its metrics.
const METRICS_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 10254);

/// Starts the gateway. If the gateway is turned off, removes what an earlier run has left instead.
pub(crate) fn start(
    config: &KontikiConfig,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) -> Result<()> {
    let Some(gateway) = config.gateway else {
        GatewayProxy::kill_process(&config.run_dir);
        // This annotation of the Node lists the ports that its gateway serves. The addresses of
        // Ingresses are derived from it.
        Gateway::remove_ports_annotation(&config.node_name, informers.api(), tasks);
        return Ok(());
    };
    let mut options = GatewayProxyOptions::new(&config.run_dir)
        .with_metrics_address(METRICS_ADDRESS)
        .with_trusted_proxies(&config.trusted_proxies);
    if gateway.has_access_log {
        options = options.with_access_log();
    }
    let proxy = GatewayProxy::start(options, tasks);
    let options = GatewayOptions {
        node_name: config.node_name.clone(),
        http_port: gateway.http_port,
        https_port: gateway.https_port,
    };
    Gateway::start(&options, informers, Arc::new(proxy), tasks)?;
    Ok(())
}
