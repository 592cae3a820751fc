//! Receives a snapshot: its files are written beside the database, checked and made durable.

use std::collections::{HashSet, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Component, Path};

use bytes::Bytes;

use super::{
    FileEntry, ReceivedSnapshot, SnapshotChunk, SnapshotData, SnapshotTransfers,
    TemporaryDirectory, spawn_blocking,
};
use crate::codec;
use crate::consensus::type_config::{SnapshotMeta, Vote};
use crate::datadir::RECEIVED_PREFIX;
use crate::limits::{SNAPSHOT_FILES_MAX, SNAPSHOT_SYNC_BYTES};

/// A snapshot that is being received. Dropping it removes its directory.
pub(crate) struct IncomingSnapshot {
    transfers: SnapshotTransfers,
    directory: TemporaryDirectory,
    /// The files that are not complete; `bytes` of each counts down to 0 as its data arrives.
    /// `None` until the first chunk has arrived.
    files: Option<VecDeque<FileEntry>>,
    open_file: Option<File>,
    /// Bytes of the open file that may not be durable yet.
    unsynced_bytes: u64,
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

impl IncomingSnapshot {
    pub(crate) async fn begin(transfers: &SnapshotTransfers) -> io::Result<IncomingSnapshot> {
        let directory = transfers.temporary_directory(RECEIVED_PREFIX);
        let transfers = transfers.clone();
        spawn_blocking(move || {
            fs::create_dir(&directory.path)?;
            fail_point!("snapshot-begun");
            Ok(IncomingSnapshot {
                transfers,
                directory,
                files: None,
                open_file: None,
                unsynced_bytes: 0,
            })
        })
        .await
    }

    /// Writes the next chunk.
    pub(crate) async fn push(mut self, chunk: Bytes) -> io::Result<IncomingSnapshot> {
        spawn_blocking(move || {
            self.write(&chunk)?;
            Ok(self)
        })
        .await
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let chunk = codec::decode(chunk).map_err(|error| invalid(error.to_string()))?;
        match (chunk, &mut self.files) {
            (SnapshotChunk::Files(files), None) => {
                validate_file_names(&files)?;
                self.files = Some(files.into());
                self.finish_files()
            }
            (SnapshotChunk::Bytes { crc32, bytes }, Some(files)) => {
                let Some(entry) = files.front_mut() else {
                    return Err(invalid("there are more bytes than were announced"));
                };
                if crc32fast::hash(&bytes) != crc32 {
                    return Err(invalid(format!("{} was corrupted in transit", entry.name)));
                }
                let length = bytes.len() as u64;
                entry.bytes = entry.bytes.checked_sub(length).ok_or_else(|| {
                    invalid(format!("{} is longer than was announced", entry.name))
                })?;
                let file = self
                    .open_file
                    .as_mut()
                    .ok_or_else(|| invalid("received bytes that belong to no file"))?;
                file.write_all(&bytes)?;
                fail_point!("snapshot-received-part");
                self.unsynced_bytes += length;
                // Frequent syncs keep each sync short, because log writes wait for the same disk.
                if self.unsynced_bytes >= SNAPSHOT_SYNC_BYTES {
                    file.sync_data()?;
                    self.unsynced_bytes = 0;
                }
                self.finish_files()
            }
            (SnapshotChunk::Files(_), Some(_)) => Err(invalid("its files were announced twice")),
            (SnapshotChunk::Bytes { .. }, None) => Err(invalid("its files were not announced")),
        }
    }

    /// Completes files that have all their bytes, and opens the next one.
    fn finish_files(&mut self) -> io::Result<()> {
        let files = self.files.as_mut().expect("its files were announced");
        while let Some(entry) = files.front() {
            let file = match &mut self.open_file {
                Some(file) => file,
                closed => {
                    let path = self.directory.path.join(&entry.name);
                    closed.insert(File::create_new(path)?)
                }
            };
            if entry.bytes > 0 {
                return Ok(());
            }
            file.sync_all()?;
            self.unsynced_bytes = 0;
            self.open_file = None;
            files.pop_front();
        }
        Ok(())
    }

    /// Checks that the snapshot is a complete state, and makes it durable. `vote` is the sender's
    /// vote; the state must not be from a later term.
    pub(crate) async fn finish(self, vote: &Vote) -> io::Result<(SnapshotMeta, SnapshotData)> {
        let vote = *vote;
        spawn_blocking(move || {
            match self.files {
                None => return Err(invalid("it is empty")),
                Some(files) if !files.is_empty() => {
                    return Err(invalid(format!(
                        "it ended early: {} files are not complete",
                        files.len()
                    )));
                }
                Some(_) => {}
            }
            File::open(&self.directory.path)?.sync_all()?;
            File::open(&self.transfers.data_dir)?.sync_all()?;
            fail_point!("snapshot-received");
            let received = ReceivedSnapshot::open(&self.transfers, self.directory)?;
            received.check_term(&vote)?;
            Ok((received.meta(), SnapshotData::Received(Box::new(received))))
        })
        .await
    }
}

/// Refuses file names that would be outside the directory.
fn validate_file_names(files: &[FileEntry]) -> io::Result<()> {
    if files.is_empty() || files.len() > SNAPSHOT_FILES_MAX {
        return Err(invalid(format!("a snapshot of {} files", files.len())));
    }
    let mut seen = HashSet::with_capacity(files.len());
    for FileEntry { name, .. } in files {
        let mut parts = Path::new(name).components();
        let is_file_name = matches!(
            (parts.next(), parts.next()),
            (Some(Component::Normal(only)), None) if only == name.as_str()
        );
        if !is_file_name || !seen.insert(name) {
            return Err(invalid(format!("a file {name:?} in a snapshot")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_unique_file_names_are_accepted() {
        let entry = |name: &str| FileEntry {
            name: name.to_owned(),
            bytes: 1,
        };
        assert!(validate_file_names(&[entry("CURRENT"), entry("000012.sst")]).is_ok());
        for bad in ["", ".", "..", "/a", "a/b", "a/", "../a", "./a"] {
            assert!(validate_file_names(&[entry(bad)]).is_err(), "{bad:?}");
        }
        assert!(validate_file_names(&[entry("a"), entry("a")]).is_err());
        assert!(validate_file_names(&[]).is_err());
        let many: Vec<FileEntry> = (0..=SNAPSHOT_FILES_MAX)
            .map(|n| entry(&n.to_string()))
            .collect();
        assert!(validate_file_names(&many).is_err());
    }
}
