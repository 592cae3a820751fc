//! Authentication and authorization of API requests.
//!
//! Entry points: [`authenticator::RequestAuthenticator`] finds the user of a request,
//! [`impersonation::impersonate`] the user that it acts as, and [`authorizer::Authorizer`] decides
//! what this user may do. [`serviceaccount::ServiceAccountTokens`] issues and verifies tokens,
//! [`reviews`] answers the review kinds.
//!
//! Invariants: objects are read through [`kontiki_api::ObjectReader`]; before a request is refused
//! for an object that is missing, [`ConsistentReader`] waits for what other masters have committed.
//! This crate knows neither the store, nor HTTP connections, nor strategies of kinds.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

pub mod authenticator;
pub mod authorizer;
mod consistent_reader;
pub mod expiring_cache;
pub mod impersonation;
mod jws;
pub mod reviews;
pub mod serviceaccount;

pub use consistent_reader::ConsistentReader;
