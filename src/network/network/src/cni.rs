//! Builds, writes and removes the CNI configuration file, which the container runtime passes to the
//! CNI plugins. Cleanup also removes the addresses that `host-local` has allocated.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use kontiki_base::files;
use kontiki_base::{DualStack, HasIpFamily};
use serde_json::{Value, json};

/// The name of the network, and of the directory in which `host-local` keeps allocated addresses.
pub const NETWORK_NAME: &str = "kontiki";
/// The name of the configuration file. The runtime uses the first file by name, so this one sorts
/// before the files of distribution packages.
pub const FILE_NAME: &str = "05-kontiki.conflist";
/// Where libcni keeps the arguments and the result of each attachment.
pub(crate) const CACHE_DIR: &str = "/var/lib/cni/results";
/// The plugins that the configuration names.
const PLUGINS: [&str; 4] = ["bridge", "host-local", "portmap", "loopback"];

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
        source: std::io::Error,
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
        "cniVersion": "1.0.0",
        "name": NETWORK_NAME,
        "plugins": [bridge, {"type": "portmap", "capabilities": {"portMappings": true}, "snat": true}],
    })
}

/// Checks that the plugins are installed.
///
/// # Errors
/// A plugin is missing.
pub fn check_plugins(bin_dir: &Path) -> Result<(), CniError> {
    match PLUGINS
        .iter()
        .map(|p| bin_dir.join(p))
        .find(|p| !p.is_file())
    {
        Some(missing) => Err(CniError::PluginMissing(missing)),
        None => Ok(()),
    }
}

/// Copies the plugins that `to` lacks. Pod networks such as flannel and Multus install only their
/// own, and call the standard ones. Links would lead nowhere in the containers of their installers.
///
/// # Errors
/// A plugin cannot be copied.
pub fn copy_missing_plugins(from: &Path, to: &Path) -> Result<(), CniError> {
    for plugin in std::fs::read_dir(from).into_iter().flatten().flatten() {
        let path = to.join(plugin.file_name());
        if plugin.path().is_file() && !path.exists() {
            let program = std::fs::create_dir_all(to).and_then(|()| std::fs::read(plugin.path()));
            let copied = program.and_then(|program| files::replace(&path, program, 0o755));
            copied.map_err(|source| CniError::File {
                action: "write",
                path,
                source,
            })?;
        }
    }
    Ok(())
}

/// Writes the configuration atomically. Returns false if it was up to date.
///
/// # Errors
/// The file cannot be written.
pub fn write(conf_dir: &Path, network: &CniConfig) -> Result<bool, CniError> {
    let path = conf_dir.join(FILE_NAME);
    let failed = |action| {
        let path = path.clone();
        move |source| CniError::File {
            action,
            path,
            source,
        }
    };
    let text = format!("{:#}\n", conflist(network));
    if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(false);
    }
    std::fs::create_dir_all(conf_dir).map_err(failed("make the directory of"))?;
    // The runtime ignores the temporary file, which has another extension.
    files::replace(&path, text, 0o644).map_err(failed("write"))?;
    Ok(true)
}

/// What the runtime has cached of each sandbox in this network: `containerId`, `ifName`,
/// `capabilityArgs` and `result`.
pub(crate) fn attachments(ipam_dir: &Path) -> Vec<Value> {
    // `host-local` has a file for each address in use, with its sandbox and interface.
    let addresses = std::fs::read_dir(ipam_dir.join(NETWORK_NAME))
        .into_iter()
        .flatten();
    let owners: BTreeSet<String> = addresses
        .filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok())
        .collect();
    let read = |owner: &String| {
        let name = format!("{NETWORK_NAME}-{}", owner.replace("\r\n", "-"));
        serde_json::from_slice(&std::fs::read(Path::new(CACHE_DIR).join(name)).ok()?).ok()
    };
    owners.iter().filter_map(read).collect()
}

/// Removes the configuration and the allocated addresses.
///
/// # Errors
/// A file or directory cannot be removed.
pub fn remove(conf_dir: &Path, ipam_dir: &Path) -> Result<(), CniError> {
    let path = conf_dir.join(FILE_NAME);
    ignore_missing(std::fs::remove_file(&path), path)?;
    let path = ipam_dir.join(NETWORK_NAME);
    ignore_missing(std::fs::remove_dir_all(&path), path)
}

fn ignore_missing(result: std::io::Result<()>, path: PathBuf) -> Result<(), CniError> {
    match result {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(CniError::File {
            action: "remove",
            path,
            source: e,
        }),
        _ => Ok(()),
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
        let files: Vec<_> = std::fs::read_dir(dir.path()).expect("it exists").collect();
        assert_eq!(files.len(), 1);
        for _ in 0..2 {
            remove(dir.path(), dir.path()).expect("removable, also twice");
        }
        assert_eq!(std::fs::read_dir(dir.path()).expect("it exists").count(), 0);
    }

    #[test]
    fn a_missing_plugin_names_its_package() {
        let e = check_plugins(Path::new("/nonexistent")).expect_err("there is none");
        assert!(e.to_string().contains("containernetworking-plugins"), "{e}");
    }
}
