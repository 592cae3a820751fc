//! The kinds of `kontiki.dev/v1`, which describe a cluster itself, and how a change to them reaches
//! its machines.
//!
//! Entry points: [`ClusterConfig`], [`Machine`], [`Addon`] and [`RevocationObject`] are views of
//! the kinds, and [`definitions::bundle`] has their schemas. [`rollout::plan`] decides which
//! machine changes next, and [`gate`] whether the measured [`health`] allows that.
//!
//! Invariants: this crate does no I/O. A new version, a new setting and a phase of a CA rotation
//! reach a machine in the same way: as an [`Assignment`], which the machine tries and confirms.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

mod addon;
pub mod admission;
pub mod checks;
mod config;
pub mod definitions;
pub mod gate;
pub mod health;
mod json_patch;
mod machine;
mod profile;
pub mod reasons;
mod revocation;
pub mod rollout;
mod timer;
pub mod untrusted;
pub mod volume_copies;
pub mod volume_operations;
pub mod volumes;

use kontiki_api::{Resource, interned};

pub use addon::{ADDON_FILE_ANNOTATION, Addon, AddonChart, AddonManifest, AddonObject};
pub use config::{
    CaStatus, ClusterConfig, ClusterSpec, ClusterStatus, UP_TO_DATE, UpgradeBlocked, UpgradeCheck,
    UpgradePlan, reason,
};
pub use json_patch::AddField;
pub use machine::{
    AddonFileReport, Assignment, AssignmentFailure, BackupReport, DiskReport, Machine,
    MachineCertificate, MachineStatus, Observed, REMOVE_ANNOTATION, RaftStatus, SKIP_ANNOTATION,
    SeenClient, StageFailure, StageRequest,
};
pub use profile::{Login, Profile};
pub use revocation::RevocationObject;
pub use timer::LifecycleTimer;

/// The `apiVersion` of the kinds.
pub const API_VERSION: &str = "kontiki.dev/v1";
/// The name of the only ClusterConfig.
pub const CLUSTER_NAME: &str = "cluster";
/// A new value of this annotation makes the cluster try a change again that has failed.
pub const RETRY_ANNOTATION: &str = "kontiki.dev/retry";

/// The resource of ClusterConfigs.
pub fn cluster_configs() -> &'static Resource {
    interned::custom_resource(API_VERSION, "clusterconfigs", "ClusterConfig", false)
}

/// The resource of Machines.
pub fn machines() -> &'static Resource {
    interned::custom_resource(API_VERSION, "machines", "Machine", false)
}

/// The resource of Addons.
pub fn addons() -> &'static Resource {
    interned::custom_resource(API_VERSION, "addons", "Addon", false)
}

/// The resource of Revocations.
pub fn revocations() -> &'static Resource {
    interned::custom_resource(API_VERSION, "revocations", "Revocation", false)
}

/// Whether `a` is an earlier release than `b`; false if either is no version.
pub fn is_older(a: &str, b: &str) -> bool {
    matches!((semver::Version::parse(a), semver::Version::parse(b)), (Ok(a), Ok(b)) if a < b)
}

/// Up to five names, and the number of the others.
pub fn some_of<T: AsRef<str>>(names: impl IntoIterator<Item = T>, separator: &str) -> String {
    let mut names = names.into_iter();
    let shown: Vec<String> = names
        .by_ref()
        .take(5)
        .map(|n| n.as_ref().to_owned())
        .collect();
    match names.count() {
        0 => shown.join(separator),
        more => format!("{}{separator}and {more} more", shown.join(separator)),
    }
}
