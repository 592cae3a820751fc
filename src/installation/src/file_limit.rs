//! Raises this process's limit of open files (`RLIMIT_NOFILE`).

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the soft limit of open files to the hard one, as the components of Kubernetes do. Service
/// managers often set a soft limit of 1024, which is too low for the connections of a master.
pub fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
}
