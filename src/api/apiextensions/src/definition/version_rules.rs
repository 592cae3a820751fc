//! Validates the versions of a CRD: schema, subresources, printer columns and selectable fields. No
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::field::{Error, FieldPath};
use kontiki_api::object::get;
use kontiki_json::Value;
use kontiki_model::apiextensions_v1::{CustomResourceDefinitionVersion, SelectableField};

use super::field_path::{self, PathNotation};
use super::node::SchemaNode;
use super::{default_rules, schema_rules, structural_rules};
use crate::errors::DefinitionErrors;
use crate::rules::Rules;

/// The maximum number of selectable fields of a version.
const SELECTABLE_FIELDS_MAX: usize = 8;
/// The maximum length of a version's deprecation warning.
const WARNING_BYTES_MAX: usize = 256;
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] = [
    "byte",
    "date",
    "date-time",
    "double",
    "float",
    "int32",
    "int64",
    "password",
];
const SCHEMA: [&str; 2] = ["schema", "openAPIV3Schema"];
/// The fields that the root schema may have if the `status` subresource is enabled, with upstream's
/// names for them.
const ROOT_FIELDS: [(&str, &str); 22] = [
    ("description", "Description"),
    ("type", "Type"),
    ("format", "Format"),
    ("title", "Title"),
    ("maximum", "Maximum"),
    ("exclusiveMaximum", "ExclusiveMaximum"),
    ("minimum", "Minimum"),
    ("exclusiveMinimum", "ExclusiveMinimum"),
    ("maxLength", "MaxLength"),
    ("minLength", "MinLength"),
    ("pattern", "Pattern"),
    ("maxItems", "MaxItems"),
    ("minItems", "MinItems"),
    ("uniqueItems", "UniqueItems"),
    ("multipleOf", "MultipleOf"),
    ("required", "Required"),
    ("items", "Items"),
    ("properties", "Properties"),
    ("externalDocs", "ExternalDocs"),
    ("example", "Example"),
    (
        "x-kubernetes-preserve-unknown-fields",
        "XPreserveUnknownFields",
    ),
    ("x-kubernetes-validations", "XValidations"),
];

/// The versions of a CRD, and the parts that are equal in all of them.
pub(super) struct Versions<'a> {
    pub(super) all: &'a [Value],
    /// For each [`PerVersionField`]: `None` if the versions differ in it, `Some(None)` if none of
    /// them has it.
    common: [Option<Option<&'a Value>>; 4],
    /// The schemas before an update, by the name of their version.
    old_schemas: BTreeMap<&'a str, &'a Value>,
}

/// A field of a version that upstream moves to the spec if it is equal in all versions.
#[derive(Clone, Copy)]
pub(super) enum PerVersionField {
    Schema,
    Subresources,
    Columns,
    SelectableFields,
}

impl PerVersionField {
    pub(super) const ALL: [PerVersionField; 4] = [
        PerVersionField::Schema,
        PerVersionField::Subresources,
        PerVersionField::Columns,
        PerVersionField::SelectableFields,
    ];

    pub(super) fn key(self) -> &'static str {
        match self {
            PerVersionField::Schema => "schema",
            PerVersionField::Subresources => "subresources",
            PerVersionField::Columns => "additionalPrinterColumns",
            PerVersionField::SelectableFields => "selectableFields",
        }
    }

    fn in_version(self, version: &Value) -> Option<&Value> {
        version.get(self.key()).filter(|v| match v {
            Value::Null => false,
            Value::Array(items) => !items.is_empty(),
            _ => true,
        })
    }
}

impl<'a> Versions<'a> {
    pub(super) fn new(all: &'a [Value], old: &'a [Value]) -> Versions<'a> {
        let mut common = PerVersionField::ALL.map(|part| {
            let first = all.first().and_then(|v| part.in_version(v));
            all.iter()
                .all(|v| part.in_version(v) == first)
                .then_some(first)
        });
        // Selectable fields refer to the schema, so they are shared only if the schema is.
        if common[PerVersionField::Schema as usize].is_none() {
            common[PerVersionField::SelectableFields as usize] = None;
        }
        let old_schemas = old.iter().filter_map(|v| {
            let schema = PerVersionField::Schema
                .in_version(v)
                .and_then(openapi_schema);
            Some((CustomResourceDefinitionVersion::of(v).name().get(), schema?))
        });
        Versions {
            all,
            common,
            old_schemas: old_schemas.collect(),
        }
    }

    /// Whether the version had this schema before the update. An unchanged schema is not validated
    /// again.
    fn had_schema(&self, version: &Value, schema: &Value) -> bool {
        self.old_schemas
            .get(CustomResourceDefinitionVersion::of(version).name().get())
            == Some(&schema)
    }

    /// A part of this version, unless it is equal in all versions.
    pub(super) fn version_specific<'v>(
        &self,
        version: &'v Value,
        part: PerVersionField,
    ) -> Option<&'v Value> {
        match self.common[part as usize] {
            Some(_) => None,
            None => part.in_version(version),
        }
    }

    /// A part that is equal in all versions.
    fn common(&self, part: PerVersionField) -> Option<&'a Value> {
        self.common[part as usize].flatten()
    }
}

/// Validates the parts of a version that differ from other versions.
pub(super) fn validate_version(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    versions: &Versions<'_>,
    version: &Value,
) {
    validate_deprecation(errors, at, version);
    if let Some(schema) = versions
        .version_specific(version, PerVersionField::Schema)
        .and_then(openapi_schema)
    {
        let at = at.child("schema");
        let usage = SchemaUsage {
            has_status: has_status(version),
            is_new: !versions.had_schema(version, schema),
        };
        validate_version_schema(errors, &at, schema, usage);
    }
    let own_part = |part| {
        versions
            .version_specific(version, part)
            .map(|v| (v, version))
    };
    validate_parts(errors, at, own_part);
}

/// Validates the parts that are equal in all versions.
pub(super) fn validate_fields_equal_in_all_versions(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    versions: &Versions<'_>,
) {
    let Some(first) = versions.all.first() else {
        return;
    };
    if let Some(schema) = versions
        .common(PerVersionField::Schema)
        .and_then(openapi_schema)
    {
        let at = at.child("validation");
        let usage = SchemaUsage {
            has_status: versions.all.iter().any(has_status),
            is_new: !versions.all.iter().any(|v| versions.had_schema(v, schema)),
        };
        validate_version_schema(errors, &at, schema, usage);
    }
    validate_parts(errors, at, |part| versions.common(part).map(|v| (v, first)));
}

/// How the versions use a schema, which decides the checks that it gets.
#[derive(Clone, Copy)]
struct SchemaUsage {
    /// Whether a version with this schema has the status subresource.
    has_status: bool,
    /// Whether no version with this schema had it before the update.
    is_new: bool,
}

/// Validates the schema of a version, or of all of them.
fn validate_version_schema(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: &Value,
    SchemaUsage { has_status, is_new }: SchemaUsage,
) {
    let (at, schema) = (at.child("openAPIV3Schema"), SchemaNode(schema));
    if has_status {
        validate_root_with_status(errors, &at, schema);
    }
    if is_new {
        validate_schema(errors, &at, schema);
    }
}

/// Validates all parts except the schema. `part` returns each part with the version that it comes
/// from.
fn validate_parts<'a>(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    part: impl Fn(PerVersionField) -> Option<(&'a Value, &'a Value)>,
) {
    if let Some((subresources, _)) = part(PerVersionField::Subresources) {
        validate_subresources(errors, &at.child("subresources"), subresources);
    }
    if let Some((columns, _)) = part(PerVersionField::Columns) {
        let at = at.child("additionalPrinterColumns");
        for (i, column) in columns.as_array().into_iter().flatten().enumerate() {
            validate_column(errors, &at.index(i), SchemaNode(column));
        }
    }
    if let Some((fields, version)) = part(PerVersionField::SelectableFields) {
        let at = at.child("selectableFields");
        let fields = fields.as_array().map_or(&[][..], Vec::as_slice);
        match get(version, &SCHEMA).filter(|s| s.is_object()) {
            Some(schema) => validate_selectable(errors, &at, fields, SchemaNode(schema)),
            None => errors.invalid(
                &at,
                "",
                "may only be set when validations.schema is included",
            ),
        }
    }
}

fn openapi_schema(validation: &Value) -> Option<&Value> {
    validation.get(SCHEMA[1]).filter(|s| s.is_object())
}

fn has_status(version: &Value) -> bool {
    CustomResourceDefinitionVersion::of(version)
        .subresources()
        .status()
        .is_set()
}

fn validate_deprecation(errors: &mut DefinitionErrors, at: &FieldPath<'_>, version: &Value) {
    let version = CustomResourceDefinitionVersion::of(version);
    let Some(warning) = version.deprecation_warning().opt() else {
        return;
    };
    let at = at.child("deprecationWarning");
    if !version.deprecated().get() {
        errors.invalid(&at, warning, "can only be set for deprecated versions");
        return;
    }
    if warning.len() > WARNING_BYTES_MAX {
        let why = format!("must be <= {WARNING_BYTES_MAX} characters long");
        errors.invalid(&at, warning, why);
    }
    if warning.is_empty() {
        errors.invalid(&at, warning, "must not be an empty string");
    }
    let unprintable = |c: &char| c.is_control() || (c.is_whitespace() && *c != ' ');
    if let Some((i, _)) = warning.char_indices().find(|(_, c)| unprintable(c)) {
        let why = format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {i}"
        );
        errors.invalid(&at, warning, why);
    }
}

fn validate_subresources(errors: &mut DefinitionErrors, at: &FieldPath<'_>, subresources: &Value) {
    let Some(scale) = SchemaNode(subresources).object_field("scale") else {
        return;
    };
    let at = at.child("scale");
    let replicas = [
        ("specReplicasPath", ".spec."),
        ("statusReplicasPath", ".status."),
    ];
    for (key, prefix) in replicas {
        let (path, at) = (scale.text(key), at.child(key));
        if path.is_empty() {
            errors.required(&at, "");
        } else if validate_simple_path(errors, &at, path) && !path.starts_with(prefix) {
            let parent = prefix.trim_end_matches('.');
            errors.invalid(&at, path, format!("should be a json path under {parent}"));
        }
    }
    let key = "labelSelectorPath";
    let (path, at) = (scale.text(key), at.child(key));
    let is_below = |path: &str| path.starts_with(".spec.") || path.starts_with(".status.");
    if !path.is_empty() && validate_simple_path(errors, &at, path) && !is_below(path) {
        let why = "should be a json path under either .spec or .status";
        errors.invalid(&at, path, why);
    }
}

fn validate_simple_path(errors: &mut DefinitionErrors, at: &FieldPath<'_>, path: &str) -> bool {
    let valid = path.starts_with('.');
    if !valid {
        errors.invalid(at, path, "must be a simple json path starting with .");
    }
    valid
}

fn validate_column(errors: &mut DefinitionErrors, at: &FieldPath<'_>, column: SchemaNode<'_>) {
    if column.text("name").is_empty() {
        errors.required(&at.child("name"), "");
    }
    let one_of = |values: &[&str]| format!("must be one of {}", values.join(","));
    let (kind, kind_at) = (column.text("type"), at.child("type"));
    if kind.is_empty() {
        errors.required(&kind_at, &one_of(&COLUMN_TYPES));
    } else if !COLUMN_TYPES.contains(&kind) {
        errors.invalid(&kind_at, kind, one_of(&COLUMN_TYPES));
    }
    let format = column.text("format");
    if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
        errors.invalid(&at.child("format"), format, one_of(&COLUMN_FORMATS));
    }
    let (path, at) = (column.text("jsonPath"), at.child("JSONPath"));
    if path.is_empty() {
        errors.required(&at, "");
    } else {
        validate_simple_path(errors, &at, path);
    }
}

fn validate_selectable(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    fields: &[Value],
    schema: SchemaNode<'_>,
) {
    let mut seen = BTreeSet::new();
    for (i, field) in fields.iter().enumerate() {
        let (path, at) = (SelectableField::of(field).json_path().get(), at.index(i));
        let at = at.child("jsonPath");
        if path.is_empty() {
            errors.required(&at, "");
            continue;
        }
        let found = match field_path::resolve(path, schema, PathNotation::Dots) {
            Ok(found) => found,
            Err(why) => {
                errors.invalid(&at, path, format!("is an invalid path: {why}"));
                continue;
            }
        };
        if found.names.first().is_some_and(|n| n == "metadata") {
            errors.invalid(&at, path, "must not point to fields in metadata");
        }
        if !matches!(found.schema.text("type"), "string" | "boolean" | "integer") {
            let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            errors.invalid(&at, path, why);
        }
        if !seen.insert(found.names) {
            errors.add(&at, |p| Error::duplicate(p, path));
        }
    }
    if seen.len() > SELECTABLE_FIELDS_MAX {
        errors.add(at, |p| {
            Error::too_many(p, seen.len(), SELECTABLE_FIELDS_MAX)
        });
    }
}

/// Status updates are validated against the `status` property alone, so the root schema may only
/// use keywords that cannot constrain the status.
fn validate_root_with_status(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    schema: SchemaNode<'_>,
) {
    let kind = schema.text("type");
    if !kind.is_empty() && kind != "object" {
        let why = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        errors.invalid(&at.child("type"), kind, why);
        return;
    }
    let is_allowed = |key: &str| ROOT_FIELDS.iter().any(|(allowed, _)| *allowed == key);
    if !schema.non_default_keys().all(is_allowed) {
        let allowed = ROOT_FIELDS.map(|(_, go_name)| go_name).join(" ");
        let why = format!(
            "only [{allowed}] fields are allowed at the root of the schema if the status subresource is enabled"
        );
        errors.invalid_json(at, schema.0, why);
    }
}

/// Validates a schema that the definition did not have before.
fn validate_schema(errors: &mut DefinitionErrors, at: &FieldPath<'_>, schema: SchemaNode<'_>) {
    let start = errors.len();
    if schema.is_true("nullable") {
        let why = "nullable cannot be true at the root";
        errors.forbidden(&at.child("nullable"), why);
    }
    let unsupported = structural_rules::unsupported_keyword_error(schema);
    if unsupported.is_none() {
        let start = errors.len();
        structural_rules::validate(errors, at, schema);
        if errors.len() == start {
            default_rules::validate(errors, at, schema);
        }
    }
    schema_rules::validate(errors, at, schema);
    if errors.len() > start {
        return;
    }
    match unsupported {
        Some(why) => errors.invalid(at, "", why),
        // CEL rules get their types from the schema, so they are compiled only if it is valid.
        None => {
            let (rules, compile_errors) = Rules::compile(schema.0, &at.path());
            errors.extend(compile_errors);
            errors.extend(rules.validate_defaults(schema.0, at));
        }
    }
}
