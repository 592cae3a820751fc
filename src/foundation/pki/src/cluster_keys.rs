//! [`ClusterKeys`]: generates, loads and stores the keys that all masters of a cluster share, as
//! one JSON document or as PEM files in a directory.

use std::path::Path;

use rcgen::KeyPair;
use serde::{Deserialize, Serialize};

use crate::files::ReadableBy;
use crate::{Ca, Error, files};

/// The version of the document.
const VERSION: u32 = 1;
/// The journal file, which exists while the individual files are written, so that the next start
/// can recover from a crash.
const JOURNAL_FILE: &str = "cluster-keys.json";
/// A second copy of the keys, from which damaged files are restored.
const COPY_FILE: &str = "cluster-keys.copy.json";
/// The file of [`RotatedCas`], which exists from the first rotation on.
const ROTATION_FILE: &str = "ca-rotation.json";
pub(crate) const CA_NAME: &str = "kubernetes";
pub(crate) const PEER_CA_NAME: &str = "kontiki peer CA";

/// The keys of a cluster. They allow impersonating all of its components.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterKeys {
    version: u32,
    /// The CA of the API and of nodes.
    pub ca_cert_pem: String,
    /// The private key of the cluster CA.
    pub ca_key_pem: String,
    /// The CA for connections between masters. The peer port accepts no certificates of the other
    /// CA.
    pub peer_ca_cert_pem: String,
    /// The private key of the peer CA.
    pub peer_ca_key_pem: String,
    /// The key that signs tokens of service accounts: ECDSA P-256, PKCS #8.
    pub service_account_key_pem: String,
    #[serde(default, skip_serializing_if = "RotatedCas::is_empty")]
    pub(crate) rotated: RotatedCas,
}

/// The phase of a rotation of the CAs. Machines in neighbouring phases accept one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationPhase {
    /// The new CAs are trusted, and the old ones still issue.
    Trusting,
    /// The new CAs issue, and the old ones are still trusted.
    Issuing,
}

/// The CAs of a cluster beside those that issue.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RotatedCas {
    pub(crate) other: Option<OtherCas>,
    /// The newest first.
    pub(crate) former: Vec<FormerCa>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inherited: Option<InheritedClientCa>,
}

/// A second CA, with which k3s has issued client certificates before a takeover. It is trusted
/// until a rotation ends, and its key is not kept.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct InheritedClientCa {
    pub(crate) cert_pem: String,
    /// Its certificate for the cluster's CA.
    pub(crate) cross_cert_pem: String,
}

/// The CAs that are trusted during a rotation, and do not issue.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct OtherCas {
    pub(crate) phase: RotationPhase,
    pub(crate) ca_cert_pem: String,
    pub(crate) ca_key_pem: String,
    pub(crate) peer_ca_cert_pem: String,
    pub(crate) peer_ca_key_pem: String,
}

/// The certificates of a CA that has been replaced.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct FormerCa {
    pub(crate) cert_pem: String,
    pub(crate) front_proxy_cert_pem: String,
    /// Its certificate for its successor; `None` if its key was stolen.
    pub(crate) cross_cert_pem: Option<String>,
}

impl RotatedCas {
    fn is_empty(&self) -> bool {
        *self == RotatedCas::default()
    }
}

impl std::fmt::Debug for ClusterKeys {
    /// Omits the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterKeys").finish_non_exhaustive()
    }
}

/// A file, and the field that it stores.
struct KeyFile {
    name: &'static str,
    readable_by: ReadableBy,
    field: fn(&mut ClusterKeys) -> &mut String,
}

/// Each certificate is written after its key, so that an existing certificate always has its key.
const KEY_FILES: [KeyFile; 5] = [
    KeyFile {
        name: "ca.key",
        readable_by: ReadableBy::Owner,
        field: |k| &mut k.ca_key_pem,
    },
    KeyFile {
        name: "ca.crt",
        readable_by: ReadableBy::Everyone,
        field: |k| &mut k.ca_cert_pem,
    },
    KeyFile {
        name: "peer-ca.key",
        readable_by: ReadableBy::Owner,
        field: |k| &mut k.peer_ca_key_pem,
    },
    KeyFile {
        name: "peer-ca.crt",
        readable_by: ReadableBy::Everyone,
        field: |k| &mut k.peer_ca_cert_pem,
    },
    KeyFile {
        name: "sa.key",
        readable_by: ReadableBy::Owner,
        field: |k| &mut k.service_account_key_pem,
    },
];

impl ClusterKeys {
    /// Generates the keys of a new cluster.
    ///
    /// # Errors
    /// A key cannot be generated.
    pub fn create() -> Result<ClusterKeys, Error> {
        let mut keys = ClusterKeys::empty();
        keys.generate_missing()?;
        Ok(keys)
    }

    /// Serializes the keys as a JSON document.
    ///
    /// # Panics
    /// Never: strings can be written as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("strings can be written as JSON")
    }

    /// Parses a document.
    ///
    /// # Errors
    /// The document's version is unknown, or a key does not belong to its certificate.
    pub fn from_json(text: &str) -> Result<ClusterKeys, Error> {
        #[derive(Deserialize)]
        struct VersionView {
            version: u32,
        }
        let parse = |why: String| Error::Parse {
            what: "document of the cluster's keys",
            why,
        };
        let head: VersionView = serde_json::from_str(text).map_err(|e| parse(e.to_string()))?;
        if head.version != VERSION {
            return Err(parse(format!(
                "it has version {}, but this binary reads version {VERSION}; use the binary that wrote it",
                head.version
            )));
        }
        let keys: ClusterKeys = serde_json::from_str(text).map_err(|e| parse(e.to_string()))?;
        keys.check()?;
        Ok(keys)
    }

    /// Replaces the files in this directory. After a crash the directory has all old keys, or the
    /// next [`ClusterKeys::load`] completes the replacement.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn install(&self, dir: &Path) -> Result<(), Error> {
        files::write(
            &dir.join(JOURNAL_FILE),
            &format!("{}\n", self.to_json()),
            ReadableBy::Owner,
        )?;
        if dir.join(COPY_FILE).exists() {
            self.save_copy(dir)?;
        }
        self.write_files(dir)
    }

    /// Saves the copy for [`ClusterKeys::repair`].
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_copy(&self, dir: &Path) -> Result<(), Error> {
        files::write(&dir.join(COPY_FILE), &self.to_json(), ReadableBy::Owner)
    }

    /// Restores the files of this directory from their copy, if they cannot be loaded. What they
    /// held is kept as `NAME.damaged`. Returns what was wrong, if it was repaired.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn repair(dir: &Path) -> Result<Option<Error>, Error> {
        let damage = ClusterKeys::load(dir).err().filter(Error::is_damage);
        let copy = files::read(&dir.join(COPY_FILE)).ok().flatten();
        let copy = copy.and_then(|text| ClusterKeys::from_json(&text).ok());
        let (Some(damage), Some(mut keys)) = (damage, copy) else {
            return Ok(None);
        };
        for file in &KEY_FILES {
            let path = dir.join(file.name);
            if files::read(&path).ok().flatten().as_ref() != Some((file.field)(&mut keys)) {
                files::set_aside(&path)?;
            }
        }
        keys.install(dir)?;
        Ok(Some(damage))
    }

    /// Loads the keys from this directory; `None` if it has none.
    ///
    /// # Errors
    /// A file is missing or not usable. Nothing is replaced.
    pub fn load(dir: &Path) -> Result<Option<ClusterKeys>, Error> {
        complete_install(dir)?;
        let (keys, missing) = ClusterKeys::read(dir)?;
        match missing.as_slice() {
            [] => {}
            all if all.len() == KEY_FILES.len() => return Ok(None),
            [first, ..] => {
                let present = KEY_FILES.iter().find(|f| !missing.contains(&f.name));
                let path = |name: &str| dir.join(name).display().to_string();
                return Err(Error::IncompletePair {
                    present: path(present.map_or("", |f| f.name)),
                    missing: path(first),
                });
            }
        }
        keys.check_files(dir)?;
        Ok(Some(keys))
    }

    /// Loads the keys from this directory and generates missing ones. An existing CA is used.
    ///
    /// # Errors
    /// A file is not usable, or a certificate or key of a pair is missing. Nothing is replaced.
    pub fn load_or_create(dir: &Path) -> Result<ClusterKeys, Error> {
        complete_install(dir)?;
        let (mut keys, missing) = ClusterKeys::read(dir)?;
        for (cert, key) in [("ca.crt", "ca.key"), ("peer-ca.crt", "peer-ca.key")] {
            for (present, absent) in [(cert, key), (key, cert)] {
                if !missing.contains(&present) && missing.contains(&absent) {
                    return Err(Error::IncompletePair {
                        present: dir.join(present).display().to_string(),
                        missing: dir.join(absent).display().to_string(),
                    });
                }
            }
        }
        keys.generate_missing()?;
        keys.check_files(dir)?;
        if !missing.is_empty() {
            keys.install(dir)?;
        }
        Ok(keys)
    }

    fn empty() -> ClusterKeys {
        ClusterKeys {
            version: VERSION,
            ca_cert_pem: String::new(),
            ca_key_pem: String::new(),
            peer_ca_cert_pem: String::new(),
            peer_ca_key_pem: String::new(),
            service_account_key_pem: String::new(),
            rotated: RotatedCas::default(),
        }
    }

    fn generate_missing(&mut self) -> Result<(), Error> {
        for (name, cert, key) in [
            (CA_NAME, &mut self.ca_cert_pem, &mut self.ca_key_pem),
            (
                PEER_CA_NAME,
                &mut self.peer_ca_cert_pem,
                &mut self.peer_ca_key_pem,
            ),
        ] {
            if cert.is_empty() {
                let ca = Ca::create(name)?;
                (*cert, *key) = (ca.cert_pem().to_owned(), ca.key_pem().to_owned());
            }
        }
        if self.service_account_key_pem.is_empty() {
            let key = crate::ca::generate_key().map_err(|source| Error::Issue {
                subject: "service accounts".into(),
                source,
            })?;
            self.service_account_key_pem = key.serialize_pem();
        }
        Ok(())
    }

    fn read(dir: &Path) -> Result<(ClusterKeys, Vec<&'static str>), Error> {
        let (mut keys, mut missing) = (ClusterKeys::empty(), Vec::new());
        for f in &KEY_FILES {
            match files::read(&dir.join(f.name))? {
                Some(text) => *(f.field)(&mut keys) = text,
                None => missing.push(f.name),
            }
        }
        let path = dir.join(ROTATION_FILE);
        if let Some(text) = files::read(&path)? {
            keys.rotated = serde_json::from_str(&text).map_err(|e| Error::Malformed {
                path: path.display().to_string(),
                why: e.to_string(),
            })?;
        }
        Ok((keys, missing))
    }

    fn write_files(&self, dir: &Path) -> Result<(), Error> {
        let mut keys = self.clone();
        for f in &KEY_FILES {
            let (path, text) = (dir.join(f.name), (f.field)(&mut keys));
            if files::read(&path)?.as_ref() != Some(text) {
                files::write(&path, text, f.readable_by)?;
            }
        }
        let rotation = dir.join(ROTATION_FILE);
        if !self.rotated.is_empty() {
            let text = kontiki_json::json!(self.rotated).to_string();
            files::write(&rotation, &text, ReadableBy::Owner)?;
        }
        let remove = || {
            if self.rotated.is_empty() {
                kontiki_base::files::ignore_not_found(std::fs::remove_file(&rotation))?;
            }
            std::fs::File::open(dir)?.sync_all()?;
            std::fs::remove_file(dir.join(JOURNAL_FILE))
        };
        remove().map_err(|source| Error::Write {
            path: dir.join(JOURNAL_FILE).display().to_string(),
            source,
        })
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        Ca::from_pem(&self.ca_cert_pem, &self.ca_key_pem)?;
        Ca::from_pem(&self.peer_ca_cert_pem, &self.peer_ca_key_pem)?;
        check_service_account_key(&self.service_account_key_pem)
    }

    /// As [`ClusterKeys::check`], with the file in the error.
    fn check_files(&self, dir: &Path) -> Result<(), Error> {
        let malformed = |file: &str| {
            let path = dir.join(file).display().to_string();
            move |e: Error| Error::Malformed {
                path,
                why: e.to_string(),
            }
        };
        Ca::from_pem(&self.ca_cert_pem, &self.ca_key_pem).map_err(malformed("ca.crt"))?;
        Ca::from_pem(&self.peer_ca_cert_pem, &self.peer_ca_key_pem)
            .map_err(malformed("peer-ca.crt"))?;
        check_service_account_key(&self.service_account_key_pem).map_err(malformed("sa.key"))
    }
}

fn check_service_account_key(pem: &str) -> Result<(), Error> {
    KeyPair::from_pem(pem).map(drop).map_err(|e| Error::Parse {
        what: "private key",
        why: e.to_string(),
    })
}

/// Completes a [`ClusterKeys::install`] that a crash interrupted.
fn complete_install(dir: &Path) -> Result<(), Error> {
    let path = dir.join(JOURNAL_FILE);
    let Some(text) = files::read(&path)? else {
        return Ok(());
    };
    let keys = ClusterKeys::from_json(&text).map_err(|e| Error::Malformed {
        path: path.display().to_string(),
        why: e.to_string(),
    })?;
    keys.write_files(dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn each_damaged_file_is_restored_from_the_copy() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path();
        let keys = ClusterKeys::load_or_create(dir).expect("keys");
        keys.save_copy(dir).expect("saved");
        assert!(ClusterKeys::repair(dir).expect("whole").is_none());
        for (file, content) in KEY_FILES
            .iter()
            .zip([&b""[..], b"half", &[0xff]].iter().cycle())
        {
            std::fs::write(dir.join(file.name), content).expect("written");
            assert!(ClusterKeys::repair(dir).expect("repaired").is_some());
            assert_eq!(ClusterKeys::load(dir).expect("whole").as_ref(), Some(&keys));
            let kept = std::fs::read(dir.join(format!("{}.damaged", file.name)));
            assert_eq!(kept.expect("kept"), *content);
        }
    }

    #[test]
    fn the_document_round_trips_and_other_versions_are_refused() {
        let keys = ClusterKeys::create().expect("keys");
        let text = keys.to_json();
        assert_eq!(ClusterKeys::from_json(&text).expect("reads back"), keys);
        let newer = text.replace("\"version\": 1", "\"version\": 2, \"more\": true");
        let e = ClusterKeys::from_json(&newer).expect_err("a newer one");
        assert!(e.to_string().contains("has version 2"), "{e}");
        let mut mixed = keys.clone();
        mixed.ca_key_pem = keys.peer_ca_key_pem;
        let e = ClusterKeys::from_json(&mixed.to_json()).expect_err("a foreign key");
        assert!(e.to_string().contains("does not belong"), "{e}");
        assert!(!format!("{mixed:?}").contains("PRIVATE"));
    }

    #[test]
    fn install_replaces_keys_and_keeps_them_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(ClusterKeys::load(dir.path()).expect("none"), None);
        ClusterKeys::create()
            .and_then(|k| k.install(dir.path()))
            .expect("installed");
        let keys = ClusterKeys::create().expect("keys");
        keys.install(dir.path()).expect("installed");
        assert_eq!(
            ClusterKeys::load(dir.path()).expect("there"),
            Some(keys.clone())
        );
        assert_eq!(
            ClusterKeys::load_or_create(dir.path()).expect("there"),
            keys
        );
        for f in KEY_FILES
            .iter()
            .filter(|f| f.readable_by == ReadableBy::Owner)
        {
            let mode = std::fs::metadata(dir.path().join(f.name)).expect("there");
            assert_eq!(mode.permissions().mode() & 0o777, 0o600, "{}", f.name);
        }
        assert!(!dir.path().join(JOURNAL_FILE).exists());
    }

    #[test]
    fn an_interrupted_install_is_completed() {
        let dir = tempfile::tempdir().expect("a directory");
        let (old, new) = (
            ClusterKeys::create().expect("old"),
            ClusterKeys::create().expect("new"),
        );
        old.install(dir.path()).expect("installed");
        // Simulates a crash after the document and the first file were written.
        std::fs::write(dir.path().join(JOURNAL_FILE), new.to_json()).expect("written");
        std::fs::write(dir.path().join("ca.key"), &new.ca_key_pem).expect("written");
        assert_eq!(ClusterKeys::load(dir.path()).expect("finished"), Some(new));
    }

    #[test]
    fn the_error_names_the_missing_key_file() {
        let dir = tempfile::tempdir().expect("a directory");
        ClusterKeys::load_or_create(dir.path()).expect("made");
        std::fs::remove_file(dir.path().join("sa.key")).expect("removed");
        let e = ClusterKeys::load(dir.path()).expect_err("incomplete");
        assert!(e.to_string().contains("sa.key does not"), "{e}");
    }
}
