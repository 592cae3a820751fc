//! Stores the machine config in `/var/lib/machine-config`, for boots at which its source (such as
//! cloud user data) is not available.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::files::ignore_not_found;
use kontiki_base::private_dir;
use kontiki_config::machine::MachineConfig;
use kontiki_pki::files as secrets;
use kontiki_pki::files::ReadableBy;

/// The directory of the stored configs and of the recovery key. A reset keeps it.
pub(crate) const DIRECTORY: &str = "/var/lib/machine-config";

/// Exists on an encrypted disk that is new, or was reset.
const ACCEPTS_SOURCE_FILE: &str = "accepts-source";

fn write_error(path: &Path, source: io::Error) -> kontiki_pki::Error {
    let path = path.display().to_string();
    kontiki_pki::Error::Write { path, source }
}

/// The configs on the state disk. They contain keys and tokens, and are written atomically: a
/// machine that has lost its config cannot start its node.
#[derive(Debug)]
pub struct ConfigStore {
    dir: PathBuf,
    /// The config in use.
    current: PathBuf,
    /// The config that the source provided when an administrator replaced it with `current`. Absent
    /// if `current` comes from the source.
    overridden_path: PathBuf,
}

impl Default for ConfigStore {
    fn default() -> ConfigStore {
        ConfigStore::in_dir(DIRECTORY.as_ref())
    }
}

impl ConfigStore {
    pub(crate) fn in_dir(dir: &Path) -> ConfigStore {
        ConfigStore {
            dir: dir.to_owned(),
            current: dir.join("current.yaml"),
            overridden_path: dir.join("replaced.yaml"),
        }
    }

    fn write(&self, path: &Path, text: &str) -> Result<(), kontiki_pki::Error> {
        private_dir::create_dir(&self.dir).map_err(|e| write_error(&self.dir, e))?;
        secrets::write(path, text, ReadableBy::Owner)
    }

    fn overridden(&self) -> Result<Option<MachineConfig>, kontiki_pki::Error> {
        let text = secrets::read(&self.overridden_path)?;
        Ok(text.and_then(|text| kontiki_config::machine::parse(&text).ok()))
    }

    /// Chooses between the source's config and a config that an administrator has applied: the
    /// applied config stays in use until the source's config changes. The result is stored for
    /// boots at which no source is available.
    ///
    /// On an encrypted disk the stored config always stays: a source is not encrypted, and a
    /// changed one could give a thief of the machine access to it. Only a changed `network`
    /// is taken, so that a machine which an applied config has cut off can be repaired.
    ///
    /// # Errors
    /// The state disk cannot be written.
    pub fn choose_and_store(
        &self,
        source_config: MachineConfig,
        is_encrypted: bool,
    ) -> Result<MachineConfig, kontiki_pki::Error> {
        let marker = self.dir.join(ACCEPTS_SOURCE_FILE);
        if is_encrypted && !marker.exists() {
            let mut stored = self.current().ok_or_else(|| {
                let why =
                    "the encrypted disk has no valid machine config; install the machine again";
                write_error(&self.current, io::Error::other(why))
            })?;
            let overridden = self.overridden()?;
            if overridden.as_ref().unwrap_or(&stored).network != source_config.network {
                stored.network = source_config.network.clone();
                self.write(&self.current, &stored.to_yaml())?;
                self.write(&self.overridden_path, &source_config.to_yaml())?;
            }
            if stored != source_config {
                tracing::warn!(
                    "the state disk is encrypted, so its machine config is used, and not that of the source; `kontiki machine apply` changes it"
                );
            }
            return Ok(stored);
        }
        // Texts do not compare: releases write one config in different forms.
        if !is_encrypted
            && self
                .overridden()
                .is_ok_and(|o| o.as_ref() == Some(&source_config))
            && let Some(applied) = self.current()
        {
            tracing::info!("using the machine config that an administrator has applied");
            return Ok(applied);
        }
        // The release that has written the file may boot again, after a failed upgrade.
        if self.current().as_ref() != Some(&source_config) {
            self.write(&self.current, &source_config.to_yaml())?;
        }
        for path in [&self.overridden_path, &marker] {
            ignore_not_found(fs::remove_file(path)).map_err(|e| write_error(path, e))?;
        }
        Ok(source_config)
    }

    /// Replaces the config in use.
    ///
    /// # Errors
    /// The state disk cannot be written.
    pub fn apply(
        &self,
        old: &MachineConfig,
        new: &MachineConfig,
    ) -> Result<(), kontiki_pki::Error> {
        if !self.overridden_path.exists() {
            self.write(&self.overridden_path, &old.to_yaml())?;
        }
        self.write(&self.current, &new.to_yaml())
    }

    /// Lets an encrypted disk take the config of the source once.
    ///
    /// # Errors
    /// The state disk cannot be written.
    pub fn accept_source(&self) -> Result<(), kontiki_pki::Error> {
        self.write(&self.dir.join(ACCEPTS_SOURCE_FILE), "")
    }

    /// The config of the last boot, if the state disk is mounted and has one.
    pub fn current(&self) -> Option<MachineConfig> {
        let text = fs::read_to_string(&self.current).ok()?;
        kontiki_config::machine::parse(&text).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const CONFIG: &str = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master-worker\n\
        cluster: {init: {}}\n";

    #[test]
    fn the_files_of_an_earlier_release_keep_their_meaning_and_their_text() {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures");
        let read = |name| {
            let text = fs::read_to_string(format!("{fixtures}/machine-configs/de2cc55b/{name}"));
            text.expect("a fixture").replace("REMOVED", "PRIVATE")
        };
        let parse = |text: &str| kontiki_config::machine::parse(text).expect("valid");
        let (source, stored) = (parse(&read("terraform.yaml")), read("stored.yaml"));
        let applied = stored.replace("maxPods: 42", "maxPods: 43");
        assert_ne!(applied, stored);
        for is_encrypted in [false, true] {
            let dir = tempfile::tempdir().expect("a directory");
            let store = ConfigStore::in_dir(dir.path());
            for current in [&stored, &applied] {
                fs::write(&store.current, current).expect("written");
                let chosen = store.choose_and_store(source.clone(), is_encrypted);
                assert_eq!(chosen.expect("read"), parse(current));
                assert_eq!(&fs::read_to_string(&store.current).expect("read"), current);
                fs::write(&store.overridden_path, &stored).expect("written");
            }
        }
    }

    #[test]
    fn an_applied_config_is_used_until_the_source_changes() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = ConfigStore::in_dir(&dir.path().join("machine-config"));
        let source_config = kontiki_config::machine::parse(CONFIG).expect("valid");
        let with_label = |value: &str| {
            let mut config = source_config.clone();
            let labels = [("rack".into(), value.into())].into();
            config
                .settings
                .set(kontiki_config::NodeSettings::labels, &labels);
            config
        };
        let resolve =
            |c: &MachineConfig| store.choose_and_store(c.clone(), false).expect("written");
        assert_eq!(store.current(), None);
        assert_eq!(resolve(&source_config), source_config);
        let (first, second) = (with_label("1"), with_label("2"));
        store.apply(&source_config, &first).expect("written");
        assert_eq!(resolve(&source_config), first);
        store.apply(&first, &second).expect("written");
        assert_eq!(resolve(&source_config), second);
        assert_eq!(store.current(), Some(second.clone()));
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode();
        assert_eq!(mode(&store.dir) & 0o777, 0o700);
        for path in [&store.current, &store.overridden_path] {
            assert_eq!(mode(path) & 0o777, 0o600, "{}", path.display());
        }
        // The source has changed since, so its config is used.
        let other = with_label("3");
        let pinned = store.choose_and_store(other.clone(), true);
        assert_eq!(
            pinned.expect("read"),
            second,
            "unless the disk is encrypted"
        );
        let mut repaired = other.clone();
        repaired.network.search_domains.push("example.com".into());
        let pinned = store
            .choose_and_store(repaired.clone(), true)
            .expect("read");
        assert_eq!(
            (pinned.network, pinned.settings),
            (repaired.network, second.settings.clone())
        );
        assert_eq!(resolve(&other), other);
        assert_eq!(resolve(&source_config), source_config);
        store.accept_source().expect("written");
        for source in [&first, &other] {
            let chosen = store.choose_and_store(source.clone(), true);
            assert_eq!(chosen.expect("read"), first);
        }
        fs::remove_file(&store.current).expect("there");
        assert!(store.choose_and_store(other, true).is_err());
    }
}
