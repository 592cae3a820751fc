//! The view of a Lease.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::{ObjectMeta, view};

/// A Lease, which kubelets renew as a heartbeat.
#[view(of = coordination_v1::Lease)]
pub struct Lease {
    pub metadata: ObjectMeta,
    pub spec: LeaseSpec,
}

/// The spec of a Lease.
#[view(of = coordination_v1::LeaseSpec)]
pub struct LeaseSpec {
    pub renew_time: Option<String>,
}
