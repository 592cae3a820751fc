//! [`Definition`]: a stored CustomResourceDefinition (CRD), parsed into plain data. The submodules
//! default and validate CRDs and compute their status. No I/O.

// The annotation `api-approved.kubernetes.io`.
mod approval;
mod ca_bundle;
mod conversion_rules;
// Validates the `default` values in a CRD's schema. `defaults` sets the defaults of the CRD itself.
mod default_rules;
mod defaults;
mod field_path;
// Warnings about `format` values in a schema that are not validated.
mod formats;
mod list_rules;
pub mod names;
// Read access to the nodes of a raw JSON schema.
mod node;
mod schema_rules;
mod structural_rules;
#[cfg(test)]
mod tests;
mod validation;
mod version_rules;

use kontiki_api::object::{get, is_true, list, text};
use kontiki_json::Value;

use crate::{JsonPath, StructuralSchema};
pub use defaults::{record_storage_version, set_defaults};
pub use formats::warnings;
pub use validation::{validate, validate_status, validate_update};

/// The reason why a stored CRD cannot be served. A valid CRD never causes this error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError(pub String);

impl std::fmt::Display for ParseError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ParseError {}

/// The parts of a CustomResourceDefinition that the API server needs to serve it.
#[derive(Clone, Debug)]
pub struct Definition {
    /// The API group.
    pub group: String,
    /// The accepted names (`status.acceptedNames`).
    pub names: CustomResourceNames,
    /// Whether the objects are namespaced.
    pub namespaced: bool,
    /// The versions, in the order of the definition.
    pub versions: Vec<CustomResourceVersion>,
    /// How objects are converted between versions.
    pub conversion: Conversion,
    /// Whether the CRD is being deleted. New objects are refused then.
    pub is_terminating: bool,
}

/// The names of a custom resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustomResourceNames {
    /// The plural name, as in paths.
    pub plural: String,
    /// The singular name.
    pub singular: String,
    /// The kind of the objects.
    pub kind: String,
    /// The kind of lists.
    pub list_kind: String,
    /// Short names for kubectl.
    pub short_names: Vec<String>,
    /// Categories for kubectl.
    pub categories: Vec<String>,
}

/// How objects are converted between versions.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Conversion {
    /// Only `apiVersion` changes.
    #[default]
    None,
    /// A webhook converts them; this is `spec.conversion.webhook`.
    Webhook(Value),
}

/// A version of a custom resource.
#[derive(Clone, Debug)]
pub struct CustomResourceVersion {
    /// Its name, as in `v1`.
    pub name: String,
    /// Whether the API server serves this version.
    pub served: bool,
    /// Whether this is the storage version. Exactly one version is.
    pub storage: bool,
    /// The warning for every request, if the version is deprecated.
    pub deprecation_warning: Option<String>,
    /// The schema of its objects.
    pub schema: StructuralSchema,
    /// The columns of tables, without the name.
    pub columns: Vec<PrinterColumn>,
    /// The JSON paths that field selectors may name, as in `.spec.color`.
    pub selectable_fields: Vec<String>,
    /// Whether the version has the `status` subresource.
    pub has_status: bool,
    /// The paths of the `scale` subresource, if the version has it.
    pub scale: Option<ScalePaths>,
}

/// A column of `kubectl get` (`additionalPrinterColumns`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrinterColumn {
    /// The header.
    pub name: String,
    /// `integer`, `number`, `string`, `boolean` or `date`.
    pub kind: String,
    /// The OpenAPI format, or empty.
    pub format: String,
    /// The description, or empty.
    pub description: String,
    /// 0 for columns that are always shown, higher for those of `-o wide`.
    pub priority: i32,
    /// The path of the value, as in `.spec.replicas`.
    pub json_path: String,
}

/// The paths of the subresource `scale`, as in `.spec.replicas`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScalePaths {
    /// The desired number of replicas, in the spec.
    pub spec_replicas: JsonPathWithText,
    /// The observed number of replicas, in the status.
    pub status_replicas: JsonPathWithText,
    /// The label selector of the pods, as a string; `None` if the resource has none.
    pub label_selector: Option<JsonPath>,
}

/// A path with its text, for messages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JsonPathWithText {
    /// The path as written in the CRD.
    pub text: String,
    /// The parsed path. A path that cannot be parsed selects the whole object.
    pub parsed: JsonPath,
}

impl JsonPathWithText {
    fn new(text: &str) -> JsonPathWithText {
        JsonPathWithText {
            text: text.to_owned(),
            parsed: JsonPath::parse(text).unwrap_or_default(),
        }
    }
}

impl Definition {
    /// Parses a stored CRD.
    ///
    /// # Errors
    /// Fails if the CRD has no names or no storage version.
    pub fn parse(object: &Value) -> Result<Definition, ParseError> {
        let names = get(object, &["status", "acceptedNames"])
            .filter(|n| !text(n, &["plural"]).is_empty())
            .or_else(|| get(object, &["spec", "names"]));
        let names = names.map(parse_names).unwrap_or_default();
        if names.plural.is_empty() || names.kind.is_empty() {
            return Err(ParseError("it has no names".to_owned()));
        }
        let group = text(object, &["spec", "group"]).to_owned();
        let versions = list(object, &["spec", "versions"]).iter();
        let versions: Vec<CustomResourceVersion> =
            versions.map(|v| parse_version(&group, &names, v)).collect();
        if !versions.iter().any(|v| v.storage) {
            return Err(ParseError("it has no storage version".to_owned()));
        }
        let conversion = match get(object, &["spec", "conversion", "webhook"]) {
            Some(webhook) if text(object, &["spec", "conversion", "strategy"]) == "Webhook" => {
                Conversion::Webhook(webhook.clone())
            }
            _ => Conversion::None,
        };
        Ok(Definition {
            group,
            names,
            namespaced: text(object, &["spec", "scope"]) == "Namespaced",
            versions,
            conversion,
            is_terminating: get(object, &["metadata", "deletionTimestamp"]).is_some(),
        })
    }

    /// The version in which objects are stored.
    pub fn storage_version(&self) -> &CustomResourceVersion {
        let mut versions = self.versions.iter();
        let storage = versions.find(|v| v.storage);
        storage.expect("a definition is parsed only with a storage version")
    }
}

fn string_field(value: &Value, key: &str) -> String {
    text(value, &[key]).to_owned()
}

fn string_list_field(value: &Value, key: &str) -> Vec<String> {
    let items = list(value, &[key]).iter();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn parse_names(value: &Value) -> CustomResourceNames {
    CustomResourceNames {
        plural: string_field(value, "plural"),
        singular: string_field(value, "singular"),
        kind: string_field(value, "kind"),
        list_kind: string_field(value, "listKind"),
        short_names: string_list_field(value, "shortNames"),
        categories: string_list_field(value, "categories"),
    }
}

fn parse_version(group: &str, names: &CustomResourceNames, value: &Value) -> CustomResourceVersion {
    let name = string_field(value, "name");
    let flag = |key: &str| is_true(value, &[key]);
    let deprecation_warning =
        flag("deprecated").then(|| match text(value, &["deprecationWarning"]) {
            "" => format!("{group}/{name} {} is deprecated", names.kind),
            warning => warning.to_owned(),
        });
    let columns = list(value, &["additionalPrinterColumns"]).iter();
    let selectable = list(value, &["selectableFields"]).iter();
    let schema = get(value, &["schema", "openAPIV3Schema"]);
    CustomResourceVersion {
        served: flag("served"),
        storage: flag("storage"),
        deprecation_warning,
        schema: StructuralSchema::parse(schema.unwrap_or(&Value::Null)),
        columns: columns.map(parse_column).collect(),
        selectable_fields: selectable.map(|f| string_field(f, "jsonPath")).collect(),
        has_status: get(value, &["subresources", "status"]).is_some(),
        scale: get(value, &["subresources", "scale"]).map(|scale| ScalePaths {
            spec_replicas: JsonPathWithText::new(text(scale, &["specReplicasPath"])),
            status_replicas: JsonPathWithText::new(text(scale, &["statusReplicasPath"])),
            label_selector: match text(scale, &["labelSelectorPath"]) {
                "" => None,
                path => JsonPath::parse(path).ok(),
            },
        }),
        name,
    }
}

fn parse_column(value: &Value) -> PrinterColumn {
    PrinterColumn {
        name: string_field(value, "name"),
        kind: string_field(value, "type"),
        format: string_field(value, "format"),
        description: string_field(value, "description"),
        priority: value.get("priority").and_then(Value::as_i64).unwrap_or(0) as i32,
        json_path: string_field(value, "jsonPath"),
    }
}
