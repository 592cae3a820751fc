//! [`Backend`]: where the files of a repository are.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_base::files;
use serde::{Deserialize, Serialize};

use crate::id::Id;

/// The kinds of files in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileKind {
    /// The version of the format. There is one, without an id.
    Config,
    /// The master key, encrypted with a password.
    Key,
    /// One backup.
    Snapshot,
    /// Where blobs are.
    Index,
    /// Blobs.
    Pack,
}

impl FileKind {
    /// Its directory in the repository.
    pub fn directory(self) -> &'static str {
        match self {
            FileKind::Config => "config",
            FileKind::Key => "keys",
            FileKind::Snapshot => "snapshots",
            FileKind::Index => "index",
            FileKind::Pack => "data",
        }
    }

    /// The file of this kind with this id.
    pub fn file(self, id: Id) -> FileName {
        FileName { kind: self, id }
    }
}

/// A file of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileName {
    /// Its kind.
    pub kind: FileKind,
    /// The hash of its content.
    pub id: Id,
}

impl FileName {
    /// Its path in the repository.
    pub fn path(&self) -> String {
        let (directory, id) = (self.kind.directory(), self.id);
        match self.kind {
            FileKind::Config => directory.to_owned(),
            FileKind::Pack => format!("{directory}/{:02x}/{id}", id.0[0]),
            _ => format!("{directory}/{id}"),
        }
    }
}

/// The storage of one repository. An error of the kind `NotFound` means that a file is missing.
#[allow(clippy::missing_errors_doc, reason = "the storage fails")]
pub trait Backend: Send + Sync {
    /// The ids and sizes of the files of a kind.
    fn list(&self, kind: FileKind) -> io::Result<Vec<(Id, u64)>>;
    /// Reads a file, or a part of it.
    fn read(&self, file: FileName, range: Option<Range<u64>>) -> io::Result<Bytes>;
    /// Stores a file durably. It appears whole or not at all.
    fn write(&self, file: FileName, content: Bytes) -> io::Result<()>;
    /// Removes a file, if it exists.
    fn remove(&self, file: FileName) -> io::Result<()>;
}

/// A repository in a directory of this machine.
#[derive(Clone, Debug)]
pub struct DirectoryBackend(pub PathBuf);

fn list_into(directory: &Path, found: &mut Vec<(Id, u64)>) -> io::Result<()> {
    let entries = files::if_exists(fs::read_dir(directory))?;
    for entry in entries.into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list_into(&entry.path(), found)?;
        } else if let Ok(id) = entry.file_name().to_string_lossy().parse() {
            found.extend(files::if_exists(entry.metadata())?.map(|file| (id, file.len())));
        }
    }
    Ok(())
}

/// Creates a directory and its parents so that they outlast a power cut.
fn create_durably(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    directory.parent().map_or(Ok(()), create_durably)?;
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)?;
    files::sync_parent(directory)
}

impl Backend for DirectoryBackend {
    fn list(&self, kind: FileKind) -> io::Result<Vec<(Id, u64)>> {
        let mut found = Vec::new();
        list_into(&self.0.join(kind.directory()), &mut found)?;
        Ok(found)
    }

    fn read(&self, file: FileName, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let mut file = File::open(self.0.join(file.path()))?;
        let size = file.metadata()?.len();
        let range = range.unwrap_or(0..size);
        let length = range.end.min(size).saturating_sub(range.start);
        let mut content = Vec::with_capacity(length as usize);
        file.seek(SeekFrom::Start(range.start))?;
        file.take(length).read_to_end(&mut content)?;
        Ok(content.into())
    }

    fn write(&self, file: FileName, content: Bytes) -> io::Result<()> {
        let path = self.0.join(file.path());
        path.parent().map_or(Ok(()), create_durably)?;
        files::replace(&path, content, 0o600)
    }

    fn remove(&self, file: FileName) -> io::Result<()> {
        files::ignore_not_found(fs::remove_file(self.0.join(file.path())))
    }
}
