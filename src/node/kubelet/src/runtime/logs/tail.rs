//! Finds the offset of the last lines of a log, reading from its end.

use std::io::{self, Read, Seek, SeekFrom};

use super::format::parse;

const BLOCK_BYTES: u64 = 64 << 10;
/// The number of bytes at the start of a line that contain its stream and its CRI tag: `F` ends a
/// line of output, `P` is partial.
const HEAD_BYTES: usize = 128;

/// Whether this line of the file completes a line of the container's output. An unfinished newest
/// line counts too.
fn ends_line(head: &[u8], newest: bool) -> bool {
    parse(head).is_some_and(|l| l.ends_line || newest)
}

/// Prepends a piece to the start of a line.
fn prepend(head: &mut Vec<u8>, piece: &[u8]) {
    let mut joined = piece[..piece.len().min(HEAD_BYTES)].to_vec();
    joined.extend_from_slice(&head[..head.len().min(HEAD_BYTES - joined.len())]);
    *head = joined;
}

/// The offset of the last `lines` lines before the offset `end`. Only the blocks after it are read.
pub(super) fn start_offset<F: Read + Seek>(file: &mut F, end: u64, lines: u64) -> io::Result<u64> {
    start_offset_with_block_size(file, end, lines, BLOCK_BYTES)
}

fn start_offset_with_block_size<F: Read + Seek>(
    file: &mut F,
    end: u64,
    lines: u64,
    block_bytes: u64,
) -> io::Result<u64> {
    let mut block_end = end;
    if lines == 0 {
        return Ok(block_end);
    }
    // The end of the current line, and its start as far as it has been read.
    let (mut line_end, mut head) = (block_end, Vec::new());
    let mut counted = 0;
    let mut block = Vec::new();
    while block_end > 0 {
        let block_start = block_end.saturating_sub(block_bytes);
        file.seek(SeekFrom::Start(block_start))?;
        block.clear();
        file.by_ref()
            .take(block_end - block_start)
            .read_to_end(&mut block)?;
        let mut piece = &block[..];
        while let Some(at) = piece.iter().rposition(|b| *b == b'\n') {
            prepend(&mut head, &piece[at + 1..]);
            if ends_line(&head, counted == 0) {
                if counted == lines {
                    return Ok(line_end);
                }
                counted += 1;
            }
            head.clear();
            line_end = block_start + u64::try_from(at + 1).expect("a length fits");
            piece = &piece[..at];
        }
        prepend(&mut head, piece);
        block_end = block_start;
    }
    let skips_first_line = ends_line(&head, counted == 0) && counted == lines;
    Ok(if skips_first_line { line_end } else { 0 })
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    const LOG: &str = "t stdout F one\nt stderr P tw\nt stdout F three\nt stderr F o\nt stdout F four\nt stdout P fi\nt stdout P ve\n";

    fn tail(lines: u64) -> &'static str {
        let starts: Vec<u64> = [1, 3, 16, 1000]
            .map(|b| {
                start_offset_with_block_size(&mut Cursor::new(LOG), LOG.len() as u64, lines, b)
                    .expect("read")
            })
            .into();
        assert!(starts.iter().all(|s| *s == starts[0]), "{starts:?}");
        &LOG[usize::try_from(starts[0]).expect("fits")..]
    }

    #[test]
    fn an_unfinished_line_counts_as_one() {
        assert_eq!(tail(0), "");
        assert_eq!(tail(1), "t stdout P fi\nt stdout P ve\n");
        assert!(tail(2).starts_with("t stdout F four\n"));
        assert!(tail(3).starts_with("t stderr F o\n"));
        assert_eq!((tail(5), tail(99)), (LOG, LOG));
    }

    #[test]
    fn a_file_without_lines_is_read_from_its_start() {
        for text in ["", "\n", "garbage"] {
            assert_eq!(
                start_offset(&mut Cursor::new(&text), text.len() as u64, 1).expect("read"),
                0,
                "{text:?}"
            );
        }
    }
}
