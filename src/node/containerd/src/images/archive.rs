//! Decompresses image archives, which containerd 1.6 does not do itself.

use std::io::{self, BufRead, Read, Write};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::StreamingDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};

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
            while !input.fill_buf()?.is_empty() {
                copy_zstd_frame(&mut input, output)?;
            }
            Ok(())
        }
        [0xfd, b'7', b'z', b'X', b'Z', ..]
        | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]
        | [0x04, 0x22, 0x4d, 0x18, ..] => Err(io::Error::other(
            "xz, bzip2 and lz4 are not supported: decompress the archive, or use gzip or zstd",
        )),
        _ => io::copy(&mut input, output).map(drop),
    }
}

fn copy_zstd_frame(input: &mut impl Read, output: &mut impl Write) -> io::Result<u64> {
    match StreamingDecoder::new(&mut *input) {
        Ok(mut frame) => io::copy(&mut frame, output),
        Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
            length,
            ..
        })) => io::copy(&mut input.take(length.into()), &mut io::sink()),
        Err(error) => Err(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    #[test]
    fn archives_of_several_frames_are_read_and_truncated_ones_fail() -> io::Result<()> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"tar")?;
        let zstd = compress_to_vec(&b"tar"[..], CompressionLevel::Fastest);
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
