//! Schemas of every kind: decoding, pruning and defaulting of bodies, patches, field ownership,
//! protobuf and the OpenAPI documents.
//!
//! Entry points: [`Schemas::builtin`] for the schemas of the built-in kinds, [`decode()`] for
//! request bodies (or [`json::parse`], [`yaml::parse`] and [`check()`] for its steps),
//! [`default()`] for schema defaults, [`patch`] for patches, [`managed`] for field ownership and
//! apply, [`protobuf`] for bodies in protobuf, [`openapi::ServedApi`] for the OpenAPI documents.
//!
//! Invariants: objects are `kontiki_json::Value`s with sorted fields, and [`check()`] brings them
//! into a canonical form. No input causes a panic, whatever its depth or size. There is no I/O.
//! This crate does not depend on storage, requests or users, and knows nothing about a kind beyond
//! its schema.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

// Depth and memory limits for decoded documents.
mod budget;
pub mod builtin;
pub mod check;
// A position in a schema, for patches and server-side apply.
mod cursor;
pub mod decode;
mod default;
mod disabled_fields;
pub mod json;
pub mod managed;
pub mod openapi;
pub mod patch;
pub mod protobuf;
// The canonical forms of times, quantities and base64 strings.
mod scalar;
pub mod schema;
pub mod typed;
pub mod yaml;

pub use budget::{DEPTH_MAX, LimitExceeded, MEMORY_BYTES_MAX, RESERVED_KEY, check_storable};
pub use builtin::{Schemas, definition_name};
pub use check::{Checked, DecodeError, Strictness, check};
pub use decode::{DecodedObject, ExpectedKind, body_summary, decode, decode_value};
pub use default::default;
pub use disabled_fields::drop_disabled_fields;
pub use scalar::{BytesError, decode_bytes};
pub use schema::{
    Gating, ListType, MapType, Omit, PatchStrategy, Property, Schema, SchemaDefinition, SchemaRef,
    SchemaType,
};
