//! Checks of a real cluster against programs and files that are not part of this repository.

pub(crate) mod apicheck;
mod cluster;
pub(crate) mod crdcheck;
pub(crate) mod csi_sidecars;
pub(crate) mod go_operator;
