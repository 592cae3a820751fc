//! Converts errors of the store into API errors for clients. No I/O.

use kontiki_api::{ApiError, Reason};
use kontiki_raft::StoreError;

/// The API error for a failure of the store.
pub fn store_api_error(e: &StoreError) -> ApiError {
    match e {
        StoreError::Compacted { .. } => {
            ApiError::expired("The resourceVersion for the provided list is too old.")
        }
        // The client may retry after one second.
        StoreError::Overloaded { .. } => ApiError::too_many_requests(e.to_string(), 1),
        StoreError::Invalid { .. } => ApiError::bad_request(e.to_string()),
        // The store has waited for a quorum already; retries would wait as long.
        StoreError::Unavailable { .. } => ApiError::new(
            Reason::ServiceUnavailable,
            format!("{e}; `kontiki members` shows the masters, and what to do"),
        ),
        StoreError::NotLeader { .. } | StoreError::Closed => {
            let mut s = ApiError::new(Reason::ServiceUnavailable, e.to_string());
            s.0.retry_after_seconds = 1;
            s
        }
        StoreError::OutcomeUnknown { .. } => ApiError::new(Reason::Timeout, e.to_string()),
        _ => ApiError::internal(e),
    }
}
