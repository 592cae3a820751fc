//! The commands that use the API of a cluster.

pub(crate) mod apply;
pub(crate) mod certs;
mod claims;
pub(crate) mod dashboard;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod kubeconfig;
pub(crate) mod members;
pub(crate) mod namespace;
pub(crate) mod secrets;
pub(crate) mod service_accounts;
pub(crate) mod status;
pub(crate) mod support_bundle;
pub(crate) mod token;
pub(crate) mod undo;
pub(crate) mod upgrade;
pub(crate) mod volume;
pub(crate) mod why;
