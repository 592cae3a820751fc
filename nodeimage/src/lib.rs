//! Builds the node image from Debian packages and the program `kontiki`, and releases with both.
//!
//! Entry points: [`build`] and [`write_release`]. [`recipe`] lists the packages, and the [`lock`]
//! files their versions for each architecture.
//!
//! Invariants: builds are reproducible. Nothing is installed, mounted or run as root; packages are
//! only unpacked. The image contains the files of the recipe and the libraries that they need, and
//! neither a shell nor a package manager.

pub mod boot_disk;
// Runs external programs on the build machine.
pub mod command;
pub mod cpio;
pub mod deb;
pub mod lock;
pub mod oci;
pub mod recipe;
// An in-memory file tree of an image.
pub mod tree;

mod build;
// Assembles the root file system and the initramfs.
mod compose;
mod disk;
mod dist;
mod grub;
mod image_files;
mod iso;
mod libraries;
mod network_tools;
mod packages;
mod runtime;
mod sbom;
mod signing;
mod uki;
mod verity;

pub use build::{BuildInputs, ZSTD_LEVEL_FAST, ZSTD_LEVEL_RELEASE, build, build_boot_files};
pub use compose::strip_debug_info;
pub use disk::nocloud_volume;
pub use dist::{ReleaseInputs, check_release_dir, copy_common_files, write_release};
pub use image_files::NodeImageFiles;
pub use libraries::{architecture_of, check_portable};
pub use packages::{DEBIAN_PACKAGE_FILE, RPM_FILE};
pub use runtime::container_runtime;
pub use signing::{ReleaseKey, read_public_keys};
pub use tree::{FileEntry, FileTree};
pub use uki::SecureBootKey;
