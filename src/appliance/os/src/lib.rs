//! The node image, Kontiki's bootable operating system: everything from the kernel's first process
//! to a running node.
//!
//! [`pid1`] is PID 1. Everything that can fail runs in one child process, which it restarts. That
//! child loads [`kernel_modules`], finds the machine config on its [`config_volumes`], mounts the
//! [`state_disk`], sets the machine's [`identity`], [`network`] and [`clock`], runs the node's
//! `kontiki` process under a [`supervisor`], and serves the machine's [`api`]. The [`bootloader`]
//! selects the version that boots next. [`init`] composes them.
//!
//! Invariants: this crate does not depend on pods or on the Kubernetes API.

pub mod api;
pub mod bootloader;
pub mod clock;
mod cloud;
// Writes the files that the machine config lists, and generated options and keys.
pub mod config_files;
// Keeps a copy of the machine config, for boots at which its source is not available.
pub mod config_store;
pub mod config_volumes;
pub mod console;
pub mod daemons;
pub mod dhcp;
pub mod encryption;
mod file_system;
pub mod guest_agent;
pub mod identity;
pub mod init;
pub mod installer;
pub mod kernel_modules;
pub mod network;
pub mod partitions;
pub mod pid1;
pub mod power_button;
pub mod state_disk;
pub mod supervisor;
pub mod tpm;
pub mod watchdog;
