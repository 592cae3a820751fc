//! [`Reporter`]: what an operation is doing, for its status.

use std::sync::Arc;
use std::time::Duration;

use kontiki_cluster::volume_operations::{OperationStatus, RUNNING};
use kontiki_restic::Progress;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use crate::error::{CopyError, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Reporter(Mutex<OperationStatus>);

/// Ends blocking work whose operation was dropped.
struct CancelOnDrop(Arc<Progress>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Reporter {
    pub(crate) fn status(&self) -> OperationStatus {
        self.0.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut OperationStatus)) {
        change(&mut self.0.lock());
    }

    pub(crate) fn set(&self, phase: &str, message: impl Into<String>) {
        let mut status = self.0.lock();
        (status.phase, status.message) = (phase.to_owned(), message.into());
        (status.done_bytes, status.total_bytes) = (0, 0);
    }

    pub(crate) fn step(&self, message: impl Into<String>) {
        self.set(RUNNING, message);
    }

    pub(crate) fn set_bytes(&self, (done, total): (u64, u64)) {
        let total = total.min(i64::MAX.unsigned_abs());
        self.update(|status| (status.done_bytes, status.total_bytes) = (done.min(total), total));
    }

    /// Runs work on a repository outside of the runtime.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Progress) -> kontiki_restic::Result<T> + Send + 'static,
    ) -> Result<T> {
        let progress = CancelOnDrop(Arc::default());
        let shared = progress.0.clone();
        let mut work = spawn_blocking(move || work(&shared));
        loop {
            match tokio::time::timeout(POLL_INTERVAL, &mut work).await {
                Ok(ended) => return Ok(ended.map_err(|e| CopyError::Refused(e.to_string()))??),
                Err(_) => self.set_bytes(progress.0.bytes()),
            }
        }
    }
}
