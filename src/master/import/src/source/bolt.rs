//! Reads the buckets of a bbolt database, in version 2 of its format, from a little-endian machine.
//!
//! The Rust ports of bbolt map the file and trust its offsets. This reader checks each of them, and
//! visits no more pages than the file has.

use std::fs::File;
use std::os::unix::fs::FileExt;

use crate::error::{ReadError, SourceProblem};
use crate::scratch::ScratchImage;

type Result<T> = std::result::Result<T, ReadError>;

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT_VERSION: u32 = 2;
/// The id (8 bytes), the type (2), the number of elements (2) and that of overflow pages (4).
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// The root page and a sequence number. Without a root page, a leaf follows.
const BUCKET_HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
const PAGE_SIZES: [usize; 5] = [4096, 8192, 16384, 32768, 65536];
/// A tree of this depth would have more pages than any disk.
const DEPTH_MAX: usize = 32;
/// A page with its overflow has a few values, which etcd limits to some megabytes.
const PAGE_BYTES_MAX: u64 = 128 << 20;

/// The bytes of a database.
pub(super) enum Image {
    File { file: File, length: u64 },
    Scratch(Box<ScratchImage>),
}

impl Image {
    pub(super) fn of_file(file: File) -> Result<Image> {
        let length = file.metadata()?.len();
        Ok(Image::File { file, length })
    }

    pub(super) fn length(&self) -> u64 {
        match self {
            Image::File { length, .. } => *length,
            Image::Scratch(image) => image.length(),
        }
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        if offset.saturating_add(length as u64) > self.length() {
            return Err(ReadError::damaged("its database is truncated"));
        }
        match self {
            Image::File { file, .. } => {
                let mut bytes = vec![0; length];
                file.read_exact_at(&mut bytes, offset)?;
                Ok(bytes)
            }
            Image::Scratch(image) => Ok(image.read(offset, length)?),
        }
    }
}

/// The state of a database at its last transaction.
pub(super) struct Database<'a> {
    image: &'a Image,
    meta: Meta,
}

#[derive(Clone, Copy)]
struct Meta {
    page_bytes: u64,
    root: u64,
    page_count: u64,
    transaction: u64,
}

impl Meta {
    fn read(image: &Image, offset: usize) -> Result<Option<Meta>> {
        let offset = (offset + PAGE_HEADER_BYTES) as u64;
        if image.length() < offset + META_BYTES as u64 {
            return Ok(None);
        }
        let bytes = image.read(offset, META_BYTES)?;
        let page_bytes = u32_at(&bytes, 8)?;
        let is_valid = u32_at(&bytes, 0)? == MAGIC
            && u32_at(&bytes, 4)? == FORMAT_VERSION
            && PAGE_SIZES.contains(&(page_bytes as usize))
            && u64_at(&bytes, 56)? == fnv1a(&bytes[..56]);
        let meta = Meta {
            page_bytes: page_bytes.into(),
            root: u64_at(&bytes, 16)?,
            page_count: u64_at(&bytes, 40)?,
            transaction: u64_at(&bytes, 48)?,
        };
        Ok(is_valid.then_some(meta))
    }
}

/// One traversal of a bucket.
struct Walk<'a, F> {
    database: &'a Database<'a>,
    pages_left: u64,
    previous_key: Option<Vec<u8>>,
    visit: F,
}

impl<'a> Database<'a> {
    /// Takes the later of the two meta pages. A crash can leave one of them torn.
    pub(super) fn open(image: &'a Image) -> Result<Database<'a>> {
        let first = Meta::read(image, 0)?;
        let mut metas = Vec::from_iter(first);
        for size in PAGE_SIZES {
            if first.is_none_or(|first| first.page_bytes == size as u64) {
                metas.extend(Meta::read(image, size)?.filter(|m| m.page_bytes == size as u64));
            }
        }
        let meta = metas.into_iter().max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or(SourceProblem::Foreign)?;
        Ok(Database { image, meta })
    }

    /// Visits the keys and values of a bucket, the greatest key first. Returns whether it exists.
    pub(super) fn for_each_backwards(
        &self,
        bucket: &str,
        visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<bool> {
        if self.meta.page_count > self.image.length() / self.meta.page_bytes {
            return Err(ReadError::damaged("its database is truncated"));
        }
        let mut header = None;
        let find = |key: &[u8], value: &[u8]| {
            if key == bucket.as_bytes() {
                header = Some(value.to_vec());
            }
            Ok(())
        };
        self.walk(find).page(self.meta.root, 0)?;
        let Some(header) = header else {
            return Ok(false);
        };
        match u64_at(&header, 0)? {
            0 => {
                let inline = header.get(BUCKET_HEADER_BYTES..).ok_or_else(bad_page)?;
                self.walk(visit).elements(inline, 0)?;
            }
            root => self.walk(visit).page(root, 0)?,
        }
        Ok(true)
    }

    pub(super) fn get(&self, bucket: &str, key: &str) -> Result<Option<Vec<u8>>> {
        let mut found = None;
        self.for_each_backwards(bucket, |candidate, value| {
            if candidate == key.as_bytes() {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn walk<F>(&'a self, visit: F) -> Walk<'a, F> {
        Walk {
            database: self,
            pages_left: self.meta.page_count,
            previous_key: None,
            visit,
        }
    }
}

impl<F: FnMut(&[u8], &[u8]) -> Result<()>> Walk<'_, F> {
    fn page(&mut self, id: u64, depth: usize) -> Result<()> {
        let Database { image, meta } = self.database;
        if id >= meta.page_count || depth > DEPTH_MAX {
            return Err(bad_page());
        }
        let offset = id * meta.page_bytes;
        let mut page = image.read(offset, meta.page_bytes as usize)?;
        let pages = 1 + u64::from(u32_at(&page, 12)?);
        self.pages_left = self.pages_left.checked_sub(pages).ok_or_else(bad_page)?;
        if u64_at(&page, 0)? != id || pages * meta.page_bytes > PAGE_BYTES_MAX {
            return Err(bad_page());
        }
        if pages > 1 {
            page = image.read(offset, (pages * meta.page_bytes) as usize)?;
        }
        self.elements(&page, depth)
    }

    fn elements(&mut self, page: &[u8], depth: usize) -> Result<()> {
        let page_type = u16::from_le_bytes(array_at(page, 8)?);
        let count = usize::from(u16::from_le_bytes(array_at(page, 10)?));
        if page_type != LEAF_PAGE && (page_type != BRANCH_PAGE || count == 0) {
            return Err(bad_page());
        }
        for index in (0..count).rev() {
            let element = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
            if page_type == BRANCH_PAGE {
                self.page(u64_at(page, element + 8)?, depth + 1)?;
                continue;
            }
            let field = |at| u32_at(page, element + at).map(|number| number as usize);
            let key_start = element + field(4)?;
            let value_start = key_start + field(8)?;
            let key = page.get(key_start..value_start).ok_or_else(bad_page)?;
            let value = page.get(value_start..value_start + field(12)?);
            let previous = self.previous_key.replace(key.to_vec());
            if previous.is_some_and(|previous| previous.as_slice() <= key) {
                return Err(ReadError::damaged(
                    "the keys of its database are out of order",
                ));
            }
            (self.visit)(key, value.ok_or_else(bad_page)?)?;
        }
        Ok(())
    }
}

fn bad_page() -> ReadError {
    ReadError::damaged("a page of its database is invalid")
}

fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N]> {
    let array = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    array.copied().ok_or_else(bad_page)
}

fn u32_at(bytes: &[u8], offset: usize) -> Result<u32> {
    array_at(bytes, offset).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Result<u64> {
    array_at(bytes, offset).map(u64::from_le_bytes)
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
