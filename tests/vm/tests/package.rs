//! Tests that install the packages for hosts.

mod distributions;
// In virtual machines with systemd. They take ten minutes and more without KVM.
mod long;
