//! The view of a Lease.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::ObjectMeta;
use serde::Deserialize;

/// A Lease, which kubelets renew as a heartbeat.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Lease {
    pub metadata: ObjectMeta,
    pub spec: LeaseSpec,
}

/// The spec of a Lease.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaseSpec {
    pub renew_time: Option<String>,
}
