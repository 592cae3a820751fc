//! Objects in the store: their keys, format and encryption, and the watch cache that serves them.

pub(crate) mod cache;
pub(crate) mod cache_feed;
pub(crate) mod deleted_nodes;
pub mod direct;
pub mod encryption;
pub(crate) mod keys;
pub mod masters;
pub mod records;
pub mod service_account_keys;
pub mod store_error;
pub(crate) mod stored;
