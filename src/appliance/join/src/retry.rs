//! Retries the steps of a join, because masters and workers may be started together.
//!
//! Every join begins by reading `cluster-info` anonymously, which a new cluster allows only after
//! its tokens and their permissions exist. A later 401 or 403 for a token is therefore final.

use std::error::Error;
use std::time::Duration;

use kontiki_base::{Backoff, error_chain};
use kontiki_client::discovery::DiscoveryError;
use kontiki_reconcile::CallError;
use tokio::time::Instant;

/// The timeout for errors that show a cluster which is still starting.
const INITIALIZATION_TIMEOUT: Duration = Duration::from_mins(5);
/// The timeout for errors that a mistake causes as well, such as a mistyped address.
pub(crate) const AMBIGUOUS_ERROR_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// Shorter waits are not logged.
const LOG_AFTER: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// Repeats `attempt` until it succeeds, and logs that it waits for `subject`. `timeout_for` returns
/// how long an error is retried, or `None` if it is final. The longest timeout so far applies,
/// counted from the first attempt.
///
/// # Errors
/// A final error, or the last one at the timeout.
pub async fn wait_for<T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
    subject: &str,
    timeout_for: impl Fn(&E) -> Option<Duration>,
    mut attempt: impl FnMut() -> F,
) -> Result<T, E> {
    let start = Instant::now();
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    let mut timeout = Duration::ZERO;
    let mut log_after = LOG_AFTER;
    loop {
        let error = match Box::pin(attempt()).await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let Some(error_timeout) = timeout_for(&error) else {
            return Err(error);
        };
        timeout = timeout.max(error_timeout);
        let waited = start.elapsed();
        if waited >= timeout {
            return Err(error);
        }
        if waited >= log_after {
            log_after = waited + LOG_INTERVAL;
            let reason = error_chain(&error);
            let timeout_seconds = timeout.as_secs();
            tracing::info!(reason, timeout_seconds, "waiting for {subject}");
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// How long a failed call is retried. The call must be safe to repeat.
pub fn call_timeout(error: &CallError) -> Option<Duration> {
    match error {
        CallError::Unavailable { .. } => Some(AMBIGUOUS_ERROR_TIMEOUT),
        CallError::Refused(e) => match e.code() {
            429 | 502..=504 => Some(INITIALIZATION_TIMEOUT),
            500 => Some(AMBIGUOUS_ERROR_TIMEOUT),
            _ => (e.0.retry_after_seconds > 0).then_some(AMBIGUOUS_ERROR_TIMEOUT),
        },
        CallError::Malformed(_) => None,
    }
}

/// How long a failed read of a bootstrap object is retried.
pub(crate) fn bootstrap_object_timeout(error: &CallError) -> Option<Duration> {
    if error.is_not_found() {
        return Some(INITIALIZATION_TIMEOUT);
    }
    call_timeout(error)
}

/// How long a failed discovery is retried.
pub fn discovery_timeout(error: &DiscoveryError) -> Option<Duration> {
    match error {
        DiscoveryError::Call(CallError::Refused(e)) if e.code() == 403 => {
            Some(INITIALIZATION_TIMEOUT)
        }
        DiscoveryError::Call(e) => bootstrap_object_timeout(e),
        DiscoveryError::Unsigned { .. } => Some(AMBIGUOUS_ERROR_TIMEOUT),
        DiscoveryError::Setup(_)
        | DiscoveryError::Malformed { .. }
        | DiscoveryError::PinMismatch { .. }
        | DiscoveryError::ClockSkew { .. }
        | DiscoveryError::InvalidSignature { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::{ApiError, Reason};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn discovery_waits_through_the_start_of_a_cluster_until_a_final_error() {
        let refused = |reason| DiscoveryError::Call(CallError::Refused(ApiError::new(reason, "")));
        let start = Instant::now();
        let attempt = || {
            let id = "abcdef".to_owned();
            let error = match start.elapsed().as_secs() / 60 {
                0 => refused(Reason::ServiceUnavailable),
                1 => refused(Reason::Forbidden),
                2 => refused(Reason::NotFound),
                3 => DiscoveryError::Unsigned { id },
                _ => DiscoveryError::InvalidSignature { id },
            };
            std::future::ready(Err::<(), _>(error))
        };
        let result = wait_for("cluster-info", discovery_timeout, attempt).await;
        assert!(matches!(
            result,
            Err(DiscoveryError::InvalidSignature { .. })
        ));
        assert!(start.elapsed() < INITIALIZATION_TIMEOUT);
    }
}
