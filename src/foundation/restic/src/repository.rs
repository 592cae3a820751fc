//! [`Repository`]: reads and writes the encrypted files of a backend.

use std::collections::HashMap;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::backend::{Backend, FileKind, FileName};
use crate::crypto::MasterKey;
use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::{BlobKind, Index, IndexFile, Pack, PackedBlob};
use crate::work::{Priority, Progress, in_parallel};

/// The size of the largest file. Only the pack with a directory of over a million entries comes
/// near it.
pub const FILE_BYTES_MAX: usize = 96 << 20;
/// The size of the largest blob, before compression.
pub(crate) const BLOB_BYTES_MAX: usize = 512 << 20;
/// The size of the largest index or snapshot, before compression.
const DOCUMENT_BYTES_MAX: u64 = 64 << 20;
/// The blobs in one index file.
pub(crate) const INDEX_BLOBS: usize = 50_000;
/// The first byte of a compressed index or snapshot.
const COMPRESSED: u8 = 2;
pub(crate) const COMPRESSION_LEVEL: i32 = 1;
/// An irreducible polynomial. Only restic's own backups into the repository would use it.
const CHUNKER_POLYNOMIAL: &str = "3da3358b4dc173";
/// The packs of trees that a [`TreeReader`] keeps.
const TREE_CACHE_BYTES: usize = 64 << 20;

/// One backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The moment that it shows.
    pub time: Timestamp,
    /// Its root tree.
    pub tree: Id,
    /// The directories that it has, as restic shows them.
    pub paths: Vec<String>,
    /// The machine that had them.
    #[serde(default)]
    pub hostname: String,
    /// Texts of the caller.
    #[serde(default)]
    pub tags: Vec<String>,
}

/// A backend with its key.
#[derive(Clone)]
pub struct Repository {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) key: MasterKey,
}

fn damaged(file: FileName, why: &str) -> Error {
    Error::Damaged(format!("{} {why}", file.path()))
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the backend fails, or is damaged"
)]
impl Repository {
    /// Nothing is read or written yet.
    pub fn new(backend: Arc<dyn Backend>, key: MasterKey) -> Repository {
        Repository { backend, key }
    }

    /// Writes the files with which restic opens the repository, unless they are there.
    pub fn initialize(&self, password: &str) -> Result<()> {
        if self.list(FileKind::Key)?.is_empty() {
            self.write(FileKind::Key, self.key.key_file(password))?;
        }
        let file = FileKind::Config.file(Id::default());
        match self.read(file, None) {
            Ok(found) if self.key.open(&found).is_some() => return Ok(()),
            Ok(_) | Err(Error::Damaged(_)) => {}
            Err(e) => return Err(e),
        }
        let config = serde_json::json!({
            "version": 2, "id": Id(rand::random()), "chunker_polynomial": CHUNKER_POLYNOMIAL,
        });
        let sealed = self.key.seal(config.to_string().as_bytes());
        (self.backend.write(file, sealed.into())).map_err(Error::Storage)
    }

    /// The ids and sizes of the files of a kind.
    pub fn list(&self, kind: FileKind) -> Result<Vec<(Id, u64)>> {
        self.backend.list(kind).map_err(Error::Storage)
    }

    /// Removes a file. The blobs of a snapshot stay until [`crate::prune`].
    pub fn remove(&self, file: FileName) -> Result<()> {
        self.backend.remove(file).map_err(Error::Storage)
    }

    pub(crate) fn read(&self, file: FileName, range: Option<Range<u64>>) -> Result<Bytes> {
        self.backend.read(file, range).map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => damaged(file, "is missing"),
            _ => Error::Storage(e),
        })
    }

    pub(crate) fn write(&self, kind: FileKind, content: Vec<u8>) -> Result<Id> {
        let id = Id::of(&content);
        let written = self.backend.write(kind.file(id), content.into());
        written.map(|()| id).map_err(Error::Storage)
    }

    fn load<T: DeserializeOwned>(&self, file: FileName) -> Result<T> {
        let content = self.key.open(&self.read(file, None)?);
        let mut content = content.ok_or_else(|| damaged(file, "is changed, or has another key"))?;
        if let Some((&COMPRESSED, compressed)) = content.split_first() {
            let mut plain = Vec::new();
            zstd::Decoder::with_buffer(compressed)
                .and_then(|decoder| decoder.take(DOCUMENT_BYTES_MAX).read_to_end(&mut plain))
                .map_err(|e| damaged(file, &e.to_string()))?;
            content = plain;
        }
        serde_json::from_slice(&content).map_err(|e| damaged(file, &e.to_string()))
    }

    pub(crate) fn store(&self, kind: FileKind, document: &impl Serialize) -> Result<Id> {
        let text = serde_json::to_vec(document).expect("the keys are strings");
        let mut content = vec![COMPRESSED];
        zstd::stream::copy_encode(&*text, &mut content, COMPRESSION_LEVEL)
            .map_err(Error::Storage)?;
        self.write(kind, self.key.seal(&content))
    }

    /// Reads a snapshot.
    pub fn snapshot(&self, id: Id) -> Result<Snapshot> {
        self.load(FileKind::Snapshot.file(id))
    }

    /// Adds a snapshot, whose blobs are in the index.
    pub fn add_snapshot(&self, snapshot: &Snapshot) -> Result<Id> {
        self.store(FileKind::Snapshot, snapshot)
    }

    /// Reads the index. What a damaged file of it has listed is read from the packs themselves.
    pub fn index(&self) -> Result<Index> {
        let files = Vec::from_iter(self.list(FileKind::Index)?.into_iter().map(|(id, _)| id));
        let loaded = in_parallel(&files, Priority::Normal, &Progress::default(), |queue| {
            let (mut packs, mut is_damaged) = (Vec::new(), false);
            while let Some(id) = queue.next()? {
                match self.load::<IndexFile>(FileKind::Index.file(*id)) {
                    Ok(file) => packs.extend(file.packs),
                    Err(Error::Damaged(_)) => is_damaged = true,
                    Err(e) => return Err(e),
                }
            }
            Ok((packs, is_damaged))
        })?;
        let is_damaged = loaded.iter().any(|(_, is_damaged)| *is_damaged);
        let mut index = Index::new(loaded.into_iter().flat_map(|(packs, _)| packs).collect());
        if is_damaged {
            index = self.with_unlisted_packs(index)?;
        }
        (index.files, index.is_damaged) = (files, is_damaged);
        Ok(index)
    }

    /// Adds the packs that the index lacks, from their headers.
    pub(crate) fn with_unlisted_packs(&self, index: Index) -> Result<Index> {
        let mut found = Vec::new();
        for (id, size) in self.list(FileKind::Pack)? {
            if !index.has_pack(&id) {
                found.extend(self.read_header(id, size)?.map(|blobs| Pack { id, blobs }));
            }
        }
        found.extend(index.packs);
        let mut whole = Index::new(found);
        whole.files = index.files;
        Ok(whole)
    }

    fn read_header(&self, pack: Id, size: u64) -> Result<Option<Vec<PackedBlob>>> {
        let (file, end) = (FileKind::Pack.file(pack), size.saturating_sub(4));
        let Ok(length) = (*self.read(file, Some(end..size))?).try_into() else {
            return Ok(None);
        };
        let start = end.checked_sub(u32::from_le_bytes(length).into());
        let Some(start) = start.filter(|start| *start < end) else {
            return Ok(None);
        };
        let header = self.key.open(&self.read(file, Some(start..end))?);
        Ok(header.and_then(|header| PackedBlob::decode_all(&header)))
    }
}

/// Decrypts, decompresses and verifies blobs.
pub(crate) struct BlobDecoder<'a> {
    key: &'a MasterKey,
    decompressor: zstd::bulk::Decompressor<'static>,
}

impl BlobDecoder<'_> {
    pub(crate) fn new(repository: &Repository) -> BlobDecoder<'_> {
        BlobDecoder {
            key: &repository.key,
            decompressor: zstd::bulk::Decompressor::default(),
        }
    }

    /// `part` has the bytes of the pack from the offset `start` on.
    pub(crate) fn decode(
        &mut self,
        (pack, blob): (&Id, &PackedBlob),
        part: &[u8],
        start: u64,
    ) -> Result<Vec<u8>> {
        let range = blob.range();
        let sealed = part.get((range.start - start) as usize..(range.end - start) as usize);
        let content = sealed.and_then(|sealed| self.key.open(sealed));
        let content = content.and_then(|content| match blob.uncompressed_length {
            None => Some(content),
            Some(length) => {
                let length = BLOB_BYTES_MAX.min(length.get() as usize);
                self.decompressor.decompress(&content, length).ok()
            }
        });
        let is_whole =
            |c: &Vec<u8>| c.len() as u64 == blob.content_bytes() && blob.id.is_name_of(c);
        let file = FileKind::Pack.file(*pack);
        (content.filter(is_whole)).ok_or_else(|| damaged(file, "is changed, or has another key"))
    }
}

/// Reads trees. It fetches whole packs, as most trees are small.
pub(crate) struct TreeReader<'a> {
    repository: &'a Repository,
    index: &'a Index,
    decoder: BlobDecoder<'a>,
    packs: HashMap<Id, Bytes>,
}

impl<'a> TreeReader<'a> {
    pub(crate) fn new(repository: &'a Repository, index: &'a Index) -> TreeReader<'a> {
        TreeReader {
            repository,
            index,
            decoder: BlobDecoder::new(repository),
            packs: HashMap::new(),
        }
    }

    pub(crate) fn read(&mut self, id: Id) -> Result<Vec<u8>> {
        let found = self.index.find((BlobKind::Tree, id));
        let (pack, blob) = found.ok_or_else(|| missing_blob(id))?;
        if !self.packs.contains_key(pack) {
            if self.packs.values().map(Bytes::len).sum::<usize>() > TREE_CACHE_BYTES {
                self.packs.clear();
            }
            let content = self.repository.read(FileKind::Pack.file(*pack), None)?;
            self.packs.insert(*pack, content);
        }
        self.decoder.decode((pack, blob), &self.packs[pack], 0)
    }
}

pub(crate) fn missing_blob(id: Id) -> Error {
    Error::Damaged(format!("the blob {} is missing", id.short()))
}
