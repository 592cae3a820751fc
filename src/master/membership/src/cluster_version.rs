//! The cluster version: the oldest release that can serve the cluster's state.
//!
//! It is a key of the store, so it changes at one position of the Raft log for all masters. A
//! release writes a new format, or serves a new field, only once the cluster version has reached
//! it. Until then the earlier release reads all that the new one writes.

use std::sync::Arc;

use kontiki_api::{KubernetesVersion, ServedVersion};
use kontiki_raft::{
    Observer, ObserverRegistration, Range, Revision, StatePart, Store, StoreChange, StoreError,
};
use semver::Version;

/// The key. Its value is the version as text, in every release.
pub const KEY: &str = "/cluster/version";

/// The version in this master's applied state; `None` in a cluster that has none yet.
pub fn read(store: &dyn Store) -> Option<Version> {
    let stored = store.get(KEY.as_bytes(), None).ok()??;
    parse(&stored.value)
}

fn parse(value: &[u8]) -> Option<Version> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// The version of Kubernetes that belongs to the cluster version, or in a cluster that has none yet
/// to this `release`. It follows the applied state until the registration is dropped, so a master
/// never has an object of a later version than it serves.
///
/// # Errors
/// The store cannot be read.
pub fn follow(
    store: &dyn Store,
    release: &Version,
) -> Result<(ServedVersion, ObserverRegistration), StoreError> {
    let served = ServedVersion::new(KubernetesVersion::of_release(release));
    let follower = Arc::new(Follower(served.clone()));
    Ok((served, store.observe(Range::prefix(KEY), follower)?))
}

struct Follower(ServedVersion);

impl Observer for Follower {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, _: Revision) {
        for stored in parts.into_iter().flatten() {
            self.apply(&stored.key, &stored.value);
        }
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        for change in changes {
            self.apply(&change.key, change.value.as_deref().unwrap_or_default());
        }
    }
}

impl Follower {
    fn apply(&self, key: &[u8], value: &[u8]) {
        if let Some(cluster) = parse(value).filter(|_| key == KEY.as_bytes()) {
            self.0.set(KubernetesVersion::of_release(&cluster));
        }
    }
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
