//! Tests of the backup format, in memory: round trips, golden bytes, and detection of damage.
//!
//! A backup is a sequence of checksummed frames: a header, an optional *section* (opaque bytes of
//! the caller), records and a trailer.

use proptest::prelude::*;

use super::frame::{FORMAT_VERSION, FRAME_BYTES_TARGET, FrameKind, FrameWriter, MAGIC};
use super::read::BackupPart;
use super::*;
use crate::codec;

fn header(revision: u64) -> BackupHeader {
    BackupHeader {
        cluster: "00c0ffee00c0ffee".to_owned(),
        revision: Revision(revision),
        time_ms: 1_700_000_000_000,
        created_ms: 1_700_000_000_500,
        program: "kontiki 1".to_owned(),
    }
}

fn row(key: impl Into<Bytes>, value: impl Into<Bytes>) -> BackupRecord {
    BackupRecord {
        key: key.into(),
        record: Record {
            create_revision: Revision(2),
            mod_revision: Revision(3),
            expires_at_ms: 0,
            value: value.into(),
        },
    }
}

fn write_backup(rows: &[BackupRecord], section: Option<&[u8]>) -> (Vec<u8>, BackupSummary) {
    let mut bytes = Vec::new();
    let mut writer = BackupWriter::begin(&mut bytes, header(9), section).unwrap();
    for row in rows {
        writer.put(row.clone()).unwrap();
    }
    let summary = writer.finish().unwrap();
    (bytes, summary)
}

fn verify(bytes: &[u8]) -> Result<BackupSummary, BackupError> {
    BackupReader::open(bytes)?.verify()
}

fn rows_of(bytes: &[u8]) -> Vec<BackupRecord> {
    let mut reader = BackupReader::open(bytes).unwrap();
    let mut rows = Vec::new();
    while let BackupPart::Records(more) = reader.next().unwrap() {
        rows.extend(more);
    }
    rows
}

/// The format never changes.
#[test]
fn the_encoding_of_a_backup_matches_the_golden_bytes() {
    let (bytes, summary) = write_backup(&[row("a", "1"), row("b", "22")], Some(b"keys"));
    let expected = GOLDEN.replace([' ', '\n'], "");
    assert_eq!(hex::encode(&bytes), expected);
    assert_eq!(summary.file_bytes, bytes.len() as u64);
    assert_eq!(verify(&bytes).unwrap(), summary);
}

/// Magic and format; then for each frame its kind, compression, number, lengths and CRC, and its
/// contents.
const GOLDEN: &str = "
    4b4f4e54494b4953 01
    01 00 00000000 2f000000 2f000000 a15dd1f0
        01 10 30306330666665653030633066666565 09 fd0068e5cf8b010000 fdf469e5cf8b010000 09 6b6f6e74696b692031
    02 00 01000000 04000000 04000000 2a9b21de
        6b657973
    03 00 02000000 11000000 11000000 0cd52100
        01 02 0161 02 03 00 0131 0162 02 03 00 023232
    04 00 03000000 23000000 23000000 939e2c0d
        01 02 05 55c767878c2c0aa3001a1c7f18d33d8ae1f96f2a6426764d416db7b8a18c3967
";

#[test]
fn records_and_sections_are_read_back() {
    let many: Vec<BackupRecord> = (0..20_000)
        .map(|n| row(format!("/registry/{n:06}"), vec![b'x'; n % 97]))
        .collect();
    let mut random = vec![0; 2 * FRAME_BYTES_TARGET];
    rand::fill(&mut random[..]);
    let rows = [many, vec![row("/z", random.clone())]].concat();
    let (bytes, summary) = write_backup(&rows, Some(&random));
    assert_eq!(verify(&bytes).unwrap(), summary);
    assert_eq!(summary.records, 20_001);
    assert_eq!(rows_of(&bytes), rows);
    let reader = BackupReader::open(bytes.as_slice()).unwrap();
    assert_eq!(reader.section(), Some(random.as_slice()));
    assert_eq!(reader.header(), &header(9));
    // Repeated data is compressed.
    assert!(bytes.len() < 1_500_000, "{} bytes", bytes.len());
}

#[test]
fn the_largest_record_fits_into_a_frame() {
    let mut value = vec![0; crate::limits::VALUE_BYTES_MAX];
    rand::fill(&mut value[..]);
    let small = row("a", vec![1; FRAME_BYTES_TARGET - 100]);
    let key = vec![b'k'; crate::limits::KEY_BYTES_MAX];
    let (bytes, summary) = write_backup(&[small, row(key, value)], None);
    assert_eq!(verify(&bytes).unwrap(), summary);
    assert!(!summary.has_section);
}

#[test]
fn an_empty_section_differs_from_none() {
    let (bytes, summary) = write_backup(&[], Some(b""));
    assert_eq!((summary.records, summary.has_section), (0, true));
    assert_eq!(verify(&bytes).unwrap(), summary);
    assert_eq!(
        BackupReader::open(bytes.as_slice()).unwrap().section(),
        Some(&[][..])
    );
}

/// The offset of each frame, and of the end.
fn frame_offsets(bytes: &[u8]) -> Vec<usize> {
    let mut at = MAGIC.len() + 1;
    let mut frames = vec![at];
    while at < bytes.len() {
        let stored = u32::from_le_bytes(bytes[at + 10..at + 14].try_into().unwrap());
        at += 18 + stored as usize;
        frames.push(at);
    }
    frames
}

#[test]
fn a_truncation_at_any_byte_is_detected_with_its_position() {
    let (bytes, _) = write_backup(&[row("a", "1"), row("b", "2")], Some(b"keys"));
    for end in 0..bytes.len() {
        match verify(&bytes[..end]).expect_err("the backup is truncated") {
            BackupError::NotABackup => assert!(end < MAGIC.len()),
            BackupError::Truncated { offset, .. } => assert_eq!(offset, end as u64),
            other => panic!("cut at {end}: {other}"),
        }
    }
}

#[test]
fn a_change_of_any_bit_is_detected() {
    let (bytes, _) = write_backup(&[row("a", "1"), row("b", "2")], Some(b"keys"));
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1 << bit;
            let error = verify(&bytes).expect_err("a bit is wrong");
            if at < MAGIC.len() {
                assert!(matches!(error, BackupError::NotABackup), "{at}: {error}");
            }
        }
    }
}

#[test]
fn frames_that_are_missing_repeated_or_swapped_are_detected() {
    let rows: Vec<BackupRecord> = (0..4)
        .map(|n| row(format!("{n}"), vec![n; FRAME_BYTES_TARGET]))
        .collect();
    let (bytes, _) = write_backup(&rows, None);
    let at = frame_offsets(&bytes);
    assert_eq!(at.len(), 7, "a header, four frames of records, a trailer");
    let part = |n: usize| &bytes[at[n]..at[n + 1]];
    let head = &bytes[..at[1]];
    let missing = [head, part(1), part(3), part(4), part(5)].concat();
    let repeated = [head, part(1), part(1), part(2), part(3), part(4), part(5)].concat();
    let swapped = [head, part(2), part(1), part(3), part(4), part(5)].concat();
    let no_header = [&bytes[..at[0]], part(1), part(2), part(3), part(4), part(5)].concat();
    for (bytes, what) in [
        (missing, "frame 2 at byte"),
        (repeated, "frame 2 at byte"),
        (swapped, "frame 1 at byte"),
        (no_header, "frame 0 at byte"),
    ] {
        let message = verify(&bytes).expect_err("frames are wrong").to_string();
        assert!(message.contains(what), "{message}");
        assert!(
            message.contains("missing, repeated or in another order"),
            "{message}"
        );
    }
    let more = [bytes.as_slice(), b"x"].concat();
    let message = verify(&more).expect_err("too long").to_string();
    assert!(message.contains("what follows the trailer"), "{message}");
}

/// Builds a backup from these frames, each with a valid checksum.
fn backup_of_frames(frames: &[(FrameKind, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = FrameWriter::begin(&mut bytes).unwrap();
    for (kind, contents) in frames {
        writer.write_frame(*kind, contents).unwrap();
    }
    writer.finish().unwrap();
    bytes
}

#[test]
fn frames_that_do_not_belong_together_are_detected() {
    let head = (FrameKind::Header, codec::encode(&header(9)));
    let records = |keys: &[&'static str]| {
        let rows: Vec<BackupRecord> = keys.iter().map(|key| row(*key, "v")).collect();
        (FrameKind::Records, codec::encode(&rows))
    };
    let trailer = |records, data_bytes| {
        let trailer = Trailer {
            records,
            data_bytes,
            sha256: [7; 32],
        };
        (FrameKind::Trailer, codec::encode(&trailer))
    };
    let newer_than_header = BackupRecord {
        record: Record {
            mod_revision: Revision(10),
            ..row("a", "v").record
        },
        ..row("a", "v")
    };
    let newer_than_header = (FrameKind::Records, codec::encode(&vec![newer_than_header]));
    for (frames, what) in [
        (
            vec![head.clone(), records(&["b", "a"]), trailer(2, 4)],
            "\"a\" out of order",
        ),
        (
            vec![head.clone(), records(&["a", "a"]), trailer(2, 4)],
            "\"a\" out of order",
        ),
        (
            vec![
                head.clone(),
                records(&["b"]),
                records(&["a"]),
                trailer(2, 4),
            ],
            "\"a\" out of order",
        ),
        (
            vec![head.clone(), newer_than_header, trailer(1, 2)],
            "inconsistent revisions",
        ),
        (
            vec![head.clone(), records(&["a"]), trailer(2, 4)],
            "trailer says 2 of 4",
        ),
        (
            vec![head.clone(), records(&["a"]), trailer(1, 2)],
            "SHA-256",
        ),
        (
            vec![records(&["a"]), trailer(1, 2)],
            "not at its expected position",
        ),
        (
            vec![head.clone(), head.clone(), trailer(0, 0)],
            "not at its expected position",
        ),
        (
            vec![
                head.clone(),
                records(&["a"]),
                (FrameKind::Section, vec![1]),
                trailer(1, 2),
            ],
            "not at its expected position",
        ),
        (
            vec![head.clone(), (FrameKind::Records, vec![1, 200, 1])],
            "cannot be decoded",
        ),
    ] {
        let message = verify(&backup_of_frames(&frames))
            .expect_err(what)
            .to_string();
        assert!(message.contains(what), "{message}");
    }
}

#[test]
fn foreign_and_newer_files_are_refused() {
    assert!(matches!(verify(b""), Err(BackupError::NotABackup)));
    assert!(matches!(verify(&[0; 100]), Err(BackupError::NotABackup)));
    let (mut bytes, _) = write_backup(&[], None);
    bytes[MAGIC.len()] = FORMAT_VERSION + 1;
    assert!(matches!(
        verify(&bytes),
        Err(BackupError::UnsupportedFormat {
            found: 2,
            supported: 1
        })
    ));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_records_are_read_back(
        rows in proptest::collection::btree_map(
            proptest::collection::vec(any::<u8>(), 1..20),
            (1..5u64, 5..9u64, any::<u64>(), proptest::collection::vec(any::<u8>(), 0..3000)),
            0..300,
        ),
        section in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..100)),
        damage in any::<proptest::sample::Index>(),
    ) {
        let rows: Vec<BackupRecord> = rows
            .into_iter()
            .map(|(key, (created, changed, expires_at_ms, value))| BackupRecord {
                key: key.into(),
                record: Record {
                    create_revision: Revision(created),
                    mod_revision: Revision(changed),
                    expires_at_ms,
                    value: value.into(),
                },
            })
            .collect();
        let (mut bytes, summary) = write_backup(&rows, section.as_deref());
        prop_assert_eq!(verify(&bytes).unwrap(), summary);
        prop_assert_eq!(rows_of(&bytes), rows);
        let at = damage.index(bytes.len());
        bytes[at] = bytes[at].wrapping_add(1);
        prop_assert!(verify(&bytes).is_err(), "byte {} was changed", at);
    }
}
