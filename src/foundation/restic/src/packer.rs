//! [`Packer`]: compresses and encrypts new blobs into packs, and indexes them.

use std::collections::HashSet;
use std::num::NonZeroU32;

use parking_lot::Mutex;

use crate::backend::FileKind;
use crate::error::{Error, Result};
use crate::index::{BlobKey, IndexFile, Pack, PackedBlob};
use crate::repository::{COMPRESSION_LEVEL, INDEX_BLOBS, Repository};

/// A pack is stored when it has this size, or as many blobs as an index file.
const PACK_BYTES: usize = 8 << 20;
/// An index file is stored after so many packs, so that an interrupted copy is continued.
const INDEX_PACKS: usize = 64;

#[derive(Default)]
struct Packed {
    unindexed: IndexFile,
    unindexed_blobs: usize,
    bytes: u64,
}

/// What the threads that write packs share. After an error it is of no further use.
pub(crate) struct Packer {
    repository: Repository,
    /// The blobs that are stored, or that a thread is about to store.
    known: Mutex<HashSet<BlobKey>>,
    packed: Mutex<Packed>,
}

impl Packer {
    pub(crate) fn new(repository: Repository, known: HashSet<BlobKey>) -> Packer {
        Packer {
            repository,
            known: Mutex::new(known),
            packed: Mutex::default(),
        }
    }

    /// Whether a blob is new. The caller then has to store it.
    pub(crate) fn claim(&self, key: BlobKey) -> bool {
        self.known.lock().insert(key)
    }

    pub(crate) fn writer(&self) -> Result<PackWriter<'_>> {
        Ok(PackWriter {
            packer: self,
            compressor: zstd::bulk::Compressor::new(COMPRESSION_LEVEL).map_err(Error::Storage)?,
            compressed: Vec::new(),
            content: Vec::new(),
            blobs: Vec::new(),
        })
    }

    /// Lists a stored pack in the next index file.
    pub(crate) fn index(&self, pack: Pack) -> Result<()> {
        let mut packed = self.packed.lock();
        packed.unindexed_blobs += pack.blobs.len();
        packed.unindexed.packs.push(pack);
        let is_due =
            packed.unindexed_blobs >= INDEX_BLOBS || packed.unindexed.packs.len() >= INDEX_PACKS;
        drop(packed);
        if is_due { self.flush() } else { Ok(()) }
    }

    /// Indexes all stored packs.
    pub(crate) fn flush(&self) -> Result<()> {
        let file = {
            let mut packed = self.packed.lock();
            packed.unindexed_blobs = 0;
            std::mem::take(&mut packed.unindexed)
        };
        if !file.packs.is_empty() {
            self.repository.store(FileKind::Index, &file)?;
        }
        Ok(())
    }

    /// The size of the packs that it has stored.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.packed.lock().bytes
    }
}

/// The pack that one thread fills. Its blobs are of one kind.
pub(crate) struct PackWriter<'a> {
    packer: &'a Packer,
    compressor: zstd::bulk::Compressor<'static>,
    compressed: Vec<u8>,
    content: Vec<u8>,
    blobs: Vec<PackedBlob>,
}

impl PackWriter<'_> {
    pub(crate) fn add(&mut self, (kind, id): BlobKey, blob: &[u8]) -> Result<()> {
        self.compressed.clear();
        self.compressed.reserve(zstd::compress_bound(blob.len()));
        (self.compressor)
            .compress_to_buffer(blob, &mut self.compressed)
            .map_err(Error::Storage)?;
        let (stored, uncompressed_length) = match self.compressed.len() < blob.len() {
            true => (&*self.compressed, NonZeroU32::new(blob.len() as u32)),
            false => (blob, None),
        };
        let offset = self.content.len();
        if offset == 0 {
            self.content.reserve(PACK_BYTES + PACK_BYTES / 8);
        }
        (self.packer.repository.key).seal_into(stored, &mut self.content);
        self.blobs.push(PackedBlob {
            offset: offset as u32,
            length: (self.content.len() - offset) as u32,
            id,
            kind,
            uncompressed_length,
        });
        match self.content.len() >= PACK_BYTES || self.blobs.len() >= INDEX_BLOBS {
            true => self.flush(),
            false => Ok(()),
        }
    }

    /// Stores the pack, unless it is empty.
    pub(crate) fn flush(&mut self) -> Result<()> {
        if self.blobs.is_empty() {
            return Ok(());
        }
        let blobs = std::mem::take(&mut self.blobs);
        let mut content = std::mem::take(&mut self.content);
        let mut header = Vec::new();
        for blob in &blobs {
            blob.encode(&mut header);
        }
        let (repository, start) = (&self.packer.repository, content.len());
        repository.key.seal_into(&header, &mut content);
        content.extend(((content.len() - start) as u32).to_le_bytes());
        self.packer.packed.lock().bytes += content.len() as u64;
        let id = repository.write(FileKind::Pack, content)?;
        self.packer.index(Pack { id, blobs })
    }
}
