//! [`Index`]: in which pack each blob is.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::id::Id;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BlobKind {
    Data,
    Tree,
}

pub(crate) type BlobKey = (BlobKind, Id);

/// What encryption adds to a blob.
const OVERHEAD_BYTES: u32 = 32;

/// A blob in a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PackedBlob {
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobKind,
    /// `None` if it is not compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<NonZeroU32>,
}

impl PackedBlob {
    pub(crate) fn key(&self) -> BlobKey {
        (self.kind, self.id)
    }

    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.length)
    }

    pub(crate) fn content_bytes(&self) -> u64 {
        let plain = self.length.saturating_sub(OVERHEAD_BYTES);
        self.uncompressed_length.map_or(plain, u32::from).into()
    }

    /// Appends its entry in the header of a pack.
    pub(crate) fn encode(&self, header: &mut Vec<u8>) {
        let is_tree = u8::from(self.kind == BlobKind::Tree);
        header.push(is_tree | u8::from(self.uncompressed_length.is_some()) << 1);
        header.extend(self.length.to_le_bytes());
        if let Some(length) = self.uncompressed_length {
            header.extend(length.get().to_le_bytes());
        }
        header.extend(self.id.0);
    }

    /// The entries of the header of a pack.
    pub(crate) fn decode_all(mut header: &[u8]) -> Option<Vec<PackedBlob>> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            bytes.split_off(..N)?.try_into().ok()
        }
        let (mut blobs, mut offset) = (Vec::new(), 0_u32);
        while let Some([flags]) = take(&mut header) {
            let length = u32::from_le_bytes(take(&mut header)?);
            let uncompressed_length = match flags & 2 {
                0 => None,
                _ => NonZeroU32::new(u32::from_le_bytes(take(&mut header)?)),
            };
            blobs.push(PackedBlob {
                offset,
                length,
                id: Id(take(&mut header)?),
                kind: [BlobKind::Data, BlobKind::Tree][usize::from(flags & 1)],
                uncompressed_length,
            });
            offset = offset.checked_add(length)?;
        }
        Some(blobs)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pack {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<PackedBlob>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Vec<Pack>,
}

/// The content of all index files of a repository.
#[derive(Debug, Default)]
pub struct Index {
    /// Sorted by their ids, and their blobs by their offsets.
    pub(crate) packs: Vec<Pack>,
    /// The positions of the pack and of the blob in it.
    blobs: HashMap<BlobKey, (u32, u32)>,
    pub(crate) files: Vec<Id>,
    /// Whether one of the files cannot be read.
    pub(crate) is_damaged: bool,
}

impl Index {
    /// A pack has the blobs of all its entries, so that no entry hides those of another.
    pub(crate) fn new(entries: Vec<Pack>) -> Index {
        let mut merged = BTreeMap::<Id, Vec<PackedBlob>>::new();
        for pack in entries {
            merged.entry(pack.id).or_default().extend(pack.blobs);
        }
        let mut index = Index::default();
        for (pack, (id, mut blobs)) in (0..).zip(merged) {
            blobs.sort_unstable();
            blobs.dedup();
            let positions = blobs.iter().zip(0..);
            (index.blobs).extend(positions.map(|(blob, i)| (blob.key(), (pack, i))));
            index.packs.push(Pack { id, blobs });
        }
        index
    }

    /// The id of the pack, and the blob in it.
    pub(crate) fn find(&self, key: BlobKey) -> Option<(&Id, &PackedBlob)> {
        let (pack, blob) = *self.blobs.get(&key)?;
        let pack = &self.packs[pack as usize];
        Some((&pack.id, &pack.blobs[blob as usize]))
    }

    /// The size of all blobs, before compression.
    pub fn content_bytes(&self) -> u64 {
        let blobs = self.packs.iter().flat_map(|pack| &pack.blobs);
        blobs.map(PackedBlob::content_bytes).sum()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = BlobKey> {
        self.blobs.keys().copied()
    }

    pub(crate) fn has_pack(&self, id: &Id) -> bool {
        self.packs.binary_search_by_key(id, |pack| pack.id).is_ok()
    }
}
