//! [`UpdaterDirs`]: the files in which a machine keeps what the cluster has told it.

use std::io;
use std::path::PathBuf;

use kontiki_base::files;
use kontiki_machine::own_files::NodeDir;
use kontiki_machine::release::PROGRAM_FILE;
use kontiki_pki::files::ReadableBy;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The assignment that the machine has confirmed.
pub(crate) const ACTIVE: &str = "active.json";
/// The assignment that it is trying. Renaming the file confirms it.
pub(crate) const TRIAL: &str = "trial.json";
/// The assignment before a new release, for the first minutes after that was confirmed.
pub(crate) const PREVIOUS: &str = "previous.json";
/// The assignment that it has undone, and why.
pub(crate) const FAILURE: &str = "failure.json";
/// The release in each slot of the node image.
pub(crate) const SLOTS: &str = "slots.json";
/// The release of a restored master, until it has an assignment.
pub(crate) const RESTORED_RELEASE: &str = "restored-release.json";

/// The directories of a node.
#[derive(Clone, Debug)]
pub struct UpdaterDirs {
    /// `--config-dir`. Assignments contain the cluster's keys, which must not be beside the store.
    pub config: PathBuf,
    /// `--data-dir`, for releases.
    pub data: PathBuf,
    /// `--run-dir`, which a reboot empties.
    pub run: PathBuf,
    /// Whether the machine runs the node image.
    pub is_image: bool,
}

impl UpdaterDirs {
    /// The directory of the assignments.
    pub(crate) fn cluster(&self) -> PathBuf {
        self.config.join("cluster")
    }

    /// The directory of the files with the Secrets that the settings name.
    pub(crate) fn documents(&self) -> PathBuf {
        self.cluster().join("settings")
    }

    /// The cluster's credentials for the bucket of its snapshots.
    pub(crate) fn bucket_credentials(&self) -> PathBuf {
        self.documents().join("backups.s3CredentialsSecret")
    }

    /// The copy of the cluster's revocations.
    pub fn revocations(&self) -> PathBuf {
        self.cluster().join("revocations.json")
    }

    /// The cluster's credentials for registries, as `docker login` writes them.
    pub fn registry_credentials(&self) -> PathBuf {
        self.documents()
            .join(kontiki_machine::launch::REGISTRY_CREDENTIALS_FILE)
    }

    /// The directory with a directory for each staged release.
    pub fn releases(&self) -> PathBuf {
        self.data.join("releases")
    }

    pub(crate) fn staged_program(&self, version: &str) -> PathBuf {
        self.releases().join(version).join(PROGRAM_FILE)
    }

    /// Forgets what an earlier cluster has told this machine, when it joins or creates one.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn begin_membership(&self) -> io::Result<()> {
        for entry in NodeDir::Config.own_entries() {
            let path = self.config.join(entry.pattern);
            if path.starts_with(self.cluster()) {
                files::ignore_not_found(match entry.is_tree {
                    true => std::fs::remove_dir_all(path),
                    false => std::fs::remove_file(path),
                })?;
            }
        }
        Ok(())
    }

    /// The CAs of the machine's assignment, if it has one.
    pub fn trust(&self) -> Option<kontiki_pki::ClusterTrust> {
        let stored: kontiki_json::Value = self.read(TRIAL).or_else(|| self.read(ACTIVE))?;
        kontiki_json::from_value(stored["profile"]["trust"].clone()).ok()
    }

    /// Opens the machine's assignment.
    ///
    /// # Errors
    /// It has none, or this user may not read it.
    pub fn check_is_readable(&self) -> io::Result<()> {
        std::fs::File::open(self.cluster().join(ACTIVE)).map(drop)
    }

    /// Whether the machine has had an assignment.
    pub fn has_assignment(&self) -> bool {
        [TRIAL, ACTIVE]
            .iter()
            .any(|name| self.cluster().join(name).exists())
    }

    /// `None` if the file does not exist, or this user may not read it. A damaged one is logged.
    pub(crate) fn read<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let path = self.cluster().join(name);
        let parsed = serde_json::from_slice(&std::fs::read(&path).ok()?);
        parsed
            .inspect_err(
                |error| tracing::error!(%error, "{} is damaged, and is ignored", path.display()),
            )
            .ok()
    }

    pub(crate) fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let path = self.cluster().join(name);
        let text = serde_json::to_string_pretty(value)?;
        let written = kontiki_pki::files::write(&path, &text, ReadableBy::Owner);
        written.map_err(|e| io::Error::other(kontiki_base::error_chain(&e)))
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.cluster().join(name);
        let removed = files::if_exists(std::fs::remove_file(&path))?;
        removed.map_or(Ok(()), |()| files::sync_parent(&path))
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.cluster().join(from), self.cluster().join(to))?;
        files::sync_parent(&self.cluster().join(to))
    }
}
