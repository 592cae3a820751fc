//! Writes snapshots atomically to a local directory, and lists them.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::io::AsyncWriteExt;

use crate::{Error, SnapshotName};

/// The suffix of incomplete files. Their names also begin with a dot.
const PARTIAL_SUFFIX: &str = ".partial";
/// An incomplete file older than this is a leftover from a crash.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

pub(crate) fn file_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(std::io::Error) -> Error {
    let path = path.display().to_string();
    move |source| Error::File {
        operation,
        path,
        source,
    }
}

/// A file that is written under a temporary name.
#[derive(Debug)]
pub(crate) struct FileUpload {
    file: tokio::fs::File,
    temporary_path: PathBuf,
    path: PathBuf,
    is_renamed: bool,
}

impl FileUpload {
    /// Begins a file in this directory, which is created if it does not exist.
    pub(crate) async fn in_directory(directory: &Path, name: &str) -> Result<FileUpload, Error> {
        tokio::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .await
            .map_err(file_error("make", directory))?;
        remove_stale_partial_files(directory).await;
        FileUpload::at_path(&directory.join(name)).await
    }

    /// Begins a file at this path.
    pub(crate) async fn at_path(path: &Path) -> Result<FileUpload, Error> {
        let name = path
            .file_name()
            .map_or_default(|n| n.to_string_lossy().into_owned());
        let staged = path.with_file_name(format!(
            ".{name}.{:08x}{PARTIAL_SUFFIX}",
            rand::random::<u32>()
        ));
        let file = tokio::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&staged)
            .await
            .map_err(file_error("write", &staged))?;
        Ok(FileUpload {
            file,
            temporary_path: staged,
            path: path.to_owned(),
            is_renamed: false,
        })
    }

    pub(crate) async fn write(&mut self, bytes: &Bytes) -> Result<(), Error> {
        self.file
            .write_all(bytes)
            .await
            .map_err(file_error("write", &self.temporary_path))
    }

    /// Syncs the file and renames it to its final name.
    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        self.file
            .flush()
            .await
            .map_err(file_error("write", &self.temporary_path))?;
        self.file
            .sync_all()
            .await
            .map_err(file_error("sync", &self.temporary_path))?;
        tokio::fs::rename(&self.temporary_path, &self.path)
            .await
            .map_err(file_error("write", &self.path))?;
        self.is_renamed = true;
        let parent = match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            _ => PathBuf::from("."),
        };
        let directory = tokio::fs::File::open(&parent)
            .await
            .map_err(file_error("open", &parent))?;
        directory
            .sync_all()
            .await
            .map_err(file_error("sync", &parent))
    }
}

impl Drop for FileUpload {
    fn drop(&mut self) {
        if !self.is_renamed
            && let Err(error) = std::fs::remove_file(&self.temporary_path)
        {
            tracing::warn!(path = %self.temporary_path.display(), %error, "a part of a snapshot cannot be removed");
        }
    }
}

/// Removes old incomplete files, which crashes have left.
async fn remove_stale_partial_files(directory: &Path) {
    let Ok(mut entries) = tokio::fs::read_dir(directory).await else {
        return;
    };
    while let Ok(Some(entry)) = entries.next_entry().await {
        let name = entry.file_name();
        let is_partial = name
            .to_str()
            .is_some_and(|n| n.starts_with(".kontiki-") && n.ends_with(PARTIAL_SUFFIX));
        let modified = entry.metadata().await.and_then(|m| m.modified());
        let is_old = modified.is_ok_and(|m| {
            SystemTime::now()
                .duration_since(m)
                .is_ok_and(|age| age > PARTIAL_AGE_MAX)
        });
        if is_partial
            && is_old
            && let Err(error) = tokio::fs::remove_file(entry.path()).await
        {
            tracing::warn!(path = %entry.path().display(), %error, "a part of a snapshot cannot be removed");
        }
    }
}

/// The names and sizes of the snapshots and their marks; none if the directory does not exist.
pub(crate) async fn list(directory: &Path) -> Result<Vec<(String, u64)>, Error> {
    let mut entries = match tokio::fs::read_dir(directory).await {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(file_error("list", directory)(e)),
    };
    let mut found = Vec::new();
    while let Some(entry) = entries
        .next_entry()
        .await
        .map_err(file_error("list", directory))?
    {
        let name = entry.file_name().into_string().unwrap_or_default();
        if !SnapshotName::is_own_file(&name) {
            continue;
        }
        // Another process may have renamed or removed it.
        let metadata = kontiki_base::files::if_exists(entry.metadata().await);
        let metadata = metadata.map_err(file_error("read", &entry.path()))?;
        found.extend(
            metadata
                .filter(std::fs::Metadata::is_file)
                .map(|m| (name, m.len())),
        );
    }
    Ok(found)
}
