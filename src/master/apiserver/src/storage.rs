//! The watch cache, and the records that the API server keeps beside the objects.

pub(crate) mod cache;
pub(crate) mod cache_feed;
pub(crate) mod deleted_nodes;
pub mod masters;
