//! [`ReleaseManifest`]: the signed list of the files of a release, and the rules for upgrading to
//! it.
//!
//! Keys and signatures have the formats of [minisign](https://jedisct1.github.io/minisign/).

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use kontiki_base::Architecture;
use minisign_verify::{PublicKey, Signature};
use semver::Version;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The manifest in the directory of a release.
pub const MANIFEST_FILE: &str = "release.json";
/// The signature of the manifest.
pub const SIGNATURE_FILE: &str = "release.json.minisig";
/// The file of a release with the keys that it trusts, among them the one that has signed it.
pub const KEYS_FILE: &str = "release-keys.pub";
/// The file of the node image and of the Debian package with the keys that may sign upgrades.
pub const TRUSTED_KEYS_PATH: &str = "/usr/share/kontiki/release-keys.pub";
/// The directory of the container runtime in the archive of a release, beside `bin`. The CNI
/// plugins are in its subdirectory `cni`.
pub const RUNTIME_DIR: &str = "lib/kontiki";
/// The oldest version that can be upgraded to this one without a step in between.
pub const UPGRADES_FROM: Version = Version::new(0, 2, 0);

/// The file of a release with the program.
pub const PROGRAM_FILE: &str = "kontiki";
/// The versions of resources that earlier releases served and this one does not.
const REMOVED_APIS: [&str; 0] = [];

/// What precedes the version in the file of a program, as `what(1)` expects it.
pub const VERSION_TAG: &str = "@(#)kontiki ";

/// Kontiki's own version, as in `0.1.0`.
pub fn program_version() -> &'static str {
    // The compiler must keep the whole text, and must not fold it into its users.
    let tagged = std::hint::black_box(concat!("@(#)kontiki ", env!("CARGO_PKG_VERSION")));
    &tagged[VERSION_TAG.len()..]
}

/// The directories with a [`MANIFEST_FILE`] that a user means by `dir`: a published release has one
/// subdirectory for each architecture. Without any, it is `dir` itself.
pub fn directories(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::from(Architecture::ALL.map(|a| dir.join(a.name())));
    found.retain(|dir| dir.join(MANIFEST_FILE).exists());
    if found.is_empty() {
        found.push(dir.to_owned());
    }
    found
}

/// The contents of [`MANIFEST_FILE`]. Unknown fields are ignored, as later versions may add some.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseManifest {
    /// Kontiki's own version.
    #[serde(with = "version")]
    pub version: Version,
    /// The architecture in the terms of Debian and Kubernetes, as in `amd64`.
    pub architecture: String,
    /// The oldest version that can be upgraded to this release.
    #[serde(with = "version")]
    pub upgrades_from: Version,
    /// The APIs that this release no longer serves, as in `batch/v1beta1/cronjobs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_apis: Vec<String>,
    /// The files by name.
    pub files: BTreeMap<String, FileDigest>,
}

/// The size and the hash of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDigest {
    /// The size.
    pub bytes: u64,
    /// The SHA-256 in hex.
    pub sha256: String,
}

/// A release is refused.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseError {
    /// The list of keys has none, or a line that is not a key.
    #[error("the trusted keys are not public keys of minisign")]
    Keys,
    /// The signature is missing or cannot be parsed.
    #[error("{SIGNATURE_FILE} is not a signature; download it again")]
    NoSignature,
    /// No trusted key has made the signature.
    #[error(
        "the release is signed with an unknown key. If the publisher has replaced the key, upgrade first to a release that trusts both"
    )]
    UnknownKey,
    /// The manifest differs from the one that was signed.
    #[error("the signature does not match {MANIFEST_FILE}, which is damaged or was changed")]
    WrongSignature,
    /// The manifest cannot be parsed.
    #[error("{MANIFEST_FILE} is not the manifest of a release")]
    Manifest(#[source] serde_json::Error),
    /// The release is for other processors.
    #[error("the release is for {release}, and this machine needs one for {machine}")]
    Architecture {
        /// That of the release.
        release: String,
        /// That of the machine.
        machine: String,
    },
    /// The release is older than the running version.
    #[error(
        "release {release} is older than the running {running}; --allow-downgrade installs it anyway"
    )]
    Downgrade {
        /// The version of the release.
        release: Version,
        /// The running version.
        running: Version,
    },
    /// The running version is too old for the release.
    #[error("the release cannot upgrade the running {running}: upgrade to {required} first")]
    SkipsVersion {
        /// The oldest version that the release upgrades.
        required: Version,
        /// The running version.
        running: Version,
    },
    /// The manifest lacks a file.
    #[error("the release has no {0}")]
    NotListed(String),
    /// A file differs from its entry.
    #[error(
        "{0} does not match {MANIFEST_FILE}: it is incomplete, damaged or changed; download it again"
    )]
    Damaged(String),
}

impl ReleaseManifest {
    /// The manifest of this version, without files.
    pub fn current() -> ReleaseManifest {
        ReleaseManifest {
            version: Version::parse(program_version()).expect("cargo has checked it"),
            architecture: Architecture::CURRENT.to_string(),
            upgrades_from: UPGRADES_FROM,
            removed_apis: REMOVED_APIS.map(String::from).into(),
            files: BTreeMap::new(),
        }
    }

    /// Parses a manifest whose signature has not been checked.
    ///
    /// # Errors
    /// It is not a manifest.
    pub fn parse_unverified(manifest: &[u8]) -> Result<ReleaseManifest, ReleaseError> {
        serde_json::from_slice(manifest).map_err(ReleaseError::Manifest)
    }

    /// Parses a manifest that one of the keys has signed. `keys` is the text of one or more public
    /// key files.
    ///
    /// # Errors
    /// The keys, the signature or the manifest are not valid.
    pub fn verify(
        manifest: &[u8],
        signature: &str,
        keys: &str,
    ) -> Result<ReleaseManifest, ReleaseError> {
        let keys = parse_keys(keys)?;
        let signature = Signature::decode(signature).map_err(|_| ReleaseError::NoSignature)?;
        for key in keys {
            match key.verify(manifest, &signature, false) {
                Ok(()) => return ReleaseManifest::parse_unverified(manifest),
                Err(minisign_verify::Error::UnexpectedKeyId) => {}
                Err(_) => return Err(ReleaseError::WrongSignature),
            }
        }
        Err(ReleaseError::UnknownKey)
    }

    /// Checks that a machine with the `running` release may install this one.
    ///
    /// # Errors
    /// The architectures differ, or one of the versions is too old.
    pub fn check_upgrade(
        &self,
        running: &ReleaseManifest,
        allows_downgrade: bool,
    ) -> Result<(), ReleaseError> {
        if self.architecture != running.architecture {
            return Err(ReleaseError::Architecture {
                release: self.architecture.clone(),
                machine: running.architecture.clone(),
            });
        }
        let running = running.version.clone();
        if self.version < running && !allows_downgrade {
            let release = self.version.clone();
            return Err(ReleaseError::Downgrade { release, running });
        }
        if running < self.upgrades_from {
            let required = self.upgrades_from.clone();
            return Err(ReleaseError::SkipsVersion { required, running });
        }
        Ok(())
    }

    /// The entry of a file.
    ///
    /// # Errors
    /// There is none.
    pub fn file(&self, name: &str) -> Result<&FileDigest, ReleaseError> {
        let entry = self.files.get(name);
        entry.ok_or_else(|| ReleaseError::NotListed(name.to_owned()))
    }
}

/// Checks that a text has the form of a signature, for callers that have no key.
///
/// # Errors
/// It has not.
pub fn check_signature_format(signature: &str) -> Result<(), ReleaseError> {
    let decoded = Signature::decode(signature);
    decoded.map(drop).map_err(|_| ReleaseError::NoSignature)
}

/// The keys in the text of one or more public key files, without comments.
///
/// # Errors
/// There is none, or a line is not a key.
pub fn key_lines(text: &str) -> Result<Vec<&str>, ReleaseError> {
    let is_key = |line: &&str| !line.is_empty() && !line.starts_with("untrusted comment:");
    let lines: Vec<&str> = text.lines().map(str::trim).filter(is_key).collect();
    if lines.is_empty() || lines.iter().any(|l| PublicKey::from_base64(l).is_err()) {
        return Err(ReleaseError::Keys);
    }
    Ok(lines)
}

fn parse_keys(text: &str) -> Result<Vec<PublicKey>, ReleaseError> {
    let lines = key_lines(text)?.into_iter();
    Ok(lines.flat_map(PublicKey::from_base64).collect())
}

/// Computes a [`FileDigest`] from the chunks of a file.
#[derive(Clone, Debug, Default)]
pub struct FileHasher {
    bytes: u64,
    sha256: Sha256,
}

impl FileHasher {
    /// Appends a chunk, and returns the size so far.
    pub fn update(&mut self, chunk: &[u8]) -> u64 {
        self.sha256.update(chunk);
        self.bytes += chunk.len() as u64;
        self.bytes
    }

    /// The digest of all chunks.
    pub fn finish(self) -> FileDigest {
        FileDigest {
            bytes: self.bytes,
            sha256: hex::encode(self.sha256.finalize()),
        }
    }
}

impl Write for FileHasher {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        self.update(chunk);
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl FileDigest {
    /// Reads a file to its end.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(mut file: impl Read) -> io::Result<FileDigest> {
        let mut hasher = FileHasher::default();
        io::copy(&mut file, &mut hasher)?;
        Ok(hasher.finish())
    }
}

/// A version as a string.
mod version {
    use semver::Version;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(version: &Version, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(version)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Version, D::Error> {
        Version::parse(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_keeps_the_architecture_and_skips_no_required_version() {
        let release = |version: &str, from: &str| ReleaseManifest {
            version: version.parse().expect("a version"),
            upgrades_from: from.parse().expect("a version"),
            ..ReleaseManifest::current()
        };
        let running = release("0.9.0", "0.1.0");
        let refusal = |new: ReleaseManifest, allows_downgrade| {
            let checked = new.check_upgrade(&running, allows_downgrade);
            checked.err().map_or_default(|e| e.to_string())
        };
        assert_eq!(refusal(release("0.10.0", "0.9.0"), false), "");
        assert_eq!(refusal(running.clone(), false), "");
        assert_eq!(refusal(release("0.8.0", "0.1.0"), true), "");
        assert!(refusal(release("0.8.0", "0.1.0"), false).contains("--allow-downgrade"));
        assert!(refusal(release("0.11.0", "0.10.0"), true).contains("upgrade to 0.10.0 first"));
        let foreign = ReleaseManifest {
            architecture: "s390x".into(),
            ..running.clone()
        };
        assert!(refusal(foreign, true).contains("is for s390x"));
    }

    #[test]
    fn the_manifest_of_a_later_version_can_be_read() {
        let text = br#"{"version": "2.0.0", "architecture": "amd64", "upgradesFrom": "1.4.0",
            "channel": "stable", "files": {"a": {"bytes": 1, "sha256": "ab", "sha512": "cd"}}}"#;
        let manifest = ReleaseManifest::parse_unverified(text).expect("a manifest");
        assert_eq!(manifest.file("a").expect("listed").bytes, 1);
        assert!(manifest.file("b").is_err());
    }
}
