//! Scratch files. They have no name, and their key is only in memory, because the old store may
//! have Secrets in clear.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kontiki_pki::encryption;
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};

use crate::error::{ImportError, Result, io_error};

const TAG_BYTES: usize = 16;
/// What a scratch file leaves free, as the old cluster may be running on the same disk.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// The free space is checked again after this much is written.
const CHECK_INTERVAL_BYTES: u64 = 16 << 20;
/// The unit in which a [`ScratchImage`] is encrypted: the usual size of bbolt's pages.
const BLOCK_BYTES: usize = 4096;

/// Fails unless the disk of a directory has this much free space.
pub(crate) fn check_free_space(dir: &Path, needed_bytes: u64) -> Result<()> {
    let disk = rustix::fs::statvfs(dir).map_err(|e| io_error("examine", dir)(e.into()))?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free_bytes < needed_bytes {
        return Err(ImportError::NotEnoughDisk {
            path: dir.to_owned(),
            needed_bytes,
            free_bytes,
        });
    }
    Ok(())
}

/// The place of a value in a [`ScratchFile`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    offset: u64,
    pub(crate) length: usize,
}

/// Values that are appended, and read in any order.
#[derive(Debug)]
pub(crate) struct ScratchFile {
    file: File,
    dir: PathBuf,
    key: LessSafeKey,
    length: u64,
    /// The length up to which the disk is known to have room.
    checked_length: u64,
}

impl ScratchFile {
    pub(crate) fn create(dir: &Path) -> Result<ScratchFile> {
        Ok(ScratchFile {
            file: tempfile::tempfile_in(dir).map_err(io_error("create a file in", dir))?,
            dir: dir.to_owned(),
            key: encryption::cipher(&encryption::random_bytes()?),
            length: 0,
            checked_length: 0,
        })
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn append(&mut self, value: &[u8]) -> Result<Extent> {
        if self.length >= self.checked_length {
            check_free_space(&self.dir, FREE_BYTES_MIN + CHECK_INTERVAL_BYTES)?;
            self.checked_length = self.length + CHECK_INTERVAL_BYTES;
        }
        let extent = Extent {
            offset: self.length,
            length: value.len(),
        };
        let mut sealed = Vec::with_capacity(value.len() + TAG_BYTES);
        sealed.extend_from_slice(value);
        self.key
            .seal_in_place_append_tag(nonce(extent), Aad::empty(), &mut sealed)
            .expect("a value is shorter than the limit of AES-GCM");
        // Also after a failed write no offset, and so no nonce, is used again.
        self.length += sealed.len() as u64;
        let written = self.file.write_all_at(&sealed, extent.offset);
        written.map_err(io_error("write a scratch file in", &self.dir))?;
        Ok(extent)
    }

    pub(crate) fn read(&self, extent: Extent) -> Result<Vec<u8>> {
        let failed = io_error("read a scratch file in", &self.dir);
        let mut value = vec![0; extent.length + TAG_BYTES];
        let read = self.file.read_exact_at(&mut value, extent.offset);
        read.map_err(&failed)?;
        self.key
            .open_in_place(nonce(extent), Aad::empty(), &mut value)
            .map_err(|_| failed(io::ErrorKind::InvalidData.into()))?;
        value.truncate(extent.length);
        Ok(value)
    }
}

fn nonce(extent: Extent) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&extent.offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// A stream of bytes that is kept so that it can be read at any offset.
#[derive(Debug)]
pub(crate) struct ScratchImage {
    blocks: ScratchFile,
    block_count: u64,
    /// The bytes after the last whole block.
    tail: Vec<u8>,
}

impl ScratchImage {
    pub(crate) fn create(dir: &Path) -> Result<ScratchImage> {
        Ok(ScratchImage {
            blocks: ScratchFile::create(dir)?,
            block_count: 0,
            tail: Vec::new(),
        })
    }

    pub(crate) fn length(&self) -> u64 {
        self.block_count * BLOCK_BYTES as u64 + self.tail.len() as u64
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.tail.extend_from_slice(bytes);
        let (blocks, rest) = self.tail.as_chunks::<BLOCK_BYTES>();
        for block in blocks {
            self.blocks.append(block)?;
            self.block_count += 1;
        }
        self.tail = rest.to_vec();
        Ok(())
    }

    /// The caller has checked that the range is within [`ScratchImage::length`].
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let skipped = (offset % BLOCK_BYTES as u64) as usize;
        let mut bytes = Vec::with_capacity(skipped + length);
        let mut block = offset / BLOCK_BYTES as u64;
        while bytes.len() < skipped + length && block < self.block_count {
            bytes.extend_from_slice(&self.blocks.read(Extent {
                offset: block * (BLOCK_BYTES + TAG_BYTES) as u64,
                length: BLOCK_BYTES,
            })?);
            block += 1;
        }
        bytes.extend_from_slice(&self.tail);
        bytes.truncate(skipped + length);
        bytes.drain(..skipped);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_read_at_any_offset_and_is_not_in_clear() {
        let dir = tempfile::tempdir().expect("a directory");
        let bytes = Vec::from_iter((0..10_000_u32).map(|n| (n % 251) as u8));
        let mut image = ScratchImage::create(dir.path()).expect("created");
        for piece in bytes.chunks(3000) {
            image.append(piece).expect("appended");
        }
        assert_eq!(image.length(), 10_000);
        for (offset, length) in [(0, 10_000), (4095, 2), (4096, 4096), (9000, 1000), (5, 0)] {
            let read = image.read(offset as u64, length).expect("read");
            assert_eq!(read, bytes[offset..offset + length]);
        }
        let mut on_disk = vec![0; 8192];
        let file = &image.blocks.file;
        file.read_exact_at(&mut on_disk, 0).expect("read");
        assert!(!on_disk.windows(16).any(|window| window == &bytes[..16]));
        assert_eq!(dir.path().read_dir().expect("listed").count(), 0);
    }

    #[test]
    fn too_little_disk_is_named_with_the_need() {
        let dir = tempfile::tempdir().expect("a directory");
        let error = check_free_space(dir.path(), 1 << 60).expect_err("no disk is that large");
        assert!(error.to_string().contains("needs 1099511627776 MiB"));
    }
}
