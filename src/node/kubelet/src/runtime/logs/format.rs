//! Parses the CRI log format, and formats log lines for clients. No I/O.

use std::io::BufRead;

use jiff::Timestamp;

/// Longer lines are passed on in pieces instead of being buffered until their end.
const BUFFERED_BYTES_MAX: usize = 256 << 10;
/// The number of fractional digits in timestamps, fixed so that they line up.
const FRACTION_DIGITS: usize = 9;

/// One of a container's output streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub(super) enum LogStream {
    Stdout,
    Stderr,
}

/// The options of a request for a log, as `core/v1` PodLogOptions has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Streams the log until the container exits.
    pub follow: bool,
    /// Returns only this number of lines from the end.
    pub tail_lines: Option<u64>,
    /// Returns only lines written at or after this time.
    pub since: Option<Timestamp>,
    /// Prefixes each line with its time.
    pub timestamps: bool,
    /// The maximum number of bytes to return.
    pub limit_bytes: Option<u64>,
}

/// A line of a log file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ContainerLogLine<'a> {
    pub(super) time: &'a str,
    pub(super) stream: LogStream,
    /// Whether the container's line ends here.
    pub(crate) ends_line: bool,
    pub(crate) text: &'a [u8],
}

/// Parses a line without its newline; `None` if it is not in the format.
pub(crate) fn parse(line: &[u8]) -> Option<ContainerLogLine<'_>> {
    let mut parts = line.splitn(4, |b| *b == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = match parts.next()? {
        b"stdout" => LogStream::Stdout,
        b"stderr" => LogStream::Stderr,
        _ => return None,
    };
    // More tags can follow after a colon.
    let full = match parts.next()?.split(|b| *b == b':').next()? {
        b"F" => true,
        b"P" => false,
        _ => return None,
    };
    Some(ContainerLogLine {
        time,
        stream,
        ends_line: full,
        text: parts.next()?,
    })
}

/// The position of the first newline. Unlike `position`, `skip_until` compares many bytes at a
/// time.
fn find_newline(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    let last = rest.skip_until(b'\n').ok()?.checked_sub(1)?;
    (bytes[last] == b'\n').then_some(last)
}

/// A timestamp with a fraction of fixed length.
fn fixed_width(time: &str) -> String {
    let zone_at = time
        .find('T')
        .and_then(|t| time[t..].find(['Z', '+', '-']).map(|z| t + z))
        .unwrap_or(time.len());
    let (clock, zone) = time.split_at(zone_at);
    let (seconds, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    format!("{seconds}.{fraction:0<FRACTION_DIGITS$}{zone}")
}

/// The state of a line that was too long to buffer and continues in the next input.
#[derive(Clone, Copy)]
struct OverlongLine {
    is_selected: bool,
    full: bool,
}

/// Turns the bytes of a log file into the response to a client.
pub struct Formatter {
    options: LogOptions,
    buffered: Vec<u8>,
    overlong: Option<OverlongLine>,
    /// Whether the last line of stdout and of stderr was partial.
    is_partial: [bool; 2],
    reached_since: bool,
    /// The bytes that remain of `limit_bytes`.
    remaining_bytes: Option<u64>,
}

impl Formatter {
    /// A formatter at the start of a line.
    pub fn new(options: LogOptions) -> Formatter {
        Formatter {
            buffered: Vec::new(),
            overlong: None,
            is_partial: [false; 2],
            reached_since: options.since.is_none(),
            remaining_bytes: options.limit_bytes,
            options,
        }
    }

    /// Whether `limit_bytes` is reached.
    pub(super) fn has_reached_byte_limit(&self) -> bool {
        self.remaining_bytes == Some(0)
    }

    /// Appends the output for the next bytes of the file.
    pub fn feed(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        out.reserve(bytes.len());
        while !bytes.is_empty() && !self.has_reached_byte_limit() {
            let newline = find_newline(bytes);
            let (piece, rest) = newline.map_or((bytes, &bytes[bytes.len()..]), |at| {
                (&bytes[..at], &bytes[at + 1..])
            });
            bytes = rest;
            if let Some(overlong) = self.overlong {
                self.append_if(overlong.is_selected, piece, out);
                if newline.is_some() {
                    self.append_if(overlong.is_selected && overlong.full, b"\n", out);
                    self.overlong = None;
                }
                continue;
            }
            if newline.is_some() && self.buffered.is_empty() {
                self.format_line(piece, true, out);
                continue;
            }
            self.buffered.extend_from_slice(piece);
            if newline.is_some() {
                let line = std::mem::take(&mut self.buffered);
                self.format_line(&line, true, out);
            } else if self.buffered.len() > BUFFERED_BYTES_MAX {
                let line = std::mem::take(&mut self.buffered);
                self.overlong = Some(self.format_line(&line, false, out));
            }
        }
    }

    /// Appends the remaining buffered bytes when the file ends.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        let line = std::mem::take(&mut self.buffered);
        if !line.is_empty() {
            self.format_line(&line, false, out);
        }
        self.overlong = None;
    }

    /// Appends the output for a line of the file, or for its start. Returns how the rest of an
    /// overlong line is treated.
    fn format_line(&mut self, line: &[u8], has_newline: bool, out: &mut Vec<u8>) -> OverlongLine {
        let skipped = OverlongLine {
            is_selected: false,
            full: false,
        };
        let Some(line) = parse(line) else {
            return skipped;
        };

        if !self.reached_since {
            let Ok(time) = line.time.parse::<Timestamp>() else {
                return skipped;
            };
            if self.options.since.is_some_and(|since| time < since) {
                return skipped;
            }
            self.reached_since = true;
        }
        let is_partial = &mut self.is_partial[usize::from(line.stream == LogStream::Stderr)];
        let continues = std::mem::replace(is_partial, !line.ends_line);
        if self.options.timestamps && !continues {
            self.append_within_limit(format!("{} ", fixed_width(line.time)).as_bytes(), out);
        }
        self.append_within_limit(line.text, out);
        if has_newline && line.ends_line {
            self.append_within_limit(b"\n", out);
        }
        OverlongLine {
            is_selected: true,
            full: line.ends_line,
        }
    }

    fn append_if(&mut self, is_selected: bool, bytes: &[u8], out: &mut Vec<u8>) {
        if is_selected {
            self.append_within_limit(bytes, out);
        }
    }

    fn append_within_limit(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let allowed = self.remaining_bytes.map_or(bytes.len(), |l| {
            usize::try_from(l).unwrap_or(usize::MAX).min(bytes.len())
        });
        out.extend_from_slice(&bytes[..allowed]);
        if let Some(left) = &mut self.remaining_bytes {
            *left -= u64::try_from(allowed).expect("a length fits");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2026-11-20T10:00:00.1Z stdout F one\n\
        2026-11-20T10:00:01.25+02:00 stderr P two \n\
        2026-11-20T10:00:02Z stdout F three\n\
        not in the format\n\
        2026-11-20T10:00:03.000000001Z stderr F and a half\n\
        2026-11-20T10:00:04Z stdout F:tag \n";

    fn format_log(options: &LogOptions, block_bytes: usize) -> String {
        let (mut f, mut out) = (Formatter::new(options.clone()), Vec::new());
        for block in LOG.as_bytes().chunks(block_bytes) {
            f.feed(block, &mut out);
        }
        f.finish(&mut out);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn partial_lines_are_joined_for_any_block_size() {
        for block_bytes in [1, 7, 64, 4096] {
            assert_eq!(
                format_log(&LogOptions::default(), block_bytes),
                "one\ntwo three\nand a half\n\n"
            );
        }
    }

    #[test]
    fn each_line_gets_its_time() {
        let options = LogOptions {
            timestamps: true,
            ..LogOptions::default()
        };
        let log = format_log(&options, 5);
        assert!(
            log.starts_with(
                "2026-11-20T10:00:00.100000000Z one\n2026-11-20T10:00:01.250000000+02:00 two"
            ),
            "{log}"
        );
        assert!(log.ends_with("2026-11-20T10:00:04.000000000Z \n"), "{log}");
    }

    #[test]
    fn older_lines_are_left_out() {
        let since = "2026-11-20T10:00:02Z".parse().expect("a time");
        assert_eq!(
            format_log(
                &LogOptions {
                    since: Some(since),
                    ..LogOptions::default()
                },
                64
            ),
            "three\nand a half\n\n"
        );
        let since = "2026-11-20T11:00:00Z".parse().expect("a time");
        assert_eq!(
            format_log(
                &LogOptions {
                    since: Some(since),
                    ..LogOptions::default()
                },
                64
            ),
            ""
        );
    }

    #[test]
    fn the_byte_limit_can_end_within_a_line() {
        for (limit, want) in [(0, ""), (2, "on"), (4, "one\n"), (6, "one\ntw")] {
            assert_eq!(
                format_log(
                    &LogOptions {
                        limit_bytes: Some(limit),
                        ..LogOptions::default()
                    },
                    64
                ),
                want
            );
        }
    }

    #[test]
    fn a_line_without_newline_is_buffered_until_the_end_of_the_file() {
        let (mut f, mut out) = (Formatter::new(LogOptions::default()), Vec::new());
        f.feed(b"2026-11-20T10:00:00Z stdout F cut", &mut out);
        assert!(out.is_empty());
        f.finish(&mut out);
        assert_eq!(out, b"cut");
    }

    #[test]
    fn a_huge_line_is_passed_on_in_pieces() {
        let (mut f, mut out) = (Formatter::new(LogOptions::default()), Vec::new());
        f.feed(b"2026-11-20T10:00:00Z stdout F ", &mut out);
        for _ in 0..9 {
            f.feed(&[b'x'; 64 << 10], &mut out);
            assert!(f.buffered.len() <= BUFFERED_BYTES_MAX + (64 << 10));
        }
        f.feed(b"end\n2026-11-20T10:00:00Z stdout F next\n", &mut out);
        assert_eq!(out.len(), 9 * (64 << 10) + "end\nnext\n".len());
        assert!(out.ends_with(b"xend\nnext\n"));
    }
}
