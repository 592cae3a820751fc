//! Decides how long the history keeps changes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kontiki_base::Tasks;
use kontiki_membership::cluster_version;
use kontiki_raft::{RaftStore, Range, Store};
use kontiki_storage::records::NotifyingObserver;
use tokio::sync::{Notify, watch};

use crate::declared_node::DeclaredNode;

/// The first release with a history. Masters of earlier ones would leave changes out of it, and
/// would not encrypt it again with a new key.
const FIRST_RELEASE: (u64, u64) = (0, 3);

/// The setting, once the cluster version allows a history.
pub(super) fn follow_retention(
    node: &DeclaredNode,
    store: Arc<RaftStore>,
    tasks: &Tasks,
) -> Result<watch::Receiver<Duration>> {
    let version_changed = Arc::new(Notify::new());
    let observer = Arc::new(NotifyingObserver(version_changed.clone()));
    let registration = store.observe(Range::prefix(cluster_version::KEY), observer)?;
    let current = move |setting| match cluster_version::read(&*store) {
        Some(version) if (version.major, version.minor) < FIRST_RELEASE => Duration::ZERO,
        _ => setting,
    };
    let mut live = node.live_config.subscribe();
    let first = current(live.borrow_and_update().store.history_retention);
    let (retention, receiver) = watch::channel(first);
    tasks.spawn_until_cancelled("history retention", async move {
        let _registration = registration;
        loop {
            tokio::select! {
                Ok(()) = live.changed() => {}
                () = version_changed.notified() => {}
            }
            retention.send_replace(current(live.borrow_and_update().store.history_retention));
        }
    });
    Ok(receiver)
}
