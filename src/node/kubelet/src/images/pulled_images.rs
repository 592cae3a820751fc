//! Tracks which pods may use the images on the node. An image that was pulled with a Secret is
//! available only to pods with the same credentials; other pods have to pull it themselves,
//! regardless of their pull policy. Images that the kubelet has not pulled are available to all
//! pods.
//!
//! The records are stored in a file. As in upstream, a pull is recorded before it begins, so that
//! an image whose pull was interrupted is not mistaken for a preloaded image.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use kontiki_base::{files, run_cpu_bound};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::runtime::cri::v1::AuthConfig;

/// The file below the kubelet's root directory.
const FILE: &str = "pulled-images.json";
/// The format version of the file.
const VERSION: u32 = 1;
/// The maximum number of credential hashes kept for an image. At the limit, a pod with other
/// credentials pulls the image again.
const CREDENTIALS_MAX: usize = 100;

/// The pods that may use an image under one of its names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ImageAccess {
    /// Whether all pods may use the image, because it was pulled without credentials or with the
    /// node's.
    everyone: bool,
    /// The hashes of the credentials with which the image was pulled.
    credentials: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Records {
    version: u32,
    /// References whose pull has not ended, or was interrupted.
    pulling: BTreeSet<String>,
    /// The access records, by image ID and image name.
    pulled: BTreeMap<String, BTreeMap<String, ImageAccess>>,
}

/// An image on the node, and the name under which a pod uses it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NamedImage<'a> {
    /// The reference in the spec.
    pub(crate) reference: &'a str,
    /// `REGISTRY/REPOSITORY`, without tag and digest.
    pub(crate) registry_and_repository: &'a str,
}

/// The credentials of a pull.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum PullCredentials {
    /// An anonymous pull.
    #[default]
    None,
    /// The node's credentials, which are available to all pods.
    Node(AuthConfig),
    /// Credentials from one of the pod's pull secrets.
    Pod(AuthConfig),
}

/// The records of all images.
pub(crate) struct PulledImages {
    path: PathBuf,
    records: Mutex<Records>,
}

fn hash(auth: &AuthConfig) -> String {
    let mut hash = Sha256::new();
    for part in [
        &auth.username,
        &auth.password,
        &auth.identity_token,
        &auth.registry_token,
    ] {
        hash.update(part.len().to_le_bytes());
        hash.update(part);
    }
    hex::encode(hash.finalize())
}

impl PulledImages {
    /// Loads the records from the file.
    pub(crate) fn open(root_dir: &Path) -> PulledImages {
        let path = root_dir.join(FILE);
        let read = || -> Option<Records> {
            let records: Records = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
            (records.version == VERSION).then_some(records)
        };
        let records = Mutex::new(read().unwrap_or_default());
        PulledImages { path, records }
    }

    /// Whether a pod with these credentials may use the local image with this ID.
    pub(crate) fn allows(
        &self,
        id: &str,
        image: NamedImage<'_>,
        credentials: &[PullCredentials],
    ) -> bool {
        let records = self.records.lock();
        let Some(names) = records.pulled.get(id) else {
            return !records.pulling.contains(image.reference);
        };
        let pod_credentials = |c: &PullCredentials| match c {
            PullCredentials::Pod(auth) => Some(hash(auth)),
            _ => None,
        };
        names
            .get(image.registry_and_repository)
            .is_some_and(|access| {
                let mut hashes = credentials.iter().filter_map(pod_credentials);
                access.everyone || hashes.any(|h| access.credentials.contains(&h))
            })
    }

    /// Records that a pull begins.
    pub(crate) fn begin_pull<'a>(&'a self, image: NamedImage<'a>) -> RecordedPull<'a> {
        let mut records = self.records.lock();
        let is_new = records.pulling.insert(image.reference.to_owned());
        if is_new {
            self.save(&mut records);
        }
        RecordedPull {
            images: self,
            image,
            clears_record_on_drop: is_new,
        }
    }

    /// Clears the record of an interrupted pull, because the image is not on the node.
    pub(crate) fn clear_interrupted_pull(&self, image: NamedImage<'_>) {
        let mut records = self.records.lock();
        if records.pulling.remove(image.reference) {
            self.save(&mut records);
        }
    }

    fn add(
        &self,
        id: &str,
        image: NamedImage<'_>,
        used: &PullCredentials,
        present: &BTreeSet<String>,
    ) {
        let mut records = self.records.lock();
        records.pulling.remove(image.reference);
        records.pulled.retain(|id, _| present.contains(id));
        let names = records.pulled.entry(id.to_owned()).or_default();
        let access = names
            .entry(image.registry_and_repository.to_owned())
            .or_default();
        match used {
            PullCredentials::Pod(auth) if access.credentials.len() < CREDENTIALS_MAX => {
                access.credentials.insert(hash(auth));
            }
            PullCredentials::Pod(_) => {}
            PullCredentials::Node(_) | PullCredentials::None => access.everyone = true,
        }
        self.save(&mut records);
    }

    fn save(&self, records: &mut Records) {
        records.version = VERSION;
        let text = serde_json::to_vec(records).expect("a value is written to memory");
        if let Err(error) = run_cpu_bound(|| files::replace(&self.path, text, 0o600)) {
            tracing::warn!(%error, path = %self.path.display(), "cannot record which pods may use an image");
        }
    }
}

/// A recorded pull in progress. Dropping it means that the pull failed or was cancelled, and
/// restores the previous records.
pub(crate) struct RecordedPull<'a> {
    images: &'a PulledImages,
    image: NamedImage<'a>,
    /// False if an earlier pull was interrupted or another pull is running, whose record has to
    /// stay.
    clears_record_on_drop: bool,
}

impl RecordedPull<'_> {
    /// Records a successful pull. `present` are the IDs of all images on the node; the records of
    /// other images are removed.
    pub(crate) fn finish(mut self, id: &str, used: &PullCredentials, present: &BTreeSet<String>) {
        self.clears_record_on_drop = false;
        self.images.add(id, self.image, used, present);
    }

    /// Keeps the pull on record as unverified: the image is on the node, but the next pod has to
    /// pull it to prove its access.
    pub(crate) fn keep_unverified(mut self) {
        self.clears_record_on_drop = false;
    }
}

impl Drop for RecordedPull<'_> {
    fn drop(&mut self) {
        if self.clears_record_on_drop {
            self.images.clear_interrupted_pull(self.image);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: NamedImage<'_> = NamedImage {
        reference: "r.example/web:1",
        registry_and_repository: "r.example/web",
    };

    fn pod_credentials(password: &str) -> PullCredentials {
        PullCredentials::Pod(AuthConfig {
            password: password.to_owned(),
            ..AuthConfig::default()
        })
    }

    #[test]
    fn only_pods_with_the_credentials_of_its_pull_may_use_an_image() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = PulledImages::open(dir.path());
        let present: BTreeSet<String> = ["a".to_owned()].into();
        assert!(images.allows("a", WEB, &[]), "the image is preloaded");
        let pull = images.begin_pull(WEB);
        pull.finish("a", &pod_credentials("secret"), &present);

        let images = PulledImages::open(dir.path());
        assert!(images.allows(
            "a",
            WEB,
            &[pod_credentials("other"), pod_credentials("secret")]
        ));
        assert!(
            !images.allows("a", WEB, &[]) && !images.allows("a", WEB, &[pod_credentials("other")])
        );
        let copy = NamedImage {
            registry_and_repository: "r.example/copy",
            ..WEB
        };
        assert!(!images.allows("a", copy, &[pod_credentials("secret")]));
        let pull = images.begin_pull(WEB);
        pull.finish("a", &PullCredentials::None, &present);
        assert!(
            images.allows("a", WEB, &[]),
            "the image was pulled without credentials"
        );
    }

    #[test]
    fn an_interrupted_pull_does_not_give_the_image_to_all_pods() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = PulledImages::open(dir.path());
        std::mem::forget(images.begin_pull(WEB));
        let images = PulledImages::open(dir.path());
        assert!(!images.allows("a", WEB, &[pod_credentials("secret")]));
        drop(images.begin_pull(WEB));
        assert!(
            !images.allows("a", WEB, &[]),
            "the interrupted pull is still on record"
        );
        images.clear_interrupted_pull(WEB);
        assert!(
            images.allows("a", WEB, &[]),
            "the image counts as preloaded again"
        );
        drop(images.begin_pull(WEB));
        assert!(
            images.allows("a", WEB, &[]),
            "a failed pull changes nothing"
        );
    }
}
