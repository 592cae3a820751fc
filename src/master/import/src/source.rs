//! [`Source`]: the places that hold an old cluster's state, and their readers.

mod bolt;
mod etcd;
mod kine;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::contents::Contents;
use crate::error::{ReadError, Result, SourceProblem};
pub use etcd::server::EtcdServer;

/// Where the old cluster's state is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file of `etcdctl snapshot save` or `k3s etcd-snapshot save`, also zipped.
    EtcdSnapshot(PathBuf),
    /// The data directory of a stopped etcd, which has the folder `member`.
    EtcdDataDir(PathBuf),
    /// A running etcd.
    EtcdServer(EtcdServer),
    /// kine's `state.db`, also while k3s runs.
    KineSqlite(PathBuf),
}

impl Source {
    /// Tells a data directory, a SQLite file and a snapshot apart.
    ///
    /// # Errors
    /// The path cannot be read, or is neither a file nor etcd's directory.
    pub fn detect(path: &Path) -> Result<Source> {
        let detect = || {
            let metadata = path.metadata()?;
            if metadata.is_dir() && etcd::data_dir::database_path(path).try_exists()? {
                return Ok(Source::EtcdDataDir(path.to_owned()));
            }
            Ok(match starts_with(&open_file(path)?, kine::MAGIC)? {
                true => Source::KineSqlite(path.to_owned()),
                false => Source::EtcdSnapshot(path.to_owned()),
            })
        };
        detect().map_err(|error: ReadError| error.at(path.display().to_string()))
    }

    /// Whether another process has the data directory or the SQLite file open. It is false for the
    /// other sources.
    ///
    /// # Errors
    /// The source cannot be read.
    pub fn is_in_use(&self) -> Result<bool> {
        let is_in_use = match self {
            Source::EtcdDataDir(dir) => etcd::data_dir::lock(dir).map(|lock| lock.is_none()),
            Source::KineSqlite(path) => kine::is_in_use(path),
            Source::EtcdSnapshot(_) | Source::EtcdServer(_) => Ok(false),
        };
        is_in_use.map_err(|error| error.at(self.location()))
    }

    pub(crate) fn location(&self) -> String {
        match self {
            Source::EtcdSnapshot(path) | Source::EtcdDataDir(path) | Source::KineSqlite(path) => {
                path.display().to_string()
            }
            Source::EtcdServer(server) => server.url.clone(),
        }
    }

    pub(crate) fn read(&self, scratch_dir: &Path) -> Result<Contents> {
        let mut contents = Contents::create(scratch_dir)?;
        let read = match self {
            Source::EtcdSnapshot(path) => etcd::snapshot::read(path, scratch_dir, &mut contents),
            Source::EtcdDataDir(dir) => etcd::data_dir::read(dir, &mut contents),
            Source::EtcdServer(server) => etcd::server::read(server, scratch_dir, &mut contents),
            Source::KineSqlite(path) => kine::read(path, &mut contents),
        };
        read.map_err(|error| error.at(self.location()))?;
        Ok(contents)
    }
}

/// Opens a regular file for reading. Opening a pipe would wait for its writer.
fn open_file(path: &Path) -> Result<File, ReadError> {
    if !path.metadata()?.is_file() {
        return Err(SourceProblem::Foreign.into());
    }
    Ok(File::open(path)?)
}

fn starts_with(file: &File, magic: &[u8]) -> Result<bool, ReadError> {
    let mut start = Vec::new();
    file.take(magic.len() as u64).read_to_end(&mut start)?;
    Ok(start == magic)
}
