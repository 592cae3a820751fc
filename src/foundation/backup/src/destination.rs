//! [`BackupDestination`]: the common interface for storing snapshots in a local directory or an S3
//! bucket.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tokio::io::AsyncReadExt;

use crate::bucket::{Bucket, BucketOptions, BucketUpload};
use crate::directory::{self, FileUpload, file_error};
use crate::{Error, SnapshotEntry, SnapshotName};

/// How much of a file is read at a time.
const READ_BYTES: usize = 256 * 1024;

/// A directory or bucket for snapshots.
#[derive(Debug)]
pub struct BackupDestination {
    /// The path or URL, for messages.
    display_name: String,
    pub(crate) kind: DestinationKind,
}

#[derive(Debug)]
pub(crate) enum DestinationKind {
    Directory(PathBuf),
    Bucket(Bucket),
}

/// A snapshot that is being written. It exists once [`Upload::finish`] returns, and never if that
/// is not called.
#[derive(Debug)]
pub struct Upload(UploadTarget);

#[derive(Debug)]
enum UploadTarget {
    File(FileUpload),
    Bucket(BucketUpload),
}

impl BackupDestination {
    /// Opens a directory by its path, or a bucket by `s3://BUCKET/PREFIX`. Nothing is read or
    /// written yet.
    ///
    /// # Errors
    /// The text is neither a path nor a bucket URL, or there are no credentials for the bucket.
    pub fn open(destination: &str, options: &BucketOptions) -> Result<BackupDestination, Error> {
        let invalid = |reason: &str| Error::Invalid {
            destination: destination.to_owned(),
            reason: reason.to_owned(),
        };
        let kind = if let Some(rest) = destination.strip_prefix("s3://") {
            DestinationKind::Bucket(Bucket::open(destination, rest, options)?)
        } else if let Some((scheme, _)) = destination.split_once("://") {
            return Err(invalid(&format!(
                "{scheme}:// is not known; give a directory, or s3://BUCKET/PREFIX"
            )));
        } else {
            let path = PathBuf::from(destination);
            if !path.is_absolute() {
                return Err(invalid("it is not an absolute path"));
            }
            DestinationKind::Directory(path)
        };
        Ok(BackupDestination {
            display_name: destination.trim_end_matches('/').to_owned(),
            kind,
        })
    }

    /// Whether the destination is on a disk of this machine, in which case every master keeps its
    /// own snapshots.
    pub fn is_local(&self) -> bool {
        matches!(self.kind, DestinationKind::Directory(_))
    }

    /// Lists the snapshots, oldest first. Other files are ignored.
    ///
    /// # Errors
    /// The destination cannot be read.
    pub async fn list(&self) -> Result<Vec<SnapshotEntry>, Error> {
        let files = BTreeMap::from_iter(match &self.kind {
            DestinationKind::Directory(path) => directory::list(path).await?,
            DestinationKind::Bucket(bucket) => bucket.list().await?,
        });
        let mut entries = Vec::from_iter(files.iter().filter_map(|(file, bytes)| {
            let name: SnapshotName = file.parse().ok()?;
            Some(SnapshotEntry {
                is_scheduled: files.contains_key(&name.mark()),
                name,
                bytes: *bytes,
            })
        }));
        entries.sort_by(|a, b| (a.name.time, &a.name).cmp(&(b.name.time, &b.name)));
        Ok(entries)
    }

    /// Begins to write a snapshot.
    ///
    /// # Errors
    /// The destination cannot be written.
    pub async fn begin_upload(&self, name: &SnapshotName) -> Result<Upload, Error> {
        self.begin_file(&name.to_string()).await
    }

    async fn begin_file(&self, file: &str) -> Result<Upload, Error> {
        Ok(Upload(match &self.kind {
            DestinationKind::Directory(path) => {
                UploadTarget::File(FileUpload::in_directory(path, file).await?)
            }
            DestinationKind::Bucket(bucket) => UploadTarget::Bucket(bucket.upload(file)),
        }))
    }

    /// Says whether the snapshot of this name is a scheduled one, which the retention may delete.
    /// The mark is a file of its own, so that release 0.2 still knows the snapshot's name.
    ///
    /// # Errors
    /// The destination cannot be written.
    pub async fn set_scheduled(
        &self,
        name: &SnapshotName,
        is_scheduled: bool,
    ) -> Result<(), Error> {
        match is_scheduled {
            true => self.begin_file(&name.mark()).await?.finish().await,
            false => self.delete_file(&name.mark()).await,
        }
    }

    /// Reads a snapshot in chunks.
    ///
    /// # Errors
    /// The snapshot does not exist, or cannot be read.
    pub async fn read(&self, name: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        let found = match &self.kind {
            DestinationKind::Directory(path) => read_file(&path.join(name)).await,
            DestinationKind::Bucket(bucket) => bucket.read(name).await,
        };
        found?.ok_or_else(|| Error::NotFound {
            name: name.to_owned(),
            destination: self.display_name.clone(),
        })
    }

    /// Deletes a snapshot, if it exists.
    ///
    /// # Errors
    /// The snapshot cannot be deleted.
    pub async fn delete(&self, name: &SnapshotName) -> Result<(), Error> {
        self.delete_file(&name.to_string()).await?;
        self.set_scheduled(name, false).await
    }

    async fn delete_file(&self, file: &str) -> Result<(), Error> {
        match &self.kind {
            DestinationKind::Directory(path) => {
                let path = path.join(file);
                let removed = tokio::fs::remove_file(&path).await;
                kontiki_base::files::ignore_not_found(removed).map_err(file_error("remove", &path))
            }
            DestinationKind::Bucket(bucket) => bucket.delete(file).await,
        }
    }

    /// Whether its snapshots outlive this machine: it is a bucket, or on a network file system.
    pub fn is_remote(&self) -> bool {
        /// NFS, CIFS, SMB2 and Ceph, as `statfs` names them.
        const NETWORK_FILE_SYSTEMS: [u32; 4] = [0x6969, 0xFF53_4D42, 0xFE53_4D42, 0x00C3_6400];
        let DestinationKind::Directory(path) = &self.kind else {
            return true;
        };
        let found = path
            .ancestors()
            .find_map(|dir| rustix::fs::statfs(dir).ok());
        found.is_some_and(|found| NETWORK_FILE_SYSTEMS.contains(&(found.f_type as u32)))
    }
}

impl std::fmt::Display for BackupDestination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.display_name)
    }
}

impl Upload {
    /// Begins to write a single file at a path.
    ///
    /// # Errors
    /// The file cannot be written.
    pub async fn to_file(path: &Path) -> Result<Upload, Error> {
        Ok(Upload(UploadTarget::File(FileUpload::at_path(path).await?)))
    }

    /// Writes the next bytes.
    ///
    /// # Errors
    /// The destination fails.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        match &mut self.0 {
            UploadTarget::File(file) => file.write(&bytes).await,
            UploadTarget::Bucket(upload) => upload.write(bytes).await,
        }
    }

    /// Completes the snapshot durably under its name.
    ///
    /// # Errors
    /// The destination fails. Then the snapshot does not exist.
    pub async fn finish(self) -> Result<(), Error> {
        match self.0 {
            UploadTarget::File(file) => file.finish().await,
            UploadTarget::Bucket(upload) => upload.finish().await,
        }
    }

    /// Abandons the snapshot, and removes what was written.
    pub async fn abort(self) {
        match self.0 {
            UploadTarget::File(file) => drop(file),
            UploadTarget::Bucket(mut upload) => upload.abort().await,
        }
    }
}

async fn read_file(path: &Path) -> Result<Option<BoxStream<'static, io::Result<Bytes>>>, Error> {
    let file = match tokio::fs::File::open(path).await {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(file_error("read", path)(e)),
    };
    let chunks = futures::stream::try_unfold(file, async |mut file| {
        let mut chunk = Vec::with_capacity(READ_BYTES);
        file.read_buf(&mut chunk).await?;
        Ok((!chunk.is_empty()).then(|| (Bytes::from(chunk), file)))
    });
    Ok(Some(chunks.into_stream().boxed()))
}
