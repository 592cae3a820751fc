//! The basics of the Kubernetes API that every crate shares: resources and their catalogue, object
//! metadata, names, quantities, selectors, field errors, and the `Status` of error responses.
//!
//! Entry points: [`catalogue`] for the built-in resources, [`ApiError`] for error responses,
//! [`field::Path`] for validation, [`macro@view`] and [`OpenEnum`] for views of objects, and
//! [`model!`] to write them.
//!
//! Invariants: everything here is a pure function over plain data. This crate knows of no server,
//! no store and no transport, and it never decodes an object into a typed struct that would drop
//! fields it does not know.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

pub mod catalogue;
pub mod conditions;
pub mod cron;
mod enums;
pub mod field;
pub mod go_duration;
pub mod go_url;
pub mod host_claims;
// The names of custom resources as `&'static str`.
pub mod interned;
mod kubernetes_version;
pub mod labels;
pub mod local_volumes;
pub mod meta;
pub mod names;
pub mod node_labels;
pub mod node_selector;
pub mod object;
pub mod own_kinds;
// Translates Go's regular expressions to the syntax of the `regex` crate.
pub mod pattern;
pub mod pod;
pub mod quantity;
mod reader;
pub mod reserved_ports;
pub mod status;
pub mod taints;
pub mod user;
pub mod view_of;
pub mod webhook;
pub mod well_known;

// The code that `#[view]` generates names this crate.
extern crate self as kontiki_api;

pub use catalogue::{GroupVersion, Resource};
pub use enums::*;
/// ```
/// use kontiki_api::core_v1::PodPhase;
///
/// let patch = kontiki_api::model!(core_v1::Pod, {"status": {"phase": PodPhase::Failed}});
/// assert_eq!(patch.to_string(), r#"{"status":{"phase":"Failed"}}"#);
/// ```
///
/// A field with a question mark is left out in place of being `null`:
///
/// ```
/// let none = None::<&str>;
/// let source = kontiki_api::model!(core_v1::EventSource, {"component"?: "a", "host"?: none});
/// assert_eq!(source.to_string(), r#"{"component":"a"}"#);
/// ```
///
/// A misspelt field does not compile:
///
/// ```compile_fail
/// kontiki_api::model!(core_v1::Pod, {"status": {"mesage": "evicted"}});
/// ```
///
/// Nor does a misspelt constant:
///
/// ```compile_fail,E0277
/// kontiki_api::model!(core_v1::Pod, {"status": {"phase": "Faild"}});
/// ```
///
/// Nor a wrong type:
///
/// ```compile_fail,E0277
/// kontiki_api::model!(core_v1::Pod, {"status": {"message": 3}});
/// ```
///
/// Nor a list in place of a struct:
///
/// ```compile_fail
/// kontiki_api::model!(core_v1::Pod, {"status": []});
/// ```
///
pub use kontiki_view::model;
pub use kontiki_view::view;
pub use kubernetes_version::{Feature, KubernetesVersion, ServedVersion};
pub use meta::{ObjectMeta, OwnerReference};
pub use quantity::Quantity;
pub use reader::{ObjectReader, PodReferences};
pub use status::{ApiError, Cause, Reason, Status};
pub use user::UserInfo;
pub use view_of::ViewOf;

/// The header with the ID of a cluster. Requests name the cluster that they are meant for, if the
/// client knows it; responses name the cluster of the server.
pub const CLUSTER_HEADER: &str = "kontiki-cluster";

/// The query parameter with which a list or watch of Nodes asks for only what nodes read of each
/// other. Such a watch has no events for changes of other fields.
pub const REDUCED_PARAMETER: &str = "reduced";
