//! The settings. [`Config`] has those at the top, and a section for each component.

mod access;
mod backups;
mod kubelet;
mod network;
mod node;
mod rollout;
mod store;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, ip};
use kontiki_cost::Lazy;

use crate::registry::RegistryConfig;
use crate::setting::Audience::Masters;
use crate::setting::{Catalogue, Section};
use crate::value::choice;

pub use access::*;
pub use backups::*;
pub use kubelet::*;
pub use network::*;
pub use node::*;
pub use rollout::*;
pub use store::*;

choice! {
    /// A set of defaults.
    pub enum SecurityProfile as "NAME" {
        None = "none",
        /// What the CIS Kubernetes Benchmark asks for.
        Cis = "cis",
    }
}

crate::settings! {
    /// The checked settings of a node, with their defaults.
    #[section("", All)]
    pub struct Config {
        /// Directory of the state
        #[setting(Local, Never, set_by_image, shown_as("DIR"))]
        pub data_dir: PathBuf = "/var/lib/kontiki",
        /// Directory of keys, certificates and kubeconfigs
        #[setting(Local, Never, set_by_image, shown_as("DIR"))]
        pub config_dir: PathBuf = "/etc/kontiki",
        /// Directory of sockets and PID files
        #[setting(Local, Reboot, set_by_image, shown_as("DIR"))]
        pub run_dir: PathBuf = "/run/kontiki",
        /// Stricter defaults: cis writes an audit log, limits anonymous requests, and enforces the
        /// Pod Security level baseline
        #[setting(Cluster, Restart, used_by(Masters))]
        pub profile: SecurityProfile = "none",
        /// Controllers to run: '*' for all, NAME for one, -NAME for all but one, '' for none and no
        /// scheduler
        #[setting(Local, Restart, used_by(Masters))]
        pub controllers: Vec<String> = "*",
        /// Registries of container images, by the name before the first / of an image reference
        #[setting(Cluster, Restart, range(0, 64), flag(None))]
        pub registries: BTreeMap<String, RegistryConfig>,
    }
    sections {
        pub node: NodeSettings,
        pub api: ApiSettings,
        pub store: StoreSettings,
        pub network: NetworkSettings,
        pub proxy: ProxySettings,
        pub bgp: BgpSettings,
        pub authentication: AuthenticationSettings,
        pub audit: AuditSettings,
        pub admission: AdmissionSettings,
        pub scheduler: SchedulerSettings,
        pub backups: BackupSettings,
        pub rollout: RolloutSettings,
        pub cluster: JoinSettings,
        pub cloud: CloudSettings,
        pub runtime: RuntimeSettings,
        pub kubelet: KubeletSettings,
        pub fencing: FencingSettings,
        pub log: LogSettings,
        pub tracing: TracingSettings,
    }
}

/// All sections and settings.
pub fn catalogue() -> &'static Catalogue {
    static ALL: Lazy<Catalogue> = Lazy::new(|| {
        let mut all = Catalogue::default();
        Config::declare(&mut all);
        all
    });
    &ALL
}

impl Config {
    /// Whether the node may use the paths that add-ons expect of a machine's only node, such as
    /// `/var/lib/kubelet`. Only one node at a time can lock the default run directory.
    pub fn owns_host_paths(&self) -> bool {
        Config::run_dir.default_text().map(Path::new) == Some(&self.run_dir)
    }

    /// Whether this master runs the controllers of the ClusterConfig, and follows its Machine.
    pub fn follows_cluster_config(&self) -> bool {
        self.controllers.iter().any(|name| name == "*")
    }

    /// The address of this master for its Raft peers.
    pub fn peer_socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.store.peer_address, self.store.peer_port)
    }

    /// TCP ports that Kontiki listens on, which load balancers must not use.
    pub fn listening_tcp_ports(&self) -> Vec<u16> {
        let all = [
            self.api.port,
            self.store.peer_port,
            self.kubelet.port,
            self.proxy.healthz_bind_address.port(),
        ];
        all.into_iter().filter(|port| *port > 0).collect()
    }

    /// The address of the Service `kubernetes`: the first of the Service range.
    pub fn api_service_ip(&self) -> IpAddr {
        ip::nth_address(self.network.service_cidr.primary(), 1)
    }

    /// The node's address, the Service range and the pod range of each family of the cluster, as
    /// `convert` combines them.
    pub fn by_family<T: HasIpFamily + Copy>(
        &self,
        convert: impl Fn(IpAddr, IpNet, IpNet) -> T,
    ) -> DualStack<T> {
        self.network.service_cidr.map(|services| {
            let family = services.family();
            let found = self
                .node
                .ip
                .get(family)
                .zip(self.network.pod_cidr.get(family));
            let (node_ip, pods) = found.expect("the families were checked");
            convert(node_ip, services, pods)
        })
    }
}
