//! Starts the components of a worker: containerd, pod network, service proxy, cluster DNS and
//! kubelet.

pub(crate) mod agent;
mod attached_pods;
mod cloud;
mod cni_plugins;
pub(crate) mod dns;
mod fencing;
pub(crate) mod gateway;
mod health;
mod listening_ports;
pub(crate) mod network_policies;
mod pushed_images;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use kontiki_base::{Metrics, Tasks};
use kontiki_client::RestClient;
use kontiki_config::MetadataAccess;
use kontiki_containerd::{Containerd, ContainerdConfig};
use kontiki_fencing::Guard;
use kontiki_host::HostNetwork;
use kontiki_installation::certificate_metrics::KubeletCertificateMetrics;
use kontiki_installation::certificates::MasterCertificates;
use kontiki_installation::network_probes::has_tunnel;
use kontiki_installation::runtime::{containerd_config, pod_network_config};
use kontiki_installation::version::VERSION;
use kontiki_installation::{KontikiConfig, kubelet_dir, memory_protection, volumes_dir};
use kontiki_kubelet::config::Diagnostics;
use kontiki_kubelet::config::id_pool::IdPool;
use kontiki_kubelet::{Host, Kubelet};
use kontiki_machine::launch;
use kontiki_network::{PodNetwork, cni};
use kontiki_pki::RevocationList;
use kontiki_pki::tls::{self, ReloadableCertificate};
use kontiki_proxy::{BgpConfig, Proxy, ProxyConfig, ProxyFamily};
use kontiki_pushedimages::ImageClient;
use kontiki_reconcile::views::RUNTIME_LABEL_PREFIX;
use kontiki_reconcile::{Api, Client, NodeComponents, SharedInformerFactory};
use kontiki_tunnel::AddressFilter;

use crate::declared_node::DeclaredNode;

/// The `oom_score_adj` of the kubelet, as upstream has it.
const OOM_SCORE: &str = "-999";

/// The TLS configuration of the kubelet's server.
pub(crate) struct KubeletTls {
    /// The serving certificate, which may be installed later.
    pub(crate) certificate: ReloadableCertificate,
    /// The CAs for client certificates.
    pub(crate) client_ca_pem: String,
    pub(crate) revocations: RevocationList,
    /// The metrics of the serving certificate and of the node's client certificate.
    pub(crate) metrics: KubeletCertificateMetrics,
}

impl KubeletTls {
    /// The TLS configuration for the kubelet of a master.
    pub(crate) fn for_master(
        certificates: &MasterCertificates,
        revocations: &RevocationList,
    ) -> KubeletTls {
        KubeletTls {
            certificate: certificates.kubelet_server.clone(),
            client_ca_pem: certificates.pki.keys().trust().ca_pem,
            revocations: revocations.clone(),
            metrics: certificates.kubelet_metrics.clone(),
        }
    }
}

/// What the components of the network are started with.
#[derive(Clone)]
struct NetworkContext {
    config: Arc<KontikiConfig>,
    informers: SharedInformerFactory,
    host: HostNetwork,
    gateway_ports: gateway::GatewayPorts,
    gateway_problems: gateway::GatewayProblems,
    metrics: Metrics,
    tasks: Tasks,
}

impl NetworkContext {
    /// Starts a component whose failure stops no other, and gives the Node this condition.
    async fn start<Started>(&self, condition: &'static str, start: fn(NetworkContext) -> Started)
    where
        Started: Future<Output = Result<()>> + Send + 'static,
    {
        let components = NodeComponents {
            api: self.informers.api(),
            node: &self.config.node.name,
            tasks: &self.tasks,
        };
        let context = self.clone();
        let start = move |tasks| {
            let started = start(NetworkContext {
                tasks,
                ..context.clone()
            });
            async move { Ok(started.await?) }
        };
        components.start(condition, start).await;
    }

    async fn start_proxy(self) -> Result<()> {
        let config = &self.config;
        let families = config.by_family(|node_ip, service_cidr, pods| ProxyFamily {
            node_ip,
            service_cidr,
            cluster_cidr: Some(pods),
        });
        let proxy = ProxyConfig {
            local_vips: dns::local_vips(config),
            node_component_ports: config.listening_tcp_ports(),
            allows_metadata_access: config.network.metadata_access == MetadataAccess::Allow,
            mode: config.proxy.mode,
            bgp: BgpConfig::of(&config.bgp),
            location: config.location(),
            healthz_address: Some(config.proxy.healthz_bind_address),
            metrics_address: Some(config.proxy.metrics_bind_address),
            ..ProxyConfig::new(&config.node.name, families)
        };
        Proxy::start(
            proxy,
            &self.informers,
            &self.host,
            &self.tasks,
            &self.metrics,
        )
        .await?;
        Ok(())
    }

    async fn start_dns(self) -> Result<()> {
        dns::start(&self.config, &self.informers, &self.tasks, &self.metrics).await
    }

    /// With `--network-cni none`, removes the network of an earlier run instead.
    async fn start_pod_network(self) -> Result<()> {
        let (mut network, host) = (pod_network_config(&self.config), &self.host);
        if self.config.network.built_in_mode().is_none() {
            let socket = containerd_config(&self.config).socket;
            attached_pods::stop(&socket, cni::sandbox_ids(&network.ipam_dir)).await;
            kontiki_network::cleanup(&network, host)
                .await
                .context("the pod network of an earlier configuration cannot be removed")?;
            return cni_plugins::provide_for_other_network(&self.config).await;
        }
        network.cni_plugins = cni_plugins::provide(&self.config).await?;
        let started =
            PodNetwork::start(network.clone(), &self.informers, host, &self.tasks).await?;
        started.report_failures(&network.node_name, self.informers.api(), &self.tasks);
        let conf_dir = network.cni_conf_dir.clone();
        cni::report_conflicts(
            conf_dir,
            &network.node_name,
            self.informers.api(),
            &self.tasks,
        );
        kontiki_network::host_firewall::start(
            network,
            self.informers.api(),
            host.nft.clone(),
            &self.tasks,
        );
        Ok(())
    }

    async fn start_gateway(self) -> Result<()> {
        gateway::start(
            &self.config,
            &self.informers,
            self.gateway_ports,
            self.gateway_problems,
            &self.tasks,
        )
    }
}

async fn start_containerd(runtime: ContainerdConfig, tasks: &Tasks) -> Result<Containerd> {
    let dir = runtime.shim_dir();
    let install = move || kontiki_containerd::shim::install(&dir, crate::pod_programs::SHIM);
    if !runtime.is_externally_managed
        && let Err(error) = tokio::task::spawn_blocking(install).await?
    {
        tracing::warn!(%error, dir = ?runtime.shim_dir(), "cannot install the shim; pods may get the larger one of containerd");
    }
    Ok(Containerd::start(runtime, tasks).await?)
}

/// Makes the kernel kill pods before the node's components when memory runs out. containerd
/// inherits the score, and sets a separate one for each container.
fn protect_from_oom_killer() {
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE) {
        tracing::debug!(%error, "cannot protect this process from the OOM killer");
    }
}

/// A running worker.
pub(crate) struct Worker {
    /// The addresses that masters may reach through the reverse tunnels that this node opens to
    /// them: the node's and its pods'.
    pub(crate) tunnel_destinations: AddressFilter,
    /// The node's kubelet.
    pub(crate) kubelet: Kubelet,
    /// The informers that its components share.
    pub(crate) informers: SharedInformerFactory,
    /// Runs the node's health checks.
    pub(crate) checks: Arc<dyn Diagnostics>,
}

/// Starts a worker. When this returns, packets to unknown Services are rejected and the kubelet
/// registers its node.
///
/// # Errors
/// containerd or the kubelet does not start. A component of the network that does not start is
/// tried again, and gives the Node a condition.
pub(crate) async fn start(
    node: &DeclaredNode,
    diagnostics: Option<Arc<dyn Diagnostics>>,
    api: &Arc<dyn Api>,
    masters: &RestClient,
    tls: KubeletTls,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<Worker> {
    let config = &node.config;
    protect_from_oom_killer();
    let host = HostNetwork::open_in_current_namespace(tasks)?;
    // The node image has done so, before it has applied the machine config's own values.
    if !kontiki_installation::config::is_node_image() {
        kontiki_host::sysctl::raise_to_node_minimums(&*host.sysctls);
    }
    // After a crash the watchdog may be running, so its guard starts before all else.
    let mut guard = Guard::new(&config.node.name, api, tasks);
    let informers = SharedInformerFactory::new(guard.api(), tasks.clone());
    fencing::start(&mut guard, node, &informers, tasks).await;
    node.guard.set(guard.clone()).ok();
    let network = NetworkContext {
        config: Arc::new(config.clone()),
        informers: informers.clone(),
        host: host.clone(),
        gateway_ports: Arc::default(),
        gateway_problems: Arc::default(),
        metrics: metrics.clone(),
        tasks: tasks.clone(),
    };
    // The proxy starts first, so that packets to Services never leave the node, and the DNS next,
    // as its requests have been waiting since the last agent stopped. containerd needs neither.
    let services = Box::pin(async {
        network
            .start("ServiceProxyUnavailable", NetworkContext::start_proxy)
            .await;
        network
            .start("DNSUnavailable", NetworkContext::start_dns)
            .await;
    });
    let runtime = containerd_config(config);
    let ((), containerd) = tokio::join!(services, start_containerd(runtime.clone(), tasks));
    containerd.context("the container runtime does not start")?;

    network
        .start("PodNetworkUnavailable", NetworkContext::start_pod_network)
        .await;
    let network_policies = network_policies::start(config, &informers, &host, tasks).await?;
    network
        .start("GatewayUnavailable", NetworkContext::start_gateway)
        .await;
    listening_ports::start(config, api, tasks);

    kontiki_containerd::images::ensure_pause_image(&runtime)
        .await
        .context("the pause image cannot be loaded")?;
    let archives = config.data_dir.join("images");
    kontiki_containerd::images::import_directory(&runtime, &archives).await;

    let checks: Arc<dyn Diagnostics> = Arc::new(health::NodeChecks {
        config: network.config.clone(),
        client: Client::new(api.clone(), "kontiki"),
        runtime: kontiki_kubelet::runtime::cri::Runtime::new(&runtime.socket),
        own_node: informers.own_node(&config.node.name, tasks),
        peers: has_tunnel(config).then(|| informers.peer_nodes(tasks)),
        gateway_ports: network.gateway_ports.clone(),
        gateway_problems: network.gateway_problems.clone(),
        others: diagnostics,
    });
    tls.metrics.register(metrics);
    let server = tls::server_with_reloadable_cert(
        &tls.certificate,
        &tls.client_ca_pem,
        &["h2", "http/1.1"],
    )?;
    let runtime_labels = runtime
        .handlers
        .keys()
        .map(|name| (format!("{RUNTIME_LABEL_PREFIX}{name}"), "true".to_owned()));
    let ids_per_pod = config.kubelet.ids_per_pod;
    let local_volumes_dir = Some(volumes_dir::prepare(&config.data_dir));
    let root_dir = match kubelet_dir::publish(config) {
        Some(mount) => mount.target,
        None => kubelet_dir::in_data_dir(&config.data_dir),
    };
    let pushed_images = Arc::new(pushed_images::PushedImageSource {
        masters: ImageClient(masters.clone()),
        runtime: runtime.clone(),
        names_dir: config.data_dir.join("pushed-names"),
        imports: Default::default(),
    });
    tasks.spawn_until_cancelled("pushed-names", pushed_images.clone().follow_names());
    let mut kubelet = kontiki_kubelet::KubeletConfig {
        is_master: node.role.is_master(),
        own_tcp_ports: config.listening_tcp_ports(),
        root_dir,
        local_volumes_dir,
        settings: config.kubelet.clone(),
        pinned_images_dir: Some(runtime.imports_dir()),
        image_source: Some(pushed_images),
        cri_socket: runtime.socket,
        secondary_node_ip: config.node.ip.secondary(),
        external_ips: config.node.external_ip.into_iter().flatten().collect(),
        cluster_dns: vec![config.network.dns_address],
        cluster_domain: config.network.domain.clone(),
        user_namespace_id_pool: IdPool::detect(
            "/etc".as_ref(),
            ids_per_pod,
            config.kubelet.max_pods,
        )
        .context("the IDs for user namespaces of pods are not valid")?,
        pinned_images: vec![runtime.sandbox_image],
        node_labels: runtime_labels.chain(config.node.labels.clone()).collect(),
        node_taints: kontiki_json::from_value(kontiki_json::json!(config.node.taints))?,
        registries_dir: config.registries_dir(),
        registry_credentials: vec![
            config
                .registries_dir()
                .join(launch::REGISTRY_CREDENTIALS_FILE),
            config.updater_dirs().registry_credentials(),
        ],
        revocations: tls.revocations,
        diagnostics: Some(checks.clone()),
        witness: guard.witness(),
        listen: SocketAddr::new(config.node.bind_address, config.kubelet.port),
        version: (*VERSION).to_owned(),
        // Delays the start of a pod's containers until its NetworkPolicies are enforced.
        network_admission: network_policies,
        ..kontiki_kubelet::KubeletConfig::new(
            &config.node.name,
            config.node.ip.primary(),
            Arc::new(server),
        )
    };
    cloud::configure(&mut kubelet, config).await?;
    let kubelet = Kubelet::start(
        kubelet,
        &informers,
        Host::with_real_kernel(),
        metrics,
        tasks,
    )
    .await
    .context("the kubelet does not start")?;
    let protection = memory_protection::reserve(config.clone(), kubelet.reserved_memory_bytes());
    tasks.spawn_transient_until_cancelled("memory-protection", protection);
    let (node_ips, pods) = (config.node.ip, kubelet.clone());
    Ok(Worker {
        tunnel_destinations: Arc::new(move |ip| {
            node_ips.into_iter().any(|own| own == ip) || pods.has_pod_with_ip(ip)
        }),
        kubelet,
        informers,
        checks,
    })
}
