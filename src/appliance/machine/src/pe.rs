//! Reads the headers of a program for UEFI, such as the unified kernel image, in the [PE format].
//!
//! [PE format]: https://learn.microsoft.com/windows/win32/debug/pe-format

/// The headers lie within so many bytes at the start of the file.
pub const HEADER_BYTES_MAX: u64 = 4096;
const SECTION_HEADER_BYTES: usize = 40;

/// The headers of a 64-bit program.
#[derive(Clone, Debug)]
pub struct PeHeaders {
    /// The offset of the signature `PE` in the file.
    pub offset: usize,
    /// The first address after the program in memory.
    pub end_address: u64,
    /// Whether the file has a signature for Secure Boot, by any key.
    pub is_signed: bool,
    /// The sections.
    pub sections: Vec<PeSection>,
}

/// A section in the file.
#[derive(Clone, Debug)]
pub struct PeSection {
    /// The name, as in `.linux`.
    pub name: String,
    /// Where it begins.
    pub offset: u64,
    /// Its size, with the padding.
    pub bytes: u64,
}

impl PeHeaders {
    /// Parses the start of a file; `None` if it is not such a program.
    pub fn parse(file: &[u8]) -> Option<PeHeaders> {
        let number = |at: usize, bytes: usize| {
            let digits = file.get(at..at + bytes)?.iter().rev();
            Some(digits.fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
        };
        let size = |at, bytes| usize::try_from(number(at, bytes)?).ok();
        let offset = size(0x3c, 4)?;
        if !file.starts_with(b"MZ") || file.get(offset..offset + 4)? != b"PE\0\0" {
            return None;
        }
        let optional_header = offset + 24;
        let table = optional_header + size(offset + 20, 2)?;
        let sections = (0..size(offset + 6, 2)?).map(|index| {
            let at = table + index * SECTION_HEADER_BYTES;
            let name = String::from_utf8_lossy(file.get(at..at + 8)?);
            Some(PeSection {
                name: name.trim_end_matches('\0').to_owned(),
                bytes: number(at + 16, 4)?,
                offset: number(at + 20, 4)?,
            })
        });
        let image_base = number(optional_header + 24, 8)?;
        Some(PeHeaders {
            offset,
            end_address: image_base.checked_add(number(optional_header + 56, 4)?)?,
            // The size of the certificate table, the fifth data directory.
            is_signed: number(optional_header + 148, 4)? > 0,
            sections: sections.collect::<Option<_>>()?,
        })
    }
}
