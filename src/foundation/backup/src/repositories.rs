//! The repositories of volumes, below `volumes` in a destination.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::{CancellationToken, files};
use kontiki_restic::{Backend, DirectoryBackend, FileKind, FileName, Id};
use tokio::runtime::Handle;

use crate::Error;
use crate::bucket::Bucket;
use crate::destination::{BackupDestination, DestinationKind};
use crate::directory::file_error;

const DIRECTORY: &str = "volumes";

struct BucketBackend {
    bucket: Bucket,
    directory: String,
    runtime: Handle,
    token: CancellationToken,
}

impl BucketBackend {
    fn wait<T>(&self, operation: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        let result = self
            .runtime
            .block_on(self.token.run_until_cancelled(operation));
        let result = result.ok_or_else(|| io::Error::other("the operation was cancelled"))?;
        result.map_err(io::Error::other)
    }

    fn name(&self, file: FileName) -> String {
        format!("{}/{}", self.directory, file.path())
    }
}

impl Backend for BucketBackend {
    fn list(&self, kind: FileKind) -> io::Result<Vec<(Id, u64)>> {
        let directory = format!("{}/{}", self.directory, kind.directory());
        let files = self.wait(self.bucket.list_below(&directory))?.into_iter();
        let files = files.filter_map(|(name, size)| Some((name.parse().ok()?, size)));
        Ok(files.collect())
    }

    fn read(&self, file: FileName, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let content = self.wait(self.bucket.read_range(&self.name(file), range))?;
        Ok(content.ok_or(io::ErrorKind::NotFound)?)
    }

    fn write(&self, file: FileName, content: Bytes) -> io::Result<()> {
        self.wait(self.bucket.put(&self.name(file), content))
    }

    fn remove(&self, file: FileName) -> io::Result<()> {
        self.wait(self.bucket.delete(&self.name(file)))
    }
}

impl BackupDestination {
    /// The storage of the repository with a name such as `GROUP/VOLUME`. Its calls block, and fail
    /// once the token is cancelled.
    pub fn repository(&self, name: &str, token: &CancellationToken) -> Arc<dyn Backend> {
        let directory = format!("{DIRECTORY}/{name}");
        match &self.kind {
            DestinationKind::Directory(path) => Arc::new(DirectoryBackend(path.join(directory))),
            DestinationKind::Bucket(bucket) => Arc::new(BucketBackend {
                bucket: bucket.clone(),
                directory,
                runtime: Handle::current(),
                token: token.clone(),
            }),
        }
    }

    /// The path or URL of a repository.
    pub fn repository_location(&self, name: &str) -> String {
        format!("{self}/{DIRECTORY}/{name}")
    }

    /// The names of all repositories.
    ///
    /// # Errors
    /// The destination cannot be read.
    pub async fn repositories(&self) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        for group in self.subdirectories(DIRECTORY).await? {
            let volumes = self.subdirectories(&format!("{DIRECTORY}/{group}")).await?;
            names.extend(volumes.iter().map(|volume| format!("{group}/{volume}")));
        }
        Ok(names)
    }

    async fn subdirectories(&self, directory: &str) -> Result<Vec<String>, Error> {
        let path: PathBuf = match &self.kind {
            DestinationKind::Bucket(bucket) => return bucket.subdirectories(directory).await,
            DestinationKind::Directory(path) => path.join(directory),
        };
        let list = async {
            let mut names = Vec::new();
            if let Some(mut entries) = files::if_exists(tokio::fs::read_dir(&path).await)? {
                while let Some(entry) = entries.next_entry().await? {
                    if entry.file_type().await?.is_dir() {
                        names.extend(entry.file_name().into_string());
                    }
                }
            }
            Ok(names)
        };
        list.await.map_err(file_error("list", &path))
    }
}
