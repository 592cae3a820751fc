//! Checks the `kontiki-cluster` header, which protects clients from connecting to another cluster
//! with the same CA.
//!
//! A cluster that was recreated with the old keys, or a copy for tests, has the same CA. A worker
//! that connected to the wrong one would stop its pods. The ID of a cluster is the UID of the
//! namespace `kube-system`, as in other tools; it survives restoring a snapshot.

use std::sync::OnceLock;

use http::{HeaderMap, HeaderValue, StatusCode};
use kontiki_api::{ApiError, CLUSTER_HEADER, Reason, object};

use crate::engine::Engine;

/// The id of this cluster, once the namespace exists.
#[derive(Default)]
pub(crate) struct ClusterId(OnceLock<HeaderValue>);

impl ClusterId {
    /// The id for the response, if the request has the header.
    ///
    /// # Errors
    /// The request is for another cluster, or the id is not known yet. The request must not be
    /// served.
    pub(crate) fn check_requested_id(
        &self,
        headers: &HeaderMap,
        engine: &Engine,
    ) -> Result<Option<HeaderValue>, ApiError> {
        let Some(requested_id) = headers.get(CLUSTER_HEADER) else {
            return Ok(None);
        };
        let local_id = self.get(engine);
        match &local_id {
            // The client does not know the ID yet, and learns it from the response.
            _ if requested_id.is_empty() => {}
            Some(local_id) if local_id == requested_id => {}
            Some(_) => {
                let why = "the request reached a master of another cluster: the cluster IDs differ";
                let mut e = ApiError::new(Reason::Unknown, why);
                e.0.code = StatusCode::MISDIRECTED_REQUEST.as_u16();
                return Err(e);
            }
            None => {
                let why = "this master does not know yet which cluster it belongs to";
                let mut e = ApiError::new(Reason::ServiceUnavailable, why);
                e.0.retry_after_seconds = 1;
                return Err(e);
            }
        }
        Ok(local_id)
    }

    fn get(&self, engine: &Engine) -> Option<HeaderValue> {
        if let Some(id) = self.0.get() {
            return Some(id.clone());
        }
        let namespaces = engine.kinds().kind_in_storage_version("", "namespaces")?;
        let system = namespaces.cache.get("", "kube-system")?;
        let id = HeaderValue::from_bytes(object::uid(&system.decode()).as_bytes()).ok()?;
        Some(self.0.get_or_init(|| id).clone())
    }
}
