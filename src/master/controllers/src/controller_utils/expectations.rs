//! [`DeletionExpectations`]: deletions that an informer does not show yet (upstream's
//! `UIDTrackingControllerExpectations`).

use std::collections::HashSet;
use std::sync::Arc;

use kontiki_reconcile::{Informer, InformerEvent};
use parking_lot::{Mutex, MutexGuard};

use crate::views::Pod;

/// The uids of pods that the controller has deleted and that its informer still shows as running.
/// Clones share the same set.
///
/// Creations need no expectations: [`Informer::cache_write_response`] shows a created pod at once.
#[derive(Clone)]
pub(crate) struct DeletionExpectations {
    pods: Informer<Pod>,
    pending_uids: Arc<Mutex<HashSet<String>>>,
}

impl DeletionExpectations {
    /// Creates expectations that the events of this informer fulfil.
    pub(crate) fn new(pods: &Informer<Pod>) -> DeletionExpectations {
        let pending: Arc<Mutex<HashSet<String>>> = Arc::default();
        let p = pending.clone();
        pods.add_change_handler(move |event| {
            let m = &event.object().metadata;
            if m.is_deleting() || matches!(event, InformerEvent::Deleted(_)) {
                p.lock().remove(&m.uid);
            }
        });
        DeletionExpectations {
            pods: pods.clone(),
            pending_uids: pending,
        }
    }

    /// The uids whose deletion is expected.
    pub(crate) fn pending_uids(&self) -> MutexGuard<'_, HashSet<String>> {
        self.pending_uids.lock()
    }

    /// Records that the deletion of a pod will be requested.
    pub(super) fn expect_deletion(&self, pod: &Pod) {
        self.pending_uids.lock().insert(pod.metadata.uid.clone());
    }

    /// Drops the expectation of a deletion that failed.
    pub(super) fn cancel(&self, pod: &Pod) {
        self.pending_uids.lock().remove(&pod.metadata.uid);
    }

    /// Drops the expectation of a successful deletion if the informer shows it already: no further
    /// event would fulfil it.
    pub(super) fn fulfil_if_informer_shows_deletion(&self, pod: &Pod) {
        let m = &pod.metadata;
        let current = self.pods.get(&m.namespace, &m.name);
        if current.is_none_or(|p| p.metadata.is_deleting() || p.metadata.uid != m.uid) {
            self.cancel(pod);
        }
    }
}
