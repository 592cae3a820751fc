//! [`OldInstallation`]: what k3s or kubeadm has installed on a machine, from its files.

mod containerd;
mod k3s;
mod k3s_manifests;
mod k3s_registries;
mod kubeadm;
mod unit;

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_base::files;
use kontiki_client::Kubeconfig;
use kontiki_machine::launch::FileSpec;
use kontiki_pki::{CertificateSubject, ClusterKeys, Identity};
use kontiki_schema::yaml;
use serde::{Deserialize, Serialize};

use crate::finding::Findings;
use crate::options::{API_SERVER, Options};
pub(crate) use containerd::UNIT as CONTAINERD_UNIT;

const NODE_USER_PREFIX: &str = "system:node:";

/// The directory that stands for `/` of the old machine.
#[derive(Clone, Debug)]
pub struct Root(pub PathBuf);

impl Root {
    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.0.join(path.strip_prefix("/").unwrap_or(path))
    }

    fn text_if_exists(&self, path: impl AsRef<Path>) -> Result<Option<String>> {
        let path = self.path(path);
        let name = || format!("cannot read {}", path.display());
        let bytes = files::if_exists(std::fs::read(&path)).with_context(name)?;
        let text = bytes.map(|bytes| yaml::file_text(&bytes).map(String::from));
        text.transpose().with_context(name)
    }

    fn text(&self, path: impl AsRef<Path>) -> Result<String> {
        let text = self.text_if_exists(&path)?;
        text.with_context(|| format!("{} does not exist", self.path(path).display()))
    }

    /// The files in and below a directory, relative to it and sorted.
    fn files_below(&self, dir: &Path) -> Result<Vec<PathBuf>> {
        let path = self.path(dir);
        let entries = files::if_exists(std::fs::read_dir(&path));
        let entries = entries.with_context(|| format!("cannot read {}", path.display()))?;
        let mut found = Vec::new();
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            let name = PathBuf::from(entry.file_name());
            if entry.file_type()?.is_dir() {
                let inner = self.files_below(&dir.join(&name))?;
                found.extend(inner.iter().map(|file| name.join(file)));
            } else {
                found.push(name);
            }
        }
        found.sort();
        Ok(found)
    }

    /// The files of a directory itself, but for hidden ones.
    fn files_in(&self, dir: &Path) -> Result<Vec<PathBuf>> {
        let mut names = self.files_below(dir)?;
        names.retain(|name| name.iter().count() == 1 && !name.to_string_lossy().starts_with('.'));
        Ok(names)
    }

    /// Copies of the files in and below a directory, for another one.
    fn copies(&self, from: &Path, to: &Path) -> Result<Vec<FileSpec>> {
        let copy = |name: PathBuf| Ok(secret_file(to.join(&name), self.text(from.join(&name))?));
        self.files_below(from)?.into_iter().map(copy).collect()
    }
}

/// A file that only root may read, and that replaces none.
pub(crate) fn secret_file(path: PathBuf, text: String) -> FileSpec {
    FileSpec {
        path,
        content: text.into(),
        mode: 0o600,
        keep_existing: true,
    }
}

/// What has installed the old cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distribution {
    /// k3s.
    K3s,
    /// kubeadm.
    Kubeadm,
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Distribution::K3s => "k3s",
            Distribution::Kubeadm => "kubeadm",
        })
    }
}

/// Where the parts of the old installation are. It has no secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OldMachine {
    /// What has installed it.
    pub distribution: Distribution,
    /// The systemd service that runs the kubelet.
    pub unit: String,
    /// The name of its Node; `None` if it has no kubelet.
    pub node_name: Option<String>,
    /// `None` on a worker.
    pub control_plane: Option<ControlPlane>,
    /// The URL through which a worker reaches the API.
    pub server: String,
    pub(crate) node_kubeconfig: PathBuf,
    pub(crate) kubelet_dir: PathBuf,
    pub(crate) runtime: OldRuntime,
    /// Whether k3s runs flannel in its own process.
    pub(crate) has_embedded_network: bool,
}

/// The container runtime of the old kubelet.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OldRuntime {
    pub(crate) socket: PathBuf,
    /// The directory of containerd; `None` for another runtime.
    pub(crate) root_dir: Option<PathBuf>,
    /// The command of a containerd that ends with the kubelet's service; empty for a service of its
    /// own.
    pub(crate) command: Vec<PathBuf>,
    /// Where k3s has the programs that it brings.
    pub(crate) program_dirs: Vec<PathBuf>,
}

/// The files of the old control plane.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControlPlane {
    /// The kubeconfig of an administrator.
    pub admin_kubeconfig: PathBuf,
    /// The port of the API.
    pub port: u16,
    /// Certificate and key.
    pub(crate) server_ca: [PathBuf; 2],
    pub(crate) client_ca: [PathBuf; 2],
    pub(crate) service_account_key: PathBuf,
    pub(crate) encryption: Option<PathBuf>,
    /// The data directory of etcd, or kine's SQLite file, if it is on this machine.
    pub(crate) store: Option<PathBuf>,
    /// How a running etcd is reached.
    pub(crate) etcd: Option<EtcdAccess>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EtcdAccess {
    pub(crate) url: String,
    pub(crate) ca_file: PathBuf,
    pub(crate) cert_file: PathBuf,
    pub(crate) key_file: PathBuf,
}

/// The certificates and keys of a text, without their labels.
fn pem_blocks(text: &str) -> impl Iterator<Item = String> {
    let blocks = text.split("-----BEGIN").skip(1);
    blocks.filter_map(|block| Some(block.split("-----").nth(1)?.split_whitespace().collect()))
}

impl ControlPlane {
    /// Names the keys that the old API server accepts beside those with which the cluster signs.
    fn check_further_keys(
        &self,
        root: &Root,
        options: &Options,
        findings: &mut Findings,
    ) -> Result<()> {
        let blocks_of = |flag| {
            let texts = options
                .list(API_SERVER, flag)
                .into_iter()
                .map(|file| root.text(file));
            let texts = texts.collect::<Result<Vec<_>>>()?;
            anyhow::Ok(BTreeSet::from_iter(
                texts.iter().flat_map(|t| pem_blocks(t)),
            ))
        };
        if blocks_of("service-account-key-file")?.len() > 1 {
            let text = "it has several keys, and only tokens of the one that signs stay valid; restart the pods that have older ones";
            findings.add_loss(format!("{API_SERVER}/service-account-key-file"), text);
        }
        // `keys` reports a file that is missing.
        let own = std::fs::read_to_string(&self.client_ca[0]).unwrap_or_default();
        if !blocks_of("client-ca-file")?.is_subset(&pem_blocks(&own).collect()) {
            let text = "it has further CAs, whose certificates are no longer accepted; `kontiki kubeconfig create` issues new ones";
            findings.add_loss(format!("{API_SERVER}/client-ca-file"), text);
        }
        Ok(())
    }

    /// The keys with which the cluster goes on.
    pub(crate) fn keys(&self) -> Result<ClusterKeys> {
        let read = |path: &PathBuf| {
            let text = std::fs::read_to_string(path);
            text.with_context(|| {
                let path = path.display();
                format!("cannot read {path}, with which Kontiki has to sign; put it there")
            })
        };
        let identity = |[cert, key]: &[PathBuf; 2]| {
            anyhow::Ok(Identity {
                cert_pem: read(cert)?,
                key_pem: read(key)?,
            })
        };
        let keys = ClusterKeys::inherit(
            &identity(&self.server_ca)?,
            &identity(&self.client_ca)?,
            &read(&self.service_account_key)?,
        );
        let dir = self.server_ca[0].parent().unwrap_or(Path::new("/"));
        keys.with_context(|| format!("the keys in {} are not usable", dir.display()))
    }
}

impl OldMachine {
    /// The credentials of the old kubelet, for the API at [`OldMachine::server`].
    ///
    /// # Errors
    /// Its kubeconfig cannot be read.
    pub fn node_access(&self) -> Result<Kubeconfig> {
        Ok(Kubeconfig {
            server: self.server.clone(),
            ..Kubeconfig::read(&self.node_kubeconfig)?
        })
    }
}

/// An installation of k3s or kubeadm.
#[derive(Debug)]
pub struct OldInstallation {
    /// Where its parts are.
    pub machine: OldMachine,
    pub(crate) options: Options,
    /// What Kontiki needs of its other files.
    pub(crate) files: Vec<FileSpec>,
    pub(crate) findings: Findings,
}

impl OldInstallation {
    /// Reads the files below `root`. Those for Kontiki are planned in `config_dir`.
    ///
    /// # Errors
    /// There is no installation, there are two, or a file cannot be read.
    pub fn read(root: &Root, config_dir: &Path) -> Result<OldInstallation> {
        let below = root.0.display();
        let mut old = match (k3s::find_unit(root)?, kubeadm::is_installed(root)) {
            (Some(unit), false) => k3s::read(root, &unit, config_dir),
            (None, true) => kubeadm::read(root, config_dir),
            (Some(_), true) => bail!("{below} has both k3s and kubeadm; remove the unused one"),
            (None, false) => bail!(
                "{below} has neither a service of k3s in etc/systemd/system, nor kubeadm's etc/kubernetes/kubelet.conf"
            ),
        }?;
        if let Some(plane) = &old.machine.control_plane {
            plane.check_further_keys(root, &old.options, &mut old.findings)?;
        }
        Ok(old)
    }

    /// The control plane without its machine: without its Node, its addresses and its static pods.
    #[must_use]
    pub fn for_new_machine(mut self) -> OldInstallation {
        self.machine.node_name = None;
        self.options.remove_those_of_machine();
        self.files
            .retain(|file| !file.path.iter().any(|part| part == "static-pods"));
        self
    }
}

/// The name in the certificate with which a kubelet logs in.
fn node_name(cert_pem: &str) -> Result<String> {
    let certificates = kontiki_pki::tls::certificates(cert_pem)?;
    let user = CertificateSubject::from_certificate(&certificates[0])?.user;
    let name = user.strip_prefix(NODE_USER_PREFIX).map(str::to_owned);
    name.with_context(|| format!("the kubelet logs in as {user}, which is no node"))
}

/// The names and addresses in the API server's certificate, apart from those that Kontiki adds.
fn further_api_names(cert_pem: &str) -> Result<Vec<String>> {
    let names = kontiki_pki::ca::subject_alt_names(cert_pem)?;
    let is_standard = |name: &String| {
        ["kubernetes", "localhost"].contains(&&**name) || name.starts_with("kubernetes.default")
    };
    let addresses = names.addresses.iter().map(ToString::to_string);
    let dns_names = names.dns_names.iter().filter(|name| !is_standard(name));
    Ok(dns_names.cloned().chain(addresses).collect())
}

#[cfg(test)]
mod tests;
