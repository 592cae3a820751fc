//! The layout of the ISO that installs the node image. No I/O.
//!
//! It has the parts of the disk image that are not empty. The system that boots from it uses the
//! root file system among them.

/// The volume label.
pub const LABEL: &str = "KONTIKI_INSTALL";
/// The name of the ISO in a release, and in the initramfs after a network boot.
pub const ISO_FILE: &str = "kontiki.iso";
/// The directory of the parts. The name of each is its offset on the disk, in bytes.
pub const PARTS_DIR: &str = "disk";
/// The offset of the first root file system.
pub const ROOT_OFFSET: u64 = 129 << 20;
/// The start of a state partition that has never been formatted. Zeros would not tell: on
/// encrypted volumes, blocks that were never written are random.
pub const UNFORMATTED_MARK: &[u8] = b"Kontiki formats this partition at its first boot.\n";
/// The UUID of the image's partition table; a partition adds its number. Fixed IDs keep builds
/// reproducible.
pub const DISK_UUID: u128 = 0x6b6f_6e74_696b_4900_8000_0000_0000_0000;
/// The UUID of the image's ESP. A machine replaces it, so that it tells its disk from those of
/// others.
pub const SHARED_ESP_UUID: u128 = DISK_UUID + 1;
/// Where ISO 9660 has the label.
const LABEL_OFFSET: u64 = 32_768 + 40;

/// Whether a device has the ISO. `read_at` fills a buffer from an offset of the device.
pub fn is_medium(read_at: impl FnOnce(&mut [u8], u64) -> std::io::Result<()>) -> bool {
    let mut label = [0; LABEL.len()];
    read_at(&mut label, LABEL_OFFSET).is_ok() && label == LABEL.as_bytes()
}
