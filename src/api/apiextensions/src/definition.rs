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

use kontiki_api::catalogue::compare_versions;
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::apiextensions_v1::{
    ConversionStrategyType, CustomResourceColumnDefinition, CustomResourceDefinition,
    CustomResourceDefinitionNames, CustomResourceDefinitionVersion, ResourceScope,
};

use crate::StructuralSchema;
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
    pub spec_replicas: ScalePath,
    /// The observed number of replicas, in the status.
    pub status_replicas: ScalePath,
    /// The label selector of the pods, as a string; `None` if the resource has none.
    pub label_selector: Option<ScalePath>,
}

/// Names of fields, each after a point. Unlike in JSONPath, brackets are part of a name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScalePath {
    /// The path as written in the CRD.
    pub text: String,
}

impl ScalePath {
    fn new(text: &str) -> ScalePath {
        ScalePath { text: text.into() }
    }

    /// The names. Those beyond the deepest level of an object count as one.
    pub fn names(&self) -> Vec<&str> {
        let names = self.text.splitn(kontiki_schema::DEPTH_MAX, '.');
        names.skip(1).collect()
    }
}

impl Definition {
    /// Parses a stored CRD.
    ///
    /// # Errors
    /// Fails if the CRD has no names or no storage version.
    pub fn parse(object: &Value) -> Result<Definition, ParseError> {
        let definition = CustomResourceDefinition::of(object);
        let (spec, accepted) = (definition.spec(), definition.status().accepted_names());
        let is_accepted = !accepted.plural().is_empty();
        let names = parse_names(if is_accepted { accepted } else { spec.names() });
        if names.plural.is_empty() || names.kind.is_empty() {
            return Err(ParseError("it has no names".to_owned()));
        }
        let group = spec.group().get().to_owned();
        let current = spec
            .versions()
            .iter()
            .filter(|v| v.served().get() && !v.deprecated().get());
        let preferred = current
            .map(|v| v.name().get())
            .max_by(|a, b| compare_versions(a, b));
        let versions = spec.versions().iter();
        let versions: Vec<CustomResourceVersion> = versions
            .map(|v| parse_version(&group, &names, v, preferred))
            .collect();
        if !versions.iter().any(|v| v.storage) {
            return Err(ParseError("it has no storage version".to_owned()));
        }
        let conversion = match spec.conversion().webhook().json() {
            Some(webhook)
                if spec
                    .conversion()
                    .strategy()
                    .is(ConversionStrategyType::Webhook) =>
            {
                Conversion::Webhook(webhook.clone())
            }
            _ => Conversion::None,
        };
        Ok(Definition {
            group,
            names,
            namespaced: spec.scope().is(ResourceScope::Namespaced),
            versions,
            conversion,
            is_terminating: definition.metadata().is_deleting(),
        })
    }

    /// The version in which objects are stored.
    pub fn storage_version(&self) -> &CustomResourceVersion {
        let mut versions = self.versions.iter();
        let storage = versions.find(|v| v.storage);
        storage.expect("a definition is parsed only with a storage version")
    }
}

fn parse_names(names: Field<'_, CustomResourceDefinitionNames>) -> CustomResourceNames {
    CustomResourceNames {
        plural: names.plural().get().to_owned(),
        singular: names.singular().get().to_owned(),
        kind: names.kind().get().to_owned(),
        list_kind: names.list_kind().get().to_owned(),
        short_names: names.short_names().to_strings(),
        categories: names.categories().to_strings(),
    }
}

fn parse_version(
    group: &str,
    names: &CustomResourceNames,
    version: Field<'_, CustomResourceDefinitionVersion>,
    preferred: Option<&str>,
) -> CustomResourceVersion {
    let name = version.name().get().to_owned();
    let kind = &names.kind;
    let newer = preferred.filter(|preferred| compare_versions(preferred, &name).is_gt());
    let warning = || match (version.deprecation_warning().get(), newer) {
        ("", None) => format!("{group}/{name} {kind} is deprecated"),
        ("", Some(newer)) => {
            format!("{group}/{name} {kind} is deprecated; use {group}/{newer} {kind}")
        }
        (warning, _) => warning.to_owned(),
    };
    let columns = version.additional_printer_columns().iter();
    let selectable = version.selectable_fields().iter();
    let schema = version.schema().open_apiv3_schema().json();
    let subresources = version.subresources();
    CustomResourceVersion {
        served: version.served().get(),
        storage: version.storage().get(),
        deprecation_warning: version.deprecated().get().then(warning),
        schema: StructuralSchema::parse(schema.unwrap_or(&Value::Null)),
        columns: columns.map(parse_column).collect(),
        selectable_fields: selectable.map(|f| f.json_path().get().to_owned()).collect(),
        has_status: subresources.status().is_set(),
        scale: subresources.scale().present().map(|scale| ScalePaths {
            spec_replicas: ScalePath::new(scale.spec_replicas_path().get()),
            status_replicas: ScalePath::new(scale.status_replicas_path().get()),
            label_selector: match scale.label_selector_path().get() {
                "" => None,
                path => Some(ScalePath::new(path)),
            },
        }),
        name,
    }
}

fn parse_column(column: Field<'_, CustomResourceColumnDefinition>) -> PrinterColumn {
    PrinterColumn {
        name: column.name().get().to_owned(),
        kind: column.type_().get().to_owned(),
        format: column.format().get().to_owned(),
        description: column.description().get().to_owned(),
        priority: column.priority().get() as i32,
        json_path: column.json_path().get().to_owned(),
    }
}
