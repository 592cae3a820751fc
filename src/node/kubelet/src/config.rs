//! The kubelet's typed configuration and its defaults. No I/O.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::taints::Taint;
use kontiki_config::{KubeletSettings, Reserved};
use parking_lot::Mutex;

use crate::pod::network_admission::NetworkAdmission;

pub mod id_pool;
mod shutdown;
pub mod sysctls;
pub mod threshold;

pub(crate) use shutdown::DEFAULT_GROUPS as DEFAULT_SHUTDOWN_GROUPS;
pub use shutdown::ShutdownGroup;

/// The settings of one node's kubelet, and what the rest of the node gives it.
#[derive(Clone, Debug)]
pub struct KubeletConfig {
    /// Its section of the settings.
    pub settings: KubeletSettings,
    /// Whether the machine is a master too, for which more is reserved by default.
    pub is_master: bool,
    /// The part of the default reservation that is in effect; `None` until the Node has been read.
    pub reserved_by_default: Arc<Mutex<Option<Reserved>>>,
    /// The TCP ports on which Kontiki listens by its settings.
    pub own_tcp_ports: Vec<u16>,
    /// The name of the Node object.
    pub node_name: String,
    /// The node's address in the primary family.
    pub node_ip: IpAddr,
    /// The node's address in the other IP family, on a dual-stack node.
    pub secondary_node_ip: Option<IpAddr>,
    /// The public addresses that lead to the node.
    pub external_ips: Vec<IpAddr>,
    /// Labels of the node, in addition to those that every node has.
    pub node_labels: Vec<(String, String)>,
    /// Annotations with which the node is registered.
    pub node_annotations: Vec<(String, String)>,
    /// Taints with which the node is registered.
    pub node_taints: Vec<Taint>,
    /// The Node's `spec.providerID`; empty outside of clouds.
    pub provider_id: String,
    /// Whether a cloud controller manager owns the Node's addresses.
    pub has_external_cloud_provider: bool,
    /// The directory of the pods' volumes and other files.
    pub root_dir: PathBuf,
    /// The directory of the PersistentVolumes that Kontiki's provisioner creates on this node;
    /// `None` for `local-volumes` in `root_dir`.
    pub local_volumes_dir: Option<PathBuf>,
    /// The socket of the container runtime.
    pub cri_socket: PathBuf,
    /// The directory in which the kernel describes processors (`cpu`) and NUMA nodes (`node`).
    pub system_devices_dir: PathBuf,
    /// The addresses of the cluster's DNS service.
    pub cluster_dns: Vec<IpAddr>,
    /// The files with registry credentials for all pods, as `docker login` writes them. They need
    /// not exist.
    pub registry_credentials: Vec<PathBuf>,
    /// The runtime's directory with `NAME/hosts.toml`, which names the mirrors of a registry.
    pub registries_dir: PathBuf,
    /// The client certificates that the kubelet's server refuses.
    pub revocations: kontiki_pki::RevocationList,
    /// Answers other nodes that reach no master.
    pub witness: Option<Arc<kontiki_fencing::Witness>>,
    /// Answers `/diagnostics/{part}`.
    pub diagnostics: Option<Arc<dyn Diagnostics>>,
    /// The programs that provide further credentials for all pods.
    pub credential_providers: Arc<crate::images::credential_providers::CredentialProviders>,
    /// Is asked for an image before its registry.
    pub image_source: Option<Arc<dyn crate::ImageSource>>,
    /// Delays the start of a pod's containers until its NetworkPolicies are enforced; `None` starts
    /// them immediately.
    pub network_admission: Option<Arc<dyn NetworkAdmission>>,
    /// The cluster's domain.
    pub cluster_domain: String,
    /// The IDs for the user namespaces of pods.
    pub user_namespace_id_pool: id_pool::IdPool,
    /// Images that are kept although no pod uses them.
    pub pinned_images: Vec<String>,
    /// A directory whose files each name a further image that is kept.
    pub pinned_images_dir: Option<PathBuf>,
    /// The address of the kubelet's server; with port 0 a free port is used.
    pub listen: SocketAddr,
    /// The TLS configuration of the server. It must request client certificates and verify them
    /// against the cluster's CA.
    pub tls: Arc<rustls::ServerConfig>,
    /// The version that the node reports.
    pub version: String,
    /// The period in which the node's lease is renewed.
    pub lease_renew_interval: Duration,
}

impl KubeletConfig {
    /// The resources that pods do not get now.
    pub(crate) fn reserved(&self) -> Reserved {
        self.settings.reserved() + self.reserved_by_default.lock().unwrap_or_default()
    }

    /// The node's addresses, beginning with that of the primary family.
    pub fn node_ips(&self) -> Vec<IpAddr> {
        std::iter::once(self.node_ip)
            .chain(self.secondary_node_ip)
            .collect()
    }

    /// The directory of the PersistentVolumes that Kontiki's provisioner creates on this node.
    pub(crate) fn local_volumes_dir(&self) -> PathBuf {
        let default = || self.root_dir.join("local-volumes");
        self.local_volumes_dir.clone().unwrap_or_else(default)
    }

    /// The defaults for a node of this name and address.
    pub fn new(
        node_name: impl Into<String>,
        node_ip: IpAddr,
        tls: Arc<rustls::ServerConfig>,
    ) -> KubeletConfig {
        KubeletConfig {
            settings: KubeletSettings::default(),
            is_master: false,
            reserved_by_default: Arc::default(),
            own_tcp_ports: Vec::new(),
            node_name: node_name.into(),
            node_ip,
            secondary_node_ip: None,
            external_ips: Vec::new(),
            node_labels: Vec::new(),
            node_annotations: Vec::new(),
            node_taints: Vec::new(),
            provider_id: String::new(),
            has_external_cloud_provider: false,
            root_dir: PathBuf::from("/var/lib/kontiki/kubelet"),
            local_volumes_dir: None,
            cri_socket: PathBuf::from("/run/kontiki/containerd.sock"),
            system_devices_dir: PathBuf::from("/sys/devices/system"),
            cluster_dns: vec![IpAddr::from([10, 96, 0, 10])],
            registry_credentials: Vec::new(),
            registries_dir: PathBuf::from("/etc/kontiki/registries"),
            revocations: kontiki_pki::RevocationList::default(),
            witness: None,
            diagnostics: None,
            credential_providers: Arc::default(),
            image_source: None,
            network_admission: None,
            cluster_domain: "cluster.local".to_owned(),
            user_namespace_id_pool: id_pool::IdPool::default(),
            pinned_images: Vec::new(),
            pinned_images_dir: None,
            listen: SocketAddr::from(([0, 0, 0, 0], 10250)),
            tls,
            version: format!(
                "{}+kontiki{}",
                kontiki_api::KubernetesVersion::newest(),
                env!("CARGO_PKG_VERSION")
            ),
            lease_renew_interval: Duration::from_secs(10),
        }
    }
}

/// Describes the machine of a kubelet.
#[async_trait::async_trait]
pub trait Diagnostics: std::fmt::Debug + Send + Sync {
    /// A part of the description.
    ///
    /// # Errors
    /// There is no such part.
    async fn part(&self, name: &str) -> Result<kontiki_json::Value, kontiki_api::ApiError>;

    /// The metrics of the node's other processes, which `/metrics` includes: OpenMetrics text, or
    /// nothing.
    async fn metrics(&self) -> String {
        String::new()
    }
}
