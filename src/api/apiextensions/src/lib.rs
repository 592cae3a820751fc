//! Custom resources: CustomResourceDefinitions (CRDs, *definitions* in this crate), and the
//! handling of their objects.
//!
//! Entry points: [`Definition::parse`] for a stored CRD; [`StructuralSchema`] prunes, defaults and
//! validates the objects of a version. [`definition`] defaults and validates CRDs and computes
//! their status.
//!
//! Invariants: this crate does no I/O, and does not depend on storage, requests or users. No input
//! causes a panic, whatever its depth or size.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

mod decode;
pub mod definition;
// The size-limited list of the errors of a CRD.
mod errors;
mod json_path;
pub mod openapi;
// The CEL validation rules of a schema (`x-kubernetes-validations`).
mod rules;
mod structural;

pub use decode::{check_patched_object, decode_value};
pub use definition::names;
pub use definition::{
    Conversion, CustomResourceNames, CustomResourceVersion, Definition, ParseError, PrinterColumn,
    ScalePath, ScalePaths,
};
pub use json_path::{JsonPath, JsonPathError};
pub use rules::{Rules, Violations};
pub use structural::{EncodedDefault, StructuralSchema, canonicalize_numbers};
