//! Selects the kubeconfig of a command from flags, environment and defaults, and builds an API
//! client from it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig, SetupError};
use kontiki_config::{Config, Layers};
use kontiki_installation::certificates::{ADMIN_KUBECONFIG, LOCAL_KUBECONFIG};
use kontiki_reconcile::CallError;

use crate::raw;
use crate::report::OutputFormat;

/// Options of all commands that use the API of a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterAccess {
    /// Where keys, certificates and kubeconfigs are kept [default: /etc/kontiki]
    #[arg(long, value_name = "DIR")]
    pub(crate) config_dir: Option<PathBuf>,
    /// Kubeconfig to use [default: that of the environment variable KUBECONFIG, or admin.kubeconfig
    /// in the configuration directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
}

/// Options of the commands that report on a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

impl ClusterAccess {
    /// The path of the kubeconfig.
    pub(crate) fn kubeconfig_path(&self) -> PathBuf {
        kubeconfig(self.kubeconfig.as_deref(), self.config_dir.as_deref())
    }

    /// The namespace of a command: that of its option, else that of the kubeconfig's context.
    pub(crate) fn namespace(&self, option: Option<&str>) -> Option<String> {
        option
            .map(str::to_owned)
            .or_else(|| Kubeconfig::read_namespace(&self.kubeconfig_path()))
    }

    /// A client for the cluster's API.
    ///
    /// # Errors
    /// The kubeconfig cannot be used.
    pub(crate) fn connect(&self) -> Result<RestClient> {
        let path = self.kubeconfig_path();
        client(&path).with_context(|| {
            format!(
                "cannot use {}; if no master runs on this machine, specify a kubeconfig with --kubeconfig or KUBECONFIG",
                path.display()
            )
        })
    }

    /// A client for the first master that answers. It waits for a slow response, instead of turning
    /// to a virtual IP that no master has.
    ///
    /// # Errors
    /// The kubeconfig cannot be used, or no master answers.
    pub(crate) async fn connect_to_one_master(&self) -> Result<RestClient> {
        let any = self.connect()?;
        if let Err(e @ CallError::Unavailable { .. }) = raw::get(&any, "/version").await {
            return Err(e).context("no master answers");
        }
        let mut kubeconfig = Kubeconfig::read(&self.kubeconfig_path())?;
        kubeconfig.server = any.current_master();
        Ok(RestClient::new(&kubeconfig.into())?)
    }

    /// Whether the kubeconfig's place is the configuration directory of a node on this machine.
    pub(crate) fn is_on_node(&self) -> bool {
        self.kubeconfig_path()
            .with_file_name("pki")
            .read_dir()
            .is_ok()
    }
}

/// A client for the server of a kubeconfig. If the masters share a virtual IP, a client on a master
/// falls back to that master's own address, because the virtual IP is briefly unassigned after a
/// failure.
pub(crate) fn client(path: &Path) -> Result<RestClient, SetupError> {
    let mut remote = RestClientConfig::from(Kubeconfig::read(path)?);
    let local = path.with_file_name(LOCAL_KUBECONFIG);
    if path.ends_with(ADMIN_KUBECONFIG) && local.exists() {
        remote.masters.push(Kubeconfig::read(&local)?.server);
    }
    RestClient::new(&remote)
}

/// The kubeconfig of a command, by precedence: `--kubeconfig`, `--config-dir`, `KUBECONFIG`, the
/// default configuration directory.
pub(crate) fn kubeconfig(flag: Option<&Path>, config_dir: Option<&Path>) -> PathBuf {
    select_kubeconfig_path(flag, config_dir, std::env::var_os("KUBECONFIG"))
}

fn select_kubeconfig_path(
    flag: Option<&Path>,
    config_dir: Option<&Path>,
    environment: Option<OsString>,
) -> PathBuf {
    if let Some(path) = flag {
        return path.to_owned();
    }
    if let Some(dir) = config_dir {
        return dir.join(ADMIN_KUBECONFIG);
    }
    // KUBECONFIG is a list; kubectl ignores files that do not exist.
    let listed: Vec<PathBuf> = std::env::split_paths(&environment.unwrap_or_default())
        .filter(|p| !p.as_os_str().is_empty())
        .collect();
    let existing = listed.iter().find(|p| p.exists()).or(listed.first());
    existing.map_or_else(
        || {
            Layers::default()
                .get(Config::config_dir)
                .join(ADMIN_KUBECONFIG)
        },
        PathBuf::clone,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_master_uses_its_own_address_while_the_virtual_ip_is_unassigned() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = kontiki_pki::Ca::create("kubernetes").expect("a CA");
        let write = |file: &str, url: &str| {
            let path = dir.path().join(file);
            let text = kontiki_pki::kubeconfig::without_user(url, ca.cert_pem());
            std::fs::write(&path, text).expect("written");
            path
        };
        let masters = |path: &Path| client(path).expect("a client").masters();
        let (virtual_url, local_url) = ("https://192.0.2.100:6443/", "https://192.0.2.1:6443/");
        let admin = write(ADMIN_KUBECONFIG, virtual_url);
        assert_eq!(masters(&admin), [virtual_url]);
        write(LOCAL_KUBECONFIG, local_url);
        assert_eq!(masters(&admin), [virtual_url, local_url]);
        let other = write("other.kubeconfig", virtual_url);
        assert_eq!(masters(&other), [virtual_url]);
    }

    #[test]
    fn options_precede_the_environment_and_the_default_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let existing = dir.path().join("config");
        std::fs::write(&existing, "").expect("written");
        let list = |paths: &[&Path]| Some(std::env::join_paths(paths).expect("a list"));
        let (option, config_dir) = (Path::new("/a/kubeconfig"), Path::new("/b"));
        let environment = || list(&[Path::new("/nowhere"), &existing]);
        for (option, config_dir, environment, want) in [
            (
                Some(option),
                Some(config_dir),
                environment(),
                "/a/kubeconfig",
            ),
            (None, Some(config_dir), environment(), "/b/admin.kubeconfig"),
            (None, None, environment(), existing.to_str().expect("text")),
            (None, None, list(&[Path::new("/nowhere")]), "/nowhere"),
            (
                None,
                None,
                Some(OsString::new()),
                "/etc/kontiki/admin.kubeconfig",
            ),
            (None, None, None, "/etc/kontiki/admin.kubeconfig"),
        ] {
            assert_eq!(
                select_kubeconfig_path(option, config_dir, environment),
                Path::new(want)
            );
        }
    }
}
