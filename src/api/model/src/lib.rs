//! Typed access to the fields of the built-in kinds. The compiler checks names, types and enum
//! values, and every field knows its path for error messages.
//!
//! Entry points: each struct of upstream has a type in the module of its API group. `of` and
//! `of_mut` give a [`Field`] or a [`FieldMut`] for a JSON value, and these have a method for each
//! field. [`Report`] adds errors of fields to a list. The public modules without a version hold
//! what several components compute from objects.
//!
//! ```
//! use kontiki_model::Report;
//! use kontiki_model::core_v1::{Pod, RestartPolicy};
//!
//! let mut object = kontiki_json::json!({"spec": {"containers": [{"name": "web"}]}});
//! Pod::of_mut(&mut object).spec().restart_policy().default_to(RestartPolicy::Always);
//!
//! let spec = Pod::of(&object).spec();
//! assert!(spec.restart_policy().is(RestartPolicy::Always));
//! let mut errors = Vec::new();
//! for container in spec.containers().iter().filter(|c| c.image().is_empty()) {
//!     errors.required(container.image(), "");
//! }
//! assert_eq!(errors[0].field, "spec.containers[0].image");
//! ```
//!
//! Invariants: the object stays JSON, so a field that the model does not know is kept. Reading
//! neither allocates nor fails: a field that is missing, null or of another type has Go's zero
//! value. The types are generated from `../view/facts/`, which `cargo xtask upstream` writes.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

// The `DisruptionAllowed` condition of PodDisruptionBudgets.
pub mod disruption;
mod fake;
mod field;
mod field_mut;
mod generated;
pub mod object_meta;
pub mod pod_references;
pub mod quota;
mod report;
pub mod resource_list;
mod shortcuts;
mod trail;
mod types;

pub use fake::FakeObjectReader;
pub use field::Field;
pub use field_mut::FieldMut;
pub use generated::*;
pub use report::Report;
pub use shortcuts::{metadata, metadata_mut};
pub use types::{Bytes, Enum, FieldType, IntOrString, Json, List, Map, Quantity, Text, Time};
