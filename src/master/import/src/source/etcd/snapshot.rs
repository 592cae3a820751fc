//! Reads a snapshot: a database, and its SHA-256. k3s can put it into a zip archive.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rawzip::{CompressionMethod, ZipArchive};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use super::backend;
use crate::contents::Contents;
use crate::error::{ReadError, SourceProblem};
use crate::scratch::{ScratchImage, check_free_space};
use crate::source::bolt::{Database, Image};
use crate::source::{open_file, starts_with};

type Result<T> = std::result::Result<T, ReadError>;

const ZIP_MAGIC: &[u8] = b"PK\x03\x04";
/// The size of a database is a multiple of this, which shows whether a checksum follows.
const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: usize = 256 << 10;

pub(in crate::source) fn read(
    path: &Path,
    scratch_dir: &Path,
    contents: &mut Contents,
) -> Result<()> {
    let file = open_file(path)?;
    let image = match starts_with(&file, ZIP_MAGIC)? {
        true => Image::Scratch(unzip(file, scratch_dir)?.into()),
        false => Image::of_file(file)?,
    };
    read_image(&image, contents)
}

pub(super) fn read_image(image: &Image, contents: &mut Contents) -> Result<()> {
    if let Image::Scratch(copy) = image {
        contents.image_bytes = copy.length();
    }
    let database = Database::open(image)?;
    verify(image)?;
    backend::read(&database, contents).map(drop)
}

fn verify(image: &Image) -> Result<()> {
    if image.length() % SECTOR_BYTES != SHA256_OUTPUT_LEN as u64 {
        return Err(SourceProblem::NoChecksum.into());
    }
    let end = image.length() - SHA256_OUTPUT_LEN as u64;
    let mut hash = Context::new(&SHA256);
    for offset in (0..end).step_by(CHUNK_BYTES) {
        let length = (end - offset).min(CHUNK_BYTES as u64);
        hash.update(&image.read(offset, length as usize)?);
    }
    if image.read(end, SHA256_OUTPUT_LEN)? != hash.finish().as_ref() {
        return Err(ReadError::damaged("its checksum does not match"));
    }
    Ok(())
}

/// Unpacks the only file of an archive. The snapshot's own checksum makes that of zip needless.
fn unzip(file: File, scratch_dir: &Path) -> Result<ScratchImage> {
    let damaged = |_| SourceProblem::Archive;
    let mut buffer = vec![0; CHUNK_BYTES];
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(damaged)?;
    let mut entries = archive.entries(&mut buffer);
    let header = entries.next_entry().map_err(damaged)?;
    let header = header.filter(|_| archive.entries_hint() == 1);
    let header = header.ok_or(SourceProblem::Archive)?;
    let length = header.uncompressed_size_hint();
    let entry = archive.get_entry(header.wayfinder()).map_err(damaged)?;
    let content: Box<dyn Read + '_> = match header.compression_method() {
        CompressionMethod::DEFLATE => Box::new(flate2::read::DeflateDecoder::new(entry.reader())),
        CompressionMethod::STORE => Box::new(entry.reader()),
        _ => return Err(SourceProblem::Archive.into()),
    };
    check_free_space(scratch_dir, length)?;
    let mut content = content.take(length);
    let mut image = ScratchImage::create(scratch_dir)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match content.read(&mut chunk) {
            Ok(0) => return Ok(image),
            Ok(count) => image.append(&chunk[..count])?,
            Err(error) if error.raw_os_error().is_some() => return Err(error.into()),
            Err(_) => return Err(SourceProblem::Archive.into()),
        }
    }
}
