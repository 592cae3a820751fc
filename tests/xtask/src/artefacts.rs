//! Builds what tests and the sample need from Debian's packages, for machines that reach no
//! registry. The packages are unpacked, not installed.
//!
//! Each function returns the path of its result in the cache, and builds only if it is not there.
//! It fails if the packages cannot be downloaded, so call it before entering a network namespace.

mod archive;
mod conda;
mod database_image;
mod debian;
mod debian_disk;
mod debian_tree;
mod kine;
mod previous_release;
mod prometheus;
mod storage_tools;
mod vm_kernel;
mod web_image;

pub use conda::{kubernetes, moto, restic, seaweedfs, terraform};
pub use database_image::{postgresql_image, zookeeper_image};
pub use debian_disk::{SHELL_PORT, debian_disk};
pub use debian_tree::debian_tree;
pub use kine::kine;
pub use previous_release::previous_release;
pub use prometheus::prometheus;
pub use storage_tools::storage_tools;
pub use vm_kernel::vm_kernel;
pub use web_image::{web_image, web_image_for};
