//! [`StoreHealth`]: whether a store still works, and whether its data has to be replaced.

use std::path::PathBuf;
use std::sync::OnceLock;

use tokio_util::sync::CancellationToken;

use crate::datadir::peers::Peers;
use crate::datadir::set_aside::record_damage;
use crate::error::DatabaseFault;
use crate::{StoreError, StoreFailure};

/// The failure and the damage of a store. It has failed once the log or the state could not be
/// written. It can keep working with damage that only some reads meet.
#[derive(Debug)]
pub(crate) struct StoreHealth {
    data_dir: PathBuf,
    node_id: u64,
    failure: OnceLock<StoreFailure>,
    failed: CancellationToken,
    damage: OnceLock<String>,
    /// Cancelled when a leader has answered that this member is not in its cluster.
    pub(super) not_member: CancellationToken,
}

impl StoreHealth {
    pub(super) fn new(data_dir: PathBuf, node_id: u64) -> StoreHealth {
        StoreHealth {
            data_dir,
            node_id,
            failure: OnceLock::new(),
            failed: CancellationToken::new(),
            damage: OnceLock::new(),
            not_member: CancellationToken::new(),
        }
    }

    /// Records the first failure; later ones follow from it.
    pub(crate) fn mark_store_failed(&self, reason: impl Into<String>) {
        let reason = reason.into();
        let needs_repair = DatabaseFault::Corruption.is_in(&reason);
        self.fail(reason, needs_repair);
    }

    /// Stops the store, and has the next start replace its data by that of the other members.
    pub(super) fn stop_for_repair(&self, reason: String) {
        self.fail(reason, true);
    }

    fn fail(&self, reason: String, needs_repair: bool) {
        self.failure.get_or_init(|| {
            tracing::error!(reason, "the store has failed and accepts no more writes");
            if needs_repair {
                self.damage.get_or_init(|| reason.clone());
            }
            StoreFailure {
                is_repaired_by_restart: needs_repair && self.request_repair(&reason),
                reason,
            }
        });
        self.failed.cancel();
    }

    /// Returns whether the next start will repair the data. Without others it tries this data
    /// again.
    fn request_repair(&self, reason: &str) -> bool {
        Peers::read(&self.data_dir).is_some_and(|peers| peers.others_are_quorum)
            && record_damage(&self.data_dir, self.node_id, reason)
                .inspect_err(|error| tracing::error!(%error, "cannot record the damage"))
                .is_ok()
    }

    /// Records the damage that a failed read shows, if any. The leader then decides on a repair.
    pub(crate) fn note_read_error(&self, error: &StoreError) {
        if let StoreError::Storage { reason, .. } = error
            && (DatabaseFault::Corruption.is_in(reason) || DatabaseFault::Disk.is_in(reason))
            && self.damage.set(reason.clone()).is_ok()
        {
            tracing::error!(reason, "the store's database is damaged");
        }
    }

    /// The first damage that was found.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Returns when the store has failed.
    pub(crate) async fn failed(&self) {
        self.failed.cancelled().await;
    }

    pub(crate) fn failure(&self) -> Option<&StoreFailure> {
        self.failure.get()
    }
}
