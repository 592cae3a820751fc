//! Tests that boot virtual machines, and those of the terraform modules.

mod arm64;
mod container;
mod image;
mod kernel;
mod machine;
mod package;
mod terraform;
