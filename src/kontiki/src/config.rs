//! Resolves and validates the configuration of a node. Flags override the configuration file, which
//! overrides the defaults.

mod addresses;
mod audit;
mod cloud;
mod cluster_settings;
pub(crate) mod documents;
mod node_resources;
mod parse;
pub(crate) mod profile;
mod snapshots;
mod store;
mod token_issuer;
// The options for placing CPUs and memory on NUMA nodes.
pub(crate) mod host_facts;
mod topology;
mod virtual_ip;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use kontiki_api::names;
use kontiki_api::taints::Taint;
use kontiki_apiserver::TokenIssuer;
use kontiki_base::logging::LogFormat;
use kontiki_base::{DualStack, IpFamily, ip};
use kontiki_cli::duration;
use kontiki_cli::token::JoinRole;
use kontiki_kubelet::config::threshold::Signal;
pub(crate) use kontiki_machine::Options;
use kontiki_membership::{MembershipRecord, NODE_PORT_RANGE_DEFAULT, NodeDirs};
use kontiki_pki::BootstrapToken;
use kontiki_snapshot::SnapshotConfig;
use kontiki_updater::UpdaterDirs;

use crate::config::host_facts::HostFacts;
use addresses::Addresses;
use audit::AuditOptions;
pub(crate) use node_resources::NodeResources;
use parse::{label, load_balancer_pool, parse_list, port_range, taint};

/// The options of Kontiki's pod network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PodNetworkConfig {
    pub(crate) mode: kontiki_network::NetworkMode,
    pub(crate) mtu_bytes: Option<u32>,
}

/// The settings of the built-in gateway, which serves Ingresses and the Gateway API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GatewaySettings {
    /// The port of Ingresses for HTTP.
    pub(crate) http_port: u16,
    /// The port of Ingresses for HTTPS.
    pub(crate) https_port: u16,
    /// Whether each request is logged.
    pub(crate) has_access_log: bool,
}

/// Whether this node enforces NetworkPolicies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkPolicyMode {
    Enforce,
    /// Policies are enforced, and the kernel logs dropped packets.
    EnforceAndLog,
    /// Kontiki does not enforce policies; an add-on may.
    Off,
}

/// The complete and validated configuration of a node.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the fields are documented as options")]
pub(crate) struct KontikiConfig {
    pub(crate) data_dir: PathBuf,
    pub(crate) config_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
    pub(crate) pod_logs_dir: PathBuf,
    pub(crate) pod_manifest_path: PathBuf,
    pub(crate) bind_address: IpAddr,
    pub(crate) secure_port: u16,
    pub(crate) advertise_address: IpAddr,
    pub(crate) peer_port: u16,
    pub(crate) peer_address: IpAddr,
    /// The virtual IP of the API server, which one healthy master holds at a time.
    pub(crate) api_virtual_ip: Option<IpAddr>,
    /// Whether the options remove the virtual IP that the cluster had.
    pub(crate) removes_api_virtual_ip: bool,
    pub(crate) tls_san: Vec<String>,
    pub(crate) authentication_config: Option<PathBuf>,
    pub(crate) token_issuer: TokenIssuer,
    pub(crate) scheduler_config: Option<PathBuf>,
    pub(crate) service_cidr: DualStack<IpNet>,
    pub(crate) cluster_cidr: DualStack<IpNet>,
    pub(crate) node_port_range: (u16, u16),
    pub(crate) admission_config_file: Option<PathBuf>,
    /// Whether the API server reaches kubelets only through tunnels.
    pub(crate) tunnels_only: bool,
    pub(crate) has_dashboard: bool,
    pub(crate) cluster_dns: IpAddr,
    pub(crate) cluster_domain: String,
    pub(crate) controllers: Vec<String>,
    pub(crate) signing_duration: Duration,
    pub(crate) store: store::StoreOptions,
    /// Bootstrap tokens that are created with a new cluster.
    pub(crate) initial_tokens: Vec<(JoinRole, BootstrapToken)>,
    pub(crate) node_name: String,
    /// The node's address in the primary family.
    pub(crate) node_ip: IpAddr,
    pub(crate) secondary_node_ip: Option<IpAddr>,
    /// The subnets of the node's addresses.
    pub(crate) node_networks: Vec<IpNet>,
    pub(crate) node_labels: Vec<(String, String)>,
    pub(crate) node_taints: Vec<Taint>,
    pub(crate) cloud: cloud::CloudOptions,
    pub(crate) kubelet_port: u16,
    pub(crate) max_pods: u32,
    pub(crate) resources: NodeResources,
    pub(crate) runtime_endpoint: Option<PathBuf>,
    /// The path of the containerd binary; `None` searches `PATH`.
    pub(crate) containerd: Option<PathBuf>,
    pub(crate) cni_bin_dir: PathBuf,
    /// `None` with `--cni none`: the administrator installs a CNI plugin.
    pub(crate) pod_network: Option<PodNetworkConfig>,
    pub(crate) pod_bridge: String,
    /// Whether pods may connect to the cloud's metadata service.
    pub(crate) metadata_access: bool,
    pub(crate) network_policies: NetworkPolicyMode,
    /// `None` with `--gateway off`: the administrator installs a controller for Ingresses.
    pub(crate) gateway: Option<GatewaySettings>,
    /// The load balancers in front of the gateway.
    pub(crate) trusted_proxies: kontiki_gateway::proxy::TrustedProxies,
    pub(crate) proxy_mode: kontiki_proxy::ProxyMode,
    pub(crate) proxy_healthz: SocketAddr,
    pub(crate) proxy_metrics: SocketAddr,
    pub(crate) load_balancer_pool: Option<DualStack<IpNet>>,
    /// The BGP sessions of this node, if any.
    pub(crate) bgp: Option<kontiki_proxy::BgpConfig>,
    pub(crate) cgroup_root: String,
    pub(crate) resolv_conf: PathBuf,
    pub(crate) snapshots: SnapshotConfig,
    /// `--profile cis`.
    pub(crate) has_cis_profile: bool,
    /// `None` without an audit policy.
    pub(crate) audit: Option<AuditOptions>,
}

/// openraft logs its whole startup at level info, and an error for each message that meets a
/// regular stop. The store reports an irregular one itself.
pub(crate) const LOG_LEVEL_DEFAULT: &str = "info,openraft=error,openraft::raft::raft_inner=off";
/// The configuration file in the configuration directory. It is optional.
const DEFAULT_FILE: &str = "config.yaml";
pub(crate) const DEFAULT_CONFIG_DIR: &str = "/etc/kontiki";
/// The directory of static pods, relative to the configuration directory.
const STATIC_PODS_DIR: &str = "static-pods";
pub(crate) const DEFAULT_RUN_DIR: &str = "/run/kontiki";
const DEFAULT_DATA_DIR: &str = "/var/lib/kontiki";
/// A certificate with a shorter lifetime could expire before the client has received it.
const SIGNING_DURATION_MIN: Duration = Duration::from_secs(10);
/// Where add-ons expect the standard CNI plugins, and install theirs.
pub(crate) const STANDARD_CNI_BIN_DIR: &str = "/opt/cni/bin";
/// `IFNAMSIZ` without the terminating zero.
const LINK_NAME_BYTES_MAX: usize = 15;

/// A file of the container runtime that the archive of a release has installed with this program.
pub(crate) fn bundled_runtime_file(name: &str) -> Option<PathBuf> {
    let program = kontiki_updater::launcher::installed_program().ok()?;
    let prefix = program.parent()?.parent()?;
    let file = prefix
        .join(kontiki_machine::release::RUNTIME_DIR)
        .join(name);
    file.exists().then_some(file)
}

/// Where the archive of a release, or else Debian, has installed the standard CNI plugins.
pub(crate) fn packaged_cni_bin_dir() -> PathBuf {
    bundled_runtime_file("cni").unwrap_or_else(|| "/usr/lib/cni".into())
}

/// The configuration file. `file` is the value of `--config`.
pub(crate) fn config_file_path(flags: &Options, file: Option<&Path>) -> PathBuf {
    let dir = flags.config_dir.as_deref();
    let dir = dir.unwrap_or(Path::new(DEFAULT_CONFIG_DIR));
    file.map_or_else(|| dir.join(DEFAULT_FILE), Path::to_owned)
}

/// Adds the options of the configuration file; flags take precedence.
///
/// # Errors
/// The file cannot be read, or has unknown or invalid fields.
pub(crate) fn merge_config_file(flags: Options, file: Option<&Path>) -> Result<Options> {
    let path = config_file_path(&flags, file);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound && file.is_none() => return Ok(flags),
        Err(e) => return Err(e).with_context(|| format!("cannot read {}", path.display())),
    };
    Ok(flags.with_fallback(
        Options::parse(&text)
            .with_context(|| format!("{} is not a valid configuration", path.display()))?,
    ))
}

/// The data directory, which is needed before the other options are resolved.
pub(crate) fn data_dir(options: &Options) -> PathBuf {
    options
        .data_dir
        .clone()
        .unwrap_or_else(|| DEFAULT_DATA_DIR.into())
}

/// The directories of a node's assignments, which are needed before its options are known.
pub(crate) fn updater_dirs(options: &Options) -> UpdaterDirs {
    let or_default =
        |dir: &Option<PathBuf>, default: &str| dir.clone().unwrap_or_else(|| default.into());
    UpdaterDirs {
        config: or_default(&options.config_dir, DEFAULT_CONFIG_DIR),
        data: data_dir(options),
        run: or_default(&options.run_dir, DEFAULT_RUN_DIR),
        is_image: is_node_image(),
    }
}

/// The level and the format of the log.
///
/// # Errors
/// The format is not known.
pub(crate) fn log_options(options: &Options) -> Result<(&str, LogFormat)> {
    let format = match options.log_format.as_deref() {
        None | Some("text") => LogFormat::Text,
        Some("json") => LogFormat::Json,
        Some(other) => bail!("--log-format {other:?} is not known; use text or json"),
    };
    Ok((
        options.log_level.as_deref().unwrap_or(LOG_LEVEL_DEFAULT),
        format,
    ))
}

/// The name under which this machine has joined. Its hostname may be another one.
pub(crate) fn registered_name(record: &MembershipRecord, options: &Options) -> Option<String> {
    let name = record.worker_name().map(str::to_owned);
    name.or_else(|| kontiki_membership::master_name(&data_dir(options)))
}

impl KontikiConfig {
    /// Whether the node may use the paths that add-ons expect of a machine's only node, such as
    /// `/var/lib/kubelet`. Only one node at a time can lock the default run directory.
    pub(crate) fn owns_host_paths(&self) -> bool {
        self.run_dir == Path::new(DEFAULT_RUN_DIR)
    }

    /// Validates the options and adds defaults. The defaults for the node's name, address and CNI
    /// plugins come from `host`.
    ///
    /// # Errors
    /// An option is invalid, or two conflict; the message names them.
    pub(crate) fn resolve(options: Options, host: &HostFacts) -> Result<KontikiConfig> {
        let store = store::StoreOptions::resolve(&options)?;
        let cloud = cloud::CloudOptions::resolve(&options)?;
        let data_dir = data_dir(&options);
        let snapshots = snapshots::resolve(&options, &data_dir)?;
        let has_cis_profile = profile::is_cis(&options)?;
        let audit = AuditOptions::resolve(
            &options,
            has_cis_profile.then_some(profile::CIS_AUDIT_POLICY),
        )?;
        let resources = NodeResources::resolve(&options)?;
        let Addresses {
            service_cidr,
            cluster_cidr,
            node_ips,
        } = Addresses::resolve(&options, host)?;
        let (node_ip, services) = (node_ips.primary(), service_cidr.primary());
        // The default is the tenth address of the Service range, as in kubeadm.
        let cluster_dns = options
            .cluster_dns
            .unwrap_or_else(|| ip::nth_address(services, 10));
        if !services.contains(&cluster_dns) {
            bail!("--cluster-dns {cluster_dns} is not in the Service range {services}");
        }
        let has_node_ip = |network: &IpNet| node_ips.into_iter().any(|ip| ip == network.addr());
        // A socket on `::` accepts IPv4, too.
        let any_address = node_ips
            .families()
            .get(IpFamily::V6)
            .unwrap_or_default()
            .unspecified();
        let node_name = options.node_name.or_else(|| host.name.clone());
        let node_name = node_name
            .context("the hostname is not valid UTF-8; pass one with --node-name")?
            .to_lowercase();
        if let Some(e) = names::dns1123_subdomain_errors(&node_name).first() {
            bail!("--node-name {node_name:?} is not valid: {e}");
        }
        let cluster_domain = options
            .cluster_domain
            .unwrap_or_else(|| "cluster.local".into());
        let cluster_domain = cluster_domain.trim_end_matches('.').to_owned();
        if let Some(e) = names::dns1123_subdomain_errors(&cluster_domain).first() {
            bail!("--cluster-domain {cluster_domain:?} is not valid: {e}");
        }
        let pod_bridge = options.pod_bridge.unwrap_or_else(|| "kontiki0".into());
        if pod_bridge.is_empty()
            || pod_bridge.len() > LINK_NAME_BYTES_MAX
            || pod_bridge.contains(['/', ' '])
        {
            bail!(
                "--pod-bridge {pod_bridge:?} is not a valid interface name; it must have 1 to {LINK_NAME_BYTES_MAX} characters without / and space"
            );
        }
        let pod_network = pod_network(
            options.cni.as_deref(),
            options.pod_network_mode.as_deref(),
            options.pod_network_mtu,
        )?;
        let max_pods = options.max_pods.unwrap_or(110);
        if max_pods == 0 || max_pods > 250 {
            bail!(
                "--max-pods {max_pods} is not between 1 and 250, which is what a node's /24 of pod addresses holds"
            );
        }
        let advertise_address = options.advertise_address.unwrap_or(node_ip);
        let mut initial_tokens = Vec::new();
        for (flag, role, text) in [
            (
                "--initial-server-token",
                JoinRole::Server,
                options.initial_server_token,
            ),
            (
                "--initial-worker-token",
                JoinRole::Worker,
                options.initial_worker_token,
            ),
        ] {
            let Some(text) = text else { continue };
            let token = BootstrapToken::parse(text.expose()).with_context(|| {
                format!(
                    "{flag} is not a token: six characters of a-z and 0-9, a dot, and sixteen more"
                )
            })?;
            initial_tokens.push((role, token));
        }
        let config_dir = options
            .config_dir
            .unwrap_or_else(|| DEFAULT_CONFIG_DIR.into());
        let run_dir = options.run_dir.unwrap_or_else(|| DEFAULT_RUN_DIR.into());
        let is_default_run_dir = run_dir == Path::new(DEFAULT_RUN_DIR);
        let config = KontikiConfig {
            data_dir,
            pod_manifest_path: options
                .pod_manifest_path
                .unwrap_or_else(|| config_dir.join(STATIC_PODS_DIR)),
            config_dir,
            run_dir,
            pod_logs_dir: options
                .pod_logs_dir
                .unwrap_or_else(|| "/var/log/pods".into()),
            bind_address: options.bind_address.unwrap_or(any_address),
            secure_port: options.secure_port.unwrap_or(6443),
            advertise_address,
            peer_port: options.peer_port.unwrap_or(2380),
            peer_address: options.peer_address.unwrap_or(advertise_address),
            api_virtual_ip: options.api_virtual_ip.filter(|ip| !ip.is_unspecified()),
            removes_api_virtual_ip: options.api_virtual_ip.is_some_and(|ip| ip.is_unspecified()),
            tls_san: options.tls_san.unwrap_or_default(),
            authentication_config: options.authentication_config,
            token_issuer: token_issuer::resolve(
                options.service_account_issuer,
                options.service_account_jwks_uri,
                &cluster_domain,
            )?,
            scheduler_config: options.scheduler_config,
            service_cidr,
            cluster_cidr,
            admission_config_file: options.admission_control_config_file,
            tunnels_only: match options.node_access.as_deref().unwrap_or("auto") {
                "auto" => false,
                "tunnel" => true,
                other => bail!("--node-access {other:?} is not valid: expected auto or tunnel"),
            },
            node_port_range: port_range(
                options
                    .service_node_port_range
                    .as_deref()
                    .unwrap_or(NODE_PORT_RANGE_DEFAULT),
            )?,
            cluster_dns,
            cluster_domain,
            controllers: options.controllers.unwrap_or_else(|| vec!["*".into()]),
            signing_duration: signing_duration(options.cluster_signing_duration.as_deref())?,
            initial_tokens,
            store,
            node_name,
            node_ip,
            secondary_node_ip: node_ips.secondary(),
            node_networks: host.networks.iter().copied().filter(has_node_ip).collect(),
            node_labels: parse_list("--node-labels", options.node_labels, label, "KEY=VALUE")?,
            node_taints: parse_list(
                "--register-with-taints",
                options.register_with_taints,
                taint,
                "KEY=VALUE:NoSchedule",
            )?,
            cloud,
            kubelet_port: options.kubelet_port.unwrap_or(10250),
            max_pods,
            resources,
            runtime_endpoint: options.container_runtime_endpoint,
            containerd: options
                .containerd
                .or_else(|| bundled_runtime_file("containerd")),
            cni_bin_dir: match (options.cni_bin_dir, &pod_network) {
                (Some(dir), _) => dir,
                (None, Some(_)) if !is_default_run_dir => host.cni_bin_dir.clone(),
                (None, _) => STANDARD_CNI_BIN_DIR.into(),
            },
            pod_network,
            pod_bridge,
            metadata_access: match options.pod_metadata_access.as_deref().unwrap_or("deny") {
                "deny" => false,
                "allow" => true,
                other => {
                    bail!("--pod-metadata-access {other:?} is not valid: expected deny or allow")
                }
            },
            network_policies: match options.network_policies.as_deref().unwrap_or("enforce") {
                "enforce" => NetworkPolicyMode::Enforce,
                "log" => NetworkPolicyMode::EnforceAndLog,
                "off" => NetworkPolicyMode::Off,
                other => {
                    bail!("--network-policies {other:?} is not valid: expected enforce, log or off")
                }
            },
            has_dashboard: match options.dashboard.as_deref() {
                None | Some("on") => true,
                Some("off") => false,
                Some(other) => bail!("--dashboard {other:?} is not valid: expected on or off"),
            },
            gateway: gateway(
                options.gateway.as_deref(),
                options.ingress_http_port,
                options.ingress_https_port,
            )?,
            trusted_proxies: parse::trusted_proxies(
                options.gateway_trusted_proxies,
                options.gateway_proxy_protocol,
            )?,
            proxy_mode: options
                .proxy_mode
                .map_or(Ok(kontiki_proxy::ProxyMode::Auto), |m| m.parse())
                .context("--proxy-mode is not valid")?,
            proxy_healthz: options
                .proxy_healthz_bind_address
                .unwrap_or_else(|| (any_address, 10256).into()),
            proxy_metrics: options
                .proxy_metrics_bind_address
                .unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 10249).into()),
            bgp: parse::bgp(options.bgp_peers, options.bgp_asn)?,
            load_balancer_pool: load_balancer_pool(
                options.load_balancer_pool,
                &[service_cidr, cluster_cidr],
            )?,
            cgroup_root: options.cgroup_root.unwrap_or_else(|| "/".into()),
            resolv_conf: options
                .resolv_conf
                .unwrap_or_else(kontiki_dns::default_resolv_conf_path),
            snapshots,
            has_cis_profile,
            audit,
        };
        if config.peer_address.is_unspecified() {
            bail!(
                "--peer-address {} is not an address at which other masters reach this one",
                config.peer_address
            );
        }
        virtual_ip::check(&config)?;
        for (flag, dir) in [
            ("--data-dir", &config.data_dir),
            ("--config-dir", &config.config_dir),
            ("--run-dir", &config.run_dir),
            ("--pod-logs-dir", &config.pod_logs_dir),
            ("--pod-manifest-path", &config.pod_manifest_path),
        ] {
            if !dir.is_absolute() {
                bail!("{flag} {} is not an absolute path", dir.display());
            }
        }
        Ok(config)
    }

    /// The directories of this node.
    pub(crate) fn dirs(&self) -> NodeDirs {
        NodeDirs {
            data: self.data_dir.clone(),
            config: self.config_dir.clone(),
        }
    }

    /// The directories of this node's assignments.
    pub(crate) fn updater_dirs(&self) -> UpdaterDirs {
        UpdaterDirs {
            config: self.config_dir.clone(),
            data: self.data_dir.clone(),
            run: self.run_dir.clone(),
            is_image: is_node_image(),
        }
    }

    /// Whether this master runs the controllers of the ClusterConfig, and follows its Machine.
    pub(crate) fn follows_cluster_config(&self) -> bool {
        self.controllers.iter().any(|name| name == "*")
    }

    /// With fewer free bytes on the disk of the data directory, the node evicts pods.
    ///
    /// # Errors
    /// The directory does not exist.
    pub(crate) fn eviction_bytes(&self) -> Result<u64> {
        let disk = rustix::fs::statvfs(&self.data_dir)?;
        let capacity = i64::try_from(disk.f_blocks * disk.f_frsize)?;
        let threshold = |signal| self.resources.eviction.hard_threshold(signal, capacity);
        Ok(threshold(Signal::NodeFsAvailable)
            .max(threshold(Signal::ImageFsAvailable))
            .try_into()?)
    }

    /// The address of this master for its Raft peers.
    pub(crate) fn peer_socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.peer_address, self.peer_port)
    }

    /// The directory of the registry configuration: `hosts.toml` files in the format of containerd,
    /// and credentials.
    pub(crate) fn registries_dir(&self) -> PathBuf {
        self.config_dir
            .join(kontiki_machine::launch::REGISTRIES_DIR)
    }

    /// TCP ports that Kontiki listens on, which load balancers must not use.
    pub(crate) fn listening_tcp_ports(&self) -> Vec<u16> {
        let all = [
            self.secure_port,
            self.peer_port,
            self.kubelet_port,
            self.proxy_healthz.port(),
        ];
        all.into_iter().filter(|port| *port > 0).collect()
    }

    /// The address of the Service `kubernetes`: the first of the Service range.
    pub(crate) fn api_service_ip(&self) -> IpAddr {
        ip::nth_address(self.service_cidr.primary(), 1)
    }
}

fn pod_network(
    cni: Option<&str>,
    mode: Option<&str>,
    mtu_bytes: Option<u32>,
) -> Result<Option<PodNetworkConfig>> {
    match cni.unwrap_or("kontiki") {
        "kontiki" => Ok(Some(PodNetworkConfig {
            mode: mode
                .unwrap_or("vxlan")
                .parse()
                .context("--pod-network-mode is not valid")?,
            mtu_bytes,
        })),
        "none" if mode.is_some() || mtu_bytes.is_some() => {
            bail!(
                "--pod-network-mode and --pod-network-mtu apply only to the built-in pod network, not to --cni none"
            )
        }
        "none" => Ok(None),
        other => bail!(
            "--cni {other:?} is not valid: expected kontiki, or none to leave pods to a CNI plugin that you install"
        ),
    }
}

fn gateway(
    mode: Option<&str>,
    http: Option<u16>,
    https: Option<u16>,
) -> Result<Option<GatewaySettings>> {
    let (http, https) = (http.unwrap_or(80), https.unwrap_or(443));
    if http == 0 || https == 0 || http == https {
        bail!("--ingress-http-port and --ingress-https-port must be two different ports above 0");
    }
    let mode = mode.unwrap_or("on");
    match mode {
        "on" | "log" => Ok(Some(GatewaySettings {
            http_port: http,
            https_port: https,
            has_access_log: mode == "log",
        })),
        "off" => Ok(None),
        other => bail!("--gateway {other:?} is not valid: expected on, log or off"),
    }
}

fn signing_duration(text: Option<&str>) -> Result<Duration> {
    let Some(text) = text else {
        return Ok(kontiki_controllers::CLUSTER_SIGNING_DURATION);
    };
    duration::parse(text)
        .filter(|d| *d >= SIGNING_DURATION_MIN)
        .with_context(|| {
            format!("--cluster-signing-duration {text:?} is not a duration; write it as 8760h")
        })
}

/// The variable that the node image sets for the programs that it runs.
pub(crate) const NODE_IMAGE_VARIABLE: &str = "KONTIKI_SERVES_MACHINE_API";

/// Whether this program runs on the node image, which has a machine API and no shell.
pub(crate) fn is_node_image() -> bool {
    std::env::var_os(NODE_IMAGE_VARIABLE).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(yaml: &str) -> Result<KontikiConfig> {
        KontikiConfig::resolve(Options::parse(yaml)?, &HostFacts::fake())
    }

    #[test]
    fn defaults_are_those_of_kubeadm() {
        let resolved = resolve("").expect("valid");
        // The fake host is named `Raft-1` and has the address 192.0.2.1.
        assert_eq!(resolved.node_name, "raft-1");
        assert_eq!(resolved.cluster_dns.to_string(), "10.96.0.10");
        assert_eq!(resolved.api_service_ip().to_string(), "10.96.0.1");
        assert_eq!(resolved.peer_socket_address().to_string(), "192.0.2.1:2380");
    }

    #[test]
    fn labels_and_taints_have_the_syntax_of_the_kubelet() {
        let resolved = resolve(
            "nodeLabels: [a=b, c/d=]\nregisterWithTaints: ['a=b:NoSchedule', 'c:NoExecute']",
        )
        .expect("valid");
        let to_strings = |t: &[&str]| t.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        assert_eq!(resolved.node_labels[1], ("c/d".to_owned(), String::new()));
        let Taint {
            key, value, effect, ..
        } = resolved.node_taints[1].clone();
        assert_eq!(
            [key, value, effect.to_string()].to_vec(),
            to_strings(&["c", "", "NoExecute"])
        );
    }

    #[test]
    fn plugins_are_in_opt_cni_bin_unless_another_node_may_own_it() {
        let built_in = resolve("podNetworkMode: host-gw").expect("valid");
        let mode = built_in.pod_network.map(|n| n.mode);
        assert_eq!(mode, Some(kontiki_network::NetworkMode::HostGw));
        let external = resolve("cni: none").expect("valid");
        assert_eq!(external.pod_network, None);
        assert_eq!(external.cni_bin_dir, Path::new("/opt/cni/bin"));
        assert_eq!(built_in.cni_bin_dir, external.cni_bin_dir);
        let second = resolve("runDir: /run/second").expect("valid");
        assert_eq!(second.cni_bin_dir, Path::new("/usr/lib/cni"));
    }

    #[test]
    fn invalid_options_are_refused_with_the_reason() {
        for (yaml, want) in [
            ("clusterCidr: 10.96.0.0/16", "overlap"),
            ("clusterDns: 192.0.2.7", "is not in the Service range"),
            (
                "serviceNodePortRange: 32767-30000",
                "write it as 30000-32767",
            ),
            ("nodeName: a_b", "--node-name"),
            ("nodeIp: 10.244.1.1", "choose other ranges"),
            ("dataDir: here", "not an absolute path"),
            ("maxPods: 0", "between 1 and 250"),
            ("clusterSigningDuration: 0", "write it as 8760h"),
            ("peerAddress: 0.0.0.0", "--peer-address"),
            ("storeQuota: 1k", "--store-quota"),
            ("heartbeatInterval: fast", "--heartbeat-interval"),
            ("nodeLabels: [gpu]", "write it as KEY=VALUE"),
            ("registerWithTaints: [gpu]", "KEY=VALUE:NoSchedule"),
            ("registerWithTaints: [a=b:Never]", "KEY=VALUE:NoSchedule"),
            (
                "initialServerToken: abc",
                "--initial-server-token is not a token",
            ),
            ("podBridge: this-name-is-too-long", "--pod-bridge"),
            ("cni: flannel", "expected kontiki, or none"),
            ("nodeAccess: vpn", "expected auto or tunnel"),
            ("podMetadataAccess: maybe", "expected deny or allow"),
            ("networkPolicies: maybe", "expected enforce, log or off"),
            ("gateway: maybe", "expected on, log or off"),
            ("dashboard: maybe", "expected on or off"),
            ("gatewayTrustedProxies: [lb]", "write it as 192.0.2.0/24"),
            (
                "gatewayProxyProtocol: true",
                "needs --gateway-trusted-proxies",
            ),
            ("bgpPeers: [192.0.2.1]", "write it as 192.0.2.1=64512"),
            ("bgpPeers: [192.0.2.1=64512]", "needs --bgp-asn"),
            ("bgpAsn: 64512", "needs --bgp-peers"),
            ("ingressHttpPort: 443", "two different ports"),
            ("podNetworkMode: bgp", "vxlan-cross-subnet or host-gw"),
            ("cni: none\npodNetworkMtu: 1400", "not to --cni none"),
            (
                "proxyMode: iptables",
                "valid modes are auto, ipvs, nftables and none",
            ),
            ("loadBalancerPool: 10.96.7.0/24", "overlaps"),
            ("apiVirtualIp: 192.0.2.1", "is the address of this node"),
            (
                "apiVirtualIp: 127.0.0.7",
                "is a loopback, multicast or broadcast address",
            ),
            (
                "apiVirtualIp: 'fd00::7'",
                "the node's address 192.0.2.1 is not",
            ),
            ("apiVirtualIp: 10.96.0.7", "the range of Services"),
            ("apiVirtualIp: 10.244.0.7", "the range of pods"),
            (
                "apiVirtualIp: 192.0.2.7\nloadBalancerPool: 192.0.2.0/28",
                "outside of the pool",
            ),
            (
                "apiVirtualIp: 192.0.2.7\nbindAddress: 192.0.2.1",
                "set --bind-address 0.0.0.0",
            ),
            ("clusterCidr: nonsense", "nor a range such as 192.0.2.0/24"),
            ("dataDirs: /x", "did you mean `dataDir`?"),
            ("snapshotInterval: often", "write it as 12h"),
            ("snapshotRetention: 0", "--snapshot-interval 0"),
            ("auditLogMaxage: 3", "--audit-policy-file"),
            ("auditPolicyFile: policy.yaml", "not an absolute path"),
            ("kubeReserved: [disk=1Gi]", "--kube-reserved"),
            (
                "evictionHard: ['disk<1Gi']",
                "unsupported eviction signal disk",
            ),
            (
                "evictionSoft: ['memory.available<1Gi']",
                "grace period must be",
            ),
            ("imageGcLowThreshold: 90", "--image-gc-low-threshold 90"),
            (
                "shutdownGracePeriodCriticalPods: 10s",
                "--shutdown-grace-period",
            ),
            (
                "snapshotS3Endpoint: https://s3.example.com",
                "--snapshot-destination s3://",
            ),
        ] {
            let resolved = resolve(yaml).expect_err(yaml);
            assert!(
                format!("{resolved:#}").contains(want),
                "{yaml}: {resolved:#}"
            );
        }
    }

    #[test]
    fn flags_override_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("c.yaml");
        std::fs::write(&file, "maxPods: 5\nsecurePort: 7443\n").expect("written");
        let flags = Options {
            max_pods: Some(9),
            ..Options::default()
        };
        let options = merge_config_file(flags, Some(&file)).expect("valid");
        assert_eq!(
            (options.max_pods, options.secure_port),
            (Some(9), Some(7443))
        );
        assert!(merge_config_file(Options::default(), Some(Path::new("/nowhere/c.yaml"))).is_err());
    }
}
