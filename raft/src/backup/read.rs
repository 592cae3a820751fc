//! Reads a backup from a byte stream and verifies its structure, key order, counts and checksums.
//!
//! A backup is a sequence of frames: a header, an optional *section* (opaque bytes in which Kontiki
//! stores the cluster's private keys), the records, and a trailer.

use std::io::Read;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::frame::{BackupFrame, FrameKind, FrameReader, checksum_mismatch_error};
use super::{BackupError, BackupHeader, BackupRecord, BackupSummary, Trailer};
use crate::Revision;
use crate::codec;

/// The maximum size of the section (the caller's opaque bytes).
const SECTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// No cluster reaches this revision. It leaves room for the revisions of the restored cluster,
/// which clients read as signed numbers.
const REVISION_MAX: Revision = Revision(1 << 62);

/// A backup that is being read. It holds one frame and the caller's section in memory.
///
/// The backup is complete only if [`BackupReader::verify`] or a restore returns without an error.
pub struct BackupReader<R> {
    frames: FrameReader<R>,
    header: BackupHeader,
    section: Option<Vec<u8>>,
    /// The first frame after the section, which `open` has read ahead.
    peeked_frame: Option<BackupFrame>,
    last_key: Option<Bytes>,
    records: u64,
    data_bytes: u64,
}

impl<R> std::fmt::Debug for BackupReader<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupReader")
            .field("header", &self.header)
            .finish_non_exhaustive()
    }
}

/// The next part of a backup.
pub(crate) enum BackupPart {
    /// Some records, in key order and after all earlier ones.
    Records(Vec<BackupRecord>),
    /// The end: the backup is complete.
    End(BackupSummary),
}

impl<R: Read> BackupReader<R> {
    /// Opens a backup, and reads its header and section.
    ///
    /// # Errors
    /// Fails if the input is not a backup or is damaged.
    pub fn open(input: R) -> Result<BackupReader<R>, BackupError> {
        let mut frames = FrameReader::begin(input)?;
        let first = frames.read_frame()?;
        if first.kind != FrameKind::Header {
            return Err(misplaced_frame_error(&first));
        }
        let header: BackupHeader = decode(&first)?;
        if header.revision > REVISION_MAX {
            let problem = format!("has the impossible revision {}", header.revision);
            return Err(damaged_frame_error(&first, problem));
        }
        let mut section: Option<Vec<u8>> = None;
        let ahead = loop {
            let frame = frames.read_frame()?;
            if frame.kind != FrameKind::Section {
                break frame;
            }
            let section = section.get_or_insert_default();
            if section.len() + frame.contents.len() > SECTION_BYTES_MAX {
                return Err(damaged_frame_error(
                    &frame,
                    format!("makes it longer than {SECTION_BYTES_MAX} bytes"),
                ));
            }
            section.extend_from_slice(&frame.contents);
        };
        Ok(BackupReader {
            frames,
            header,
            section,
            peeked_frame: Some(ahead),
            last_key: None,
            records: 0,
            data_bytes: 0,
        })
    }

    /// The backup's header.
    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// The caller's section: the cluster's keys, if the backup has them.
    pub fn section(&self) -> Option<&[u8]> {
        self.section.as_deref()
    }

    /// Reads to the end and verifies the whole backup.
    ///
    /// # Errors
    /// Fails if the backup is damaged; the error names the part and its byte offset.
    pub fn verify(self) -> Result<BackupSummary, BackupError> {
        self.for_each(|_, _| ())
    }

    /// As [`BackupReader::verify`], and passes each key and value to `visit`, in the order of keys.
    ///
    /// # Errors
    /// The backup is damaged; `visit` may have been called before that is known.
    pub fn for_each(
        mut self,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<BackupSummary, BackupError> {
        loop {
            match self.next()? {
                BackupPart::End(summary) => return Ok(summary),
                BackupPart::Records(rows) => {
                    for row in rows {
                        visit(&row.key, &row.record.value);
                    }
                }
            }
        }
    }

    /// Reads the next records, or the end.
    pub(crate) fn next(&mut self) -> Result<BackupPart, BackupError> {
        let frame = match self.peeked_frame.take() {
            Some(frame) => frame,
            None => self.frames.read_frame()?,
        };
        match frame.kind {
            FrameKind::Records => self.records(&frame).map(BackupPart::Records),
            FrameKind::Trailer => self.verify_trailer(&frame).map(BackupPart::End),
            FrameKind::Header | FrameKind::Section => Err(misplaced_frame_error(&frame)),
        }
    }

    fn records(&mut self, frame: &BackupFrame) -> Result<Vec<BackupRecord>, BackupError> {
        let rows: Vec<BackupRecord> = decode(frame)?;
        for row in &rows {
            let record = &row.record;
            if self.last_key.as_ref().is_some_and(|last| *last >= row.key) {
                return Err(damaged_frame_error(
                    frame,
                    format!(
                        "holds the key {:?} out of order",
                        String::from_utf8_lossy(&row.key)
                    ),
                ));
            }
            let revisions = [
                record.create_revision,
                record.mod_revision,
                self.header.revision,
            ];
            if !revisions.is_sorted() || record.create_revision == Revision::ZERO {
                return Err(damaged_frame_error(
                    frame,
                    format!(
                        "holds the key {:?} with inconsistent revisions: created at {}, changed \
                         at {}, in a snapshot of {}",
                        String::from_utf8_lossy(&row.key),
                        record.create_revision,
                        record.mod_revision,
                        self.header.revision
                    ),
                ));
            }
            self.last_key = Some(row.key.clone());
            self.records += 1;
            self.data_bytes += row.key_and_value_bytes() as u64;
        }
        Ok(rows)
    }

    fn verify_trailer(&mut self, frame: &BackupFrame) -> Result<BackupSummary, BackupError> {
        let trailer: Trailer = decode(frame)?;
        if (trailer.records, trailer.data_bytes) != (self.records, self.data_bytes) {
            return Err(BackupError::Inconsistent {
                problem: format!(
                    "it holds {} keys of {} bytes, and its trailer says {} of {}",
                    self.records, self.data_bytes, trailer.records, trailer.data_bytes
                ),
            });
        }
        if trailer.sha256 != frame.sha256_of_preceding_bytes {
            return Err(checksum_mismatch_error(
                &trailer.sha256,
                &frame.sha256_of_preceding_bytes,
            ));
        }
        Ok(BackupSummary {
            header: self.header.clone(),
            records: self.records,
            data_bytes: self.data_bytes,
            file_bytes: self.frames.finish()?,
            has_section: self.section.is_some(),
            sha256: hex::encode(trailer.sha256),
        })
    }
}

fn decode<T: DeserializeOwned>(frame: &BackupFrame) -> Result<T, BackupError> {
    codec::decode(&frame.contents)
        .map_err(|error| damaged_frame_error(frame, format!("cannot be decoded: {error}")))
}

fn misplaced_frame_error(frame: &BackupFrame) -> BackupError {
    damaged_frame_error(frame, "is not at its expected position".to_owned())
}

fn damaged_frame_error(frame: &BackupFrame, problem: String) -> BackupError {
    BackupError::Damaged {
        part: frame.kind.name().to_owned(),
        offset: frame.offset,
        problem,
    }
}
