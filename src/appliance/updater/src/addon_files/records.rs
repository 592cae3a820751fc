//! [`Records`]: which Addon each file has, and what this master has last written to it.

use std::collections::BTreeMap;
use std::io;
use std::time::SystemTime;

use kontiki_api::names::dns1123_subdomain_errors;
use kontiki_machine::launch::ADDONS_DIR;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::directory::{AddonFiles, ENDINGS, ManifestFile};
use crate::dirs::UpdaterDirs;

/// The hashes for the Addons that are named like their files. After a rollback, release 0.2 would
/// delete the others if it found them here.
const HASHES_FILE: &str = "addon-files.json";
const PATHS_FILE: &str = "addon-paths.json";
/// The part of a path in a derived name, which has to stay distinct in the name of a field manager.
const SLUG_LENGTH_MAX: usize = 80;
const SUFFIX_LENGTH: usize = 8;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Records {
    /// The name of the Addon of each path. It stays while the file does.
    pub(super) names: BTreeMap<String, String>,
    /// The hash of the text that was last written to each Addon.
    pub(super) hashes: BTreeMap<String, String>,
    /// The files that release 0.2 has passed over, each with the time of its last change. They may
    /// be outdated copies, which an upgrade must not apply.
    pub(super) held: BTreeMap<String, SystemTime>,
}

pub(super) fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// `NAME` of `addons/NAME.yaml`, if an Addon can have it.
pub(super) fn plain_name(path: &str) -> Option<&str> {
    let file = path.strip_prefix(ADDONS_DIR)?.strip_prefix('/')?;
    let (stem, ending) = file.rsplit_once('.')?;
    (ENDINGS.contains(&ending) && dns1123_subdomain_errors(stem).is_empty()).then_some(stem)
}

/// A name that is the same on all masters, and differs from that of any other path.
pub(super) fn derived_name(path: &str) -> String {
    let file = path.strip_prefix(ADDONS_DIR).unwrap_or(path);
    let stem = file.rsplit_once('.').map_or(file, |(stem, _)| stem);
    let words = stem.split(|c: char| !c.is_ascii_alphanumeric());
    let mut slug = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    slug.truncate(SLUG_LENGTH_MAX);
    let name = format!("{slug}-{}", &hash(path)[..SUFFIX_LENGTH]);
    name.trim_start_matches('-').to_ascii_lowercase()
}

impl Records {
    pub(super) fn read(dirs: &UpdaterDirs, files: &AddonFiles) -> Records {
        let hashes: Option<BTreeMap<String, String>> = dirs.read(HASHES_FILE);
        let mut records = match (dirs.read::<Records>(PATHS_FILE), &hashes) {
            (Some(records), _) => records,
            (None, Some(hashes)) => Records::of_earlier_release(hashes, files),
            (None, None) => Records::default(),
        };
        records.hashes.extend(hashes.unwrap_or_default());
        records
    }

    fn of_earlier_release(hashes: &BTreeMap<String, String>, files: &AddonFiles) -> Records {
        let mut records = Records::default();
        for (name, written) in hashes {
            let own = files
                .iter()
                .filter(|(path, _)| plain_name(path) == Some(name));
            let differs = |(_, file): &(_, &Result<ManifestFile, _>)| {
                !file.as_ref().is_ok_and(|file| hash(&file.text) == *written)
            };
            let path = own.min_by_key(differs).map(|(path, _)| path.clone());
            let path = path.unwrap_or_else(|| format!("{ADDONS_DIR}/{name}.yaml"));
            records.names.insert(path, name.clone());
        }
        for (path, file) in files {
            if let (Ok(file), false) = (file, records.names.contains_key(path)) {
                records.held.insert(path.clone(), file.modified);
            }
        }
        records
    }

    pub(super) fn write(&self, dirs: &UpdaterDirs) -> io::Result<()> {
        let is_plain = |name: &str| {
            let mut names = self.names.iter();
            names.any(|(path, own)| own == name && plain_name(path) == Some(name))
        };
        let hashes = self.hashes.clone().into_iter();
        let (plain, derived): (BTreeMap<_, _>, _) = hashes.partition(|(name, _)| is_plain(name));
        let paths = Records {
            names: self.names.clone(),
            hashes: derived,
            held: self.held.clone(),
        };
        dirs.write(PATHS_FILE, &paths)?;
        dirs.write(HASHES_FILE, &plain)
    }
}
