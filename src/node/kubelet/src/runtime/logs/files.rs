//! [`LogFiles`]: the rotated files of a container's log and the current one, as one file.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use kontiki_base::files::if_exists;

/// The log as it was when it was opened. A later rotation does not change it.
pub(crate) struct LogFiles {
    /// With their lengths, the oldest first. There is at least one.
    files: Vec<(File, u64)>,
    position: u64,
}

impl LogFiles {
    /// The error is `NotFound` if there is no file.
    pub(crate) fn open(path: &Path) -> io::Result<LogFiles> {
        // It is opened first, so that a rotation meanwhile loses no file. It is missing during one.
        let current = if_exists(File::open(path))?;
        let current_inode = current.as_ref().map(File::metadata).transpose()?;
        let current_inode = current_inode.map(|metadata| metadata.ino());
        let prefix = path.file_name().unwrap_or_default().to_string_lossy() + ".";
        let entries = fs::read_dir(path.parent().unwrap_or(path))?.flatten();
        // Upstream's kubelet may have left compressed files, whose names go on after the time.
        let is_rotated = |name: &str| {
            let time = name.strip_prefix(&*prefix);
            time.is_some_and(|time| !time.contains('.'))
        };
        let entries = entries.filter(|entry| is_rotated(&entry.file_name().to_string_lossy()));
        let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
        paths.sort();
        let mut files = Vec::new();
        for path in paths {
            if let Some(file) = if_exists(File::open(path))? {
                if Some(file.metadata()?.ino()) == current_inode {
                    break;
                }
                files.push(file);
            }
        }
        files.extend(current);
        if files.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let files = files.into_iter().map(|file| {
            let length = file.metadata()?.len();
            Ok((file, length))
        });
        Ok(LogFiles {
            files: files.collect::<io::Result<_>>()?,
            position: 0,
        })
    }

    pub(super) fn length(&self) -> u64 {
        self.files.iter().map(|(_, length)| length).sum()
    }

    /// Each file at its first byte from `start` on, with the number of bytes after it.
    pub(super) fn split_from(self, mut start: u64) -> io::Result<Vec<(File, u64)>> {
        let rest = self.files.into_iter().map(|(mut file, length)| {
            let skipped = start.min(length);
            start -= skipped;
            file.seek(SeekFrom::Start(skipped))?;
            Ok((file, length - skipped))
        });
        rest.collect()
    }
}

impl Read for LogFiles {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut offset = self.position;
        for (file, length) in &self.files {
            if offset < *length {
                let wanted = (length - offset).min(buffer.len() as u64) as usize;
                let count = file.read_at(&mut buffer[..wanted], offset)?;
                self.position += count as u64;
                return Ok(count);
            }
            offset -= length;
        }
        Ok(0)
    }
}

impl Seek for LogFiles {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(distance) => self.length().checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
