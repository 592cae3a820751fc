//! The view of a [`ResourceQuota`]. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::{ObjectMeta, view};

use kontiki_json::Value;

/// A ResourceQuota, with spec and status as JSON.
#[view(of = core_v1::ResourceQuota, PartialEq)]
pub struct ResourceQuota {
    pub metadata: ObjectMeta,
    pub spec: Value,
    pub status: Value,
}
