//! The API server's strategy for one version of a custom resource: defaults, validation and table
//! columns, as its CustomResourceDefinition specifies them (upstream's `customresource.Strategy`).
//! No I/O.

use std::borrow::Cow;
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::field::{Error, Path, subtract};
use kontiki_api::object::{name, text};
use kontiki_api::{interned, names};
use kontiki_apiextensions::{
    CustomResourceVersion, Definition, EncodedDefault, JsonPath, PrinterColumn, ScalePath,
    Violations,
};
use kontiki_json::Value;
use kontiki_model::metadata;

use crate::printers::{self, Column, format_time_since};
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy, WritableMetadata};

/// Upstream's finalizers without a domain.
pub const STANDARD_FINALIZERS: [&str; 3] = ["kubernetes", "orphan", "foregroundDeletion"];

/// A version of a custom resource.
#[derive(Debug)]
pub struct CustomResource {
    definition: Arc<Definition>,
    /// The index of the version.
    version: usize,
    options: KindOptions,
    columns: Vec<Column>,
    /// The path of each column but the first; `None` if it cannot be parsed.
    column_paths: Vec<Option<JsonPath>>,
    selectable_fields: &'static [&'static str],
    selectable_paths: Vec<JsonPath>,
}

impl CustomResource {
    /// The strategy of the version with this index.
    pub fn new(definition: Arc<Definition>, version: usize) -> CustomResource {
        let served = &definition.versions[version];
        let names = &definition.names;
        let texts = |all: &[String]| interned::list(all.iter().map(String::as_str));
        let warning = served.deprecation_warning.as_deref();
        let options = KindOptions {
            short_names: texts(&names.short_names),
            categories: texts(&names.categories),
            has_generation: true,
            allow_unconditional_update: false,
            allow_unqualified_finalizers: true,
            deprecation_warning: warning.map(interned::text),
            status_metadata: WritableMetadata::Only(&[]),
            ..KindOptions::default()
        };
        let defaults = printers::columns("");
        let (mut columns, mut cells) = (defaults[..1].to_vec(), Vec::new());
        for column in &served.columns {
            columns.push(column_of(column));
            cells.push(JsonPath::parse(&column.json_path).ok());
        }
        if cells.is_empty() {
            columns.push(Column {
                name: "Age".into(),
                ..defaults[1].clone()
            });
            cells.push(JsonPath::parse(".metadata.creationTimestamp").ok());
        }
        let selectable = served.selectable_fields.iter();
        let selectable = selectable.map(|path| path.trim_start_matches('.'));
        let paths = served.selectable_fields.iter();
        let paths = paths.map(|path| JsonPath::parse(path).unwrap_or_default());
        CustomResource {
            version,
            options,
            columns,
            column_paths: cells,
            selectable_fields: interned::list(selectable),
            selectable_paths: paths.collect(),
            definition,
        }
    }

    /// The definition.
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    /// The version.
    pub fn version(&self) -> &CustomResourceVersion {
        &self.definition.versions[self.version]
    }

    /// Applies the defaults of the object's own version. Returns the memory that they add to the
    /// object, in bytes.
    pub fn default_for_object_version(&self, object: &mut Value) -> usize {
        let (_, name) = text(object, &["apiVersion"])
            .split_once('/')
            .unwrap_or_default();
        let mut versions = self.definition.versions.iter();
        let object_version = versions.find(|v| v.name == name);
        object_version.map_or(0, |version| version.schema.apply_defaults(object))
    }

    /// Like [`CustomResource::default_for_object_version`], for an object that is only pruned and
    /// encoded afterwards. Large defaults are returned as encoded JSON instead of being inserted,
    /// if nothing else depends on them.
    pub fn default_for_encoding(&self, object: &mut Value) -> (usize, Vec<EncodedDefault<'_>>) {
        let definition = &self.definition;
        let api_version = format!("{}/{}", definition.group, self.version().name);
        if self.selectable_fields.is_empty() && text(object, &["apiVersion"]) == api_version {
            return self.version().schema.apply_defaults_for_encoding(object);
        }
        (self.default_for_object_version(object), Vec::new())
    }

    /// The errors of an object: those that its schema has found, and those of its scale that `old`
    /// (null for a create) does not have. Ratcheted errors of the schema become warnings.
    fn errors(&self, cx: &Context<'_>, found: Violations, new: &Value, old: &Value) -> Vec<Error> {
        cx.warnings
            .warn(found.ratcheted.iter().map(Error::to_string).collect());
        let mut errors = found.errors;
        let mut scale_errors = self.validate_scale(new);
        if !scale_errors.is_empty() {
            subtract(&mut scale_errors, &self.validate_scale(old));
        }
        errors.extend(scale_errors);
        errors
    }

    /// The errors of the fields that the subresource `scale` reads.
    fn validate_scale(&self, object: &Value) -> Vec<Error> {
        let Some(scale) = &self.version().scale else {
            return Vec::new();
        };
        let replicas = [&scale.spec_replicas, &scale.status_replicas].map(|path| {
            validate_nested(object, path, |value| match value.as_i64() {
                None | Some(..0) => Some("should be a non-negative integer"),
                Some(n) => {
                    (n > i32::MAX.into()).then_some("should be less than or equal to 2147483647")
                }
            })
        });
        let selector = scale.label_selector.as_ref().and_then(|path| {
            validate_nested(object, path, |value| {
                (!value.is_string()).then_some("should be a string")
            })
        });
        replicas.into_iter().flatten().chain(selector).collect()
    }
}

/// Validates the value at a path such as `.spec.replicas`, if the object has one.
fn validate_nested(
    object: &Value,
    path: &ScalePath,
    fault_of: fn(&Value) -> Option<&'static str>,
) -> Option<Error> {
    let invalid =
        |value: &Value, detail| Error::invalid(&Path::new(&path.text), value.clone(), detail);
    let mut value = object;
    for name in path.names() {
        if !value.is_object() && !value.is_null() {
            return Some(invalid(value, "should be in an object"));
        }
        value = value.get(name)?;
    }
    fault_of(value).map(|detail| invalid(value, detail))
}

fn column_of(column: &PrinterColumn) -> Column {
    let description = if column.description.is_empty() {
        let path = &column.json_path;
        format!("Custom resource definition column (in JSONPath format): {path}")
    } else {
        column.description.clone()
    };
    Column {
        name: column.name.clone().into(),
        kind: column.kind.clone().into(),
        format: column.format.clone().into(),
        description: description.into(),
        priority: column.priority,
    }
}

/// A value as the text of a column.
fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "<nil>".to_owned(),
        other => other.to_string(),
    }
}

/// The cell of a column of this type.
fn cell(kind: &str, value: Option<&Value>, now: Timestamp) -> Value {
    let Some(value) = value else {
        return Value::Null;
    };
    match (kind, value) {
        ("string", value) => text_of(value).into(),
        (_, Value::Null) => Value::Null,
        ("integer", value) => match (value.as_i64(), value.as_f64()) {
            (Some(n), _) => n.into(),
            (None, Some(n)) => (n as i64).into(),
            _ => Value::Null,
        },
        ("number", value) => value.as_f64().map_or_default(Value::from),
        ("boolean", Value::Bool(b)) => (*b).into(),
        ("date", Value::String(text)) if text.is_empty() => "<unknown>".into(),
        ("date", Value::String(text)) => match text.parse::<Timestamp>() {
            Ok(_) => format_time_since(text, now).into(),
            Err(_) => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}

/// The warnings for a finalizer name that is not qualified enough to be unique.
fn finalizer_warnings(finalizer: &str) -> Vec<String> {
    let warn = |why: String| format!("metadata.finalizers: {finalizer:?}: {why}");
    let mut warnings: Vec<String> = names::qualified_name_errors(finalizer)
        .into_iter()
        .map(warn)
        .collect();
    if !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(&finalizer) {
        warnings.push(warn("prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers".to_owned()));
    }
    warnings
}

impl Strategy for CustomResource {
    fn options(&self) -> KindOptions {
        self.options
    }

    fn other_fields_change_generation(&self, new: &Value, old: &Value) -> bool {
        // Without the subresource, the status is an ordinary field.
        !self.version().has_status && new.get("status") != old.get("status")
    }

    fn default(&self, object: &mut Value) {
        self.version().schema.apply_defaults(object);
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        if self.version().has_status
            && let Some(entries) = object.as_object_mut()
        {
            entries.remove("status");
        }
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Vec<Error> {
        self.errors(
            cx,
            self.version().schema.validate(object, None),
            object,
            &Value::Null,
        )
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Vec<Error> {
        self.errors(cx, self.version().schema.validate(new, Some(old)), new, old)
    }

    fn validate_status_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Vec<Error> {
        self.errors(
            cx,
            self.version().schema.validate_status(new, old),
            new,
            old,
        )
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let old = metadata(old.unwrap_or(&Value::Null)).finalizers();
        let added = metadata(new).finalizers().texts_not_in(old);
        added.into_iter().flat_map(finalizer_warnings).collect()
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let value = |path: &JsonPath| match path.first_match(object) {
            Some(Value::String(text)) => Cow::Borrowed(text.as_str()),
            None | Some(Value::Null) => Cow::Borrowed(""),
            Some(other) => Cow::Owned(other.to_string()),
        };
        let names = self.selectable_fields.iter().copied();
        names.zip(self.selectable_paths.iter().map(value)).collect()
    }

    fn columns(&self, _kind: &str) -> &[Column] {
        &self.columns
    }

    fn row(&self, _kind: &str, object: &Value, now: Timestamp) -> Vec<Value> {
        let cells = self.columns[1..].iter().zip(&self.column_paths);
        let cells = cells.map(|(column, path)| {
            let value = path.as_ref().and_then(|p| p.first_match(object));
            cell(&column.kind, value, now)
        });
        [Value::from(name(object))]
            .into_iter()
            .chain(cells)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn resource(version: Value) -> CustomResource {
        let mut version = version;
        version["name"] = "v1".into();
        version["storage"] = true.into();
        version["served"] = true.into();
        let definition = json!({"spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version],
        }});
        let definition = Definition::parse(&definition).expect("a valid definition");
        CustomResource::new(definition.into(), 0)
    }

    #[test]
    fn rows_have_the_columns_of_the_definition() {
        let column = |kind: &str, path: &str| json!({"name": path, "type": kind, "jsonPath": path});
        let widget = resource(json!({"additionalPrinterColumns": [
            column("string", ".spec.l"), column("string", ".spec.l[*]"), column("integer", ".spec.n"),
            column("number", ".spec.f"), column("boolean", ".spec.b"), column("date", ".spec.d"),
            column("date", ".spec.l[0]"), column("string", ".spec.none"), column("integer", ".spec.b"),
        ]}));
        let object = json!({
            "metadata": {"name": "w"},
            "spec": {"l": ["p", "q"], "n": 5, "f": 1.5, "b": true, "d": "1970-01-01T00:00:00Z"},
        });
        let now = Timestamp::from_second(7200).expect("valid");
        let expected = json!([
            "w",
            "[\"p\",\"q\"]",
            "p",
            5,
            1.5,
            true,
            "120m",
            "<invalid>",
            null,
            null
        ]);
        assert_eq!(Value::from(widget.row("Widget", &object, now)), expected);
        assert_eq!(widget.columns("Widget").len(), 10);
        let plain = resource(json!({}));
        let names: Vec<&str> = plain.columns("Widget").iter().map(|c| &*c.name).collect();
        assert_eq!(names, ["Name", "Age"]);
    }

    #[test]
    fn the_status_changes_the_generation_unless_it_has_a_subresource() {
        let with = resource(json!({"subresources": {"status": {}}}));
        let without = resource(json!({}));
        let (old, new) = (json!({"status": {"a": 1}}), json!({"status": {"a": 2}}));

        assert!(without.other_fields_change_generation(&new, &old));
        assert!(!with.other_fields_change_generation(&new, &old));
    }

    #[test]
    fn negative_replicas_are_refused() {
        let scale =
            json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
        let widget = resource(json!({"subresources": {"scale": scale}}));
        let errors =
            widget.validate_scale(&json!({"spec": {"replicas": -1}, "status": {"replicas": 1}}));
        let shown: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            shown,
            [".spec.replicas: Invalid value: -1: should be a non-negative integer"]
        );
    }

    #[test]
    fn fields_that_a_definition_names_are_selectable() {
        let widget = resource(
            json!({"selectableFields": [{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.n"}]}),
        );
        let fields = |color: &'static str, n: &'static str| {
            [("spec.color", Cow::from(color)), ("spec.n", n.into())]
        };
        let object = json!({"spec": {"color": "red", "n": 1}});
        assert_eq!(widget.selectable_fields(&object), fields("red", "1"));
        assert_eq!(widget.selectable_fields(&json!({})), fields("", ""));
    }

    #[test]
    fn finalizers_without_a_domain_cause_a_warning() {
        let widget = resource(json!({}));
        let with = |f: &str| json!({"metadata": {"finalizers": [f]}});
        assert_eq!(widget.warnings(&with("mine"), None).len(), 1);
        assert_eq!(widget.warnings(&with("mine"), Some(&with("mine"))).len(), 0);
        assert_eq!(widget.warnings(&with("example.com/mine"), None).len(), 0);
    }
}
