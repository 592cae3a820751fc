//! [`BlobDir`]: the blobs on the disk of a master, one file each. All calls block.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use kontiki_base::files;
use sha2::{Digest as _, Sha256};

use crate::{Blob, Digest, invalid};

/// The store shares the disk. Images leave it a twentieth, or this much.
const MARGIN_BYTES_MAX: u64 = 2 << 30;
const MARGIN_DIVISOR: u64 = 20;
/// Each download that is under way has a chunk in memory.
const READ_BYTES: u64 = 128 << 10;
/// A blob without an image may belong to a push that is under way.
const UNUSED_AGE_MIN: Duration = Duration::from_hours(1);

/// A directory of blobs, which is created with the first one.
#[derive(Clone, Debug)]
pub struct BlobDir {
    /// The directory.
    pub path: PathBuf,
    /// With fewer free bytes on the disk, the node evicts pods.
    pub eviction_bytes: u64,
}

impl BlobDir {
    fn path(&self, digest: &Digest) -> PathBuf {
        self.path.join(digest.hex())
    }

    /// Whether the blob is here.
    pub fn has(&self, blob: &Blob) -> bool {
        let metadata = self.path(&blob.digest).metadata();
        metadata.is_ok_and(|m| m.len() == blob.size)
    }

    /// As [`BlobDir::has`], and keeps the blob for an hour even if no image uses it.
    pub fn retain(&self, blob: &Blob) -> bool {
        let file = File::open(self.path(&blob.digest));
        self.has(blob) && file.and_then(|f| f.set_modified(SystemTime::now())).is_ok()
    }

    /// The offset of the part with which an interrupted copy goes on. The last one is written
    /// again, as it verifies the blob.
    pub(crate) fn resume_offset(&self, blob: &Blob) -> u64 {
        let written = files::temporary_path(&self.path(&blob.digest))
            .metadata()
            .map_or(0, |m| m.len());
        written.min(blob.size).saturating_sub(1) / crate::CHUNK_BYTES * crate::CHUNK_BYTES
    }

    /// Writes a part of a blob. Parts come in order; writers of the same blob may overlap. With
    /// the last part the blob is verified, and durable.
    ///
    /// # Errors
    /// `StorageFull` if too little of the disk would remain; `InvalidData` if an earlier part is
    /// missing, or the content is not that of the blob.
    pub fn write(&self, blob: &Blob, offset: u64, part: &[u8]) -> io::Result<()> {
        if self.has(blob) {
            return Ok(());
        }
        let path = self.path(&blob.digest);
        let partial = files::temporary_path(&path);
        if offset == 0 {
            let mut private = fs::DirBuilder::new();
            private.recursive(true).mode(0o700).create(&self.path)?;
            let written = partial.metadata().map_or(0, |m| m.len());
            self.check_room(blob.size.saturating_sub(written))?;
        }
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).open(&partial)?;
        let end = offset.saturating_add(part.len() as u64);
        if offset > file.metadata()?.len() || end > blob.size {
            return Err(invalid(
                "this master lacks the earlier parts of the blob; push again",
            ));
        }
        file.write_all_at(part, offset)?;
        if end < blob.size {
            // One sync of a whole layer would stall those of the store.
            return file.sync_data();
        }
        let finished = if Blob::read(&file)? == *blob {
            file.sync_all().and_then(|()| fs::rename(&partial, &path))
        } else {
            let message = format!("the content does not have the digest {}", blob.digest);
            fs::remove_file(&partial).and(Err(invalid(message)))
        };
        // Another writer may have finished first.
        finished.or_else(|e| self.has(blob).then_some(()).ok_or(e))?;
        files::sync_parent(&path)
    }

    fn check_room(&self, size: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.path)?;
        let margin = (disk.f_blocks * disk.f_frsize / MARGIN_DIVISOR).min(MARGIN_BYTES_MAX);
        let (free, reserved) = (disk.f_bavail * disk.f_frsize, self.eviction_bytes + margin);
        if size <= free.saturating_sub(reserved) {
            return Ok(());
        }
        let message = format!(
            "a layer needs {} MiB, and the master's disk has {} MiB free, of which {} MiB are kept so that no pods are evicted; enlarge it, remove images with `kontiki image remove-pushed`, or lower kubelet.evictionHard",
            size.div_ceil(1 << 20),
            free >> 20,
            reserved >> 20,
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    /// The content of a blob, in chunks. A damaged one is removed, and ends with an error.
    ///
    /// # Errors
    /// `NotFound` if it is not here.
    pub fn read(
        &self,
        digest: Digest,
    ) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>> + Send + Sync + use<>> {
        let path = self.path(&digest);
        let file = File::open(&path)?;
        let (mut remaining, mut hasher) = (Some(file.metadata()?.len()), Sha256::new());
        Ok(std::iter::from_fn(move || {
            let (before, mut chunk) = (remaining.take()?, Vec::new());
            let read = (&file).take(READ_BYTES).read_to_end(&mut chunk);
            hasher.update(&chunk);
            if read.is_ok() && before > READ_BYTES {
                remaining = Some(before - READ_BYTES);
            } else if Digest::of_hasher(hasher.clone()) != digest {
                let damaged = invalid(format!("{} was damaged, and is removed", path.display()));
                return Some(fs::remove_file(&path).and(Err(damaged)));
            }
            Some(Ok(chunk))
        }))
    }

    /// Retains these blobs. Removes all others, and partial ones, unless they were written or
    /// retained in the last hour.
    ///
    /// # Errors
    /// The directory cannot be read or changed.
    pub fn remove_unused<'a>(&self, used: impl Iterator<Item = &'a Blob>) -> io::Result<()> {
        let retained = used.inspect(|blob| _ = self.retain(blob));
        let used: BTreeSet<PathBuf> = retained.map(|blob| self.path(&blob.digest)).collect();
        let is_old = |file: &fs::Metadata| {
            let age = file.modified().map(|time| time.elapsed());
            file.is_file() && matches!(age, Ok(Ok(age)) if age > UNUSED_AGE_MIN)
        };
        let entries = files::if_exists(fs::read_dir(&self.path))?;
        for entry in entries.into_iter().flatten() {
            let path = entry?.path();
            if !used.contains(&path) && path.metadata().is_ok_and(|file| is_old(&file)) {
                files::ignore_not_found(fs::remove_file(path))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob_dir(path: PathBuf) -> BlobDir {
        let eviction_bytes = 0;
        BlobDir {
            path,
            eviction_bytes,
        }
    }

    fn blob(content: &str) -> Blob {
        Blob::read(content.as_bytes()).expect("in memory")
    }

    #[test]
    fn only_whole_and_intact_blobs_are_kept() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (blobs, abc) = (blob_dir(dir.path().join("blobs")), blob("abc"));
        blobs.write(&abc, 0, b"a")?;
        for (offset, part, want) in [(2, "c", "earlier parts"), (1, "bx", "the digest")] {
            let refused = blobs.write(&abc, offset, part.as_bytes());
            assert!(refused.expect_err(want).to_string().contains(want));
        }
        assert!(!blobs.has(&abc));
        for (offset, part) in [(0, "ab"), (0, "a"), (2, "c"), (1, "bc")] {
            blobs.write(&abc, offset, part.as_bytes())?;
        }
        let read = || {
            blobs
                .read(abc.digest.clone())?
                .collect::<io::Result<Vec<_>>>()
        };
        assert_eq!(read()?, [b"abc"]);
        fs::write(blobs.path(&abc.digest), "abd")?;
        assert!(read().is_err() && !blobs.has(&abc));
        let huge = Blob {
            size: u64::MAX,
            ..abc
        };
        let refused = blobs.write(&huge, 0, b"a").expect_err("no room");
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        Ok(())
    }

    #[test]
    fn blobs_leave_the_space_below_which_pods_are_evicted() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let disk = rustix::fs::statvfs(dir.path())?;
        let blobs = BlobDir {
            path: dir.path().into(),
            eviction_bytes: disk.f_blocks * disk.f_frsize,
        };
        let refused = blobs.write(&blob("a"), 0, b"a").expect_err("no room");
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        blob_dir(blobs.path).write(&blob("a"), 0, b"a")
    }

    #[test]
    fn a_blob_without_an_image_is_removed_after_an_hour() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let blobs = blob_dir(dir.path().into());
        let contents = ["used", "retained", "unused"];
        let all = contents.map(blob);
        for (blob, content) in all.iter().zip(contents) {
            blobs.write(blob, 0, content.as_bytes())?;
            let long_ago = SystemTime::now() - 2 * UNUSED_AGE_MIN;
            File::open(blobs.path(&blob.digest))?.set_modified(long_ago)?;
        }
        assert!(blobs.retain(&all[1]));
        let disk_dir = dir.path().join("lost+found");
        fs::create_dir(&disk_dir)?;
        File::open(disk_dir)?.set_modified(SystemTime::UNIX_EPOCH)?;
        blobs.remove_unused(all[..1].iter())?;
        // The hour of a blob begins when its image is removed.
        blobs.remove_unused([].iter())?;
        assert_eq!(all.map(|blob| blobs.has(&blob)), [true, true, false]);
        Ok(())
    }

    #[test]
    fn an_interrupted_copy_goes_on_with_its_last_part() {
        let dir = tempfile::tempdir().expect("a directory");
        let blobs = BlobDir {
            path: dir.path().into(),
            eviction_bytes: 0,
        };
        let (part, content) = (crate::CHUNK_BYTES, vec![7; 3 << 20]);
        let blob = Blob::read(&content[..]).expect("read");
        assert_eq!(blobs.resume_offset(&blob), 0);
        blobs.write(&blob, 0, &content[..2 << 20]).expect("written");
        assert_eq!(blobs.resume_offset(&blob), part);
        blobs
            .write(&blob, part, &content[1 << 20..])
            .expect("written");
        assert!(blobs.has(&blob));
    }
}
