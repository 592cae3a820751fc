//! [`StructuralSchema`]: prunes, defaults and validates custom resources against the schema of
//! their CRD version. No I/O.

use std::sync::{Arc, OnceLock};

use kontiki_api::field::{Error, ErrorKind, FieldPath, Path};
use kontiki_json::Value;
use kontiki_schema::Schema;

use crate::rules::{Rules, Violations};

// Converts to the `Schema` type that built-in kinds use.
mod builtin_schema;
// Matches the values of an updated object with their old values, for ratcheting.
pub(crate) mod correlation;
mod default;
mod formats;
mod json_type;
mod lists;
mod metadata;
pub(crate) mod node;
mod numbers;
mod pattern;
mod prune;
mod scalars;
// Holds the schema as compact JSON until it is first used.
mod source;
mod validate;
mod validation_result;

pub use default::EncodedDefault;
pub(crate) use formats::text_format;
pub(crate) use metadata::is_type_or_object_meta_field;
use node::StructuralNode;
pub use numbers::canonicalize_numbers;
pub(crate) use prune::{MalformedMetadata, has_unknown_fields};
use source::SchemaSource;
use validation_result::ValidationResult;

/// The schema of the objects of a version (`openAPIV3Schema`). Clones share it.
#[derive(Clone, Debug, Default)]
pub struct StructuralSchema {
    inner: Arc<LazySchema>,
}

#[derive(Debug, Default)]
struct LazySchema {
    source: SchemaSource,
    root: OnceLock<StructuralNode>,
    rules: OnceLock<Rules>,
    builtin_schema: OnceLock<Schema>,
}

impl StructuralSchema {
    /// Wraps the schema of a stored, valid CRD. It is parsed on first use; malformed parts allow
    /// any value.
    pub fn parse(schema: &Value) -> StructuralSchema {
        let inner = LazySchema {
            source: SchemaSource::new(schema),
            ..LazySchema::default()
        };
        StructuralSchema {
            inner: Arc::new(inner),
        }
    }

    fn root(&self) -> &StructuralNode {
        let source = &self.inner.source;
        self.inner.root.get_or_init(|| {
            let mut root = StructuralNode::parse(&source.schema(), 0);
            prune::prune_defaults(&mut root, false);
            root
        })
    }

    /// Whether the schema has CEL validation rules (`x-kubernetes-validations`), whose evaluation
    /// can take long.
    pub fn has_cel_rules(&self) -> bool {
        self.root().has_rules
    }

    /// The compiled CEL rules. Compile errors are ignored here, because CRD validation refuses
    /// them.
    fn rules(&self) -> &Rules {
        let source = &self.inner.source;
        let compile = || Rules::compile(&source.schema(), &Path::root()).0;
        self.inner
            .rules
            .get_or_init(|| kontiki_cost::exempt(compile))
    }

    /// The root schema with `apiVersion`, `kind` and `metadata`, in the form that patches and field
    /// ownership use. It has no constraints such as `maximum`, and no descriptions.
    pub fn as_builtin_schema(&self) -> &Schema {
        self.inner
            .builtin_schema
            .get_or_init(|| kontiki_cost::exempt(|| builtin_schema::to_builtin_schema(self.root())))
    }

    /// Sets the fields that are missing and have a default, also below lists and maps. Nulls count
    /// as missing unless they are allowed. Returns the memory that this has added to the object, in
    /// bytes.
    pub fn apply_defaults(&self, object: &mut Value) -> usize {
        default::apply_defaults(self.root(), object)
    }

    /// [`StructuralSchema::apply_defaults`] for an object that is only encoded afterwards: large
    /// defaults are returned as pre-encoded JSON instead of being added to the object.
    pub fn apply_defaults_for_encoding(
        &self,
        object: &mut Value,
    ) -> (usize, Vec<EncodedDefault<'_>>) {
        default::apply_defaults_for_encoding(self.root(), object)
    }

    /// Removes unspecified fields, nulls that are not allowed, and metadata of the wrong type.
    /// Returns the paths of the removed fields, without the nulls.
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        self.coerce(object, MalformedMetadata::Removed)
            .unwrap_or_default()
    }

    /// [`StructuralSchema::prune`], with a choice of how to handle metadata of the wrong type.
    ///
    /// # Errors
    /// The metadata of the object or of an embedded resource is malformed, and the caller chose to
    /// refuse that.
    pub(crate) fn coerce(
        &self,
        object: &mut Value,
        malformed: MalformedMetadata,
    ) -> Result<Vec<String>, String> {
        prune::prune(self.root(), object, malformed)
    }

    /// Validates a new object or, with `old`, an update. Unchanged invalid values are tolerated
    /// (ratcheting).
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Violations {
        let root = self.root();
        let mut errors = validate_value(root, new, old);
        errors.extend(metadata::embedded_errors(root, new, old));
        self.validate_relations(new, old, errors)
    }

    /// Validates an update of the `status` subresource: only the status must match its schema.
    /// Field names in messages are relative to it, as in upstream.
    pub fn validate_status(&self, new: &Value, old: &Value) -> Violations {
        let mut errors = Vec::new();
        if let (Some(node), Some(status)) = (self.root().property("status"), new.get("status")) {
            errors = validate_value(node, status, old.get("status"));
            for error in &mut errors {
                error.field = match error.field.as_str() {
                    validation_result::ROOT_FIELD => "status".to_owned(),
                    field => format!("status.{field}"),
                };
            }
        }
        self.validate_relations(new, Some(old), errors)
    }

    /// Adds the errors that involve several values: duplicates in lists of type set or map, and CEL
    /// rules.
    fn validate_relations(
        &self,
        new: &Value,
        old: Option<&Value>,
        mut errors: Vec<Error>,
    ) -> Violations {
        let root = self.root();
        let duplicates = lists::validate(root, new);
        let had_no_duplicates = |old| lists::validate(root, old).is_empty();
        if !duplicates.is_empty() && old.is_none_or(had_no_duplicates) {
            errors.extend(duplicates);
        }
        let mut found = Violations::default();
        if root.has_rules {
            if errors.iter().any(blocks_rules) {
                errors.push(rules_not_checked());
            } else {
                found = self.rules().validate(root, new, old);
            }
        }
        errors.extend(found.errors);
        Violations { errors, ..found }
    }
}

/// The errors of a value by its schema alone.
fn validate_value(node: &StructuralNode, new: &Value, old: Option<&Value>) -> Vec<Error> {
    let validate = |old: Option<&Value>| {
        let mut found = ValidationResult::default();
        validate::validate(node, new, old, &FieldPath::root(), &mut found);
        found.into_errors()
    };
    let errors = validate(None);
    // The comparison with the old value is needed only if the new value is invalid.
    if errors.is_empty() || old.is_none() {
        return errors;
    }
    validate(old)
}

/// Whether an error prevents the evaluation of rules (`x-kubernetes-validations`), which rely on
/// types and limits.
fn blocks_rules(error: &Error) -> bool {
    matches!(
        error.kind,
        ErrorKind::NotSupported
            | ErrorKind::Required
            | ErrorKind::TooLong
            | ErrorKind::TooMany
            | ErrorKind::TypeInvalid
    )
}

fn rules_not_checked() -> Error {
    Error {
        kind: ErrorKind::Invalid,
        field: validation_result::ROOT_FIELD.to_owned(),
        value: Some("null".to_owned()),
        detail: "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation".to_owned(),
    }
}

#[cfg(test)]
mod tests;
