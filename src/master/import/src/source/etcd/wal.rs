//! Reads the entries of etcd's write-ahead log that its database lacks.
//!
//! The commit index in the log is not synced, so writes that clients saw succeed can lie beyond it.
//! All entries count, as they do when an only member starts again.

use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crc::{CRC_32_ISCSI, Crc, Table};
use prost::Message;

use super::messages::{RaftEntry, WalRecord, WalSnapshot};
use crate::error::{ReadError, SourceProblem};
use crate::source::open_file;

type Result<T> = std::result::Result<T, ReadError>;

const ENTRY_RECORD: i64 = 2;
/// The first record of a file, with the checksum that the previous file ends with.
const CRC_RECORD: i64 = 4;
const SNAPSHOT_RECORD: i64 = 5;
const FRAME_HEADER_BYTES: u64 = 8;
/// A disk writes this much at once.
const SECTOR_BYTES: u64 = 512;
/// The limit for the entries, which are kept in memory. etcd writes its database ten times a
/// second.
const ENTRIES_BYTES_MAX: u64 = 256 << 20;

static CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// The entries after an index, without a gap.
struct Tail {
    after: u64,
    entries: Vec<RaftEntry>,
    bytes: u64,
    /// The greatest index that an entry or a snapshot has.
    last_index: u64,
}

pub(super) fn entries_after(dir: &Path, after: u64) -> Result<Vec<RaftEntry>> {
    let files = list_files(dir)?;
    let first = files.iter().rposition(|file| file.first_index <= after);
    let files = &files[first.unwrap_or(0)..];
    let is_consecutive = |pair: &[WalFile]| pair[1].sequence - pair[0].sequence == 1;
    if files.is_empty() || !files.windows(2).all(is_consecutive) {
        return Err(ReadError::damaged("a file of member/wal is missing"));
    }
    let mut tail = Tail {
        after,
        entries: Vec::new(),
        bytes: 0,
        last_index: 0,
    };
    let mut crc = None;
    for (position, file) in (1..).zip(files) {
        read_file(&file.path, position == files.len(), &mut crc, &mut tail)?;
    }
    if tail.last_index < after {
        return Err(ReadError::damaged("its WAL ends before its database"));
    }
    if tail.last_index - after != tail.entries.len() as u64 {
        return Err(gap());
    }
    Ok(tail.entries)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct WalFile {
    sequence: u64,
    first_index: u64,
    path: PathBuf,
}

fn list_files(dir: &Path) -> Result<Vec<WalFile>> {
    let parse = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".wal")?;
        let (sequence, first_index) = name.split_once('-')?;
        Some(WalFile {
            sequence: u64::from_str_radix(sequence, 16).ok()?,
            first_index: u64::from_str_radix(first_index, 16).ok()?,
            path,
        })
    };
    let mut files = Vec::new();
    let listing = kontiki_base::files::if_exists(dir.read_dir())?;
    for entry in listing.into_iter().flatten() {
        files.extend(parse(entry?.path()));
    }
    files.sort();
    Ok(files)
}

/// `crc` is the checksum of the data of all earlier records.
fn read_file(path: &Path, is_last: bool, crc: &mut Option<u32>, tail: &mut Tail) -> Result<()> {
    let file = open_file(path)?;
    let length = file.metadata()?.len();
    let mut reader = BufReader::with_capacity(1 << 20, file);
    let mut offset = 0;
    while offset + FRAME_HEADER_BYTES <= length {
        let mut header = [0; FRAME_HEADER_BYTES as usize];
        reader.read_exact(&mut header)?;
        offset += FRAME_HEADER_BYTES;
        // The highest byte has the length of the padding. Files are allocated with zeros.
        let header = u64::from_le_bytes(header);
        let record_bytes = header & (u64::MAX >> 8);
        let frame_bytes = record_bytes + (header >> 56 & 7);
        if header == 0 {
            break;
        }
        if frame_bytes > (length - offset).min(ENTRIES_BYTES_MAX) {
            return Err(SourceProblem::NotReplayable("ends within a record").into());
        }
        let mut frame = vec![0; frame_bytes as usize];
        reader.read_exact(&mut frame)?;
        let frame = Bytes::from(frame);
        let record = WalRecord::decode(frame.slice(..record_bytes as usize)).ok();
        match record.filter(|record| continues_checksum(*crc, record)) {
            Some(record) => {
                *crc = Some(record.crc);
                tail.add(&record)?;
            }
            None if is_last && is_torn(&frame, offset) => break,
            None => return Err(bad_record()),
        }
        offset += frame_bytes;
    }
    Ok(())
}

fn continues_checksum(previous: Option<u32>, record: &WalRecord) -> bool {
    if record.record_type == CRC_RECORD {
        return previous.is_none_or(|previous| previous == record.crc);
    }
    previous.is_some_and(|previous| {
        let mut digest = CRC32C.digest_with_initial((!previous).reverse_bits());
        digest.update(&record.data);
        digest.finalize() == record.crc
    })
}

/// Whether a sector of a frame was never written. No client got an answer for such a record.
fn is_torn(frame: &[u8], offset: u64) -> bool {
    let first_sector_bytes = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (first, rest) = frame.split_at(first_sector_bytes.min(frame.len()));
    let mut sectors = [first]
        .into_iter()
        .chain(rest.chunks(SECTOR_BYTES as usize));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}

impl Tail {
    fn add(&mut self, record: &WalRecord) -> Result<()> {
        let data = record.data.clone();
        match record.record_type {
            ENTRY_RECORD => self.add_entry(RaftEntry::decode(data).map_err(|_| bad_record())?),
            SNAPSHOT_RECORD => {
                let snapshot = WalSnapshot::decode(data).map_err(|_| bad_record())?;
                self.last_index = self.last_index.max(snapshot.index);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The entry of a later leader replaces those from its index on.
    fn add_entry(&mut self, entry: RaftEntry) -> Result<()> {
        self.last_index = entry.index;
        if entry.index <= self.after {
            self.entries.clear();
            return Ok(());
        }
        let position = entry.index - self.after - 1;
        if position > self.entries.len() as u64 {
            return Err(gap());
        }
        self.bytes += (entry.data.len() + size_of::<RaftEntry>()) as u64;
        if self.bytes > ENTRIES_BYTES_MAX {
            return Err(SourceProblem::NotReplayable("is too far ahead of its database").into());
        }
        self.entries.truncate(position as usize);
        self.entries.push(entry);
        Ok(())
    }
}

fn gap() -> ReadError {
    SourceProblem::NotReplayable("does not continue its database").into()
}

fn bad_record() -> ReadError {
    ReadError::damaged("a record of its WAL is invalid")
}
