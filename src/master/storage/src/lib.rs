//! Objects in the store: their keys, their format and their encryption. The API server and what
//! repairs or backs up a master share it.
//!
//! Entry points: [`encryption::EncryptedStore`] wraps the store, [`keys`] and [`stored`] give the
//! key and the bytes of an object, and [`direct`] reads and writes objects without an API server.
//! [`history`] keeps the changes of objects.
//!
//! Invariants: a stored format has a version, and Secrets reach the store only encrypted.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

pub mod derived;
pub mod direct;
pub mod encryption;
pub mod history;
pub mod keys;
pub mod records;
pub mod service_account_keys;
pub mod store_error;
pub mod stored;
pub mod uid;
