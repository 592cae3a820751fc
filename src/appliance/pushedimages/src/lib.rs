//! Container images that the masters keep for the nodes, in place of a registry. An image is a set
//! of blobs, as in the [OCI image specification].
//!
//! Entry points: [`ImageArchive`] reads the images of a file, [`ImageClient`] sends them to a
//! master and fetches them for a node, and [`BlobDir`] stores blobs on a master.
//!
//! Invariants: a [`Digest`] is safe as a file name. A [`BlobDir`] has a blob only after its hash
//! was verified.
//!
//! [OCI image specification]: https://github.com/opencontainers/image-spec

mod archive;
mod blob_dir;
mod client;
mod platform;
pub mod release;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub use archive::ImageArchive;
pub use blob_dir::BlobDir;
pub use client::ImageClient;

/// The most bytes of a blob in one request.
const CHUNK_BYTES: u64 = 1 << 20;
const ALGORITHM: &str = "sha256:";

/// The SHA-256 of a blob, as in `sha256:ba78…`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    /// The digest of these bytes.
    pub fn of(bytes: &[u8]) -> Digest {
        Digest::of_hasher(Sha256::new_with_prefix(bytes))
    }

    fn of_hasher(hasher: Sha256) -> Digest {
        Digest(format!("{ALGORITHM}{}", hex::encode(hasher.finalize())))
    }

    /// The hex digits, which are the name of the blob in a [`BlobDir`].
    pub fn hex(&self) -> &str {
        &self.0[ALGORITHM.len()..]
    }
}

/// A text is no [`Digest`].
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a SHA-256 digest")]
pub struct InvalidDigest(String);

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Digest, InvalidDigest> {
        let hex = text.strip_prefix(ALGORITHM).unwrap_or_default();
        if hex.len() != 64 || !hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(InvalidDigest(text));
        }
        Ok(Digest(text))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A manifest, a configuration or a layer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    /// The hash of the content.
    pub digest: Digest,
    /// The length of the content in bytes.
    pub size: u64,
}

impl Blob {
    /// Reads the content to its end.
    fn read(mut content: impl Read) -> io::Result<Blob> {
        let mut hasher = digest_io::IoWrapper(Sha256::new());
        let size = io::copy(&mut content, &mut hasher)?;
        let digest = Digest::of_hasher(hasher.0);
        Ok(Blob { digest, size })
    }
}

/// An image under one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// The reference. On the masters it is a full one, as in `docker.io/library/web:1`.
    pub name: String,
    /// The type of `manifest`.
    pub media_type: String,
    /// The manifest, or the index of the manifests of several platforms.
    pub manifest: Blob,
    /// All blobs, also `manifest`. Those of some platforms may be left out.
    pub blobs: BTreeSet<Blob>,
}

impl Image {
    /// The reference by digest, as in `docker.io/library/web@sha256:ba78…`.
    pub fn name_with_digest(&self) -> String {
        let name = self.name.split('@').next().unwrap_or_default();
        let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let repository = tagged.map_or(name, |(repository, _)| repository);
        format!("{repository}@{}", self.manifest.digest)
    }
}

/// An image of the cluster, and where its blobs are.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageStatus {
    /// The image.
    pub image: Image,
    /// The names of the masters that have all blobs.
    pub masters: Vec<String>,
    /// The names of the other masters.
    pub missing_on: Vec<String>,
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}
