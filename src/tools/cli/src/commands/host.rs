//! The commands for the node on this machine.

pub(crate) mod agent;
pub(crate) mod config;
pub(crate) mod doctor;
pub(crate) mod down;
pub(crate) mod gateway_proxy;
pub(crate) mod image;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod recover;
pub(crate) mod reset;
pub(crate) mod server;
pub(crate) mod snapshot;
pub(crate) mod takeover;
pub(crate) mod up;
