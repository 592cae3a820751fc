//! A snapshot file, or the frames of one, to which the target adds lengths and checksums: a fuzzer
//! cannot guess them. A snapshot that is verified can be restored, and is refused once it is
//! damaged.
//!
//! A frame is its kind and its compression in a byte each, for LZ4 the decompressed length in two
//! bytes, and its contents. Frames are separated like the parts of other inputs.

use kontiki_raft::backup::{BackupError, BackupReader, BackupSummary, restore};
use kontiki_raft::{Member, Revision};
use sha2::{Digest, Sha256};

use crate::input::split;

const MAGIC_AND_FORMAT: &[u8] = b"KONTIKIS\x01";
const TRAILER: u8 = 4;
const LZ4: u8 = 1;
/// Restoring creates a database, which is slow, so it is done for one input in so many.
const RESTORE_INTERVAL: usize = 64;

pub(crate) fn run(input: &[u8]) {
    drop(verify(input));
    let mut file = assemble(input);
    let Ok(summary) = verify(&file) else { return };
    assert_eq!(summary.file_bytes, file.len() as u64);
    let hash = crc32fast::hash(input) as usize;
    if hash.is_multiple_of(RESTORE_INTERVAL) {
        let directory = tempfile::tempdir().expect("a directory");
        let reader = BackupReader::open(&file[..]).expect("it was verified");
        let restored = restore(
            reader,
            &directory.path().join("data"),
            Member::default(),
            Revision::ZERO,
        );
        let restored = restored.expect("a verified snapshot is restored");
        assert!(restored.revision > summary.header.revision);
        assert_eq!(restored.summary, summary);
    }
    let at = hash % file.len();
    assert!(verify(&file[..at]).is_err(), "truncated at byte {at}");
    file[at] ^= 1;
    assert!(verify(&file).is_err(), "damaged at byte {at}");
}

fn verify(file: &[u8]) -> Result<BackupSummary, BackupError> {
    BackupReader::open(file)?.verify()
}

fn assemble(mut frames: &[u8]) -> Vec<u8> {
    let mut file = MAGIC_AND_FORMAT.to_vec();
    for number in 0_u32.. {
        let ([kind, compression, contents @ ..], rest) = split(frames) else {
            break;
        };
        frames = rest;
        let (decompressed_bytes, mut stored) = match contents.split_first_chunk() {
            Some((length, block)) if *compression == LZ4 => {
                (Some(u16::from_le_bytes(*length).into()), block.to_vec())
            }
            _ => (None, contents.to_vec()),
        };
        if *kind == TRAILER {
            stored.extend(Sha256::digest(&file));
        }
        let stored_bytes = stored.len() as u32;
        let numbers = [
            number,
            decompressed_bytes.unwrap_or(stored_bytes),
            stored_bytes,
        ];
        let mut head = vec![*kind, *compression];
        head.extend(numbers.into_iter().flat_map(u32::to_le_bytes));
        let crc = crc32fast::hash(&[&head[..], &stored].concat());
        file.extend([&head[..], &crc.to_le_bytes(), &stored].concat());
    }
    file
}
