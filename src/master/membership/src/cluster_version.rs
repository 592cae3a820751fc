//! The cluster version: the oldest release that can serve the cluster's state.
//!
//! It is a key of the store, so it changes at one position of the Raft log for all masters. A
//! release writes a new format, or serves a new field, only once the cluster version has reached
//! it. Until then the earlier release reads all that the new one writes.

use kontiki_raft::Store;
use semver::Version;

/// The key. Its value is the version as text, in every release.
pub const KEY: &str = "/cluster/version";

/// The version in this master's applied state; `None` in a cluster that has none yet.
pub fn read(store: &dyn Store) -> Option<Version> {
    let stored = store.get(KEY.as_bytes(), None).ok()??;
    std::str::from_utf8(&stored.value).ok()?.parse().ok()
}

/// A program is older than the cluster version.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster's state is in the formats of Kontiki {cluster}, which {program} may not read: install {cluster} or a later release on this machine"
)]
pub struct OlderThanCluster {
    cluster: Version,
    program: String,
}

/// Checks that a master may run a program, whose version may be given as `v1.36.2+kontiki0.1.0`.
///
/// # Errors
/// The program is older than the cluster version.
pub fn check(cluster: Option<&Version>, program: &str) -> Result<(), OlderThanCluster> {
    let program = program.rsplit("+kontiki").next().unwrap_or_default();
    match cluster {
        Some(cluster) if !Version::parse(program).is_ok_and(|own| own >= *cluster) => {
            Err(OlderThanCluster {
                cluster: cluster.clone(),
                program: program.to_owned(),
            })
        }
        _ => Ok(()),
    }
}
