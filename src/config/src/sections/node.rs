//! The machine: its identity, its cloud, its container runtime, its log and its traces.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_base::DualStack;
use kontiki_base::logging::LogFormat;

use crate::forms;
use crate::secret::SecretString;
use crate::setting::Audience::Masters;
use crate::value::choice;
use crate::value::kinds::Taint;

/// Where add-ons expect the standard CNI plugins, and install theirs.
pub const STANDARD_CNI_BIN_DIR: &str = "/opt/cni/bin";

crate::settings! {
    /// The identity of the machine in its cluster.
    #[section("node", All)]
    pub struct NodeSettings {
        /// Name of this node
        #[setting(Local, Never, computed("the host name"), form(forms::dns_name), shown_as("NAME"))]
        pub name: String,
        /// Address of this node, or one of each family
        #[setting(OneMachine, Restart,
            computed("the address of the default route, else the first non-loopback address"))]
        pub ip: DualStack<IpAddr>,
        /// Public address that leads to this node, as with the 1:1 NAT of clouds, or one of each
        /// family
        #[setting(OneMachine, Restart)]
        pub external_ip: Option<DualStack<IpAddr>>,
        /// Name of this node's private network, if it is not that of the other nodes. Nodes of
        /// different sites do not use each other's private addresses
        #[setting(Local, Restart, form(forms::dns_name), shown_as("NAME"))]
        pub site: Option<String>,
        /// Address that the API server and the kubelet listen on
        #[setting(Machine, Restart, computed("0.0.0.0, with IPv6 ::"), set_by_image)]
        pub bind_address: IpAddr,
        /// Labels that this node registers with
        #[setting(Local, Restart)]
        pub labels: BTreeMap<String, String>,
        /// Taints that this node registers with. The flag takes KEY=VALUE:EFFECT
        #[setting(Local, FirstStart)]
        pub taints: Vec<Taint>,
    }
}

crate::settings! {
    /// The quick replacement of the pods of a failed node.
    #[section("fencing", Workers)]
    pub struct FencingSettings {
        /// Whether a node that is cut off resets itself, so that its pods can be replaced within a
        /// minute
        #[setting(Machine, Restart)]
        pub enabled: bool = "false",
        /// Time after which a node that is cut off resets itself, from 20s to 10m. Its pods are
        /// deleted 12 seconds later
        #[setting(Machine, Restart)]
        pub timeout: Duration = "25s",
    }
}

crate::settings! {
    /// The name of the cluster, and how machines enter it.
    #[section("cluster", Masters)]
    pub struct JoinSettings {
        /// Name of the cluster in kubeconfigs
        #[setting(Cluster, Restart, computed("kontiki- and a hash of the CA"),
            form(forms::object_name), shown_as("NAME"))]
        pub name: Option<String>,
    }
    sections {
        pub init: InitSettings,
    }
}

crate::settings! {
    /// The first secrets of a new cluster.
    #[section("cluster.init", Masters)]
    pub struct InitSettings {
        /// Token with which masters can join during the cluster's first hour. It ends a minute
        /// after there are three, or when there are five
        #[setting(Local, FirstStart, form(forms::token), shown_as("TOKEN"))]
        pub master_token: Option<SecretString>,
        /// Token with which workers can join during the cluster's first two hours
        #[setting(Local, FirstStart, form(forms::token), shown_as("TOKEN"))]
        pub worker_token: Option<SecretString>,
    }
}

choice! {
    /// A cloud whose metadata service is known.
    pub enum Cloud as "NAME" {
        Aws = "aws",
        Google = "google",
        Hetzner = "hetzner",
        Openstack = "openstack",
    }
}

impl Cloud {
    /// Whether its instances can prove who they are.
    pub fn has_identities(self) -> bool {
        matches!(self, Cloud::Aws | Cloud::Google)
    }
}

choice! {
    /// What initialises a Node.
    pub enum CloudProvider as "NAME" {
        /// A cloud controller manager.
        External = "external",
    }
}

crate::settings! {
    /// The cloud of the machines.
    #[section("cloud", All)]
    pub struct CloudSettings {
        /// Cloud of this machine, which gives its Node a provider ID, a zone and an instance type
        #[setting(Local, Restart)]
        pub name: Option<Cloud>,
        /// IAM role on AWS, or service account on Google Cloud, whose instances join as workers
        /// without a token and lose their Nodes when they are deleted
        #[setting(Cluster, Restart, used_by(Masters), shown_as("ARN|EMAIL"))]
        pub worker_identity: Option<String>,
        /// URL that receives a master's requests to the APIs of its cloud, for an emulator
        #[setting(Local, Restart, used_by(Masters), form(forms::url), shown_as("URL"))]
        pub api_url: Option<String>,
        /// With external, a cloud controller manager initialises this Node and sets its addresses
        #[setting(Local, Restart)]
        pub provider: Option<CloudProvider>,
        /// ID of this machine in its cloud, for the Node's spec.providerID
        #[setting(Local, Restart, computed("from the metadata of cloud.name"), shown_as("ID"))]
        pub provider_id: Option<String>,
    }
}

crate::settings! {
    /// The container runtime.
    #[section("runtime", Workers)]
    pub struct RuntimeSettings {
        /// Socket of an existing containerd, instead of one that Kontiki runs
        #[setting(Local, Reboot, set_by_image, shown_as("SOCKET"))]
        pub endpoint: Option<PathBuf>,
        /// Use the host's containerd, runc, CNI plugins and nft, instead of those of the release
        #[setting(Local, Restart, set_by_image)]
        pub host_programs: bool = "false",
        /// Path of the containerd binary
        #[setting(Local, Restart, set_by_image, computed("that of the release, else found in PATH"))]
        pub containerd: Option<PathBuf>,
        /// Directory of CNI plugins
        #[setting(Local, Restart, set_by_image, shown_as("DIR"),
            computed("/opt/cni/bin, with copies of the standard ones"))]
        pub cni_bin_dir: PathBuf = "/opt/cni/bin",
        /// Further runtimes, by the name of their RuntimeClass: the path of a binary with the
        /// command line of runc, or of a containerd shim. Common ones are found without this
        #[setting(Local, Restart, range(0, 16), shown_as("NAME=PATH,..."))]
        pub handlers: BTreeMap<String, PathBuf>,
        /// Runtime of pods without a RuntimeClass
        #[setting(Local, Restart, shown_as("NAME"), computed("crun if it can run, else runc"))]
        pub default_handler: Option<String>,
    }
}

/// openraft logs its whole startup at level info, and an error for each message that meets a
/// regular stop. The store reports an irregular one itself. tungstenite would log the data of
/// `kubectl exec` at level trace.
const QUIET_TARGETS: &str = "openraft=error,openraft::raft::raft_inner=off,tungstenite=error";

crate::settings! {
    /// The log of the `kontiki` process.
    #[section("log", All)]
    pub struct LogSettings {
        /// Log level: error, warn, info, debug, trace, or per target as in info,kontiki_raft=debug
        #[setting(Machine, Live, form(forms::log_level), shown_as("LEVEL"))]
        pub level: String = "info",
        /// Log format
        #[setting(Machine, Restart, set_by_image)]
        pub format: LogFormat = "text",
    }
}

crate::settings! {
    /// The export of traces to an OpenTelemetry collector.
    #[section("tracing", All)]
    pub struct TracingSettings {
        /// Collector that gets the spans of requests, reconciliations, pods and rollouts, by OTLP
        /// over gRPC without TLS
        #[setting(Machine, Restart, form(forms::endpoint), shown_as("HOST:PORT"))]
        pub endpoint: Option<String>,
        /// Share of the traces that are exported. A client's `traceparent` decides for its request
        #[setting(Machine, Restart, range(0, 1_000_000))]
        pub sampling_rate_per_million: u32 = "1000000",
    }
}

impl LogSettings {
    /// The filter for `kontiki_base::logging`. openraft is quiet unless the level names it.
    pub fn filter(&self) -> String {
        match self.level.contains("openraft") {
            true => self.level.clone(),
            false => format!("{},{QUIET_TARGETS}", self.level),
        }
    }
}
