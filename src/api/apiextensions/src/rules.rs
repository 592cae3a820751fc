//! [`Rules`]: compiles and evaluates the CEL validation rules of a CRD's schema
//! (`x-kubernetes-validations`). No I/O.

mod compile;
// Pairs the values of an updated object with their old values.
mod correlation;
mod evaluate;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_api::field::{Error, FieldPath, Path};
use kontiki_cel::{Declaration, Program};
use kontiki_json::Value;

use crate::structural::node::StructuralNode;

/// The compiled rules of a schema. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    root: Option<Arc<SchemaRules>>,
}

/// The result of validating a custom resource.
#[derive(Debug, Default)]
pub struct Violations {
    /// The reasons to refuse the object.
    pub errors: Vec<Error>,
    /// The first few failures of rules for values that the update has not changed.
    pub ratcheted: Vec<Error>,
}

/// The rules of a value and of its nested values.
#[derive(Debug, Default)]
struct SchemaRules {
    /// The JSON type of the value, as the schema names it.
    json_type: String,
    /// The CEL type of `self`; `None` if the value has no rules of its own.
    self_declaration: Option<Declaration>,
    rules: Vec<CompiledCelRule>,
    properties: BTreeMap<String, SchemaRules>,
    /// The rules of a map's values.
    map_values: Option<Box<SchemaRules>>,
    items: Option<Box<SchemaRules>>,
}

/// A compiled rule.
#[derive(Debug)]
struct CompiledCelRule {
    program: Program,
    text: String,
    message: String,
    message_expression: Option<Program>,
    reason: String,
    /// The rule's `fieldPath`, relative to the value; or empty.
    field_path: String,
    /// Whether the rule is also evaluated when there is no old value.
    optional_old_self: bool,
}

impl Rules {
    /// Compiles the rules of an otherwise valid `openAPIV3Schema`. Syntax, type and cost errors
    /// match upstream's, and are reported below the schema's path `at`. Rules with errors are
    /// omitted.
    pub fn compile(schema: &Value, at: &Path) -> (Rules, Vec<Error>) {
        let (root, errors) = compile::compile(schema, at);
        let root = root.map(Arc::new);
        (Rules { root }, errors)
    }

    /// Validates the `default` values of the schema that the rules were compiled from, whose path
    /// is `at`.
    pub(crate) fn validate_defaults(&self, schema: &Value, at: &FieldPath<'_>) -> Vec<Error> {
        match &self.root {
            Some(root) => evaluate::evaluate_defaults(root, schema, at),
            None => Vec::new(),
        }
    }

    /// Validates a new object or, with `old`, an update. Unchanged invalid values are tolerated
    /// (ratcheting). The object must already have the types of the schema.
    pub(crate) fn validate(
        &self,
        schema: &StructuralNode,
        new: &Value,
        old: Option<&Value>,
    ) -> Violations {
        match &self.root {
            Some(root) => evaluate::evaluate(root, schema, new, old),
            None => Violations::default(),
        }
    }
}
