//! The settings of the node on this host: from its flags, its file, and what its cluster has told
//! it.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use kontiki_base::{DualStack, HasIpFamily, IpFamily, ip, logging};
use kontiki_cloud::WorkerIdentity;
use kontiki_config::{
    CloudSettings, Config, FieldErrors, HostFacts, Layers, LogSettings, NetworkSettings,
    NodeSettings, Origin, Resolved, Setting, Settings, Signal,
};
use kontiki_machine::launch;
use kontiki_membership::{ClusterSettings, MembershipRecord, NodeDirs};
use kontiki_reconcile::sites::Location;
use kontiki_snapshot::SnapshotConfig;
use kontiki_updater::{Applied, UpdaterDirs};

/// The configuration file in the configuration directory. It is optional.
pub(crate) const DEFAULT_FILE: &str = "config.yaml";

/// The configuration file. `file` is the value of `--config`.
pub fn config_file_path(flags: &Settings, file: Option<&Path>) -> PathBuf {
    let default = || flags.get_or_default(Config::config_dir).join(DEFAULT_FILE);
    file.map_or_else(default, Path::to_owned)
}

/// The configuration file, and above it the flags.
///
/// # Errors
/// The file cannot be read, or has unknown or invalid fields.
pub fn local_layers(flags: &Settings, file: Option<&Path>) -> Result<Layers> {
    let (path, flags) = (
        config_file_path(flags, file),
        Layers::of(Origin::Flag, flags.clone()),
    );
    let text = match std::fs::read_to_string(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound && file.is_none() => return Ok(flags),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let settings = Settings::parse_file(&text);
    let settings = settings.with_context(|| format!("{} is not valid", path.display()))?;
    Ok(flags.with_defaults(Origin::File(path), settings))
}

/// The flags of `local` with the configuration file as it is now, which the next start reads.
///
/// # Errors
/// As [`local_layers`].
pub fn reread(local: &Layers) -> Result<Layers> {
    let (flags, file) = local.flags_and_file();
    // Only the default file is optional.
    let default = config_file_path(&flags, None);
    local_layers(&flags, file.filter(|file| *file != default))
}

/// The directories of a node's assignments, which are needed before its settings are known.
pub fn updater_dirs(local: &Layers) -> UpdaterDirs {
    UpdaterDirs {
        config: local.get(Config::config_dir),
        data: local.get(Config::data_dir),
        run: local.get(Config::run_dir),
        is_image: is_node_image(),
    }
}

/// Starts logging. A level or a format that is not valid has its default.
///
/// # Errors
/// The filter is refused.
pub fn start_logging(layers: &Layers) -> Result<()> {
    let log = log_settings(layers);
    Ok(logging::init(&log.filter(), log.format)?)
}

/// The settings of the log, which need no host.
pub fn log_settings(layers: &Layers) -> LogSettings {
    LogSettings {
        level: layers.get(LogSettings::level),
        format: layers.get(LogSettings::format),
    }
}

/// Whether this program runs on the node image, which has a machine API and no shell.
pub fn is_node_image() -> bool {
    std::env::var_os(launch::NODE_IMAGE_VARIABLE).is_some()
}

/// The container image sets it, and its process 1 changes its value.
pub const CONTAINER_VARIABLE: &str = "KONTIKI_CONTAINER";

/// A node in a container shares its disk with a host, of which a tenth may be hundreds of
/// gigabytes. Evicting pods and removing images would not free that.
const CONTAINER_DEFAULTS: &str = "kubelet:
  evictionHard: {memory.available: 100Mi, nodefs.available: 1Gi, imagefs.available: 1Gi}
  imageGCHighThresholdPercent: 100";

fn with_container_defaults(layers: &Layers) -> Layers {
    let defaults = Settings::parse(CONTAINER_DEFAULTS).expect("a test parses them");
    layers.clone().with_defaults(Origin::Computed, defaults)
}

/// Resolves the settings of a machine. Without an assignment, those that it has joined with are the
/// defaults.
///
/// # Errors
/// A setting is invalid, or conflicts with the cluster.
pub fn resolve(
    local: &Layers,
    applied: Option<&Applied>,
    host: &HostFacts,
) -> Result<KontikiConfig> {
    let dirs = updater_dirs(local);
    let mut layers = applied.map_or_else(|| local.clone(), |a| a.layers(local, &dirs));
    let Some(record) = MembershipRecord::read(&dirs.data)? else {
        return Ok(KontikiConfig::resolve(&layers, host)?);
    };
    let (joined, mut recorded) = (record.immutable_settings(), Settings::default());
    let pods = layers.merged().get(NetworkSettings::pod_cidr);
    match joined {
        Some(joined) if applied.is_none() => recorded = joined.as_defaults(&layers.merged()),
        // A second family stays, also if the change that has added it is undone.
        Some(joined) if pods.is_some_and(|own| joined.cluster_cidr.adds_second_family_to(own)) => {
            let is_range = |s: &Setting| {
                *s == NetworkSettings::pod_cidr || *s == NetworkSettings::service_cidr
            };
            layers = layers.overridden_by(Origin::Joined, joined.fixed().filter(is_range));
        }
        _ => {}
    }
    // The host name may have changed since.
    let name = record.worker_name().map(str::to_owned);
    if let Some(name) = name.or_else(|| kontiki_membership::master_name(&dirs.data)) {
        recorded.set(NodeSettings::name, &name);
    }
    let given = layers.merged();
    let mut config = KontikiConfig::resolve(&layers.with_defaults(Origin::Joined, recorded), host)?;
    config.removes_api_virtual_ip =
        joined.is_some_and(|j| j.api_virtual_ip.is_some()) && config.api.virtual_ip.is_none();
    record.check_options_match_cluster_settings(&given, &config.cluster_settings(), &dirs.data)?;
    Ok(config)
}

/// The checked settings of the node on this host. It has the fields of [`Config`].
#[derive(Clone, Debug)]
pub struct KontikiConfig {
    resolved: Arc<Resolved>,
    /// The subnets of the node's addresses.
    node_networks: Vec<IpNet>,
    /// The instances that join without a token.
    pub worker_identity: Option<WorkerIdentity>,
    /// Whether the cluster had a virtual IP at the last start, and has none now.
    pub removes_api_virtual_ip: bool,
}

impl Deref for KontikiConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.resolved.config
    }
}

impl KontikiConfig {
    /// Checks the settings and adds the defaults, without what the disk records.
    ///
    /// # Errors
    /// The settings that are invalid, or that conflict.
    pub fn resolve(layers: &Layers, host: &HostFacts) -> Result<KontikiConfig, FieldErrors> {
        let resolved = match std::env::var_os(CONTAINER_VARIABLE) {
            Some(_) => with_container_defaults(layers).resolve(host)?,
            None => layers.resolve(host)?,
        };
        let (cloud, node) = (&resolved.config.cloud, &resolved.config.node);
        let identity = |name| WorkerIdentity::new(cloud.name, name, cloud.api_url.clone());
        let identity = cloud.worker_identity.clone().map(identity).transpose();
        let has_node_ip = |network: &IpNet| node.ip.into_iter().any(|ip| ip == network.addr());
        Ok(KontikiConfig {
            node_networks: host.networks.iter().copied().filter(has_node_ip).collect(),
            worker_identity: identity
                .map_err(|e| FieldErrors::at(CloudSettings::worker_identity, e))?,
            removes_api_virtual_ip: false,
            resolved: Arc::new(resolved),
        })
    }

    /// The configuration of a file with this text on [`HostFacts::fake`], for tests.
    ///
    /// # Panics
    /// It is not valid.
    pub fn fake(yaml: &str) -> KontikiConfig {
        let layers = Layers::of(Origin::Flag, Settings::parse(yaml).expect("valid"));
        KontikiConfig::resolve(&layers, &HostFacts::fake()).expect("valid")
    }

    /// The values with their origins.
    pub fn resolved(&self) -> &Resolved {
        &self.resolved
    }

    /// Gives a node the name of its cloud instance.
    pub fn set_node_name(&mut self, name: String) {
        Arc::make_mut(&mut self.resolved).config.node.name = name;
    }

    /// Where this node is.
    pub fn location(&self) -> Location {
        let (node, address) = (&self.node, self.node.ip.primary());
        Location {
            address,
            external_address: node.external_ip.and_then(|ips| ips.get(address.family())),
            site: node.site.clone(),
        }
    }

    /// The directories of this node.
    pub fn dirs(&self) -> NodeDirs {
        NodeDirs {
            data: self.data_dir.clone(),
            config: self.config_dir.clone(),
        }
    }

    /// The directories of this node's assignments.
    pub fn updater_dirs(&self) -> UpdaterDirs {
        updater_dirs(&Layers::of(Origin::Computed, self.resolved.values.clone()))
    }

    /// The directory of the registry configuration: `hosts.toml` files in the format of containerd,
    /// and credentials.
    pub fn registries_dir(&self) -> PathBuf {
        self.config_dir.join(launch::REGISTRIES_DIR)
    }

    /// Where and how often snapshots are taken.
    pub fn snapshots(&self) -> SnapshotConfig {
        SnapshotConfig::new(&self.backups, &self.data_dir)
    }

    /// The settings that this configuration gives to a new cluster.
    pub fn cluster_settings(&self) -> ClusterSettings {
        ClusterSettings::of(self)
    }

    /// With fewer free bytes on the disk of the data directory, the node evicts pods.
    ///
    /// # Errors
    /// The directory does not exist.
    pub fn eviction_bytes(&self) -> Result<u64> {
        let disk = rustix::fs::statvfs(&self.data_dir)?;
        let capacity = i64::try_from(disk.f_blocks * disk.f_frsize)?;
        let threshold = |signal| self.kubelet.hard_threshold(signal, capacity);
        let bytes = threshold(Signal::NodeFsAvailable).max(threshold(Signal::ImageFsAvailable));
        Ok(bytes.try_into()?)
    }

    /// Checks the ranges of address families that are new to the cluster. Existing ranges cannot be
    /// changed, so they are not checked.
    ///
    /// # Errors
    /// A range overlaps the node's subnet, and would make hosts in it unreachable.
    pub fn check_cidrs_of_new_families(&self, existing: Option<DualStack<IpFamily>>) -> Result<()> {
        for (key, ranges) in [
            (NetworkSettings::service_cidr, self.network.service_cidr),
            (NetworkSettings::pod_cidr, self.network.pod_cidr),
        ] {
            for range in ranges {
                let is_new = existing.is_none_or(|families| !families.has_family(range.family()));
                let network = self.node_networks.iter().find(|n| ip::overlap(**n, range));
                if let Some(network) = network.filter(|_| is_new).map(IpNet::trunc) {
                    bail!(
                        "{key}: {range} overlaps {network}, the network of this node; choose another range"
                    );
                }
            }
        }
        Ok(())
    }

    /// Records a second address family that the settings have added, so that later starts keep it
    /// without them.
    ///
    /// # Errors
    /// The record cannot be read or written.
    pub fn persist_added_ip_family(&self) -> Result<()> {
        let Some(mut record) = MembershipRecord::read(&self.data_dir)? else {
            return Ok(());
        };
        let settings = record
            .settings
            .with_added_ip_family(&self.cluster_settings());
        if settings == record.settings {
            return Ok(());
        }
        self.check_cidrs_of_new_families(Some(record.settings.families()))?;
        record.settings = settings;
        Ok(record.write(&self.data_dir)?)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_config::{ApiSettings, KubeletSettings};
    use kontiki_membership::MembershipStage;

    use super::*;

    fn flags(yaml: &str) -> Layers {
        Layers::of(Origin::Flag, Settings::parse(yaml).expect("valid"))
    }

    #[test]
    fn a_container_keeps_its_pods_on_a_large_disk_unless_the_cluster_says_otherwise() {
        let threshold = |cluster: &str| {
            let cluster = Settings::parse(cluster).expect("valid");
            let layers = Layers::default().in_cluster(&cluster, &Settings::default());
            let resolved = with_container_defaults(&layers).resolve(&HostFacts::fake());
            let kubelet = resolved.expect("valid").config.kubelet;
            kubelet.hard_threshold(Signal::NodeFsAvailable, 100 << 30)
        };
        assert_eq!(threshold("{}"), 1 << 30);
        assert_eq!(
            threshold("kubelet: {evictionHard: {nodefs.available: 50%}}"),
            50 << 30
        );
    }

    #[test]
    fn flags_override_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("c.yaml");
        std::fs::write(&file, "kubelet: {maxPods: 5}\napi: {port: 7443}\n").expect("written");
        let flags = flags("kubelet: {maxPods: 9}").merged();
        let local = local_layers(&flags, Some(&file)).expect("valid");
        assert_eq!(
            (
                local.get(KubeletSettings::max_pods),
                local.get(ApiSettings::port)
            ),
            (9, 7443)
        );
        assert!(local_layers(&flags, Some(Path::new("/nowhere/c.yaml"))).is_err());
    }

    #[test]
    fn a_virtual_ip_is_inherited_until_an_assignment_has_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = KontikiConfig::fake("api: {virtualIP: 192.0.2.100}").cluster_settings();
        let record = MembershipRecord::new(MembershipStage::Member, first);
        record.write(dir.path()).expect("written");
        let local = flags(&format!("dataDir: {}", dir.path().display()));
        let state = |applied: Option<&Applied>| {
            let config = resolve(&local, applied, &HostFacts::fake()).expect("valid");
            (
                config.api.virtual_ip.is_some(),
                config.removes_api_virtual_ip,
            )
        };
        assert_eq!(state(None), (true, false));
        assert_eq!(state(Some(&Applied::default())), (false, true));
    }

    #[test]
    fn only_new_ranges_are_refused_for_being_in_the_network_of_the_node() {
        let host = HostFacts {
            networks: vec!["10.0.0.1/8".parse().expect("a network")],
            ..HostFacts::fake()
        };
        let config = KontikiConfig::resolve(&flags("node: {ip: '10.0.0.1,2001:db8::1'}"), &host);
        let config = config.expect("valid");
        let e = config
            .check_cidrs_of_new_families(None)
            .expect_err("10.0.0.0/8 has them");
        assert!(e.to_string().contains("overlaps 10.0.0.0/8"), "{e}");
        let with_ipv4 = config.check_cidrs_of_new_families(Some(IpFamily::V4.into()));
        with_ipv4.expect("only IPv6 is new");
    }
}
