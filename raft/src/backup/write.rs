//! Writes a backup to a byte stream: the header, the section (opaque bytes of the caller), the
//! records and the trailer.

use std::io::Write;

use super::frame::{FRAME_BYTES_TARGET, FrameKind, FrameWriter};
use super::{BackupError, BackupHeader, BackupRecord, BackupSummary, Trailer};
use crate::codec;

/// A backup that is being written. It holds one frame in memory.
pub(crate) struct BackupWriter<W> {
    frames: FrameWriter<W>,
    header: BackupHeader,
    has_section: bool,
    rows: Vec<BackupRecord>,
    rows_bytes: usize,
    records: u64,
    data_bytes: u64,
    encoded: Vec<u8>,
}

impl<W: Write> BackupWriter<W> {
    /// Begins a backup. The section is for the caller's own use.
    pub(crate) fn begin(
        out: W,
        header: BackupHeader,
        section: Option<&[u8]>,
    ) -> Result<BackupWriter<W>, BackupError> {
        let mut frames = FrameWriter::begin(out)?;
        frames.write_frame(FrameKind::Header, &codec::encode(&header))?;
        if let Some(section) = section {
            // An empty section is not the same as none.
            let mut pieces = section.chunks(FRAME_BYTES_TARGET);
            frames.write_frame(FrameKind::Section, pieces.next().unwrap_or_default())?;
            for piece in pieces {
                frames.write_frame(FrameKind::Section, piece)?;
            }
        }
        Ok(BackupWriter {
            frames,
            header,
            has_section: section.is_some(),
            rows: Vec::new(),
            rows_bytes: 0,
            records: 0,
            data_bytes: 0,
            encoded: Vec::new(),
        })
    }

    /// Adds a record. Records must be added in key order.
    pub(crate) fn put(&mut self, row: BackupRecord) -> Result<(), BackupError> {
        self.records += 1;
        self.data_bytes += row.key_and_value_bytes() as u64;
        self.rows_bytes += row.key_and_value_bytes();
        self.rows.push(row);
        // The encoding takes space too: many small records also fill a frame.
        if self.rows_bytes + self.rows.len() * RECORD_OVERHEAD_BYTES >= FRAME_BYTES_TARGET {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        self.encoded.clear();
        codec::encode_into(&mut self.encoded, &self.rows);
        self.frames.write_frame(FrameKind::Records, &self.encoded)?;
        self.rows.clear();
        self.rows_bytes = 0;
        Ok(())
    }

    /// Writes the last records and the trailer.
    pub(crate) fn finish(mut self) -> Result<BackupSummary, BackupError> {
        if !self.rows.is_empty() {
            self.flush()?;
        }
        let sha256 = self.frames.sha256();
        let trailer = Trailer {
            records: self.records,
            data_bytes: self.data_bytes,
            sha256,
        };
        self.frames
            .write_frame(FrameKind::Trailer, &codec::encode(&trailer))?;
        Ok(BackupSummary {
            header: self.header,
            records: self.records,
            data_bytes: self.data_bytes,
            file_bytes: self.frames.finish()?,
            has_section: self.has_section,
            sha256: hex::encode(sha256),
        })
    }
}

/// The encoding overhead of a record: revisions, expiry time and lengths.
const RECORD_OVERHEAD_BYTES: usize = 32;
