//! Starts the cluster DNS server: binds its sockets, loads the saved state, and starts its watches
//! and tasks. The saved state is a copy of the watch caches on disk, for a start while no API
//! server is reachable.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::Name;
use kontiki_base::{Metrics, Tasks, error_chain};
use kontiki_reconcile::Client;
use kontiki_reconcile::SharedInformerFactory;
use tokio::sync::watch;

use crate::cluster_cache::ClusterCache;
use crate::config::{DnsConfig, DnsError};
use crate::configurator::{ForwarderConfigurator, HostResolvers};
use crate::forward::Forwarder;
use crate::listen::ListenSockets;
use crate::metrics::DnsMetrics;
use crate::records::{DnsZone, fully_qualified};
use crate::resolv_conf::ResolvConf;
use crate::resolver::{DnsResolver, ResolverReadiness};
use crate::saved_state;
use crate::server::DnsListener;

/// How long to wait for the caches to sync before the saved state is used.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest cluster domain. The names below it must fit into the 255 bytes of a DNS name.
const DOMAIN_BYTES_MAX: usize = 100;

/// The running server.
#[derive(Clone)]
pub struct Dns {
    addresses: Vec<SocketAddr>,
    cluster: ClusterCache,
}

impl std::fmt::Debug for Dns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dns")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl Dns {
    /// Starts the server. It listens when this returns, and answers names of the cluster as soon as
    /// the caches are synced.
    ///
    /// # Errors
    /// The domain is not valid, or the server cannot listen on an address.
    pub async fn start(
        config: DnsConfig,
        informers: &SharedInformerFactory,
        tasks: &Tasks,
        metrics: &Metrics,
    ) -> Result<Dns, DnsError> {
        let mut sockets = Vec::new();
        for address in &config.listen {
            sockets.push(ListenSockets::bind(*address).await?);
        }
        Dns::start_on(sockets, config, informers, tasks, metrics)
    }

    /// As [`Dns::start`], on sockets to which the addresses of the configuration lead.
    ///
    /// # Errors
    /// The domain is not valid.
    pub fn start_on(
        sockets: Vec<ListenSockets>,
        config: DnsConfig,
        informers: &SharedInformerFactory,
        tasks: &Tasks,
        metrics: &Metrics,
    ) -> Result<Dns, DnsError> {
        let domain = parse_domain(&config.domain)?;
        let addresses: Vec<SocketAddr> = sockets.iter().map(|s| s.address).collect();

        let (cluster, usable) = start_caches(config.state_file, informers, tasks);
        let metrics = DnsMetrics::new(metrics);
        let forwarder = Forwarder::new(metrics.clone(), tasks.clone());
        let (configured, is_configured) = watch::channel(false);
        let configurator = ForwarderConfigurator {
            settings_config_map: cluster.settings_config_map.clone(),
            cluster_domain: domain.clone(),
            forwarder: forwarder.clone(),
            host_resolvers: match config.upstreams {
                unset if unset.is_empty() => {
                    HostResolvers::File(ResolvConf::new(config.resolv_conf))
                }
                list => HostResolvers::List(list),
            },
            own_addresses: [addresses.clone(), config.listen].concat(),
            configured_sender: configured,
            client: Client::new(informers.api().clone(), "kontiki-dns"),
        };
        tasks.spawn_until_cancelled("dns-settings", configurator.run());

        let zone = DnsZone {
            domain,
            ttl_seconds: config.ttl_seconds,
            server_ips: addresses.iter().map(SocketAddr::ip).collect(),
            cluster_cidrs: config.cluster_cidrs,
        };
        let readiness = ResolverReadiness {
            cluster: usable,
            is_configured,
        };
        let resolver = DnsResolver::new(zone, forwarder, readiness);
        let server = DnsListener::new(resolver, metrics, tasks.clone());
        for s in sockets {
            let listen_address = s.address;
            tasks.spawn(
                format!("dns-tcp-{listen_address}"),
                server.clone().serve_tcp(s.tcp),
            );
            tasks.spawn(
                format!("dns-udp-{listen_address}"),
                server.clone().serve_udp(s.udp),
            );
        }
        tracing::info!(?addresses, domain = config.domain, "cluster DNS listens");
        Ok(Dns { addresses, cluster })
    }

    /// The addresses that the server listens on.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Waits until the caches are synced.
    pub async fn wait_for_sync(&self) {
        self.cluster.wait_for_sync().await;
    }
}

fn parse_domain(text: &str) -> Result<Name, DnsError> {
    let name = Name::from_ascii(text.trim_end_matches('.')).ok();
    let fits = |n: &Name| n.num_labels() > 0 && n.len() <= DOMAIN_BYTES_MAX;
    match name.filter(fits) {
        Some(name) => Ok(fully_qualified(name.to_lowercase())),
        None => Err(DnsError::Domain(text.to_owned())),
    }
}

/// Loads the saved state and starts the watches. The receiver has the caches to answer from: the
/// watched ones once they are synced, and the saved ones if that takes too long.
fn start_caches(
    state_file: Option<PathBuf>,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) -> (ClusterCache, watch::Receiver<Option<Arc<ClusterCache>>>) {
    let saved = ClusterCache::default();
    let load = |path| saved_state::load(path, &saved);
    let loaded = state_file.as_deref().map_or(Ok(false), load);
    let has_saved_state = loaded.unwrap_or_else(|e| {
        tracing::warn!(
            error = error_chain(&e),
            "the saved state of the cluster DNS cannot be used"
        );
        false
    });
    let cluster = ClusterCache::watch(&saved, informers, tasks);
    let ((usable, receiver), watched) = (watch::channel(None), cluster.clone());
    tasks.spawn_transient_until_cancelled("dns-sync", async move {
        let synced = tokio::time::timeout(SYNC_TIMEOUT, watched.wait_for_sync()).await;
        if synced.is_err() && has_saved_state {
            tracing::warn!(
                "no master can be reached; names of the cluster are answered from the saved state"
            );
            usable.send_replace(Some(Arc::new(saved)));
        }
        watched.wait_for_sync().await;
        usable.send_replace(Some(Arc::new(watched)));
    });
    if let Some(path) = state_file {
        let token = tasks.token().clone();
        tasks.spawn(
            "dns-state",
            saved_state::save_on_changes(path, cluster.clone(), token),
        );
    }
    (cluster, receiver)
}
