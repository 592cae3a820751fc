//! What a machine is installed and started with: the sources of its machine config, the launch of
//! its `kontiki` process, and the files of a release.
//!
//! Entry points: [`sources::resolve`] (the config of a booting machine), [`check::parse`] (a config
//! that a machine could start with), [`LaunchSpec::of`] (the command line, environment and files of
//! the process), [`release`].
//!
//! Invariants: apart from [`metadata::MetadataClient`] this crate does not access the machine;
//! files are read through [`sources::VolumeFiles`]. Messages and logs never contain secrets.

// The boot loader's entries on a machine's disk.
pub mod boot_entry;
pub mod check;
pub mod install_medium;
pub mod launch;
pub mod metadata;
pub mod own_files;
pub mod pe;
pub mod release;
pub mod sources;
#[cfg(test)]
mod tests;

pub use launch::LaunchSpec;
