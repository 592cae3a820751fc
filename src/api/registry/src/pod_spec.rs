//! Defaults, validation and warnings for the spec of pods and of pod templates.

pub(crate) mod affinity;
pub(crate) mod annotations;
mod containers;
pub(crate) mod defaults;
mod env;
mod mounts;
mod operating_system;
mod probes;
pub(crate) mod resource_claims;
pub(crate) mod resources;
mod restart_rules;
pub(crate) mod scheduling;
pub(crate) mod security;
pub(crate) mod spec;
#[cfg(test)]
mod tests;
pub(crate) mod volumes;
pub(crate) mod warnings;
