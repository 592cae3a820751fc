//! Decompresses image archives, which containerd 1.6 does not do itself.

use std::io::{self, BufRead, Write};

use flate2::bufread::MultiGzDecoder;

/// The endings of the names of archives.
pub(super) const SUFFIXES: [&str; 5] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst"];

/// Copies an archive, without its compression by gzip or zstd if it has one.
///
/// # Errors
/// The archive is truncated or has another compression, or the output fails.
pub fn decompress(mut input: impl BufRead, output: &mut impl Write) -> io::Result<()> {
    match input.fill_buf()? {
        [0x1f, 0x8b, ..] => io::copy(&mut MultiGzDecoder::new(input), output).map(drop),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            io::copy(&mut zstd::Decoder::with_buffer(input)?, output).map(drop)
        }
        [0xfd, b'7', b'z', b'X', b'Z', ..]
        | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]
        | [0x04, 0x22, 0x4d, 0x18, ..] => Err(io::Error::other(
            "xz, bzip2 and lz4 are not supported: decompress the archive, or use gzip or zstd",
        )),
        _ => io::copy(&mut input, output).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_of_several_frames_are_read_and_truncated_ones_fail() -> io::Result<()> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"tar")?;
        let zstd = zstd::encode_all(&b"tar"[..], 1)?;
        let with_skippable_frame = [b"\x50\x2a\x4d\x18\x01\0\0\0x", &zstd[..]].concat();
        for frame in [gzip.finish()?, zstd, with_skippable_frame] {
            let mut output = Vec::new();
            decompress(&frame.repeat(2)[..], &mut output)?;
            assert_eq!(output, b"tartar");
            assert!(decompress(&frame[..frame.len() - 1], &mut output).is_err());
        }
        Ok(())
    }
}
