//! Encrypts and authenticates a snapshot as a whole.
//!
//! ```text
//! magic     8 bytes   "KONTIKIE"
//! format    1 byte
//! preamble  length 4, JSON: the id of the key, and the snapshot's header
//! chunks    each: length 4, is last 1, AES-256-GCM of up to 256 KiB
//! checksum  SHA-256 of everything before
//! ```
//!
//! Lengths are little-endian. Each chunk is bound to the preamble, to its number, and to whether it
//! is the last, so nothing can be changed, moved or cut off without the key. The checksum only lets
//! a client without the key check a download.

use std::io::{self, Cursor, Read, Write};

use kontiki_pki::EncryptionKey;
use kontiki_pki::encryption::{KeyId, NONCE_AND_TAG_BYTES};
use kontiki_raft::backup::{BackupError, BackupHeader};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::{Result, SnapshotError};

const MAGIC: &[u8; 8] = b"KONTIKIE";
const FORMAT_VERSION: u8 = 1;
const CHUNK_BYTES: usize = 256 * 1024;
const PREAMBLE_BYTES_MAX: usize = 4096;

#[derive(Serialize, Deserialize)]
struct Preamble {
    key: String,
    header: BackupHeader,
}

/// What a chunk is bound to.
fn purpose(preamble: &[u8], number: u64, is_last: bool) -> Vec<u8> {
    [MAGIC, preamble, &number.to_le_bytes(), &[u8::from(is_last)]].concat()
}

fn length_field(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len())
        .expect("parts are small")
        .to_le_bytes()
}

/// Encrypts what is written to it.
pub struct EnvelopeWriter<W> {
    out: W,
    key: EncryptionKey,
    preamble: Vec<u8>,
    hash: Sha256,
    chunk: Vec<u8>,
    chunks_written: u64,
}

impl<W: Write> EnvelopeWriter<W> {
    pub(crate) fn new(out: W, key: EncryptionKey) -> Self {
        EnvelopeWriter {
            out,
            key,
            preamble: Vec::new(),
            hash: Sha256::new(),
            chunk: Vec::new(),
            chunks_written: 0,
        }
    }

    /// Sets the header, before the first write.
    pub(crate) fn set_header(&mut self, header: BackupHeader) {
        let key = self.key.id().to_string();
        self.preamble = serde_json::to_vec(&Preamble { key, header }).expect("plain data");
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let purpose = purpose(&self.preamble, self.chunks_written, is_last);
        let sealed = self
            .key
            .encrypt(&purpose, &self.chunk)
            .map_err(io::Error::other)?;
        let mut head = Vec::new();
        if self.chunks_written == 0 {
            head = [
                &MAGIC[..],
                &[FORMAT_VERSION],
                &length_field(&self.preamble),
                &self.preamble,
            ]
            .concat();
        }
        head.extend(length_field(&sealed));
        head.push(u8::from(is_last));
        for part in [head, sealed] {
            self.hash.update(&part);
            self.out.write_all(&part)?;
        }
        self.chunk.clear();
        self.chunks_written += 1;
        Ok(())
    }

    /// Writes the end, and returns the output.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_chunk(true)?;
        self.out.write_all(&self.hash.finalize())?;
        Ok(self.out)
    }
}

impl<W: Write> Write for EnvelopeWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk(false)?;
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Reads the chunks of an envelope.
pub(crate) struct EnvelopeReader<R> {
    input: R,
    hash: Sha256,
    offset: usize,
    preamble: Vec<u8>,
    chunks_read: u64,
    is_at_end: bool,
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The bytes by which a file is recognised.
pub(crate) fn read_magic(input: &mut impl Read) -> Result<Vec<u8>> {
    let mut magic = Vec::new();
    let read = input.take(MAGIC.len() as u64).read_to_end(&mut magic);
    read.map_err(SnapshotError::Interrupted)?;
    Ok(magic)
}

/// Reads the first bytes of a snapshot.
pub(crate) fn open<R: Read>(mut input: R) -> Result<EnvelopeReader<R>> {
    let magic = read_magic(&mut input)?;
    if kontiki_migrations::snapshot::lacks_envelope(&magic) {
        return Err(SnapshotError::NotEncrypted);
    }
    if magic != MAGIC {
        return Err(BackupError::NotABackup.into());
    }
    let mut reader = EnvelopeReader {
        input,
        hash: Sha256::new_with_prefix(MAGIC),
        offset: MAGIC.len(),
        preamble: Vec::new(),
        chunks_read: 0,
        is_at_end: false,
    };
    reader.read_preamble().map_err(SnapshotError::Envelope)?;
    Ok(reader)
}

/// The header in the first bytes of a snapshot. It is not authenticated.
///
/// # Errors
/// The bytes are not the beginning of a snapshot.
pub fn read_header(first_bytes: &[u8]) -> Result<BackupHeader> {
    Ok(open(first_bytes)?.key_and_header()?.1)
}

impl<R: Read> EnvelopeReader<R> {
    fn read_bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(count);
        self.offset += self
            .input
            .by_ref()
            .take(count as u64)
            .read_to_end(&mut bytes)?;
        if bytes.len() < count {
            return Err(invalid(format!(
                "it is truncated: it ends at byte {}",
                self.offset
            )));
        }
        self.hash.update(&bytes);
        Ok(bytes)
    }

    fn read_length(&mut self, max: usize) -> io::Result<usize> {
        let offset = self.offset;
        let length = self
            .read_bytes(4)?
            .iter()
            .rfold(0, |n, byte| n << 8 | usize::from(*byte));
        if length > max {
            return Err(invalid(format!(
                "it is damaged: the length at byte {offset} is invalid"
            )));
        }
        Ok(length)
    }

    fn read_preamble(&mut self) -> io::Result<()> {
        let found = self.read_bytes(1)?[0];
        if found != FORMAT_VERSION {
            return Err(invalid(format!(
                "it is encrypted in format {found}, and this binary reads format {FORMAT_VERSION}: use the binary that wrote it"
            )));
        }
        let length = self.read_length(PREAMBLE_BYTES_MAX)?;
        self.preamble = self.read_bytes(length)?;
        Ok(())
    }

    /// The id of the key, and the header.
    pub(crate) fn key_and_header(&self) -> Result<(KeyId, BackupHeader)> {
        let preamble = serde_json::from_slice::<Preamble>(&self.preamble).ok();
        let parsed = preamble.and_then(|p| Some((p.key.parse().ok()?, p.header)));
        parsed.ok_or_else(|| {
            SnapshotError::Envelope(invalid(
                "it is damaged: its first bytes are not valid".into(),
            ))
        })
    }

    /// Reads the next chunk, and returns its content if there is a key.
    fn read_chunk(&mut self, key: Option<&EncryptionKey>) -> io::Result<Vec<u8>> {
        let offset = self.offset;
        let length = self.read_length(CHUNK_BYTES + NONCE_AND_TAG_BYTES)?;
        let is_last = self.read_bytes(1)? == [1];
        let sealed = self.read_bytes(length)?;
        let purpose = purpose(&self.preamble, self.chunks_read, is_last);
        let content = key.map(|key| key.decrypt(&purpose, &sealed)).transpose();
        let content = content.map_err(|_| invalid(format!("it is damaged, or was changed without its key: the part at byte {offset} is not authentic")))?;
        self.chunks_read += 1;
        if is_last {
            let expected = self.hash.clone().finalize();
            if self.read_bytes(expected.len())? != expected[..] || self.input.read(&mut [0])? > 0 {
                return Err(invalid(
                    "it is damaged: it does not match the checksum at its end".into(),
                ));
            }
        }
        self.is_at_end = is_last;
        Ok(content.unwrap_or_default())
    }

    /// Reads to the end without the key, and returns the size. This finds damage, but no forgery.
    pub(crate) fn verify_checksum(mut self) -> io::Result<u64> {
        while !self.is_at_end {
            self.read_chunk(None)?;
        }
        Ok(self.offset as u64)
    }

    /// The content. Reads return only bytes that have been authenticated.
    pub(crate) fn decrypt(self, key: EncryptionKey) -> impl Read {
        DecryptingReader {
            envelope: self,
            key,
            chunk: Cursor::default(),
        }
    }
}

struct DecryptingReader<R> {
    envelope: EnvelopeReader<R>,
    key: EncryptionKey,
    chunk: Cursor<Vec<u8>>,
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.chunk.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.envelope.is_at_end {
                return Ok(count);
            }
            self.chunk = Cursor::new(self.envelope.read_chunk(Some(&self.key))?);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_raft::Revision;

    use super::*;

    fn seal(content: &[u8], key: &EncryptionKey) -> Vec<u8> {
        let mut writer = EnvelopeWriter::new(Vec::new(), key.clone());
        writer.set_header(BackupHeader {
            cluster: "c".into(),
            revision: Revision(7),
            time_ms: 1,
            created_ms: 2,
            program: "p".into(),
        });
        writer.write_all(content).expect("written");
        writer.finish().expect("finished")
    }

    /// The content, after an attacker has made the checksum match.
    fn unseal(without_checksum: &[u8], key: &EncryptionKey) -> Option<Vec<u8>> {
        let file = [without_checksum, &Sha256::digest(without_checksum)].concat();
        let reader = open(&file[..]).ok()?;
        let mut content = Vec::new();
        reader.decrypt(key.clone()).read_to_end(&mut content).ok()?;
        Some(content)
    }

    #[test]
    fn no_byte_is_readable_or_can_be_changed_without_the_key() {
        let key = EncryptionKey::generate().expect("a key");
        let mut file = seal(b"cluster-admin", &key);
        assert_eq!(read_header(&file).expect("a header").revision, Revision(7));
        assert!(!String::from_utf8_lossy(&file).contains("admin"));
        file.truncate(file.len() - 32);
        assert_eq!(unseal(&file, &key).as_deref(), Some(&b"cluster-admin"[..]));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(unseal(&changed, &key), None, "byte {at}");
            assert_eq!(unseal(&file[..at], &key), None, "{at} bytes");
        }
    }

    #[test]
    fn a_file_without_an_envelope_is_refused() {
        let refusal = |file: &[u8]| read_header(file).expect_err("refused").to_string();
        assert!(refusal(b"KONTIKIS\x01").contains("not encrypted"));
        assert!(refusal(b"").contains("not a Kontiki snapshot"));
    }

    #[test]
    fn chunks_cannot_be_moved_or_left_out() {
        let key = EncryptionKey::generate().expect("a key");
        let content = vec![7; 3 * CHUNK_BYTES];
        let file = seal(&content, &key);
        let chunk_bytes = 5 + CHUNK_BYTES + NONCE_AND_TAG_BYTES;
        let (start, chunks) = file[..file.len() - 32].split_at(file.len() - 32 - 3 * chunk_bytes);
        let chunks: Vec<&[u8]> = chunks.chunks(chunk_bytes).collect();
        let in_order = |order: &[usize]| {
            let parts: Vec<&[u8]> = order.iter().map(|i| chunks[*i]).collect();
            unseal(&[start, &parts.concat()].concat(), &key)
        };
        assert!(in_order(&[0, 1, 2]) == Some(content));
        for order in [&[1, 0, 2][..], &[0, 2], &[0, 1], &[0, 1, 2, 2]] {
            assert!(in_order(order).is_none(), "{order:?}");
        }
    }
}
