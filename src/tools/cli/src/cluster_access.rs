//! Selects the kubeconfig of a command from flags, environment and defaults, and builds an API
//! client from it.

use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig, SetupError};
use kontiki_config::{Config, Layers};
use kontiki_installation::certificates::{ADMIN_KUBECONFIG, LOCAL_KUBECONFIG};
use kontiki_reconcile::CallError;

use crate::kubeconfig_files::KubeconfigFiles;
use crate::node::NodeArgs;
use crate::raw;
use crate::report::OutputFormat;

/// Options of all commands that use the API of a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterAccess {
    /// Where keys, certificates and kubeconfigs are kept [default: /etc/kontiki]
    #[arg(long, value_name = "DIR")]
    pub(crate) config_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
}

/// The options of kubectl that select a cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct KubeconfigArgs {
    /// Kubeconfig to use [default: $KUBECONFIG, else admin.kubeconfig of a master on this machine,
    /// else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig to use [default: its current one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

impl KubeconfigArgs {
    /// Whether the command line selects a cluster.
    pub(crate) fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// The access of a command that takes its directories from the options of a node.
    pub(crate) fn for_node(&self, node: &NodeArgs) -> ClusterAccess {
        ClusterAccess {
            config_dir: node.settings.get(Config::config_dir),
            kubeconfig: self.clone(),
        }
    }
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
    /// The files of the kubeconfig; there is at least one.
    fn paths(&self) -> Vec<PathBuf> {
        let defaults = DefaultPaths {
            environment: std::env::var_os("KUBECONFIG"),
            of_master: (Layers::default().get(Config::config_dir)).join(ADMIN_KUBECONFIG),
            of_user: std::env::home_dir().map(|home| home.join(".kube/config")),
        };
        self.select_paths(defaults)
    }

    fn select_paths(&self, defaults: DefaultPaths) -> Vec<PathBuf> {
        let in_dir = self.config_dir.as_ref().map(|d| d.join(ADMIN_KUBECONFIG));
        if let Some(path) = self.kubeconfig.kubeconfig.clone().or(in_dir) {
            return vec![path];
        }
        let environment = defaults.environment.unwrap_or_default();
        let listed = std::env::split_paths(&environment).filter(|p| !p.as_os_str().is_empty());
        let mut listed = Vec::from_iter(listed);
        // kubectl ignores files that do not exist.
        if listed.iter().any(|path| path.exists()) {
            listed.retain(|path| path.exists());
        }
        if !listed.is_empty() {
            return listed;
        }
        // As in k3s, a command on a master means its own cluster. A user's file can be that of a
        // former one.
        let is_master_meant =
            self.kubeconfig.context.is_none() && File::open(&defaults.of_master).is_ok();
        let of_user = defaults.of_user.filter(|p| !is_master_meant && p.exists());
        vec![of_user.unwrap_or(defaults.of_master)]
    }

    /// Whether there is a kubeconfig, or the command line names one.
    pub(crate) fn has_kubeconfig(&self) -> bool {
        self.kubeconfig.is_given() || self.paths()[0].exists()
    }

    /// The files of the kubeconfig, with the selected context.
    ///
    /// # Errors
    /// They cannot be read, or lack the context.
    pub(crate) fn files(&self) -> Result<KubeconfigFiles> {
        let paths = self.paths();
        if let Err(e) = File::open(&paths[0]) {
            let remedy = match e.kind() {
                ErrorKind::PermissionDenied => "use sudo, or name another one",
                _ => "if no master runs on this machine, put one at ~/.kube/config, or name it",
            };
            bail!(
                "cannot read the kubeconfig {}: {e}; {remedy} with --kubeconfig or KUBECONFIG",
                paths[0].display()
            );
        }
        KubeconfigFiles::read(&paths, self.kubeconfig.context.as_deref())
    }

    /// The server and the credentials.
    ///
    /// # Errors
    /// The kubeconfig cannot be used.
    pub(crate) fn read(&self) -> Result<Kubeconfig> {
        self.files()?.resolve()
    }

    /// The namespace of a command: that of its option, else that of the kubeconfig's context.
    pub(crate) fn namespace(&self, option: Option<&str>) -> Option<String> {
        option
            .map(str::to_owned)
            .or_else(|| self.files().ok()?.namespace())
    }

    /// As [`ClusterAccess::namespace`], and else `default`.
    pub(crate) fn namespace_or_default(&self, option: Option<&str>) -> String {
        self.namespace(option)
            .unwrap_or_else(|| "default".to_owned())
    }

    /// A client for the cluster's API.
    ///
    /// # Errors
    /// The kubeconfig cannot be used.
    pub(crate) fn connect(&self) -> Result<RestClient> {
        Ok(client_with_fallback(self.read()?, &self.paths()[0])?)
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
        let mut kubeconfig = self.read()?;
        kubeconfig.server = any.current_master();
        Ok(RestClient::new(&kubeconfig.into())?)
    }

    /// Whether the kubeconfig's place is the configuration directory of a node on this machine.
    pub(crate) fn is_on_node(&self) -> bool {
        self.paths()[0].with_file_name("pki").read_dir().is_ok()
    }
}

/// Where a kubeconfig is if no option names one.
struct DefaultPaths {
    /// The value of `KUBECONFIG`.
    environment: Option<OsString>,
    of_master: PathBuf,
    of_user: Option<PathBuf>,
}

/// A client for the server of a kubeconfig. If the masters share a virtual IP, a client on a master
/// falls back to that master's own address, because the virtual IP is briefly unassigned after a
/// failure.
pub(crate) fn client(path: &Path) -> Result<RestClient, SetupError> {
    client_with_fallback(Kubeconfig::read(path)?, path)
}

fn client_with_fallback(kubeconfig: Kubeconfig, path: &Path) -> Result<RestClient, SetupError> {
    let mut remote = RestClientConfig::from(kubeconfig);
    let local = path.with_file_name(LOCAL_KUBECONFIG);
    if path.ends_with(ADMIN_KUBECONFIG) && local.exists() {
        remote.masters.push(Kubeconfig::read(&local)?.server);
    }
    RestClient::new(&remote)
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
    fn options_precede_the_environment_a_master_and_the_home_directory() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            access: ClusterAccess,
        }
        let dir = tempfile::tempdir().expect("a directory");
        for file in ["a", "b", "master", "home"] {
            std::fs::write(dir.path().join(file), "").expect("written");
        }
        let in_dir = |name: &str| dir.path().join(name);
        for (options, environment, master, home, want) in [
            (
                "--kubeconfig /x --config-dir /y",
                "a",
                "master",
                "home",
                "/x",
            ),
            (
                "--config-dir /y",
                "a",
                "master",
                "home",
                "/y/admin.kubeconfig",
            ),
            ("", "missing a b", "master", "home", "a b"),
            ("", "missing", "master", "home", "missing"),
            ("", "", "master", "home", "master"),
            ("--context work", "", "master", "home", "home"),
            ("", "", "missing", "home", "home"),
            ("", "", "missing", "no-home", "missing"),
        ] {
            let words = std::iter::once("kontiki").chain(options.split_whitespace());
            let line: Line = clap::Parser::parse_from(words);
            let paths = line.access.select_paths(DefaultPaths {
                environment: std::env::join_paths(environment.split_whitespace().map(in_dir)).ok(),
                of_master: in_dir(master),
                of_user: Some(in_dir(home)),
            });
            assert_eq!(
                paths,
                Vec::from_iter(want.split(' ').map(in_dir)),
                "{options} {environment}"
            );
        }
    }
}
