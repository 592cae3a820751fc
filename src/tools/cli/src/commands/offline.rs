//! The commands that need neither a node nor a cluster to begin with.

pub(crate) mod bundle;
pub(crate) mod check_ingress;
pub(crate) mod completion;
pub(crate) mod envtest;
pub(crate) mod install_kubectl;
pub(crate) mod lab;
pub(crate) mod machine;
pub(crate) mod version;
