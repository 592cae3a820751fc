//! Tests that install the Debian package in virtual machines with systemd.

// They take ten minutes and more without KVM.
mod long;
