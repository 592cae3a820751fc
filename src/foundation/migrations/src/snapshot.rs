//! The first snapshots were not encrypted as a whole. They are what is now the content of the
//! envelope, so nothing authenticates them. In the very first, the section with the cluster's keys
//! is in clear too.

/// Whether a file that starts with these bytes is a snapshot without an envelope.
pub fn lacks_envelope(magic: &[u8]) -> bool {
    magic == b"KONTIKIS"
}

/// Whether a section of this version is what an encrypted one has as its content.
pub fn is_section_in_clear(version: u32) -> bool {
    version == 1
}
