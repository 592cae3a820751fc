//! Releases of Kontiki, which the masters keep and serve like images. The manifest of such an image
//! is that of the release; its other blobs are the signature, and the files that an upgrade needs.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use http::Method;
use kontiki_machine::boot_entry::{KERNEL_FILE, ROOT_FILE};
use kontiki_machine::release::{
    self, FileDigest, KEYS_FILE, MANIFEST_FILE, PROGRAM_FILE, ReleaseError, ReleaseManifest,
    SIGNATURE_FILE,
};
use tokio::io::AsyncReadExt;

use crate::client::empty_chunks;
use crate::{ALGORITHM, Blob, BlobDir, Digest, Image, ImageClient, invalid};

/// The files of a release that an upgrade may need.
pub const UPGRADE_FILES: [&str; 4] = [PROGRAM_FILE, KEYS_FILE, KERNEL_FILE, ROOT_FILE];
/// The largest manifest or signature.
pub const DOCUMENT_BYTES_MAX: u64 = 1 << 20;
const NAME_PREFIX: &str = "kontiki.dev/release/";

/// The version in the name of a release; `None` for other images.
pub fn version_of(image: &str) -> Option<&str> {
    Some(image.strip_prefix(NAME_PREFIX)?.split_once(':')?.1)
}

/// The blob of a file in a manifest.
///
/// # Errors
/// The hash is malformed.
pub fn blob_of(file: &FileDigest) -> io::Result<Blob> {
    let digest = Digest::try_from(format!("{ALGORITHM}{}", file.sha256))
        .map_err(|e| invalid(e.to_string()))?;
    Ok(Blob {
        digest,
        size: file.bytes,
    })
}

/// The manifest of a release with its signature, which has not been verified.
#[derive(Clone, Debug)]
pub struct SignedManifest {
    /// The content of [`MANIFEST_FILE`].
    pub manifest: Vec<u8>,
    /// The content of [`SIGNATURE_FILE`].
    pub signature: String,
}

/// Why a [`SignedManifest`] is not accepted.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum VerifyError {
    #[error("the release of {0} has the version {1}")]
    OtherVersion(String, String),
    #[error(
        "no key is trusted: put the publisher's {KEYS_FILE} into /etc/kontiki on every master and worker"
    )]
    NoKeys,
    #[error(transparent)]
    Invalid(ReleaseError),
}

impl SignedManifest {
    /// The manifest, if one of the keys has signed it and it has this version.
    ///
    /// # Errors
    /// It is not trusted, or is that of another release.
    pub fn verify(&self, keys: &str, version: &str) -> Result<ReleaseManifest, VerifyError> {
        let verified = ReleaseManifest::verify(&self.manifest, &self.signature, keys);
        match verified {
            Ok(release) if release.version.to_string() == version => Ok(release),
            Ok(release) => Err(VerifyError::OtherVersion(
                version.to_owned(),
                release.version.to_string(),
            )),
            Err(ReleaseError::Keys) => Err(VerifyError::NoKeys),
            Err(error) => Err(VerifyError::Invalid(error)),
        }
    }
}

/// A release in a directory.
#[derive(Debug)]
pub struct ReleaseFiles {
    /// Its manifest, whose signature has not been verified.
    pub manifest: ReleaseManifest,
    /// The release as an image.
    pub image: Image,
    files: Vec<(Blob, PathBuf)>,
}

impl ReleaseFiles {
    /// Reads the manifest in a directory.
    ///
    /// # Errors
    /// The directory has no release, or lacks one of its files.
    pub fn read(dir: &Path) -> io::Result<ReleaseFiles> {
        let missing =
            |name: &str, e| invalid(format!("cannot read {}: {e}", dir.join(name).display()));
        let read = |name| std::fs::read(dir.join(name)).map_err(|e| missing(name, e));
        let (text, signature) = (read(MANIFEST_FILE)?, read(SIGNATURE_FILE)?);
        release::check_signature_format(&String::from_utf8_lossy(&signature))
            .map_err(io::Error::other)?;
        let manifest = ReleaseManifest::parse_unverified(&text).map_err(io::Error::other)?;
        let mut files = vec![
            (Blob::read(&text[..])?, dir.join(MANIFEST_FILE)),
            (Blob::read(&signature[..])?, dir.join(SIGNATURE_FILE)),
        ];
        for (name, file) in UPGRADE_FILES
            .iter()
            .filter_map(|n| Some((*n, manifest.files.get(*n)?)))
        {
            if dir
                .join(name)
                .metadata()
                .map_err(|e| missing(name, e))?
                .len()
                != file.bytes
            {
                return Err(io::Error::other(ReleaseError::Damaged(name.to_owned())));
            }
            files.push((blob_of(file)?, dir.join(name)));
        }
        let image = Image {
            name: format!(
                "{NAME_PREFIX}{}:{}",
                manifest.architecture, manifest.version
            ),
            media_type: "application/vnd.kontiki.release.v1+json".to_owned(),
            manifest: files[0].0.clone(),
            blobs: files.iter().map(|(blob, _)| blob.clone()).collect(),
        };
        Ok(ReleaseFiles {
            manifest,
            image,
            files,
        })
    }

    /// Copies the files to the blobs of this machine. The call blocks.
    ///
    /// # Errors
    /// As [`BlobDir::write`].
    pub fn copy_to(&self, dir: &BlobDir) -> io::Result<()> {
        for (blob, path) in &self.files {
            let mut file = File::open(path)?;
            for (offset, mut chunk) in empty_chunks(blob) {
                file.read_exact(&mut chunk)?;
                dir.write(blob, offset, &chunk)?;
            }
        }
        Ok(())
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl ImageClient {
    /// Gives a release to the masters.
    pub async fn push_release(&self, release: ReleaseFiles) -> io::Result<()> {
        let blobs = serde_json::to_vec(&release.image.blobs)?;
        let missing: BTreeSet<Blob> = self.call(Method::POST, "/missing", blobs).await?;
        let (client, files) = (self.clone(), release.files);
        let upload = move || {
            let mut files = files.iter().filter(|(blob, _)| missing.contains(blob));
            files.try_for_each(|(blob, path)| client.upload(blob, &mut File::open(path)?))
        };
        tokio::task::spawn_blocking(upload).await??;
        self.call(Method::POST, "", serde_json::to_vec(&release.image)?)
            .await
    }

    /// The manifest of a release that the masters have.
    pub async fn find_release(
        &self,
        version: &str,
        architecture: &str,
    ) -> io::Result<SignedManifest> {
        let image = self
            .find(&format!("{NAME_PREFIX}{architecture}:{version}"))
            .await?;
        let manifest = self.read_document(&image.manifest).await?;
        let listed =
            ReleaseManifest::parse_unverified(&manifest).map_err(|e| invalid(e.to_string()))?;
        let is_listed = |blob: &Blob| listed.files.values().any(|f| f.sha256 == blob.digest.hex());
        let signature = image
            .blobs
            .iter()
            .find(|b| **b != image.manifest && !is_listed(b));
        let signature = signature.ok_or_else(|| invalid("the release has no signature"))?;
        let signature = String::from_utf8_lossy(&self.read_document(signature).await?).into_owned();
        Ok(SignedManifest {
            manifest,
            signature,
        })
    }

    async fn read_document(&self, blob: &Blob) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.open_blob(blob)
            .await?
            .take(DOCUMENT_BYTES_MAX)
            .read_to_end(&mut content)
            .await?;
        Ok(content)
    }
}
