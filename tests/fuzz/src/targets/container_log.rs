//! A log file in the CRI format. The output does not depend on how the file is read, and a limit
//! only cuts it short.

use jiff::Timestamp;
use kontiki_kubelet::runtime::logs::{Formatter, LogOptions};

const LIMIT_BYTES: usize = 50;

pub(crate) fn run(input: &[u8]) {
    let filtered = LogOptions {
        since: Some(Timestamp::UNIX_EPOCH),
        timestamps: true,
        ..LogOptions::default()
    };
    for mut options in [LogOptions::default(), filtered] {
        let whole = output(input, &options, usize::MAX);
        assert_eq!(output(input, &options, 7), whole);
        options.limit_bytes = Some(LIMIT_BYTES as u64);
        let start = &whole[..whole.len().min(LIMIT_BYTES)];
        assert_eq!(output(input, &options, usize::MAX), start);
    }
}

fn output(file: &[u8], options: &LogOptions, read_bytes: usize) -> Vec<u8> {
    let (mut formatter, mut out) = (Formatter::new(options.clone()), Vec::new());
    for read in file.chunks(read_bytes) {
        formatter.feed(read, &mut out);
    }
    formatter.finish(&mut out);
    out
}
