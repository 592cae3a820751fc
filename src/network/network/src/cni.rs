//! Builds, writes and removes the CNI configuration file, which the container runtime passes to the
//! CNI plugins. Cleanup also removes the addresses that they have allocated.
//!
//! Add-ons share the file's directory. Multus puts its own file first and delegates to this one;
//! Istio and Linkerd append their plugin to this one.

mod install;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ipnet::IpNet;
use kontiki_api::object::{list, text};
use kontiki_api::view;
use kontiki_base::files::ignore_not_found;
use kontiki_base::{DualStack, HasIpFamily, Tasks, files};
use kontiki_host::command::{find_program, search_path};
use kontiki_json::{Value, json};
use kontiki_reconcile::{Api, NodeField, NodePatcher};
use serde::Deserialize;

pub use install::{
    check_plugins, install_own_plugin, link_plugins, provide_plugins, remove_copied_plugins,
};

/// The name of the network, and of the directory in which the plugins keep allocated addresses.
pub const NETWORK_NAME: &str = "kontiki";
/// The name of the configuration file. The runtime uses the first file by name, so this one sorts
/// before the files of distribution packages.
pub const FILE_NAME: &str = "05-kontiki.conflist";
/// Where libcni keeps the arguments and the result of each attachment.
pub(crate) const CACHE_DIR: &str = "/var/lib/cni/results";
/// The binary of `podprograms/cni`.
pub const OWN_PLUGIN: &str = "kontiki-cni";
/// containerd 1 runs this plugin for every pod, whatever the configuration is.
const LOOPBACK: &str = "loopback";
/// The nftables table of [`OWN_PLUGIN`], in each family.
pub(crate) const HOST_PORTS_TABLE: &str = "kontiki-host-ports";
/// Words in the names of the files of container engines, which are not meant for pods.
const OTHER_ENGINES: [&str; 4] = ["podman", "nerdctl", "crio", "loopback"];
const CONFLICT: NodeField = NodeField::Condition {
    kind: "PodNetworkConflict",
    reason: "OtherCNIConfiguration",
};
const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An error of the CNI plugins or their configuration.
#[derive(Debug, thiserror::Error)]
pub enum CniError {
    /// A plugin is missing.
    #[error(
        "the CNI plugin {} is missing: set runtime.cniBinDir to a writable directory in which the \
         runtime looks for plugins, or install the standard ones (on Debian: apt-get install \
         containernetworking-plugins)",
        .0.display()
    )]
    PluginMissing(PathBuf),
    /// The file cannot be written or removed.
    #[error("cannot {action} {}", path.display())]
    File {
        /// The operation, as in `write`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// The plugins that connect pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plugins {
    /// [`OWN_PLUGIN`].
    Own,
    /// `bridge`, `host-local` and `portmap`, for a runtime that does not have [`OWN_PLUGIN`].
    Standard,
}

impl Plugins {
    /// The binaries that the runtime needs.
    fn names(self) -> &'static [&'static str] {
        match self {
            Plugins::Own => &[OWN_PLUGIN, LOOPBACK],
            Plugins::Standard => &["bridge", "host-local", "portmap", LOOPBACK],
        }
    }
}

/// The parameters of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CniConfig {
    /// The plugins.
    pub plugins: Plugins,
    /// The bridge of the pods.
    pub bridge: String,
    /// The pod ranges of the node.
    pub pod_cidr: DualStack<IpNet>,
    /// The Service ranges of the cluster, whose addresses have no host ports.
    pub service_cidrs: Vec<IpNet>,
    /// The MTU of the pods.
    pub mtu_bytes: u32,
    /// The directory in which the plugins keep allocated addresses.
    pub ipam_dir: PathBuf,
}

/// The configuration as JSON.
#[allow(clippy::disallowed_macros, reason = "a file of CNI")]
pub fn conflist(network: &CniConfig) -> Value {
    let plugins = match network.plugins {
        Plugins::Own => {
            let mut own = own_plugin(&network.bridge, &network.ipam_dir, &network.service_cidrs);
            own["mtu"] = json!(network.mtu_bytes);
            own["ranges"] = json!(Vec::from_iter(network.pod_cidr.map(|range| range.trunc())));
            own["capabilities"] = json!({"portMappings": true});
            vec![own]
        }
        Plugins::Standard => standard_plugins(network),
    };
    // The plugins of Debian 11 and Ubuntu 22.04 refuse 1.0.0, also appended ones.
    json!({"cniVersion": "0.4.0", "name": NETWORK_NAME, "plugins": plugins})
}

/// The settings of [`OWN_PLUGIN`] that it also needs to restore host ports.
#[allow(clippy::disallowed_macros, reason = "the input of a CNI plugin")]
pub(crate) fn own_plugin(bridge: &str, ipam_dir: &Path, service_cidrs: &[IpNet]) -> Value {
    json!({
        "type": OWN_PLUGIN,
        "bridge": bridge,
        "dataDir": ipam_dir,
        "serviceRanges": service_cidrs,
        // Multus, and a containerd that is managed externally, lack the node's `PATH`.
        "nft": find_program("nft", &search_path()),
    })
}

/// The directory in which [`OWN_PLUGIN`] keeps host ports. Once it exists, so does the table of
/// IPv4.
pub(crate) fn host_ports_dir(ipam_dir: &Path) -> PathBuf {
    ipam_dir.join(format!("{NETWORK_NAME}.host-ports"))
}

#[allow(clippy::disallowed_macros, reason = "a file of CNI")]
fn standard_plugins(network: &CniConfig) -> Vec<Value> {
    let ranges = || network.pod_cidr.into_iter();
    let subnets: Vec<Value> = ranges().map(|r| json!([{"subnet": r.trunc()}])).collect();
    let routes: Vec<Value> = ranges()
        .map(|r| json!({"dst": r.family().all_addresses()}))
        .collect();
    let bridge = json!({
        "type": "bridge",
        "bridge": network.bridge,
        "mtu": network.mtu_bytes,
        "isGateway": true,
        // The node gets another range if its Node is deleted, and registered again.
        "forceAddress": true,
        // `masquerade.rs` has the rules, which exclude addresses of pods and Services.
        "ipMasq": false,
        // Pods must reach themselves through a Service.
        "hairpinMode": true,
        "ipam": {
            "type": "host-local",
            "ranges": subnets,
            "routes": routes,
            "dataDir": network.ipam_dir,
        },
    });
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}, "snat": true});
    vec![bridge, portmap]
}

/// Writes the configuration atomically, and keeps the plugins that add-ons have appended. Returns
/// false if it was up to date.
///
/// # Errors
/// The file cannot be written.
pub fn write(conf_dir: &Path, network: &CniConfig) -> Result<bool, CniError> {
    let path = conf_dir.join(FILE_NAME);
    let failed = |action| file_error(action, path.clone());
    let old = read_json(&path).unwrap_or_default();
    let mut new = conflist(network);
    if let Some(plugins) = new["plugins"].as_array_mut() {
        let built_in = [Plugins::Own.names(), Plugins::Standard.names()].concat();
        let is_appended = |plugin: &&Value| !built_in.contains(&text(plugin, &["type"]));
        plugins.extend(list(&old, &["plugins"]).iter().filter(is_appended).cloned());
    }
    if old == new {
        return Ok(false);
    }
    fs::create_dir_all(conf_dir).map_err(failed("make the directory of"))?;
    // The runtime ignores the temporary file, which has another extension.
    files::replace(&path, format!("{new:#}\n"), 0o644).map_err(failed("write"))?;
    Ok(true)
}

fn read_json(path: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Gives the Node the condition `PodNetworkConflict` while the directory has the configuration of
/// another pod network, until the tasks stop.
pub fn report_conflicts(conf_dir: PathBuf, node: &str, api: &Arc<dyn Api>, tasks: &Tasks) {
    let condition = NodePatcher::start(CONFLICT, api, node, tasks);
    tasks.spawn_until_cancelled("cni-conflicts", async move {
        loop {
            let found = find_conflict(&conf_dir);
            if condition.set(found.clone())
                && let Some(found) = found
            {
                tracing::warn!("{found}");
            }
            tokio::time::sleep(CONFLICT_CHECK_INTERVAL).await;
        }
    });
}

/// Describes the first configuration that does not build on this network.
fn find_conflict(conf_dir: &Path) -> Option<String> {
    let files = fs::read_dir(conf_dir).ok()?.flatten();
    let names: BTreeSet<String> = files.flat_map(|f| f.file_name().into_string()).collect();
    names.iter().find_map(|name| {
        let path = conf_dir.join(name);
        let is_configuration = ["conf", "conflist", "json"].contains(&path.extension()?.to_str()?);
        if !is_configuration || fs::read_to_string(&path).ok()?.contains(NETWORK_NAME) {
            return None;
        }
        let effect = if name.as_str() < FILE_NAME {
            "connects new pods in place of the built-in pod network, which also runs"
        } else if OTHER_ENGINES.iter().any(|word| name.contains(word)) {
            return None;
        } else {
            "is ignored, as the built-in pod network runs"
        };
        Some(format!(
            "{} {effect}: set network.cni to none in the ClusterConfig to use that network, or remove it and the file",
            path.display()
        ))
    })
}

/// The IDs of the sandboxes that have an address in this network.
pub fn sandbox_ids(ipam_dir: &Path) -> Vec<String> {
    let all = attachments(ipam_dir).into_iter();
    all.map(|attachment| attachment.container_id).collect()
}

/// What the runtime has cached of a sandbox.
#[view(unchecked)]
pub(crate) struct Attachment {
    pub(crate) container_id: String,
    pub(crate) if_name: String,
    pub(crate) capability_args: Value,
    pub(crate) result: AttachmentResult,
    /// `result` with all its fields, for a plugin.
    #[serde(skip)]
    pub(crate) whole_result: Value,
}

#[view(unchecked)]
pub(crate) struct AttachmentResult {
    pub(crate) cni_version: String,
    /// The bridge, its port, the pod's interface, and those of chained plugins.
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) ips: Vec<IpConfig>,
}

#[view(unchecked)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) mac: String,
    pub(crate) sandbox: Option<String>,
}

#[view(unchecked)]
pub(crate) struct IpConfig {
    pub(crate) address: String,
    pub(crate) gateway: String,
}

/// The sandboxes in this network.
pub(crate) fn attachments(ipam_dir: &Path) -> Vec<Attachment> {
    // The plugins have a file for each address in use, with its sandbox and interface.
    let addresses = fs::read_dir(ipam_dir.join(NETWORK_NAME))
        .into_iter()
        .flatten();
    let owners: BTreeSet<String> = addresses
        .filter_map(|file| fs::read_to_string(file.ok()?.path()).ok())
        .collect();
    // A file has the name of the network, the sandbox and the interface. With Multus in front, the
    // network is that of Multus.
    let cached = fs::read_dir(CACHE_DIR).into_iter().flatten().flatten();
    let by_owner: BTreeMap<String, PathBuf> = cached
        .filter_map(|file| {
            let name = file.file_name().into_string().ok()?;
            let mut parts = name.rsplitn(3, '-');
            let (interface, sandbox) = (parts.next()?, parts.next()?);
            Some((format!("{sandbox}\r\n{interface}"), file.path()))
        })
        .collect();
    let read = |owner| {
        let mut cached = read_json(by_owner.get(owner)?)?;
        let attachment = Attachment::deserialize(&cached).ok()?;
        Some(Attachment {
            whole_result: cached.get_mut("result").map_or_default(Value::take),
            ..attachment
        })
    };
    owners.iter().filter_map(read).collect()
}

/// Removes the configuration, the allocated addresses and the files of host ports.
///
/// # Errors
/// A file or directory cannot be removed.
pub fn remove(conf_dir: &Path, ipam_dir: &Path) -> Result<(), CniError> {
    let path = conf_dir.join(FILE_NAME);
    ignore_not_found(fs::remove_file(&path)).map_err(file_error("remove", path))?;
    for path in [ipam_dir.join(NETWORK_NAME), host_ports_dir(ipam_dir)] {
        ignore_not_found(fs::remove_dir_all(&path)).map_err(file_error("remove", path))?;
    }
    Ok(())
}

fn file_error(action: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> CniError {
    move |source| CniError::File {
        action,
        path,
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> CniConfig {
        CniConfig {
            plugins: Plugins::Own,
            bridge: "kontiki0".into(),
            service_cidrs: Vec::new(),
            pod_cidr: "10.244.3.0/24".parse().expect("valid"),
            mtu_bytes: 1450,
            ipam_dir: "/var/lib/cni/networks".into(),
        }
    }

    #[test]
    fn the_configuration_has_range_bridge_and_mtu() {
        let c = conflist(&network());
        assert_eq!(c["plugins"][0]["ranges"][0], "10.244.3.0/24");
        assert_eq!(
            (&c["plugins"][0]["bridge"], &c["plugins"][0]["mtu"]),
            (&"kontiki0".into(), &1450.into())
        );
    }

    #[test]
    fn the_configuration_is_written_only_if_it_changed() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(write(dir.path(), &network()).expect("writable"));
        assert!(
            !write(dir.path(), &network()).expect("writable"),
            "it is there already"
        );
        let other = CniConfig {
            mtu_bytes: 1400,
            ..network()
        };
        assert!(write(dir.path(), &other).expect("writable"), "it changed");
        let files: Vec<_> = fs::read_dir(dir.path()).expect("it exists").collect();
        assert_eq!(files.len(), 1);
        for _ in 0..2 {
            remove(dir.path(), dir.path()).expect("removable, also twice");
        }
        assert_eq!(fs::read_dir(dir.path()).expect("it exists").count(), 0);
    }

    #[test]
    fn a_plugin_that_an_add_on_has_appended_stays() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, mut chained) = (dir.path().join(FILE_NAME), conflist(&network()));
        let istio = json!({"type": "istio-cni", "log_level": "info"});
        let plugins = chained["plugins"].as_array_mut().expect("a list");
        plugins.push(istio.clone());
        fs::write(&path, chained.to_string()).expect("writable");
        assert!(!write(dir.path(), &network()).expect("writable"));
        let other = CniConfig {
            mtu_bytes: 1400,
            ..network()
        };
        assert!(write(dir.path(), &other).expect("writable"));
        let written = read_json(&path).expect("JSON");
        assert_eq!(written["plugins"][0]["mtu"], 1400);
        assert_eq!(list(&written, &["plugins"])[1..], [istio]);
    }

    #[test]
    fn only_other_pod_networks_are_conflicts() {
        let multus = r#"{"clusterNetwork": "/host/etc/cni/net.d/05-kontiki.conflist"}"#;
        for (name, content, expected) in [
            ("00-multus.conf", multus, None),
            ("87-podman-bridge.conflist", "{}", None),
            ("10-flannel.conflist.bak", "{}", None),
            ("10-flannel.conflist", "{}", Some("is ignored")),
            ("05-cilium.conflist", "{}", Some("connects new pods")),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            write(dir.path(), &network()).expect("writable");
            fs::write(dir.path().join(name), content).expect("writable");
            match (find_conflict(dir.path()), expected) {
                (None, None) => {}
                (Some(found), Some(effect)) if found.contains(&format!("{name} {effect}")) => {}
                (found, _) => panic!("{name}: {found:?}"),
            }
        }
    }

    #[test]
    fn an_upgrade_drops_the_standard_plugins_and_keeps_appended_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, istio) = (dir.path().join(FILE_NAME), json!({"type": "istio-cni"}));
        let mut old = conflist(&CniConfig {
            plugins: Plugins::Standard,
            ..network()
        });
        // As 0.2.0 leaves the file after a rollback.
        let plugins = old["plugins"].as_array_mut().expect("a list");
        plugins.extend([json!({"type": OWN_PLUGIN}), istio.clone()]);
        fs::write(&path, old.to_string()).expect("writable");
        assert!(write(dir.path(), &network()).expect("writable"));
        let own = conflist(&network())["plugins"][0].take();
        let written = read_json(&path).expect("JSON");
        assert_eq!(list(&written, &["plugins"]), [own, istio]);
    }
}
