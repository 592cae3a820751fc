//! The fields of the machine config that are not settings of the `kontiki` process. Their doc
//! comments are the text of the reference, and `x-effect` holds for all fields below it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_api::meta::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::file_mode;
use crate::registry::RegistryConfig;
use crate::secret::SecretString;
use crate::sections::{Cloud, CloudSettings};
use crate::setting::{Audience, Effect, Setting};
use crate::settings::Settings;

/// The time server of machines whose config names none.
pub const TIME_SERVER_DEFAULT: &str = "time.cloudflare.com";

/// The configuration of a machine: its role, its cluster, and its operating system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MachineConfig {
    /// The role: `master` keeps the cluster's state and serves its API, `worker` runs pods,
    /// `master-worker` does both.
    #[schemars(extend("x-effect" = Effect::Never))]
    pub role: MachineRole,
    /// The cluster that the machine belongs to.
    #[schemars(extend("x-effect" = Effect::Restart))]
    pub cluster: ClusterConfig,
    /// Links, addresses, routes, name servers.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub network: NetworkConfig,
    /// Disks of the machine.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Never))]
    pub disks: DisksConfig,
    /// Registries of container images, by the name before the first `/` of an image reference
    /// (`docker.io` for references without one).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Restart))]
    pub registries: BTreeMap<String, RegistryConfig>,
    /// Time synchronisation.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub time: TimeConfig,
    /// The kernel.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub kernel: KernelConfig,
    /// Files that are written at each boot, before the node starts.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub files: Vec<FileConfig>,
    /// Manifests that the cluster applies and keeps applied, by name. On a master, each becomes an
    /// [Addon](../operate/addons.md) of that name.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Restart))]
    #[schemars(extend("x-hidden" = true))]
    pub addons: BTreeMap<String, String>,
    /// The machine API, which serves status, logs and this config, and upgrades or reboots the
    /// machine: `kontiki machine status --nodes ADDRESS`. Without this field the API is off.
    /// `kontiki machine init` writes it.
    #[serde(rename = "machineAPI", default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub machine_api: Option<ApiConfig>,
    /// The settings of the `kontiki` process, which the document has beside these fields.
    #[serde(skip)]
    pub settings: Settings,
}

impl MachineConfig {
    /// Whether the machine joins with the identity of its cloud instance, in place of a token.
    pub fn joins_as_instance(&self) -> bool {
        let cloud = self.settings.get_or_default(CloudSettings::name);
        let has_identity = cloud.is_some_and(Cloud::has_identities);
        has_identity && self.role == MachineRole::Worker && self.cluster.token.is_none()
    }

    /// A config with this role, without a cluster, and with defaults for everything else.
    pub fn new(role: MachineRole) -> MachineConfig {
        MachineConfig {
            role,
            cluster: ClusterConfig::default(),
            network: NetworkConfig::default(),
            disks: DisksConfig::default(),
            registries: BTreeMap::new(),
            time: TimeConfig::default(),
            kernel: KernelConfig::default(),
            files: Vec::new(),
            addons: BTreeMap::new(),
            machine_api: None,
            settings: Settings::default(),
        }
    }
}

/// The role of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MachineRole {
    /// Keeps the cluster's state and serves its API.
    Master,
    /// Runs pods.
    Worker,
    /// Both.
    MasterWorker,
}

impl Setting {
    /// Whether a node with this role reads it. What the leader reads does not count.
    pub fn is_used_by(&self, role: MachineRole) -> bool {
        match self.audience {
            Audience::All => true,
            Audience::Masters => role.is_master(),
            Audience::Workers => role.runs_pods(),
            Audience::Leader => false,
        }
    }
}

impl MachineRole {
    /// Whether the machine is a master.
    pub fn is_master(self) -> bool {
        self != MachineRole::Worker
    }

    /// Whether the machine runs pods.
    pub fn runs_pods(self) -> bool {
        self != MachineRole::Master
    }

    /// The role in words, for messages.
    pub fn description(self) -> &'static str {
        match self {
            MachineRole::Master => "master",
            MachineRole::Worker => "worker",
            MachineRole::MasterWorker => "master and worker",
        }
    }
}

/// The cluster that a machine belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterConfig {
    /// The addresses of the masters as `HOST:6443`, or of a load balancer or DNS name in front of
    /// them. The masters' certificates are valid for these names.
    #[serde(default, skip_serializing_if = "is_default")]
    pub endpoints: Vec<String>,
    /// The token with which the machine joins, from `kontiki token create` (for a master with
    /// `--role server`). It is only needed until the machine has joined. A worker without one joins
    /// with the identity of its instance in `cloud.name`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::FirstStart))]
    pub token: Option<SecretString>,
    /// The pin of the cluster's certificate authority: `sha256:` and 64 hex digits, as in kubeadm's
    /// `--discovery-token-ca-cert-hash`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Never))]
    pub ca_pin: Option<String>,
    /// Bootstraps a new cluster on this machine, unless `endpoints` and `caPin` name an existing
    /// one. `{}` is enough. In a cluster of several machines no config has this field:
    /// `kontiki machine bootstrap` bootstraps it on one of them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::FirstStart))]
    pub init: Option<InitConfig>,
}

/// The initial secrets of a new cluster. Missing secrets are generated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct InitConfig {
    /// The cluster's certificate authority.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca: Option<KeyPair>,
    /// A token with which further masters can join during the first hour of the cluster. It ends a
    /// minute after there are three, or when there are five.
    #[serde(default, skip_serializing_if = "is_default")]
    pub master_token: Option<SecretString>,
    /// A token with which workers can join during the first two hours of the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub worker_token: Option<SecretString>,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KeyPair {
    /// The certificate, as PEM.
    pub certificate: String,
    /// The certificate's private key, as PEM (PKCS #8).
    pub key: SecretString,
}

/// The machine API on port 10240. Only clients with a certificate of the group
/// `kubeadm:cluster-admins` or `system:masters` have access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApiConfig {
    /// The certificate authority of client certificates, as PEM. It is the cluster's authority.
    pub ca: String,
    /// The machine's server certificate, as PEM, issued by the cluster's authority for the name
    /// `machine.kontiki`.
    pub certificate: String,
    /// The certificate's private key, as PEM (PKCS #8).
    pub key: SecretString,
}

/// The network of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NetworkConfig {
    /// The links to configure. By default all Ethernet links use DHCP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub links: Vec<LinkConfig>,
    /// Name servers. By default they come from DHCP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nameservers: Vec<IpAddr>,
    /// Search domains.
    #[serde(default, skip_serializing_if = "is_default")]
    pub search_domains: Vec<String>,
    /// The HTTP proxy for images, backups and all other servers outside of the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub proxy: Option<ProxyConfig>,
}

/// An HTTP proxy. Pods, and connections within the cluster, do not use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ProxyConfig {
    /// The proxy, as in `http://proxy.example.com:3128`.
    pub url: String,
    /// The user name, if the proxy requires authentication.
    #[serde(default, skip_serializing_if = "is_default")]
    pub username: Option<String>,
    /// The password.
    #[serde(default, skip_serializing_if = "is_default")]
    pub password: Option<SecretString>,
    /// Names, domains and address ranges that are reached directly, as in `.example.com` or
    /// `10.0.0.0/8`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_proxy: Vec<String>,
}

/// A network link: a card, selected by its name or its MAC address, or a new bond or VLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LinkConfig {
    /// The name, as in `eth0`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
    /// The MAC address, as in `52:54:00:12:34:56`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mac: Option<String>,
    /// Whether the link uses DHCP. By default it does unless `addresses` is set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dhcp: Option<bool>,
    /// Addresses with their prefix lengths, as in `192.0.2.10/24`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<String>")]
    pub addresses: Vec<IpNet>,
    /// Routes through this link.
    #[serde(default, skip_serializing_if = "is_default")]
    pub routes: Vec<RouteConfig>,
    /// The MTU in bytes. It takes precedence over the MTU from DHCP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtu: Option<u32>,
    /// Creates the link as a bond.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bond: Option<BondConfig>,
    /// Creates the link as a VLAN.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vlan: Option<VlanConfig>,
}

/// Several cards that act as one link. It has the MAC address of the first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BondConfig {
    /// The cards, by name or MAC address. The machine starts if one of them is present.
    pub members: Vec<String>,
    /// `active-backup`, or `802.3ad` for switches with LACP.
    pub mode: BondMode,
}

/// How a bond uses its cards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BondMode {
    /// One at a time.
    #[serde(rename = "active-backup")]
    ActiveBackup,
    /// All, with LACP.
    #[serde(rename = "802.3ad")]
    Lacp,
}

/// A VLAN of IEEE 802.1Q.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VlanConfig {
    /// The link that carries it: the name or MAC address of a card, or a bond earlier in the list.
    pub link: String,
    /// The ID, from 1 to 4094.
    pub id: u16,
}

impl LinkConfig {
    /// Whether the link uses DHCP.
    pub fn uses_dhcp(&self) -> bool {
        self.dhcp.unwrap_or(self.addresses.is_empty())
    }
}

/// A route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RouteConfig {
    /// The destination, as in `198.51.100.0/24`. By default the default route.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Option<String>")]
    pub to: Option<IpNet>,
    /// The gateway.
    pub via: IpAddr,
    /// The metric. Of several routes to the same destination the one with the lowest metric is
    /// used.
    #[serde(default, skip_serializing_if = "is_default")]
    pub metric: Option<u32>,
}

/// Disks of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DisksConfig {
    /// A separate disk for the machine's state, as in `/dev/vdb` or `/dev/disk/by-id/…`. An empty
    /// disk is formatted; a disk with foreign contents is refused. By default the state is on the
    /// last partition of the boot disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub state: Option<PathBuf>,
    /// `tpm` encrypts the state and the further disks, with a key that the machine's TPM seals.
    /// Only empty disks are encrypted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub encryption: Option<DiskEncryption>,
    /// A further disk for the volumes of the StorageClass `local`. An empty disk is formatted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub local_volumes: Option<PathBuf>,
    /// Further disks by name, each mounted on `/var/mnt/NAME`, for `local` and `hostPath` volumes.
    /// An empty disk is formatted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub mounts: BTreeMap<String, PathBuf>,
    /// Takes a disk with random contents for empty, as new encrypted volumes of AWS and OpenStack
    /// have them. A disk that is encrypted without a header looks the same, and would be formatted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub random_is_empty: bool,
    /// Runs the iSCSI initiator, for `iscsi` volumes and drivers such as Longhorn. `{}` is enough.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-effect" = Effect::Reboot))]
    pub iscsi: Option<IscsiConfig>,
}

/// Where the key of encrypted disks comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DiskEncryption {
    /// The TPM 2.0 of the machine.
    Tpm,
}

/// The iSCSI initiator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct IscsiConfig {
    /// The name by which targets know the machine. By default `iqn.2026-01.dev.kontiki:` and the
    /// host name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub initiator_name: Option<String>,
}

/// Time synchronisation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TimeConfig {
    /// NTP servers. With `[]` the machine uses its hardware clock alone.
    #[serde(default = "default_time_servers")]
    pub servers: Vec<String>,
}

impl Default for TimeConfig {
    fn default() -> TimeConfig {
        TimeConfig {
            servers: default_time_servers(),
        }
    }
}

fn default_time_servers() -> Vec<String> {
    vec![TIME_SERVER_DEFAULT.to_owned()]
}

/// The kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KernelConfig {
    /// Further kernel arguments. The machine reboots once when they change. With Secure Boot the
    /// firmware ignores them, and the kernel's log says so.
    #[serde(default, skip_serializing_if = "is_default")]
    pub arguments: Vec<String>,
    /// Kernel settings (sysctls), as in `vm.max_map_count: 262144`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("additionalProperties" = {"x-kubernetes-int-or-string": true}))]
    pub sysctls: BTreeMap<String, String>,
}

/// A file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FileConfig {
    /// The path: below `/var`, `/run`, `/etc/cni/net.d` or `/opt/cni/bin`. The rest of the file
    /// system is read-only.
    pub path: PathBuf,
    /// The content.
    #[schemars(extend("x-hidden" = true))]
    pub content: String,
    /// The file mode, as in `"0600"`.
    #[serde(default = "default_file_mode", with = "file_mode")]
    #[schemars(with = "String")]
    pub mode: u32,
}

fn default_file_mode() -> u32 {
    0o644
}
