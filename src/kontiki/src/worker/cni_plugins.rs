//! Installs the CNI plugins where the container runtime looks for them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_config::STANDARD_CNI_BIN_DIR;
use kontiki_containerd::ContainerdConfig;
use kontiki_installation::KontikiConfig;
use kontiki_installation::host_facts::packaged_cni_bin_dir;
use kontiki_installation::runtime::{containerd_config, has_private_cni_dirs};
use kontiki_kubelet::runtime::cri::{Runtime, v1};
use kontiki_network::cni::{self, Plugins};
use serde::Deserialize;

use crate::pod_programs;

/// Installs the plugins, and returns those with which the built-in network connects pods.
///
/// # Errors
/// The runtime does not answer, or the directory has no plugins and cannot be written.
pub(super) async fn provide(config: &KontikiConfig) -> Result<Plugins> {
    let runtime = containerd_config(config);
    let dir = &runtime.cni_bin_dir;
    // A second node leaves nothing in the directory of the package.
    let is_shared = !config.owns_host_paths() && *dir == packaged_cni_bin_dir();
    let is_used = !is_shared && is_used_by(&runtime, dir).await?;
    let installed = if is_used || dir == Path::new(STANDARD_CNI_BIN_DIR) {
        install(config, dir.clone()).await
    } else {
        Ok(())
    };
    // On a full disk, the files of an earlier start serve.
    let plugins = if is_used && cni::check_plugins(dir, Plugins::Own).is_ok() {
        Plugins::Own
    } else {
        Plugins::Standard
    };
    match (installed, cni::check_plugins(dir, plugins)) {
        (Err(e), Err(_)) => return Err(e),
        (Err(e), Ok(())) => tracing::warn!("{e:#}"),
        (Ok(()), _) => {}
    }
    if plugins == Plugins::Standard {
        tracing::info!(
            "pods are connected by the standard CNI plugins; they start faster if runtime.cniBinDir is a writable directory in which containerd looks for plugins"
        );
    }
    Ok(plugins)
}

/// Fills the standard directory for `--network-cni none`. Another one is the administrator's.
///
/// # Errors
/// The directory cannot be written.
pub(super) async fn provide_for_other_network(config: &KontikiConfig) -> Result<()> {
    let dir = &config.runtime.cni_bin_dir;
    if dir != Path::new(STANDARD_CNI_BIN_DIR) {
        return Ok(());
    }
    install(config, dir.clone()).await
}

/// The own plugin comes first, as the standard ones may fill the disk.
async fn install(config: &KontikiConfig, dir: PathBuf) -> Result<()> {
    let linked_dir = has_private_cni_dirs(config).then(|| config.runtime.cni_bin_dir.clone());
    let installed = tokio::task::spawn_blocking(move || {
        let own = cni::install_own_plugin(pod_programs::CNI, &dir);
        let others = match linked_dir {
            Some(from) => cni::link_plugins(&from, &dir),
            None if dir == Path::new(STANDARD_CNI_BIN_DIR) => {
                cni::provide_plugins(&packaged_cni_bin_dir(), &dir)
            }
            None => Ok(()),
        };
        own.and(others)
    });
    installed.await?.context("pods may lack a CNI plugin")
}

/// A part of containerd's verbose status.
#[derive(Deserialize)]
struct CniStatus {
    #[serde(rename = "PluginDirs")]
    plugin_dirs: Vec<PathBuf>,
}

/// Whether the runtime is known to look for plugins in this directory.
async fn is_used_by(runtime: &ContainerdConfig, dir: &Path) -> Result<bool> {
    if !runtime.is_externally_managed {
        return Ok(true);
    }
    let request = v1::StatusRequest { verbose: true };
    let status = Runtime::new(&runtime.socket).status(request).await;
    let status = status.context("containerd does not report its directory of CNI plugins")?;
    let cni = status.info.get("cniconfig");
    let cni = cni.and_then(|text| serde_json::from_str::<CniStatus>(text).ok());
    let resolve = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mut dirs = cni.iter().flat_map(|cni| &cni.plugin_dirs);
    Ok(dirs.any(|used| resolve(used) == resolve(dir)))
}
