//! Builds, writes and removes the CNI configuration file, which the container runtime passes to the
//! CNI plugins. Cleanup also removes the addresses that `host-local` has allocated.
//!
//! Add-ons share the file's directory. Multus puts its own file first and delegates to this one;
//! Istio and Linkerd append their plugin to this one.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ipnet::IpNet;
use kontiki_api::object::{list, text};
use kontiki_api::view;
use kontiki_base::files::ignore_not_found;
use kontiki_base::{DualStack, HasIpFamily, Tasks, files};
use kontiki_json::{Value, json};
use kontiki_reconcile::{Api, NodeField, NodePatcher};
use serde::Deserialize;

/// The name of the network, and of the directory in which `host-local` keeps allocated addresses.
pub const NETWORK_NAME: &str = "kontiki";
/// The name of the configuration file. The runtime uses the first file by name, so this one sorts
/// before the files of distribution packages.
pub const FILE_NAME: &str = "05-kontiki.conflist";
/// Where libcni keeps the arguments and the result of each attachment.
pub(crate) const CACHE_DIR: &str = "/var/lib/cni/results";
/// The plugins that the configuration names.
const PLUGINS: [&str; 4] = ["bridge", "host-local", "portmap", "loopback"];
/// Lists the copies of [`provide_plugins`] in their directory, one per line.
const COPIES_FILE: &str = ".kontiki-copies";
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
        "the CNI plugin {} is missing; on Debian: apt-get install containernetworking-plugins",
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

/// The parameters of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CniConfig {
    /// The bridge of the pods.
    pub bridge: String,
    /// The pod ranges of the node.
    pub pod_cidr: DualStack<IpNet>,
    /// The MTU of the pods.
    pub mtu_bytes: u32,
    /// The directory in which `host-local` keeps allocated addresses.
    pub ipam_dir: PathBuf,
}

/// The configuration as JSON.
#[allow(clippy::disallowed_macros, reason = "a file of CNI")]
pub fn conflist(network: &CniConfig) -> Value {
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
    json!({
        // The plugins of Debian 11 and Ubuntu 22.04 refuse 1.0.0.
        "cniVersion": "0.4.0",
        "name": NETWORK_NAME,
        "plugins": [bridge, {"type": "portmap", "capabilities": {"portMappings": true}, "snat": true}],
    })
}

/// Checks that the plugins are installed.
///
/// # Errors
/// A plugin is missing.
pub fn check_plugins(bin_dir: &Path) -> Result<(), CniError> {
    let mut paths = PLUGINS.iter().map(|p| bin_dir.join(p));
    match paths.find(|p| !p.is_file()) {
        Some(missing) => Err(CniError::PluginMissing(missing)),
        None => Ok(()),
    }
}

/// The line of a copy in [`COPIES_FILE`], which differs once the file is replaced.
fn identity(path: &Path) -> io::Result<String> {
    let file = fs::metadata(path)?;
    let (name, size) = (path.display(), file.size());
    let (seconds, nanos) = (file.mtime(), file.mtime_nsec());
    Ok(format!("{name} {size} {seconds}.{nanos}\n"))
}

/// Removes the copies that [`provide_plugins`] has made, and no other plugins.
///
/// # Errors
/// A copy cannot be removed.
pub fn remove_copied_plugins(dir: &Path) -> io::Result<()> {
    let record = dir.join(COPIES_FILE);
    let Some(copies) = files::if_exists(fs::read_to_string(&record))? else {
        return Ok(());
    };
    for plugin in fs::read_dir(dir)? {
        let path = plugin?.path();
        if identity(&path).is_ok_and(|line| copies.contains(&line)) {
            fs::remove_file(path)?;
        }
    }
    fs::remove_file(record)
}

/// Copies the plugins that `to` lacks, and updates earlier copies. What an add-on or the
/// administrator has installed stays. Pod networks such as flannel and Multus install only their
/// own, and call the standard ones. Links would lead nowhere in their containers. The call blocks.
///
/// # Errors
/// A plugin cannot be copied.
pub fn provide_plugins(from: &Path, to: &Path) -> Result<(), CniError> {
    let record = to.join(COPIES_FILE);
    let mut copies = fs::read_to_string(&record).unwrap_or_default();
    let mut provide = |source: &Path, path: &Path| {
        let old = files::if_exists(identity(path))?;
        if !source.is_file() || old.as_ref().is_some_and(|old| !copies.contains(old)) {
            return Ok(());
        }
        let program = fs::read(source)?;
        if let Some(old) = &old {
            if fs::read(path)? == program {
                return Ok(());
            }
            copies = copies.replace(old, "");
        }
        fs::create_dir_all(to)?;
        files::replace(path, program, 0o755)?;
        copies += &identity(path)?;
        files::replace(&record, &copies, 0o644)
    };
    for plugin in fs::read_dir(from).into_iter().flatten().flatten() {
        let path = to.join(plugin.file_name());
        provide(&plugin.path(), &path).map_err(file_error("write", path))?;
    }
    Ok(())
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
        let is_appended = |plugin: &&Value| !PLUGINS.contains(&text(plugin, &["type"]));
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
    // `host-local` has a file for each address in use, with its sandbox and interface.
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

/// Removes the configuration and the allocated addresses.
///
/// # Errors
/// A file or directory cannot be removed.
pub fn remove(conf_dir: &Path, ipam_dir: &Path) -> Result<(), CniError> {
    let path = conf_dir.join(FILE_NAME);
    ignore_not_found(fs::remove_file(&path)).map_err(file_error("remove", path))?;
    let path = ipam_dir.join(NETWORK_NAME);
    ignore_not_found(fs::remove_dir_all(&path)).map_err(file_error("remove", path))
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
            bridge: "kontiki0".into(),
            pod_cidr: "10.244.3.0/24".parse().expect("valid"),
            mtu_bytes: 1450,
            ipam_dir: "/var/lib/cni/networks".into(),
        }
    }

    #[test]
    fn the_configuration_has_range_bridge_and_mtu() {
        let c = conflist(&network());
        assert_eq!(
            c["plugins"][0]["ipam"]["ranges"][0][0]["subnet"],
            "10.244.3.0/24"
        );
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
        assert_eq!(list(&written, &["plugins"])[2..], [istio]);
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
    fn copies_follow_the_package_and_plugins_of_others_stay() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let (from, to) = (from.path(), to.path().join("bin"));
        let install = |version| {
            for name in ["bridge", "portmap"] {
                fs::write(from.join(name), version).expect("writable");
            }
            provide_plugins(from, &to).expect("copied");
            ["bridge", "portmap"].map(|name| fs::read_to_string(to.join(name)).expect("it exists"))
        };
        assert_eq!(install("1"), ["1", "1"]);
        fs::write(to.join("portmap"), "of an add-on").expect("writable");
        assert_eq!(install("2"), ["2", "of an add-on"]);
        assert_eq!(install("3"), ["3", "of an add-on"]);
    }

    #[test]
    fn a_missing_plugin_names_its_package() {
        let e = check_plugins(Path::new("/nonexistent")).expect_err("there is none");
        assert!(e.to_string().contains("containernetworking-plugins"), "{e}");
    }
}
