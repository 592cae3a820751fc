//! Starts the node's built-in gateway, which serves Ingresses and the Gateway API through a
//! separate proxy process.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Result;
use async_trait::async_trait;
use kontiki_base::Tasks;
use kontiki_config::GatewayMode;
use kontiki_gateway::config::{ConfigUpdate, ListenerProtocol, SocketPort};
use kontiki_gateway::observations::ObservedProblems;
use kontiki_gateway::proxy::TrustedProxies;
use kontiki_gateway::{ConfigReceiver, Gateway, GatewayOptions, GatewayProxy, GatewayProxyOptions};
use kontiki_installation::KontikiConfig;
use kontiki_reconcile::SharedInformerFactory;
use parking_lot::Mutex;

/// Where the proxy's process serves its metrics.
const METRICS_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 10254);

/// The proxy, with the ports of its last configuration.
#[derive(Clone, Debug)]
pub(super) struct AppliedPorts {
    pub(super) proxy: GatewayProxy,
    pub(super) http: BTreeSet<SocketPort>,
    pub(super) unbound: BTreeSet<SocketPort>,
}

/// `None` until the proxy has a configuration.
pub(super) type GatewayPorts = Arc<Mutex<Option<AppliedPorts>>>;
pub(super) type GatewayProblems = Arc<Mutex<ObservedProblems>>;

/// Records the ports of a proxy for the node's health checks, and the problems for `kontiki why`.
struct RecordingProxy(GatewayProxy, GatewayPorts, GatewayProblems);

#[async_trait]
impl ConfigReceiver for RecordingProxy {
    async fn apply(&self, update: ConfigUpdate) -> BTreeSet<SocketPort> {
        let mut listeners = update.config.listeners.clone();
        listeners.retain(|_, listener| listener.protocol == ListenerProtocol::Http);
        let unbound = self.0.apply(update).await;
        *self.1.lock() = Some(AppliedPorts {
            proxy: self.0.clone(),
            http: listeners.into_keys().collect(),
            unbound: unbound.clone(),
        });
        unbound
    }

    fn set_problems(&self, problems: ObservedProblems) {
        let mut all = self.2.lock();
        for (source, problems) in problems {
            match problems.is_empty() {
                true => all.remove(&source),
                false => all.insert(source, problems),
            };
        }
    }
}

/// Starts the gateway. If the gateway is turned off, removes what an earlier run has left instead.
pub(super) fn start(
    config: &KontikiConfig,
    informers: &SharedInformerFactory,
    ports: GatewayPorts,
    problems: GatewayProblems,
    tasks: &Tasks,
) -> Result<()> {
    let Some((http_port, https_port)) = config.network.ingress_ports() else {
        GatewayProxy::kill_process(&config.run_dir);
        // This annotation of the Node lists the ports that its gateway serves. The addresses of
        // Ingresses are derived from it.
        Gateway::remove_ports_annotation(&config.node.name, informers.api(), tasks);
        return Ok(());
    };
    let mut options = GatewayProxyOptions::new(&config.run_dir)
        .with_metrics_address(METRICS_ADDRESS)
        .with_trusted_proxies(&TrustedProxies {
            ranges: config.network.gateway_trusted_proxies.clone(),
            use_proxy_protocol: config.network.gateway_proxy_protocol,
        });
    options.idle_timeout = Some(config.network.gateway_idle_timeout);
    if config.network.gateway == GatewayMode::Log {
        options = options.with_access_log();
    }
    let proxy = RecordingProxy(GatewayProxy::start(options, tasks), ports, problems);
    let options = GatewayOptions {
        node_name: config.node.name.clone(),
        http_port,
        https_port,
    };
    Gateway::start(&options, informers, Arc::new(proxy), tasks)?;
    Ok(())
}
