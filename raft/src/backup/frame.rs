//! Reads and writes the frames of a backup. Each frame has a kind, a number, compressed contents
//! and a checksum.
//!
//! ```text
//! magic    8 bytes   "KONTIKIS"
//! format   1 byte
//! frames   each: kind 1, compression 1, number 4, length 4, stored length 4, CRC-32 4, contents
//! ```
//!
//! Numbers are little-endian. The CRC covers the preceding fields of the frame's head and the
//! stored contents. Frames are numbered from 0, so that a missing or repeated frame is detected
//! immediately.

use std::io::{self, Read, Write};

use sha2::{Digest, Sha256};

use super::{BackupError, read_error, write_error};
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// The first bytes of every backup.
pub(super) const MAGIC: &[u8; 8] = b"KONTIKIS";
/// The format that is written.
pub(super) const FORMAT_VERSION: u8 = 1;
/// A frame takes no further record once it holds this many bytes.
pub(super) const FRAME_BYTES_TARGET: usize = 256 * 1024;
/// The maximum size of a frame's contents: an almost full frame plus one encoded record. It bounds
/// the allocation when a frame is read.
pub(super) const FRAME_BYTES_MAX: usize =
    2 * FRAME_BYTES_TARGET + KEY_BYTES_MAX + VALUE_BYTES_MAX + 64 * 1024;
/// Shorter contents are not compressed.
const COMPRESSED_BYTES_MIN: usize = 256;
/// The bytes of a frame's head with its CRC.
const HEAD_BYTES: usize = 18;
/// The bytes of the head that the CRC covers.
const CHECKED_HEAD_BYTES: usize = 14;

/// The contents of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameKind {
    /// The [`BackupHeader`](super::BackupHeader): the first frame.
    Header,
    /// A part of the section: opaque bytes of the caller (the cluster's private keys), which come
    /// before the records.
    Section,
    /// Records, in key order.
    Records,
    /// Counts, and the checksum of everything before: the last frame.
    Trailer,
}

impl FrameKind {
    fn byte(self) -> u8 {
        match self {
            FrameKind::Header => 1,
            FrameKind::Section => 2,
            FrameKind::Records => 3,
            FrameKind::Trailer => 4,
        }
    }

    fn from_byte(byte: u8) -> Option<FrameKind> {
        [
            FrameKind::Header,
            FrameKind::Section,
            FrameKind::Records,
            FrameKind::Trailer,
        ]
        .into_iter()
        .find(|kind| kind.byte() == byte)
    }

    /// The name of the kind in error messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            FrameKind::Header => "the header",
            FrameKind::Section => "the section of keys",
            FrameKind::Records => "a frame of records",
            FrameKind::Trailer => "the trailer",
        }
    }
}

/// The values of the compression byte in a frame's head.
const UNCOMPRESSED: u8 = 0;
const LZ4: u8 = 1;

/// A frame that was read and checked.
#[derive(Debug)]
pub(super) struct BackupFrame {
    pub(super) kind: FrameKind,
    /// The byte offset of the frame in the backup.
    pub(super) offset: u64,
    pub(super) contents: Vec<u8>,
    /// The SHA-256 of all bytes before the frame.
    pub(super) sha256_of_preceding_bytes: [u8; 32],
}

/// Writes frames.
pub(super) struct FrameWriter<W> {
    out: W,
    hash: Sha256,
    offset: u64,
    next_frame_number: u32,
    compressed: Vec<u8>,
}

impl<W: Write> FrameWriter<W> {
    pub(super) fn begin(out: W) -> Result<FrameWriter<W>, BackupError> {
        let mut writer = FrameWriter {
            out,
            hash: Sha256::new(),
            offset: 0,
            next_frame_number: 0,
            compressed: Vec::new(),
        };
        writer.write_bytes(MAGIC)?;
        writer.write_bytes(&[FORMAT_VERSION])?;
        Ok(writer)
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.out.write_all(bytes).map_err(write_error)?;
        self.hash.update(bytes);
        self.offset += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn write_frame(
        &mut self,
        kind: FrameKind,
        contents: &[u8],
    ) -> Result<(), BackupError> {
        assert!(
            contents.len() <= FRAME_BYTES_MAX,
            "a frame of {} bytes",
            contents.len()
        );
        let mut compressed = std::mem::take(&mut self.compressed);
        let (compression, stored) = compress(contents, &mut compressed);
        let mut head = [0; HEAD_BYTES];
        head[0] = kind.byte();
        head[1] = compression;
        head[2..6].copy_from_slice(&self.next_frame_number.to_le_bytes());
        head[6..10].copy_from_slice(&length(contents).to_le_bytes());
        head[10..14].copy_from_slice(&length(stored).to_le_bytes());
        let crc = crc(&head, stored);
        head[14..].copy_from_slice(&crc.to_le_bytes());
        self.write_bytes(&head)?;
        self.write_bytes(stored)?;
        self.next_frame_number += 1;
        self.compressed = compressed;
        Ok(())
    }

    /// The SHA-256 of everything that was written.
    pub(super) fn sha256(&self) -> [u8; 32] {
        self.hash.clone().finalize().into()
    }

    /// Flushes, and returns how many bytes were written.
    pub(super) fn finish(mut self) -> Result<u64, BackupError> {
        self.out.flush().map_err(write_error)?;
        Ok(self.offset)
    }
}

/// The stored contents: compressed if that makes them shorter.
fn compress<'a>(contents: &'a [u8], buffer: &'a mut Vec<u8>) -> (u8, &'a [u8]) {
    if contents.len() < COMPRESSED_BYTES_MIN {
        return (UNCOMPRESSED, contents);
    }
    buffer.resize(lz4_flex::block::get_maximum_output_size(contents.len()), 0);
    let written = lz4_flex::block::compress_into(contents, buffer)
        .expect("the buffer has the greatest size that compression can need");
    if written < contents.len() {
        (LZ4, &buffer[..written])
    } else {
        (UNCOMPRESSED, contents)
    }
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a frame is small")
}

fn crc(head: &[u8; HEAD_BYTES], stored: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head[..CHECKED_HEAD_BYTES]);
    crc.update(stored);
    crc.finalize()
}

/// Reads frames, and checks each.
pub(super) struct FrameReader<R> {
    input: R,
    hash: Sha256,
    offset: u64,
    next_frame_number: u32,
    stored: Vec<u8>,
}

impl<R: Read> FrameReader<R> {
    pub(super) fn begin(input: R) -> Result<FrameReader<R>, BackupError> {
        let mut reader = FrameReader {
            input,
            hash: Sha256::new(),
            offset: 0,
            next_frame_number: 0,
            stored: Vec::new(),
        };
        let mut start = [0; MAGIC.len() + 1];
        let filled = reader.fill(&mut start)?;
        if filled < MAGIC.len() || start[..MAGIC.len()] != *MAGIC {
            return Err(BackupError::NotABackup);
        }
        if filled < start.len() {
            return Err(reader.truncated_error("its first bytes"));
        }
        match start[MAGIC.len()] {
            FORMAT_VERSION => Ok(reader),
            found if found > FORMAT_VERSION => Err(BackupError::UnsupportedFormat {
                found,
                supported: FORMAT_VERSION,
            }),
            found => Err(BackupError::Damaged {
                part: "the format".to_owned(),
                offset: MAGIC.len() as u64,
                problem: format!("is {found}, which is not a valid format version"),
            }),
        }
    }

    /// Reads until the buffer is full or the input ends. Returns the number of bytes.
    fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, BackupError> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.input.read(&mut buffer[filled..]) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(read_error(error)),
            }
        }
        self.hash.update(&buffer[..filled]);
        self.offset += filled as u64;
        Ok(filled)
    }

    fn truncated_error(&self, part: &str) -> BackupError {
        BackupError::Truncated {
            offset: self.offset,
            part: part.to_owned(),
        }
    }

    /// The next frame. The end of the input is an error.
    pub(super) fn read_frame(&mut self) -> Result<BackupFrame, BackupError> {
        let (offset, number) = (self.offset, self.next_frame_number);
        let part = format!("frame {number}");
        let damaged = |problem: String| BackupError::Damaged {
            part: part.clone(),
            offset,
            problem,
        };
        let sha256_before = self.hash.clone().finalize().into();
        let mut head = [0; HEAD_BYTES];
        match self.fill(&mut head)? {
            0 => {
                return Err(
                    self.truncated_error(&format!("front of {part}; the trailer is missing"))
                );
            }
            HEAD_BYTES => {}
            _ => return Err(self.truncated_error(&part)),
        }
        let raw_length = u32_at(&head, 6) as usize;
        let stored_length = u32_at(&head, 10) as usize;
        if raw_length > FRAME_BYTES_MAX || stored_length > raw_length {
            return Err(damaged("has an invalid length".to_owned()));
        }
        let mut stored = std::mem::take(&mut self.stored);
        stored.resize(stored_length, 0);
        if self.fill(&mut stored)? < stored_length {
            return Err(self.truncated_error(&part));
        }
        let (expected, found) = (u32_at(&head, 14), crc(&head, &stored));
        if expected != found {
            return Err(damaged(format!(
                "does not match its checksum ({found:08x} instead of {expected:08x})"
            )));
        }
        // The CRC matches, so the remaining checks see the frame as it was written.
        let found = u32_at(&head, 2);
        if found != number {
            return Err(damaged(format!(
                "is frame {found}: frames are missing, repeated or in another order"
            )));
        }
        let kind = FrameKind::from_byte(head[0])
            .ok_or_else(|| damaged(format!("is of kind {}, which is not known", head[0])))?;
        let contents = match head[1] {
            UNCOMPRESSED => stored.clone(),
            LZ4 => lz4_flex::block::decompress(&stored, raw_length)
                .map_err(|error| damaged(format!("cannot be decompressed: {error}")))?,
            other => {
                return Err(damaged(format!(
                    "uses the unknown compression method {other}"
                )));
            }
        };
        if contents.len() != raw_length {
            return Err(damaged(format!(
                "holds {} bytes instead of {raw_length}",
                contents.len()
            )));
        }
        self.stored = stored;
        self.next_frame_number += 1;
        Ok(BackupFrame {
            kind,
            offset,
            contents,
            sha256_of_preceding_bytes: sha256_before,
        })
    }

    /// Checks that nothing follows, and returns how many bytes were read.
    pub(super) fn finish(&mut self) -> Result<u64, BackupError> {
        let offset = self.offset;
        if self.fill(&mut [0])? > 0 {
            return Err(BackupError::Damaged {
                part: "what follows the trailer".to_owned(),
                offset,
                problem: "does not belong to it".to_owned(),
            });
        }
        Ok(offset)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// The error for a SHA-256 that does not match the trailer's.
pub(super) fn checksum_mismatch_error(expected: &[u8; 32], found: &[u8; 32]) -> BackupError {
    BackupError::Inconsistent {
        problem: format!(
            "its SHA-256 is {}, and its trailer says {}",
            hex::encode(found),
            hex::encode(expected)
        ),
    }
}
