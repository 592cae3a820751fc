//! The verb `get`: reads one object from the watch cache, after waiting until the cache is recent
//! enough.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::{ApiError, Cause, Reason};
use kontiki_raft::Revision;

use super::{Engine, TargetObject};
use crate::storage::cache::Entry;

/// How long a read waits for a revision that this master has not applied yet.
const FUTURE_REVISION_WAIT_MAX: Duration = Duration::from_secs(3);
/// The first polling interval. It is short because a master is seldom far behind, and doubles up to
/// the maximum.
const FUTURE_REVISION_POLL_MIN: Duration = Duration::from_millis(1);
const FUTURE_REVISION_POLL_MAX: Duration = Duration::from_millis(20);

impl Engine {
    /// The object, at least as new as `revision`; with `None` the newest.
    pub(crate) async fn get(
        &self,
        target: TargetObject<'_>,
        revision: Option<u64>,
    ) -> Result<Arc<Entry>, ApiError> {
        if let Some(statuses) = self.component_statuses(target.kind).await {
            let status = statuses.into_iter().find(|s| &*s.name == target.name);
            return status.ok_or_else(|| self.missing_object_error(target));
        }
        self.wait_for_revision(revision).await?;
        self.get_cached(target).await
    }

    /// Waits until this master has applied the revision or, with `None`, all committed writes.
    /// Returns a revision up to which the caches are complete.
    pub(super) async fn wait_for_revision(&self, revision: Option<u64>) -> Result<u64, ApiError> {
        let Some(revision) = revision else {
            return self.wait_for_read_index().await;
        };
        let deadline = tokio::time::Instant::now() + FUTURE_REVISION_WAIT_MAX;
        let mut poll = FUTURE_REVISION_POLL_MIN;
        loop {
            let current = self.store.applied_revision();
            if current >= Revision(revision) {
                return Ok(current.0);
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(resource_version_too_large(revision, current.0));
            }
            tokio::time::sleep(poll).await;
            poll = (poll * 2).min(FUTURE_REVISION_POLL_MAX);
        }
    }
}

/// The error for a revision that does not exist yet.
pub(super) fn resource_version_too_large(revision: u64, current: u64) -> ApiError {
    let message = format!("Too large resource version: {revision}, current: {current}");
    let mut e = ApiError::new(Reason::Timeout, format!("Timeout: {message}"));
    e.0.retry_after_seconds = 1;
    e.0.causes = vec![Cause {
        reason: "ResourceVersionTooLarge".into(),
        message: "Too large resource version".into(),
        field: String::new(),
    }];
    e
}
