//! CEL, the expression language of Kubernetes, for the validation rules of custom resources,
//! admission policies and match conditions.
//!
//! Entry points: [`Environment`] declares variables, whose types come from schemas
//! ([`Declaration::from_schema`]) or are dynamic; [`Program::compile`] checks an expression;
//! [`Program::evaluate`] evaluates it over JSON. [`DeviceSelector`] does both for device selectors.
//!
//! Invariants: there is no I/O. Messages, costs and estimates match cel-go with Kubernetes'
//! libraries. The length and nesting of an expression are bounded, and an evaluation stops at its
//! cost limit, which counts everything that it visits and builds: no expression can panic, run
//! forever or exhaust memory.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

mod authorization;
mod budget;
mod compare;
mod cost;
mod device;
mod environment;
mod error;
// Escapes JSON field names that are not CEL identifiers.
mod escape;
mod estimate;
mod evaluate;
mod json;
mod library;
// The message types (`Object`, `JSONPatch`) with which mutating admission policies construct
// patches.
mod messages;
// The values of Kubernetes' libraries: URL, quantity, IP, CIDR, semver and format.
mod opaque;
// Regular expressions in Go's syntax.
mod pattern;
mod program;
// Ranges of sizes and costs, for the cost estimate.
mod range;
mod schema;
mod time;
mod types;
mod value;

pub use authorization::{Authorization, AuthorizationCheck, AuthorizationDecision, Authorize};
pub use device::{DeviceSelector, SelectableDevice, is_semver};
pub use environment::Environment;
pub use error::{CompileError, EvaluationError};
pub use escape::escape_field_name;
pub use messages::PatchValueError;
pub use opaque::Opaque;
pub use program::{EvaluationOutcome, Program, ProgramError};
pub use time::parse_duration_field;
pub use types::{Declaration, ObjectField, ObjectType, Type};
pub use value::{CelText, JsonValue, MapKey, Value};

#[cfg(test)]
mod tests;

/// From source text to a syntax tree.
mod syntax {
    pub(crate) mod ast;
    pub(crate) mod lexer;
    pub(crate) mod macros;
    pub(crate) mod parser;
}

/// The type checker.
mod typing {
    pub(crate) mod check;
    pub(crate) mod check_literals;
    pub(crate) mod signatures;
    pub(crate) mod unify;
}
