//! Writes the files that a profile contains, at each start of a node.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::{error_chain, files};
use kontiki_cluster::Profile;
use kontiki_config::{BackupSettings, Config};
use kontiki_machine::launch::{self, REGISTRIES_DIR, REGISTRY_CREDENTIALS_FILE};
use kontiki_pki::ClusterKeys;
use kontiki_pki::files::ReadableBy;

use crate::dirs::UpdaterDirs;

/// Marks the directory of a registry as the cluster's. Others are the administrator's.
const REGISTRY_MARKER: &str = ".from-cluster";

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

impl UpdaterDirs {
    /// Removes the configuration of the cluster's registries, with their logins.
    ///
    /// # Errors
    /// A directory cannot be removed.
    pub fn remove_cluster_registries(&self) -> io::Result<()> {
        let mut dirs = entries(&self.config.join(REGISTRIES_DIR));
        dirs.retain(|dir| dir.join(REGISTRY_MARKER).exists());
        dirs.iter().try_for_each(fs::remove_dir_all)
    }
}

/// The registries of a profile that the machine has a configuration of its own for.
pub(crate) fn locally_configured_registries(profile: &Profile, dirs: &UpdaterDirs) -> Vec<String> {
    let is_local = |name: &String| {
        let dir = dirs.config.join(REGISTRIES_DIR).join(name);
        !entries(&dir).is_empty() && !dir.join(REGISTRY_MARKER).exists()
    };
    profile
        .settings
        .get_or_default(Config::registries)
        .into_keys()
        .filter(is_local)
        .collect()
}

/// Writes the CAs, the credentials and the registries. Files that have their content
/// are left alone, so a start needs no room on the disk.
pub(crate) fn write(profile: &Profile, dirs: &UpdaterDirs) -> io::Result<()> {
    let failed = |e: kontiki_pki::Error| io::Error::other(error_chain(&e));
    let (pki, registries_dir) = (dirs.config.join("pki"), dirs.config.join(REGISTRIES_DIR));
    match &profile.keys {
        // Damaged files are repaired from their copy first.
        Some(keys) if ClusterKeys::load(&pki).is_ok_and(|found| found.as_ref() != Some(keys)) => {
            keys.install(&pki).map_err(failed)?;
        }
        None if !profile.trust.ca_pem.is_empty() => {
            kontiki_pki::files::write(
                &pki.join("ca.crt"),
                &profile.trust.ca_pem,
                ReadableBy::Everyone,
            )
            .map_err(failed)?;
        }
        _ => {}
    }
    let mut wanted: BTreeMap<PathBuf, String> = BTreeMap::new();
    let secret = profile
        .settings
        .get_or_default(BackupSettings::s3_credentials_secret);
    if let Some(login) = secret.and_then(|name| profile.logins.get(&name)) {
        let text = format!(
            "[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n",
            login.username,
            login.password.expose()
        );
        wanted.insert(dirs.bucket_credentials(), text);
    }
    let local = locally_configured_registries(profile, dirs);
    let mut registries = BTreeMap::new();
    for (name, mut registry) in profile.settings.get_or_default(Config::registries) {
        let secret = registry.credentials_secret.take();
        if let Some(login) = secret.and_then(|name| profile.logins.get(&name)) {
            (registry.username, registry.password) =
                (Some(login.username.clone()), Some(login.password.clone()));
        }
        if !local.contains(&name) {
            wanted.insert(
                registries_dir.join(&name).join(REGISTRY_MARKER),
                String::new(),
            );
            registries.insert(name, registry);
        }
    }
    for file in launch::registry_files(&registries_dir, &registries) {
        let is_credentials = file.path == registries_dir.join(REGISTRY_CREDENTIALS_FILE);
        let path = if is_credentials {
            dirs.registry_credentials()
        } else {
            file.path
        };
        wanted.insert(path, file.content.expose().to_owned());
    }
    let marked = entries(&registries_dir)
        .into_iter()
        .filter(|dir| dir.join(REGISTRY_MARKER).exists());
    for dir in marked.chain([dirs.documents()]) {
        for path in entries(&dir)
            .iter()
            .filter(|path| !wanted.contains_key(*path))
        {
            files::ignore_not_found(fs::remove_file(path))?;
        }
        let _not_empty = fs::remove_dir(dir);
    }
    let mut files = wanted.iter();
    files.try_for_each(|(path, text)| {
        kontiki_pki::files::write(path, text, ReadableBy::Owner).map_err(failed)
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn registries_of_the_cluster_come_and_go_and_those_of_the_administrator_stay() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().to_owned();
        let dirs = UpdaterDirs {
            config: path.clone(),
            data: path.clone(),
            run: path.clone(),
            is_image: false,
        };
        fs::create_dir_all(path.join("registries/own.example")).expect("created");
        fs::write(path.join("registries/own.example/hosts.toml"), "own").expect("written");
        let registry = json!({"mirrors": ["https://mirror.example"], "credentialsSecret": "s"});
        let profile = json!({
            "settings": {"registries": {"own.example": registry, "shared.example": registry}},
            "logins": {"s": {"username": "u", "password": "secret"}},
        });
        let profile: Profile = kontiki_json::from_value(profile).expect("a profile");
        write(&profile, &dirs).expect("written");
        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        assert!(read(path.join("registries/shared.example/hosts.toml")).contains("mirror.example"));
        assert!(read(dirs.registry_credentials()).contains("secret"));
        assert_eq!(
            locally_configured_registries(&profile, &dirs),
            ["own.example"]
        );
        write(&Profile::default(), &dirs).expect("written");
        assert!(
            !path.join("registries/shared.example").exists()
                && !dirs.registry_credentials().exists()
        );
        assert_eq!(read(path.join("registries/own.example/hosts.toml")), "own");
    }
}
