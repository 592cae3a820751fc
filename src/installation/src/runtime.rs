//! The configuration of a worker's containerd and pod network, for their start and their removal.

use kontiki_containerd::{ContainerdConfig, handlers};
use kontiki_network::{NetworkConfig, NodeIpAndCidrs};

use crate::config::KontikiConfig;

/// Where add-ons expect the configuration of the pod network, and put theirs.
const STANDARD_CNI_CONF_DIR: &str = "/etc/cni/net.d";

/// Whether the CNI plugins and their configuration are in the data directory. A second node on the
/// host leaves the shared directories as they are.
pub fn has_private_cni_dirs(config: &KontikiConfig) -> bool {
    !config.owns_host_paths()
        && config.network.built_in_mode().is_some()
        && config.runtime.endpoint.is_none()
}

/// The configuration of containerd.
pub fn containerd_config(config: &KontikiConfig) -> ContainerdConfig {
    let mut runtime = ContainerdConfig::new(&config.data_dir, &config.run_dir);
    runtime.cni_bin_dir.clone_from(&config.runtime.cni_bin_dir);
    runtime.registries_dir = config.registries_dir();
    runtime.uses_host_netns_dir = config.owns_host_paths();
    if config.owns_host_paths() || config.network.built_in_mode().is_none() {
        runtime.cni_conf_dir = STANDARD_CNI_CONF_DIR.into();
    }
    if has_private_cni_dirs(config) {
        runtime.cni_bin_dir = config.data_dir.join("cni/bin");
        // After a rollback, 0.2.0 would keep the plugin in its `net.d`, and not find the binary.
        runtime.cni_conf_dir = config.data_dir.join("cni/conf.d");
    }
    if let Some(binary) = &config.runtime.containerd {
        runtime.binary.clone_from(binary);
    }
    if let Some(socket) = &config.runtime.endpoint {
        runtime.socket.clone_from(socket);
        runtime.is_externally_managed = true;
    } else {
        runtime.handlers = handlers::find(&runtime.search_path());
        runtime.handlers.extend(config.runtime.handlers.clone());
        runtime
            .default_handler
            .clone_from(&config.runtime.default_handler);
    }
    runtime
}

/// The configuration of Kontiki's pod network. With `--network-cni none` it is used to remove the
/// network.
pub fn pod_network_config(config: &KontikiConfig) -> NetworkConfig {
    let families = config.by_family(|node_ip, service_cidr, cluster_cidr| NodeIpAndCidrs {
        node_ip,
        cluster_cidr,
        service_cidr,
    });
    let defaults = NetworkConfig::new(&config.node.name, families);
    let runtime = containerd_config(config);
    NetworkConfig {
        cni_conf_dir: match config.network.built_in_mode() {
            // The directory may have the file of the node that owns it.
            None if !config.owns_host_paths() => {
                ContainerdConfig::new(&config.data_dir, &config.run_dir).cni_conf_dir
            }
            _ => runtime.cni_conf_dir,
        },
        cni_bin_dir: runtime.cni_bin_dir,
        ipam_dir: config.data_dir.join("cni/networks"),
        wireguard_key_file: kontiki_migrations::directories::wireguard_key(
            &config.data_dir,
            &config.config_dir,
        ),
        bridge: config.network.bridge.clone(),
        external_address: config.location().external_address,
        site: config.node.site.clone(),
        allows_unencrypted_sites: config.network.unencrypted_sites,
        mode: config.network.mode,
        mtu_bytes: config.network.mtu,
        ..defaults
    }
}
