//! The file `SYNCED`, which shows that a database has lost synced writes.
//!
//! RocksDB cannot tell a write-ahead log that was shortened or deleted from one that a crash has
//! torn. So each synced write has a number, which is also written to this file once the sync has
//! returned. The file is therefore never ahead of an intact database. It is synced a moment later,
//! so that a commit still waits for one sync only.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use kontiki_base::files;

use super::{read_with_checksum, with_checksum};

pub(super) const FILE: &str = "SYNCED";

/// The open file.
pub(crate) struct SyncCountFile(File);

impl SyncCountFile {
    /// The number of synced writes; `None` if the file is damaged. A new directory has no file,
    /// and a power failure can leave a new file blank.
    pub(crate) fn read(data_dir: &Path) -> io::Result<Option<u64>> {
        let path = data_dir.join(FILE);
        let bytes = files::if_exists(std::fs::read(&path))?.unwrap_or_default();
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(Some(0));
        }
        Ok(read_with_checksum(&path).map(u64::from_be_bytes))
    }

    /// Opens or creates the file, and sets its number.
    pub(crate) fn open(data_dir: &Path, count: u64) -> io::Result<SyncCountFile> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = SyncCountFile(options.open(data_dir.join(FILE))?);
        file.write(count)?;
        file.0.set_len(contents(count).len() as u64)?;
        Ok(file)
    }

    /// Overwrites the number in place, which needs no free space, without a sync.
    pub(crate) fn write(&self, count: u64) -> io::Result<()> {
        self.0.write_all_at(&contents(count), 0)
    }

    /// Makes the number durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Every number has the same length.
fn contents(count: u64) -> Vec<u8> {
    with_checksum(&count.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_blank_file_counts_as_zero_and_an_unreadable_one_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let read = || SyncCountFile::read(directory.path());
        assert_eq!(read().unwrap(), Some(0));
        for (bytes, want) in [
            (Vec::new(), Some(0)),
            (vec![0; 12], Some(0)),
            (vec![1; 12], None),
            (contents(7), Some(7)),
        ] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(read().unwrap(), want);
        }
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert!(read().is_err());
    }
}
