//! Starts the service proxy with its sync loop and its health and metrics servers, and removes its
//! rules and links on cleanup.

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::StatusCode;
use ipnet::IpNet;
use kontiki_base::{Clock, DualStack, IpFamily, Metrics, SystemClock, Tasks, error_chain, metrics};
use kontiki_host::HostNetwork;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::{Client, EventRecorder, NodeComponents};
use tokio::net::TcpListener;

use crate::cluster_state::ClusterState;
use crate::config::ProxyConfig;
use crate::conntrack_cleaner::ConntrackCleaner;
use crate::error::ProxyError;
use crate::family_state::FamilyState;
use crate::http::{self, HttpResponse};
use crate::metrics::ProxyMetrics;
use kontiki_config::ProxyMode;

use crate::proxier::Proxier;
use crate::proxy_health::{ProxyHealth, ProxyHealthPath};
use crate::selected_backend::SelectedBackend;
use crate::service_health::ServiceHealthServer;
use crate::{bgp, conntrack_settings, ipvs, nftables, node_annotation, service_interface};

/// The field manager and event source of upstream's proxy.
const COMPONENT: &str = "kube-proxy";

/// The running proxy.
#[derive(Clone, Debug)]
pub struct Proxy {
    synced: tokio::sync::watch::Receiver<bool>,
}

impl Proxy {
    /// Starts the proxy. When this returns, packets to unknown Services are rejected, Services that
    /// an earlier process has programmed still work, and the Service addresses that the node itself
    /// listens on (`config.local_vips`) are assigned. Everything else is programmed once the API
    /// server responds.
    ///
    /// # Errors
    /// Rules or links cannot be changed. A listen address that is in use gives the Node a
    /// condition instead.
    pub async fn start(
        config: ProxyConfig,
        informers: &SharedInformerFactory,
        host: &HostNetwork,
        tasks: &Tasks,
        metrics: &Metrics,
    ) -> Result<Proxy, ProxyError> {
        let (api, clock): (_, Arc<dyn Clock>) = (informers.api(), Arc::new(SystemClock));
        let families = config.families.families();
        let health = ProxyHealth::new(families, clock.clone());
        let proxy_metrics = ProxyMetrics::new(metrics, families.primary());
        let selected = SelectedBackend::select(config.mode).await?;
        let may_own_ipvs = config.mode != ProxyMode::None
            || nftables::has_ipvs_layout(&*host.nft, families.primary()).await;
        for family in config.families {
            FamilyState::new(&config, family, &selected, host)
                .program_rejects_and_local_vips()
                .await?;
            // An earlier process may have used IPVS. Those of another proxy stay.
            if !selected.is_ipvs() && may_own_ipvs {
                ipvs::cleanup(family.service_cidr).await?;
            }
        }
        // The rules have loaded the module that has these settings.
        if config.mode != ProxyMode::None {
            let cores = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
            conntrack_settings::apply(&*host.sysctls, cores);
        }
        let mode = match config.mode {
            ProxyMode::None => "none",
            _ => selected
                .create_backend(&config, config.families.primary(), host)
                .name(),
        };
        proxy_metrics.set_backend(mode);
        tracing::info!(backend = mode, cidr = %config.families.map(|f| f.service_cidr), "service proxy starts");
        let components = NodeComponents {
            api,
            node: &config.node_name,
            tasks,
        };
        // kube-proxy needs these ports.
        let own = |address: Option<SocketAddr>| address.filter(|_| config.mode != ProxyMode::None);
        let addresses = [config.healthz_address, config.metrics_address].map(own);
        let served = (health.clone(), proxy_metrics.clone(), metrics.clone());
        let serve = move |tasks: Tasks| {
            let (health, proxy_metrics, metrics) = served.clone();
            async move {
                if let Some(listener) = listen(addresses[0], "healthz").await? {
                    serve_health(&tasks, listener, &health, &proxy_metrics);
                }
                if let Some(listener) = listen(addresses[1], "metrics").await? {
                    serve_metrics(&tasks, listener, &metrics, mode);
                }
                Ok(())
            }
        };
        components.start("ServiceProxyPortInUse", serve).await;

        let client = Client::new(api.clone(), COMPONENT);
        let state = ClusterState::watch(&config, informers, tasks, &health, &proxy_metrics);
        // Publishes the name of the backend in an annotation of this Node.
        node_annotation::start(tasks, &state.nodes, &client, &config.node_name, mode);
        let recorder = EventRecorder::start(tasks, client, COMPONENT, &*config.node_name, clock);
        let conntrack_cleaner = ConntrackCleaner::start(tasks, host.conntrack.clone());
        let announced_ips = tokio::sync::watch::Sender::default();
        if let Some(sessions) = &config.bgp {
            let node_ips = config.families.map(|family| family.node_ip);
            bgp::start(sessions, node_ips, &announced_ips.subscribe(), tasks);
        }
        let (synced_sender, synced) = tokio::sync::watch::channel(false);
        let (group, host) = (tasks.clone(), host.clone());
        let synced_sender = Arc::new(synced_sender);
        let listen_ip = families
            .get(IpFamily::V6)
            .unwrap_or(IpFamily::V4)
            .unspecified();
        tasks.spawn_restarting("proxy", move || {
            let state_of = |family| FamilyState::new(&config, family, &selected, &host);
            let proxier = Proxier {
                budgets: kontiki_base::budget::NamespaceBudgets::new(crate::plan::BUDGET),
                families: config.families.into_iter().map(state_of).collect(),
                config: config.clone(),
                host: host.clone(),
                state: state.clone(),
                health: health.clone(),
                service_health: ServiceHealthServer::new(listen_ip, group.clone(), health.clone()),
                metrics: proxy_metrics.clone(),
                conntrack_cleaner: conntrack_cleaner.clone(),
                recorder: recorder.clone(),
                synced: synced_sender.clone(),
                announced_ips: announced_ips.clone(),
                written_tables: Vec::new(),
            };
            let token = group.token().clone();
            async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = proxier.run() => {}
                }
            }
        });
        Ok(Proxy { synced })
    }

    /// Waits until all Services are programmed.
    pub async fn synced(&self) {
        // An error means that the task group has stopped.
        let _ = self.synced.clone().wait_for(|s| *s).await;
    }

    /// Whether all Services are programmed, and the last update succeeded.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }
}

/// Removes the proxy's rules and links from this machine.
///
/// # Errors
/// Rules or links cannot be removed.
pub async fn cleanup(host: &HostNetwork, service_cidr: DualStack<IpNet>) -> Result<(), ProxyError> {
    for range in service_cidr {
        ipvs::cleanup(range).await?;
    }
    // The route is removed before the rules, which reject the packets until then.
    let links = service_interface::remove(&*host.links).await;
    nftables::cleanup(&*host.nft).await?;
    Ok(links?)
}

async fn listen(address: Option<SocketAddr>, option: &str) -> Result<Option<TcpListener>, String> {
    let Some(address) = address else {
        return Ok(None);
    };
    http::listen(address).await.map(Some).map_err(|e| {
        format!(
            "{}. Stop the program that has the port, or set --proxy-{option}-bind-address; beside kube-proxy, set --proxy-mode none",
            error_chain(&e)
        )
    })
}

fn serve_health(
    tasks: &Tasks,
    listener: TcpListener,
    health: &ProxyHealth,
    metrics: &ProxyMetrics,
) {
    let (health, metrics) = (health.clone(), metrics.clone());
    let name = "proxy-healthz".to_owned();
    http::serve(tasks, tasks.token().clone(), name, listener, move |path| {
        let path = match path {
            "/healthz" => ProxyHealthPath::Healthz,
            "/livez" => ProxyHealthPath::Livez,
            _ => {
                return HttpResponse::text(
                    StatusCode::NOT_FOUND,
                    "there are /healthz and /livez\n",
                );
            }
        };
        let report = health.report(path);
        let response = HttpResponse::json(report.is_ok, &report.body);
        metrics.count_health_response(path, response.status.as_u16());
        response
    });
}

fn serve_metrics(tasks: &Tasks, listener: TcpListener, metrics: &Metrics, mode: &'static str) {
    let metrics = metrics.clone();
    let name = "proxy-metrics".to_owned();
    http::serve(
        tasks,
        tasks.token().clone(),
        name,
        listener,
        move |path| match path {
            "/metrics" => HttpResponse {
                content_type: metrics::CONTENT_TYPE,
                ..HttpResponse::text(StatusCode::OK, metrics.encode())
            },
            "/proxyMode" => HttpResponse::text(StatusCode::OK, mode),
            "/healthz" => HttpResponse::text(StatusCode::OK, "ok"),
            _ => HttpResponse::text(StatusCode::NOT_FOUND, "there is /metrics\n"),
        },
    );
}
