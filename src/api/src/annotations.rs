//! The keys of Kontiki's own annotations that several components use.

/// The annotation of a `LoadBalancer` Service with the name of the node that announces its address.
pub const ANNOUNCED_BY: &str = "kontiki.dev/announced-by";
