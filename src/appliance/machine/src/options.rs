//! [`Options`]: all options of the `kontiki` process on a node, whether from flags,
//! `/etc/kontiki/config.yaml` or the machine config. The doc comments of the fields are the help
//! texts. No I/O.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_base::DualStack;
use kontiki_cost::Lazy;
use kontiki_json::{Map, Value};
use serde::{Deserialize, Serialize};

use crate::decode::{self, PartlyDecoded};
use crate::field_error::FieldErrors;
use crate::secret::SecretString;

// Deserializes a list option from a YAML sequence, or from one string with delimiters.
mod list;

/// The default ranges of Services in IPv4 and IPv6.
pub const DEFAULT_SERVICE_RANGES: [&str; 2] = ["10.96.0.0/12", "fd00:10:96::/112"];
/// The default ranges of pods in IPv4 and IPv6.
pub const DEFAULT_POD_RANGES: [&str; 2] = ["10.244.0.0/16", "fd00:10:244::/56"];

/// A cloud whose metadata service is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "they are names")]
pub enum Cloud {
    Aws,
    Google,
    Hetzner,
    Openstack,
}

impl Cloud {
    /// Whether its instances can prove who they are.
    pub fn has_identities(self) -> bool {
        matches!(self, Cloud::Aws | Cloud::Google)
    }
}

/// Declares [`Options`], whose fields are all optional: those that are not set are not serialized,
/// and [`Options::with_fallback`] fills them.
macro_rules! options {
    (
        $(#[$meta:meta])*
        pub struct Options { $($(#[$field_meta:meta])* pub $name:ident: Option<$value:ty>,)* }
    ) => {
        $(#[$meta])*
        pub struct Options {
            $($(#[$field_meta])*
            #[serde(skip_serializing_if = "Option::is_none")]
            pub $name: Option<$value>,)*
        }

        impl Options {
            /// Merges two sets of options: `fallback` gives the values that are not set.
            pub fn with_fallback(self, fallback: Options) -> Options {
                Options { $($name: self.$name.or(fallback.$name),)* }
            }
        }
    };
}

options! {
/// All options. Flags override the file, and the file overrides the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Options {
    /// Directory of the state [default: /var/lib/kontiki]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Directory of keys, certificates and kubeconfigs [default: /etc/kontiki]
    #[arg(long, value_name = "DIR")]
    pub config_dir: Option<PathBuf>,
    /// Directory of sockets and PID files [default: /run/kontiki]
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// Directory of pod logs [default: /var/log/pods]
    #[arg(long, value_name = "DIR")]
    pub pod_logs_dir: Option<PathBuf>,
    /// Directory with the manifests of static pods [default: static-pods in the configuration
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    /// Address that the API server listens on [default: 0.0.0.0, with IPv6 ::]
    #[arg(long, value_name = "IP")]
    pub bind_address: Option<IpAddr>,
    /// Port of the API server [default: 6443]
    #[arg(long, value_name = "PORT")]
    pub secure_port: Option<u16>,
    /// Address that the API server advertises [default: the node's address]
    #[arg(long, value_name = "IP")]
    pub advertise_address: Option<IpAddr>,
    /// Port for connections from other masters; 0 for a cluster that always has one master
    /// [default: 2380]
    #[arg(long, value_name = "PORT")]
    pub peer_port: Option<u16>,
    /// Address for connections from other masters [default: the advertise address]
    #[arg(long, value_name = "IP")]
    pub peer_address: Option<IpAddr>,
    /// New addresses of other masters, for the first start after all masters have moved
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub peers: Option<Vec<String>>,
    /// Time between the leader's heartbeats [default: 70ms]
    #[arg(long, value_name = "DURATION")]
    pub heartbeat_interval: Option<String>,
    /// Longest time that a slow or busy master waits for its leader, up to 30s [default: 5s]
    #[arg(long, value_name = "DURATION")]
    pub election_timeout_max: Option<String>,
    /// Size of the store above which new objects are refused [default:
    /// 4Gi]
    #[arg(long, value_name = "SIZE")]
    pub store_quota: Option<String>,
    /// Address of the API server that moves to a healthy master, on the masters' link; 0.0.0.0 to
    /// remove it [default: none]
    #[arg(long, value_name = "IP")]
    pub api_virtual_ip: Option<IpAddr>,
    /// Further names and addresses in the API server's certificate
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "NAME|IP", value_delimiter = ',')]
    pub tls_san: Option<Vec<String>>,
    /// File with the OpenID Connect issuers whose users can log in, and the rules for anonymous
    /// requests
    #[arg(long, value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,
    /// Issuer URL in tokens of service accounts; further URLs are
    /// accepted too [default: https://kubernetes.default.svc.DOMAIN, which is always accepted]
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub service_account_issuer: Option<Vec<String>>,
    /// URL at which services outside of the cluster get the public keys of these tokens [default:
    /// /openid/v1/jwks of the master]
    #[arg(long, value_name = "URL")]
    pub service_account_jwks_uri: Option<String>,
    /// Range of Service addresses, or one of each family; the first is the primary family [default:
    /// 10.96.0.0/12, and fd00:10:96::/112 for IPv6]
    #[arg(long, value_name = "CIDR[,CIDR]")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub service_cluster_ip_range: Option<DualStack<IpNet>>,
    /// Range of pod addresses, or one of each family [default: 10.244.0.0/16, and fd00:10:244::/56
    /// for IPv6]
    #[arg(long, value_name = "CIDR[,CIDR]")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub cluster_cidr: Option<DualStack<IpNet>>,
    /// Port range of NodePort Services [default: 30000-32767]
    #[arg(long, value_name = "FIRST-LAST")]
    pub service_node_port_range: Option<String>,
    /// AdmissionConfiguration with the defaults and exemptions of Pod Security [default: none]
    #[arg(long, value_name = "FILE")]
    pub admission_control_config_file: Option<PathBuf>,
    /// How masters connect to kubelets: auto (directly, with the tunnel that the node opens as
    /// fallback) or tunnel [default: auto]
    #[arg(long, value_name = "WAY")]
    pub node_access: Option<String>,
    /// The dashboard at /dashboard/ of the API server: on or off [default: on]
    #[arg(long, value_name = "MODE")]
    pub dashboard: Option<String>,
    /// Address of the cluster's DNS service [default: the tenth address of the Service range]
    #[arg(long, value_name = "IP")]
    pub cluster_dns: Option<IpAddr>,
    /// DNS domain of the cluster [default: cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    pub cluster_domain: Option<String>,
    /// Controllers to run: '*' for all, NAME for one, -NAME for all but one, '' for none and no
    /// scheduler [default: *]
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub controllers: Option<Vec<String>>,
    /// KubeSchedulerConfiguration with the profiles of the scheduler
    /// [default: none]
    #[arg(long, value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,
    /// Validity of certificates that the cluster signs for nodes and users [default: 8760h]
    #[arg(long, value_name = "DURATION")]
    pub cluster_signing_duration: Option<String>,
    /// Stricter defaults: cis writes an audit log, limits anonymous
    /// requests, and enforces the Pod Security level baseline [default: none]
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// File with the audit policy: which requests to the API are logged [default: none]
    #[arg(long, value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// Audit log [default: /var/log/kontiki/audit.log]
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which a new audit log begins [default: 100]
    #[arg(long, value_name = "MB")]
    pub audit_log_maxsize: Option<u32>,
    /// Age in days at which old audit logs are removed; 0 to keep them [default: 30]
    #[arg(long, value_name = "DAYS")]
    pub audit_log_maxage: Option<u32>,
    /// Number of old audit logs to keep; 0 for all [default: 10]
    #[arg(long, value_name = "N")]
    pub audit_log_maxbackup: Option<usize>,
    /// Token with which masters can join during the cluster's first day
    #[arg(long, value_name = "TOKEN")]
    pub initial_server_token: Option<SecretString>,
    /// Token with which workers can join during the cluster's first day
    #[arg(long, value_name = "TOKEN")]
    pub initial_worker_token: Option<SecretString>,
    /// Name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address of this node, or one of each family [default: the address of the default route, else
    /// the first non-loopback address]
    #[arg(long, value_name = "IP[,IP]")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub node_ip: Option<DualStack<IpAddr>>,
    /// Labels that this node registers with, as KEY=VALUE
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LABELS", value_delimiter = ',')]
    pub node_labels: Option<Vec<String>>,
    /// Taints that this node registers with, as KEY=VALUE:EFFECT
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "TAINTS", value_delimiter = ',')]
    pub register_with_taints: Option<Vec<String>>,
    /// Cloud of this machine (aws, google, hetzner, openstack), which gives its Node a provider ID,
    /// a zone and an instance type [default: none]
    #[arg(long, value_name = "NAME", hide_possible_values = true)]
    pub cloud: Option<Cloud>,
    /// IAM role on AWS, or service account on Google Cloud, whose instances join as workers without
    /// a token and lose their Nodes when they are deleted [default: none]
    #[arg(long, value_name = "ARN|EMAIL")]
    pub cloud_worker_identity: Option<String>,
    /// URL that receives a master's requests to the APIs of its cloud, for an emulator [default:
    /// none]
    #[arg(long, value_name = "URL")]
    pub cloud_api_url: Option<String>,
    /// With external, a cloud controller manager initialises this Node and sets its addresses
    /// [default: none]
    #[arg(long, value_name = "NAME")]
    pub cloud_provider: Option<String>,
    /// ID of this machine in its cloud, for the Node's spec.providerID [default: from --cloud]
    #[arg(long, value_name = "ID")]
    pub provider_id: Option<String>,
    /// CredentialProviderConfig with the programs that provide credentials for registries
    /// [default: none]
    #[arg(long, value_name = "FILE")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of these programs
    #[arg(long, value_name = "DIR")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Port of the kubelet [default: 10250]
    #[arg(long, value_name = "PORT")]
    pub kubelet_port: Option<u16>,
    /// Maximum number of pods on this node [default: 110]
    #[arg(long, value_name = "N")]
    pub max_pods: Option<u32>,
    /// Maximum number of processes and threads of a pod [default: a quarter of the node's limit]
    #[arg(long, value_name = "N")]
    pub pod_max_pids: Option<u64>,
    /// Swap space of containers: NoSwap, or LimitedSwap for a share by their memory request in
    /// Burstable pods [default: NoSwap]
    #[arg(long, value_name = "BEHAVIOR")]
    pub swap_behavior: Option<String>,
    /// Whether the node refuses to start on a machine with swap space [default: false]
    #[arg(long, value_name = "BOOL")]
    pub fail_swap_on: Option<bool>,
    /// Whether the kernel kills one process of a container that lacks memory, instead of all
    /// [default: false]
    #[arg(long, value_name = "BOOL")]
    pub single_process_oom_kill: Option<bool>,
    /// User and group IDs of a pod with a user namespace, a multiple of 65536 [default: 65536]
    #[arg(long, value_name = "N")]
    pub user_namespace_ids_per_pod: Option<u32>,
    /// Sysctls that pods may set beside the safe ones, as in net.core.somaxconn,kernel.msg*
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Option<Vec<String>>,
    /// Resources reserved for Kubernetes' own processes, as in
    /// cpu=100m,memory=500Mi,ephemeral-storage=1Gi,pid=1000
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub kube_reserved: Option<Vec<String>>,
    /// Resources reserved for the other processes of the system, in the same form
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub system_reserved: Option<Vec<String>>,
    /// Hard eviction thresholds, below which pods are evicted immediately [default:
    /// memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,imagefs.available<15%,imagefs.inodesFree<5%]
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub eviction_hard: Option<Vec<String>>,
    /// Soft eviction thresholds, below which pods are evicted after a grace period, as in
    /// memory.available<1Gi
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub eviction_soft: Option<Vec<String>>,
    /// Grace periods of the soft thresholds, as in memory.available=1m30s
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub eviction_soft_grace_period: Option<Vec<String>>,
    /// Minimum amount that an eviction reclaims beyond the threshold, as in nodefs.available=500Mi
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub eviction_minimum_reclaim: Option<Vec<String>>,
    /// Time before the node reports that a shortage has ended [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub eviction_pressure_transition_period: Option<String>,
    /// Maximum grace period in seconds of a pod that is evicted for a soft threshold [default: 0]
    #[arg(long, value_name = "SECONDS")]
    pub eviction_max_pod_grace_period: Option<u32>,
    /// Percentage of the disk in use above which unused images are removed; 100 to keep them
    /// [default: 85]
    #[arg(long, value_name = "PERCENT")]
    pub image_gc_high_threshold: Option<u8>,
    /// Percentage of the disk in use down to which unused images are removed [default: 80]
    #[arg(long, value_name = "PERCENT")]
    pub image_gc_low_threshold: Option<u8>,
    /// Minimum age of an unused image before it is removed [default: 2m]
    #[arg(long, value_name = "DURATION")]
    pub minimum_image_ttl_duration: Option<String>,
    /// CPUs of containers: none, or static for exclusive CPUs in Guaranteed pods that request whole
    /// CPUs [default: none]
    #[arg(long, value_name = "POLICY")]
    pub cpu_manager_policy: Option<String>,
    /// Alignment of CPUs, memory and devices on NUMA nodes: none, best-effort, restricted or
    /// single-numa-node [default: none]
    #[arg(long, value_name = "POLICY")]
    pub topology_manager_policy: Option<String>,
    /// Unit whose resources are aligned on NUMA nodes: container or pod [default: container]
    #[arg(long, value_name = "SCOPE")]
    pub topology_manager_scope: Option<String>,
    /// Memory of containers: None, or Static to bind the memory of Guaranteed pods to NUMA nodes
    /// [default: None]
    #[arg(long, value_name = "POLICY")]
    pub memory_manager_policy: Option<String>,
    /// Memory of each NUMA node that the Static policy keeps for the system, as in
    /// 0:memory=1Gi;1:memory=100Mi
    #[serde(deserialize_with = "list::semicolons")]
    #[arg(long, value_name = "LIST", value_delimiter = ';')]
    pub reserved_memory: Option<Vec<String>>,
    /// Number of images that are pulled at the same time; 1 to pull one after the other [default:
    /// 5]
    #[arg(long, value_name = "N")]
    pub max_parallel_image_pulls: Option<u32>,
    /// Time that pods have to terminate before the machine stops; 0 to let them restart with the
    /// machine [default: 0]
    #[arg(long, value_name = "DURATION")]
    pub shutdown_grace_period: Option<String>,
    /// Final part of the shutdown grace period that is reserved for critical pods [default: 0]
    #[arg(long, value_name = "DURATION")]
    pub shutdown_grace_period_critical_pods: Option<String>,
    /// Shutdown grace periods by pod priority, instead of the two previous options, as in
    /// 0=60s,100000=20s
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub shutdown_grace_period_by_pod_priority: Option<Vec<String>>,
    /// Socket of an existing containerd, instead of one that Kontiki runs
    #[arg(long, value_name = "SOCKET")]
    pub container_runtime_endpoint: Option<PathBuf>,
    /// Path of the containerd binary [default: found in PATH]
    #[arg(long, value_name = "FILE")]
    pub containerd: Option<PathBuf>,
    /// Directory of CNI plugins [default: /opt/cni/bin, with copies of /usr/lib/cni]
    #[arg(long, value_name = "DIR")]
    pub cni_bin_dir: Option<PathBuf>,
    /// Pod network: kontiki, or none for a CNI plugin that you install [default: kontiki]
    #[arg(long, value_name = "NAME")]
    pub cni: Option<String>,
    /// Pod network between nodes: vxlan, wireguard (encrypted), host-gw (direct routes, on one link
    /// only) or vxlan-cross-subnet (direct routes where nodes share a link) [default: vxlan]
    #[arg(long, value_name = "MODE")]
    pub pod_network_mode: Option<String>,
    /// MTU of pods [default: the largest that fits the link between the nodes]
    #[arg(long, value_name = "BYTES")]
    pub pod_network_mtu: Option<u32>,
    /// Bridge of the pod network [default: kontiki0]
    #[arg(long, value_name = "LINK")]
    pub pod_bridge: Option<String>,
    /// Access of pods to the cloud's metadata service, which exposes secrets of the machine: deny
    /// or allow [default: deny]
    #[arg(long, value_name = "ACCESS")]
    pub pod_metadata_access: Option<String>,
    /// NetworkPolicies: enforce, log (enforce, and let the kernel log what is dropped), or off for
    /// an add-on that enforces them [default: enforce]
    #[arg(long, value_name = "MODE")]
    pub network_policies: Option<String>,
    /// Ingresses and the Gateway API: on, log (on, with a line for each request), or off for a
    /// controller that you install [default: on]
    #[arg(long, value_name = "MODE")]
    pub gateway: Option<String>,
    /// Port of Ingresses for HTTP [default: 80]
    #[arg(long, value_name = "PORT")]
    pub ingress_http_port: Option<u16>,
    /// Port of Ingresses for HTTPS [default: 443]
    #[arg(long, value_name = "PORT")]
    pub ingress_https_port: Option<u16>,
    /// Address ranges of load balancers in front of the gateway, whose X-Forwarded-For names the
    /// client [default: none]
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "CIDRS", value_delimiter = ',')]
    pub gateway_trusted_proxies: Option<Vec<String>>,
    /// Whether the trusted proxies name the client with the PROXY protocol instead [default: false]
    #[arg(long, value_name = "BOOL")]
    pub gateway_proxy_protocol: Option<bool>,
    /// Service proxy: ipvs, nftables, auto for ipvs where the kernel supports it, or none to leave
    /// Services to kube-proxy or Cilium [default: auto]
    #[arg(long, value_name = "MODE")]
    pub proxy_mode: Option<String>,
    /// Address of the service proxy's /healthz and /livez [default: 0.0.0.0:10256, with IPv6
    /// [::]:10256]
    #[arg(long, value_name = "IP:PORT")]
    pub proxy_healthz_bind_address: Option<SocketAddr>,
    /// Address of the service proxy's /metrics [default: 127.0.0.1:10249]
    #[arg(long, value_name = "IP:PORT")]
    pub proxy_metrics_bind_address: Option<SocketAddr>,
    /// Address range for Services of type LoadBalancer, or one of each family, on the nodes' link
    /// [default: none, they get the nodes' addresses]
    #[arg(long, value_name = "CIDR[,CIDR]")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub load_balancer_pool: Option<DualStack<IpNet>>,
    /// Routers that this node announces the addresses of the pool to with BGP, as ADDRESS=AS-NUMBER
    /// [default: none]
    #[serde(deserialize_with = "list::commas")]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub bgp_peers: Option<Vec<String>>,
    /// AS number of this node for BGP
    #[arg(long, value_name = "NUMBER")]
    pub bgp_asn: Option<u32>,
    /// Parent cgroup of pods [default: /]
    #[arg(long, value_name = "CGROUP")]
    pub cgroup_root: Option<String>,
    /// resolv.conf with the name servers for names outside of the cluster [default:
    /// /etc/resolv.conf, or that of systemd-resolved]
    #[arg(long, value_name = "FILE")]
    pub resolv_conf: Option<PathBuf>,
    /// Interval between snapshots of the state, as in 12h; 0 to disable them [default: 12h]
    #[arg(long, value_name = "DURATION")]
    pub snapshot_interval: Option<String>,
    /// Number of snapshots to keep [default: 5]
    #[arg(long, value_name = "N")]
    pub snapshot_retention: Option<usize>,
    /// Destination of snapshots: a directory, or s3://BUCKET/PREFIX [default: snapshots in the data
    /// directory]
    #[arg(long, value_name = "DIR|URL")]
    pub snapshot_destination: Option<String>,
    /// URL of the S3-compatible service, as in https://HOST:9000 [default: Amazon S3]
    #[arg(long, value_name = "URL")]
    pub snapshot_s3_endpoint: Option<String>,
    /// Region of the S3-compatible service [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    pub snapshot_s3_region: Option<String>,
    /// File with the credentials of the bucket, in the format of ~/.aws/credentials [default: those
    /// of the environment]
    #[arg(long, value_name = "FILE")]
    pub snapshot_s3_credentials_file: Option<PathBuf>,
    /// Log level: error, warn, info, debug, trace, or per target as in info,kontiki_raft=debug
    /// [default: info,openraft=error]
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
}
}

/// An option, as `--help` describes it.
#[derive(Clone, Debug)]
pub struct OptionHelp {
    /// Its name in `config.yaml`, as in `maxPods`.
    pub key: String,
    /// Its flag, as in `--max-pods`.
    pub flag: String,
    /// The description, which ends with the default.
    pub text: String,
    /// Whether the value can be a path.
    pub is_path: bool,
}

impl OptionHelp {
    /// All options.
    pub fn all() -> &'static [OptionHelp] {
        static ALL: Lazy<Vec<OptionHelp>> = Lazy::new(|| {
            let command = <Options as clap::Args>::augment_args(clap::Command::new("kontiki"));
            command.get_arguments().map(OptionHelp::of).collect()
        });
        &ALL
    }

    fn of(argument: &clap::Arg) -> OptionHelp {
        let mut words = argument.get_id().as_str().split('_');
        let first = words.next().unwrap_or_default().to_owned();
        let names = argument.get_value_names().unwrap_or_default().iter();
        OptionHelp {
            key: words.fold(first, |key, word| {
                key + &word[..1].to_uppercase() + &word[1..]
            }),
            flag: format!("--{}", argument.get_long().unwrap_or_default()),
            text: argument
                .get_help()
                .map(ToString::to_string)
                .unwrap_or_default(),
            is_path: names
                .flat_map(|name| name.split('|'))
                .any(|form| matches!(form, "DIR" | "FILE" | "SOCKET")),
        }
    }

    /// The option with this name in `config.yaml`.
    pub fn find(key: &str) -> Option<&'static OptionHelp> {
        OptionHelp::all().iter().find(|option| option.key == key)
    }
}

impl Options {
    /// Parses `config.yaml`. An empty file sets no options.
    ///
    /// # Errors
    /// All errors of the file.
    pub fn parse(text: &str) -> Result<Options, FieldErrors> {
        let value = match decode::parse_yaml(text)? {
            Value::Null => Value::Object(Map::new()),
            value => value,
        };
        let PartlyDecoded { value, errors } = decode::deserialize_collecting_errors(value);
        FieldErrors::ok_if_empty(errors, value.unwrap_or_default())
    }
}
